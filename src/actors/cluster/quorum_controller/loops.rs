//! The quorum controller's two loops. Links are surveyed separately, so that a slow probe delays no failover.

use std::time::Duration;

use ractor::ActorProcessingErr;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::{LOOK_EVERY, LOOK_IDLE, LOOK_WITHIN, QuorumController, health};
use crate::cluster::link_survey::{self, SURVEY_EVERY};
use crate::service::Service as Task;
use crate::supervisor::Child;
use shoal_model::Revision;
use shoal_plan::cluster::node_order::NodeOrder;
use shoal_plan::cluster::quorum::{NodeHealth, Replica, Vacancy};
use shoal_plan::cluster::roles::{self, Eligibility, VoterCandidate};
use shoal_store::{ReplicaRole, level};
use shoal_world::tick;

/// How long a promoted candidate may take to copy the store before the search continues.
const PROMOTION_TIMEOUT: Duration = Duration::from_mins(10);

/// The search for a worker that would improve the voters.
#[derive(Default)]
struct WorkerSearch {
    /// The last probed worker, and the time of the probe.
    last: Option<(String, Instant)>,
    /// Whether that worker fits.
    fits: bool,
}

impl QuorumController {
    /// The child `quorum-controller` of a supervisor.
    pub fn child(self) -> Child {
        link_survey::serve(&self.mesh);
        Task::child("quorum-controller", move || {
            let this = self.clone();
            async move { this.run().await }
        })
    }

    async fn run(self) -> Result<(), ActorProcessingErr> {
        self.cache.keep::<NodeOrder>();
        self.cache.reached(Revision(1)).await;
        let (reconciled, surveyed) = (Notify::new(), Notify::new());
        tokio::select! {
            biased;
            result = self.reconcile_loop(&reconciled, &surveyed) => result,
            () = self.survey_loop(&reconciled, &surveyed) => Ok(()),
        }
    }

    async fn reconcile_loop(&self, reconciled: &Notify, surveyed: &Notify) -> Result<(), ActorProcessingErr> {
        let mut view = self.mesh.view();
        loop {
            match timeout(LOOK_WITHIN, self.look()).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::debug!(error = error.message, "failed to reconcile the voters"),
                Err(_) => tracing::warn!("reconciling the voters timed out; retrying"),
            }
            reconciled.notify_one();
            // A single node has no failover to prepare, and a joining node changes the view.
            let members = view.borrow().members.len();
            let is_settled = self.leader_state.lock().settled.is_some();
            let is_alone = members == 1 && is_settled && self.store.members().len() == 1;
            let wait = if is_alone || self.store.role() == ReplicaRole::Learner { LOOK_IDLE } else { LOOK_EVERY };
            tokio::select! {
                biased;
                changed = view.changed() => changed.map_err(|_| "the mesh has stopped")?,
                () = surveyed.notified() => {}
                () = tick::sleep(wait) => {}
            }
        }
    }

    async fn survey_loop(&self, reconciled: &Notify, surveyed: &Notify) {
        let mut search = WorkerSearch::default();
        loop {
            reconciled.notified().await;
            let since = self.leader_state.lock().since;
            if let Some(since) = since {
                let view = self.mesh.view().borrow().clone();
                let survey = self.leader_state.lock().survey.clone();
                if survey.refresh(&self.mesh, &self.replicas(&view, since), self.store.level()).await {
                    surveyed.notify_one();
                    self.search_worker(&mut search, &self.replicas(&view, since), since).await;
                }
            } else {
                search = WorkerSearch::default();
            }
            let candidate = search.last.as_ref().filter(|_| search.fits).map(|(node, _)| node.clone());
            self.cache.set_input(VoterCandidate(candidate), |_| Vec::new());
        }
    }

    /// Probes the next eligible worker, if indirect links leave a vacancy that no standby can fill.
    async fn search_worker(&self, search: &mut WorkerSearch, replicas: &[Replica], since: Instant) {
        let snapshot = self.cache.snapshot();
        let policy = snapshot.live_values().map_or(self.terms, |live| live.quorum);
        if let Some((node, probed)) = &search.last {
            let is_promoted = search.fits && replicas.iter().any(|one| one.node == *node && !one.votes);
            let wait = if is_promoted { PROMOTION_TIMEOUT + policy.repair_after() } else { SURVEY_EVERY };
            if probed.elapsed() < wait {
                return;
            }
        }
        search.fits = false;
        let vacancy = Vacancy::find(snapshot.projection::<NodeOrder>().eligible_workers(), replicas, &policy);
        // Below this level the worker may run a release without reports, and would be promoted in vain.
        let Some(vacancy) = vacancy.filter(|_| self.store.level() >= level::RETURNING_NODES) else { return };
        let view = self.mesh.view().borrow().clone();
        let previous = search.last.as_ref().map_or("", |(node, _)| node.as_str());
        let next = roles::workers(&snapshot)
            .filter(|node| Eligibility::of(node) != Eligibility::Barred)
            .map(|node| &*node.key.name)
            .filter(|node| health(&view, node, since) == NodeHealth::Well)
            .min_by_key(|node| (*node <= previous, *node));
        let Some(worker) = next else { return };
        let direct = link_survey::direct_peers(&self.mesh, replicas, worker).await;
        search.fits = vacancy.fits(&|replica| direct.contains(&replica.id));
        search.last = Some((worker.to_owned(), Instant::now()));
    }
}
