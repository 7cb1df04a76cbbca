//! Builds this node's status response. It takes a few seconds at most, with or without a quorum.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use tokio::time::timeout;

use super::link_survey::only_links;
use super::members::Members;
use super::{admission_status, backups, host_addresses, manifests, volume_copies, volume_coverage};
use crate::network::tunnel_reports;
use shoal_api::handlers::cluster_admin::{self, PodScope};
use shoal_api::handlers::health::tasks;
use shoal_kube::resource::id;
use shoal_mesh::member::Life;
use shoal_model::{NodeId, ObjectKey};
use shoal_plan::Snapshot;
use shoal_plan::cluster::automatic_backups::ReplicaBackups;
use shoal_plan::cluster::restore::scope::RestoreScope;
use shoal_plan::cluster::status::pods::{PodTally, TalliedPod};
use shoal_plan::cluster::status::{
    EventStoreSummary, NodeSummary, QuorumContact, QuorumReport, RaftRole, StatusReport,
};
use shoal_plan::net::tunnels::encryption_warning;
use shoal_store::{LOST_AFTER, ReplicaSurvey};

/// Pods that are decoded before other tasks get a turn.
const PODS_PER_TURN: usize = 256;
/// The timeout of the second read barrier.
const RETRY_TIMEOUT: Duration = Duration::from_secs(4);

impl Members {
    /// The number of members in each state. A worker's directory supplies the nodes that its bounded view omits.
    fn count_members(&self, snapshot: &Snapshot) -> BTreeMap<String, usize> {
        let view = self.known_members();
        let mut counts = cluster_admin::count_members(&view);
        for (name, entry) in snapshot.nodes().all().take_while(|_| view.is_bounded) {
            if !entry.addresses.is_empty() && !view.members.contains_key(&NodeId(name.clone())) {
                *counts.entry(if entry.declared { "dead" } else { "alive" }.to_owned()).or_default() += 1;
            }
        }
        counts
    }

    /// Probes the quorum and reports the state of the cluster as this node sees it.
    pub(super) async fn status_report(&self, scope: PodScope) -> StatusReport {
        let snapshot = self.cache.snapshot();
        let is_encrypted = self.settings.current().network.wireguard.is_enabled;
        let faults = tunnel_reports::faults(&self.mesh, &snapshot, is_encrypted);
        let automatic = backups::automatic::list(&self.mesh, &self.quorum.store);
        let copies = volume_copies::report(&self.mesh, &self.quorum.store);
        let (mut report, faults, automatic_backups, volume_copies) =
            tokio::join!(self.health_report(scope), faults, automatic, copies);
        if let Some(copies) = &volume_copies {
            report.verdict.degrade(&copies.reasons(report.volume_backups.as_ref()));
        }
        report.verdict.degrade(&faults);
        report.verdict.degrade(&automatic_backups.iter().filter_map(ReplicaBackups::failure).collect::<Vec<_>>());
        let network = encryption_warning(snapshot.nodes(), is_encrypted).into_iter().chain(faults).collect();
        let tunnels = if scope == PodScope::ThisNode { tunnel_reports::own(&self.mesh).await } else { None };
        StatusReport { network, tunnels, automatic_backups, volume_copies, ..report }
    }

    /// The report without the state of encryption and the automatic backups.
    async fn health_report(&self, scope: PodScope) -> StatusReport {
        let store = &self.quorum.store;
        let barrier = async { matches!(timeout(LOST_AFTER, store.barrier()).await, Ok(Ok(_))) };
        let admission = admission_status::collect(&self.mesh, self.quorum.voters().collect());
        let (is_current, survey, mut quorum, admission, only_links) =
            tokio::join!(barrier, store.survey(), self.quorum.report(), admission, only_links(&self.mesh, store));
        for replica in &mut quorum.replicas {
            let responded = |id| survey.others.iter().any(|one| one.replica.raft_id == id && one.end.is_some());
            replica.reachable = Some(replica.raft_id == store.raft_id() || responded(replica.raft_id));
        }
        // A slow or full disk can fail the barrier here while the cluster has its quorum.
        let leader = confirmed_leader(&survey, &quorum.me);
        let contact = if is_current || leader.is_some() { QuorumContact::Confirmed } else { self.loss(&quorum) };
        let detached = is_outside(&survey) || (leader.is_some() && !follows_leader(is_current, store.barrier()).await);
        // The leader may have been elected while the probes were running.
        set_leader(&mut quorum, leader.or_else(|| store.leader()));
        let snapshot = self.cache.snapshot();
        let certificates = crate::acme::inventory::status(store, &snapshot, self.world.clock.now()).await;
        let restore = RestoreScope::in_progress(&snapshot);
        let events = store.side_stats().into_iter().find(|side| side.resource == id::EVENTS);
        let coverage = quorum.worker.is_none().then(|| volume_coverage::evaluate(store, self.world.clock.now()));
        let tally = pods(&snapshot, (scope == PodScope::ThisNode).then_some(&quorum.me)).await;
        let report = StatusReport {
            contact,
            detached,
            missing_addresses: host_addresses::missing().iter().map(ToString::to_string).collect(),
            removed: self.is_revoked(),
            restoring: restore.is_some(),
            restoring_namespace: restore.as_ref().and_then(RestoreScope::namespace).map(str::to_owned),
            backups: backups::status(store, self.world.clock.now()),
            volume_backups: coverage.flatten().filter(|coverage| coverage.total > 0),
            unsaved_volumes: volume_coverage::unsaved(store, snapshot.list(id::PODS, None).map(AsRef::as_ref)),
            pushed_images: crate::pushed_images::copies::evaluate(store, &self.mesh),
            manifests: manifests::status(store),
            certificates,
            api: self.settings.current().api_url_for_others(),
            kubernetes_version: shoal_kube::VERSION.to_owned(),
            nodes: nodes(&snapshot),
            members: self.count_members(&snapshot),
            pods: tally.phases,
            crashing_pods: tally.crashing,
            events: events.map(|side| EventStoreSummary {
                objects: side.objects,
                bytes: side.bytes,
                orderer: side.orderer,
            }),
            without_effect: cluster_admin::objects_without_effect(store),
            settings: shoal_plan::cluster::settings::notices(&snapshot),
            admission,
            only_links,
            unavailable_apis: shoal_plan::aggregation::unavailable_apis(&snapshot),
            audit: self.cluster_config.audit_notices(),
            exemptions: super::exemptions::list(self).await,
            tasks: tasks::summaries(&self.world.tasks),
            quorum,
            ..StatusReport::default()
        };
        report.concluded()
    }

    /// The state of a quorum that has confirmed no leader.
    fn loss(&self, quorum: &QuorumReport) -> QuorumContact {
        let known = self.quorum.store.lost().map(|lost| lost.since.elapsed());
        if known.is_none() && quorum.failure_tolerance().is_some() {
            return QuorumContact::Unconfirmed;
        }
        let lasts = known.or_else(|| self.since_last_loss(quorum)).unwrap_or(LOST_AFTER);
        QuorumContact::Lost { seconds: lasts.as_secs() }
    }

    /// The time since gossip last lost a voter. An idle worker has no other sign of the loss.
    fn since_last_loss(&self, quorum: &QuorumReport) -> Option<Duration> {
        let view = self.mesh.view().borrow().clone();
        let down = quorum.voters_down().into_iter().filter_map(|node| view.members.get(&NodeId(node.into())));
        down.filter(|member| member.life != Life::Alive).map(|member| view.age(member)).min()
    }

    /// Whether this node's certificate is revoked. The node is often cut off before it receives
    /// the revocation; then only the rejected handshakes show it.
    fn is_revoked(&self) -> bool {
        self.live.revocations().refuse(self.mesh.me(), self.live.certificate().issued)
            || self.mesh.links().counters().rejected_as_revoked.get() > 0
    }
}

fn set_leader(quorum: &mut QuorumReport, leader: Option<String>) {
    quorum.forget_leader();
    for replica in quorum.replicas.iter_mut().filter(|one| leader.as_ref() == Some(&one.node)) {
        replica.standing = RaftRole::Leader;
    }
    quorum.leader = leader;
}

/// The node whose leadership a majority confirmed during the survey.
fn confirmed_leader(survey: &ReplicaSurvey, me: &str) -> Option<String> {
    let other = survey.others.iter().find(|one| one.end.as_ref().is_some_and(|status| status.leads));
    other.map(|one| one.replica.node.clone()).or_else(|| survey.own.leads.then(|| me.to_owned()))
}

/// Whether the first read barrier passed, or `retry` does. An election or a slow link can fail the first on a healthy node.
async fn follows_leader<T, E>(is_current: bool, retry: impl Future<Output = Result<T, E>>) -> bool {
    is_current || matches!(timeout(RETRY_TIMEOUT, retry).await, Ok(Ok(_)))
}

/// Whether the cluster has dropped this replica, or its leader lacks entries that were applied here. A read barrier passes
/// in the second case, which follows a restore of the only voter.
fn is_outside(survey: &ReplicaSurvey) -> bool {
    let applied = survey.own.applied_id.map(|id| id.index);
    let mut others = survey.others.iter().filter_map(|one| one.end.as_ref());
    survey.removed_by.is_some() || others.any(|other| other.leads && other.last.map(|id| id.index) < applied)
}

/// All nodes but those whose object cannot be decoded, which the report lists as unreadable.
fn nodes(snapshot: &Snapshot) -> Vec<NodeSummary> {
    let all =
        snapshot.nodes().all().filter_map(|(name, entry)| match snapshot.get(&ObjectKey::new(id::NODES, "", name)) {
            Some(object) => object.view::<Node>().ok().map(|node| NodeSummary::of(&node)),
            None => Some(NodeSummary { name: name.to_string(), ready: entry.ready, ..NodeSummary::default() }),
        });
    all.collect()
}

/// Counts the pods of `node`, or of the cluster, by phase.
async fn pods(snapshot: &Snapshot, node: Option<&String>) -> PodTally {
    let pods: Vec<_> = match node {
        Some(node) => snapshot.pods_on(node).collect(),
        None => snapshot.list(id::PODS, None).collect(),
    };
    let mut tally = PodTally::default();
    for turn in pods.chunks(PODS_PER_TURN) {
        for pod in turn.iter().filter_map(|pod| pod.decode::<TalliedPod>().ok()) {
            tally.add(pod);
        }
        tokio::task::yield_now().await;
    }
    tally
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::follows_leader;

    async fn barrier(seconds: u64, result: Result<(), ()>) -> Result<(), ()> {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        result
    }

    #[tokio::test(start_paused = true)]
    async fn node_is_detached_only_if_both_barriers_fail() {
        assert!(follows_leader(true, barrier(0, Err(()))).await);
        assert!(follows_leader(false, barrier(3, Ok(()))).await);
        assert!(!follows_leader(false, barrier(0, Err(()))).await);
        assert!(!follows_leader(false, barrier(60, Ok(()))).await);
    }
}
