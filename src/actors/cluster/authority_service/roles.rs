//! Makes workers standbys and standbys workers, as `plan::cluster::roles` says. The node is told, and begins anew in its role.

mod feature_level;
mod labels;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use ractor::ActorProcessingErr;
use tokio::time::{Instant, sleep, timeout};

use super::AuthorityService;
use crate::cluster::quorum_controller::health;
use crate::cluster::senders;
use crate::service::Service as Task;
use crate::supervisor::Child;
use feature_level::{LevelCalls, PassedOver};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_mesh::address::{Address, Class, Rejection};
use shoal_mesh::handle::Mesh;
use shoal_mesh::member::GossipRole;
use shoal_mesh::router::{Handler, Protocol};
use shoal_mesh::sender::Senders;
use shoal_model::{CollectTree as _, NodeId};
use shoal_plan::cluster::joining;
use shoal_plan::cluster::node_deletion::DeletedNodes;
use shoal_plan::cluster::quorum::NodeHealth;
use shoal_plan::cluster::roles::{self, NodeRole, RoleChange, RoleHolder};
use shoal_store::{ReplicaRole, Store, WORKER, level};
use shoal_world::tick;

/// How often the leader looks, and how long it waits for a node that it tells.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// So much less often for each node: a look reads all of them.
const LOOK_EACH: Duration = Duration::from_millis(1);
/// The additional wait of a single node whose store does not change.
const IDLE_INTERVAL: Duration = Duration::from_secs(4);
/// Bound on one change: joins wait for it.
const CHANGE_WITHIN: Duration = Duration::from_secs(5);

/// Tells a node whether it is a worker.
pub struct RoleCalls;

impl Protocol for RoleCalls {
    const ACTOR: &'static str = "role";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    type Request = bool;
    type Answer = ();

    fn senders(_: &bool) -> Senders {
        senders::ROLE
    }
}

struct OwnRole(Store);

#[async_trait]
impl Handler<RoleCalls> for OwnRole {
    async fn handle(&self, from: &NodeId, worker: bool) -> Result<(), Rejection> {
        if worker != self.0.is_worker() {
            self.0.give_up(&from.0);
        }
        Ok(())
    }
}

impl AuthorityService {
    /// The child `roles` of a supervisor.
    pub fn roles(self: Arc<Self>, mesh: Mesh) -> Child {
        mesh.exports().serve::<RoleCalls>(RoleCalls::ACTOR, Arc::new(OwnRole(self.store.clone())));
        mesh.exports().serve::<LevelCalls>(LevelCalls::ACTOR, Arc::new(LevelCalls));
        Task::child("roles", move || self.clone().keep_roles(mesh.clone()))
    }

    async fn keep_roles(self: Arc<Self>, mesh: Mesh) -> Result<(), ActorProcessingErr> {
        let (mut since, mut passed_over) = (Instant::now(), PassedOver::default());
        let (began, mut deleted_nodes) = (since, DeletedNodes::default());
        let mut reconciled = None;
        while !self.store.is_worker() {
            let is_alone = self.is_open() && self.view.borrow().members.len() == 1 && self.store.members().len() == 1;
            let revision = self.store.revision();
            // A single node has no role to change until something is written, such as a join.
            if std::mem::replace(&mut reconciled, is_alone.then_some(revision)) == Some(revision) && is_alone {
                let _ = tick::wait_for(IDLE_INTERVAL, self.store.applied(shoal_model::Revision(revision.0 + 1))).await;
            }
            sleep(LOOK_EVERY + LOOK_EACH * u32::try_from(self.cache.snapshot().nodes().count()).unwrap_or(0)).await;
            if self.is_open() {
                self.reconcile_role_labels().await;
            }
            self.remove_deleted_nodes(&mut deleted_nodes, began).await;
            if !self.is_open() || self.store.level() < level::WORKERS {
                since = Instant::now();
                continue;
            }
            let planned = self.next_change(since, &passed_over);
            if let Some(RoleChange::Promote(node)) = &planned
                && !passed_over.check(&mesh, node, self.store.level()).await
            {
                continue;
            }
            if planned.is_some() || !self.misinformed().is_empty() {
                let still_planned =
                    || self.next_change(since, &passed_over).filter(|now| planned.as_ref() == Some(now));
                let changed = timeout(CHANGE_WITHIN, self.change_roles(&mesh, still_planned)).await;
                tracing::debug!(?changed, "reconciled node roles");
            }
        }
        std::future::pending().await
    }

    async fn change_roles(&self, mesh: &Mesh, plan: impl FnOnce() -> Option<RoleChange>) -> Result<(), Status> {
        let turn = self.turn.lock().await;
        // A leader that was deposed gets no further.
        self.see_everything().await?;
        let known = |node: &str| joining::registered(&self.cache.snapshot(), node);
        if let Some(change @ (RoleChange::Promote(node) | RoleChange::Demote(node))) = &plan() {
            tracing::info!(?change, "changing a node's role");
            let (name, replica) = (NodeId(node.as_str().into()), matches!(change, RoleChange::Promote(_)));
            match known(node) {
                Some(known) => drop(self.register(&name, Some(&known), &known.pod_cidr, replica, &[]).await?),
                None => self.remove_replicas(&name).await?,
            }
        }
        let misinformed = self.misinformed();
        drop(turn);
        let tell = |(node, worker)| async move {
            mesh.call::<RoleCalls>(&Address::new(&node, RoleCalls::ACTOR), worker, LOOK_EVERY).await
        };
        join_all(misinformed.into_iter().map(tell)).await;
        Ok(())
    }

    /// Nodes that gossip another role than they have, and whether they are workers. Not those that a recovery gave up: they may
    /// be a cluster of their own.
    fn misinformed(&self) -> Vec<(NodeId, bool)> {
        let (view, replicas, snapshot) = (self.view.borrow().clone(), self.store.members(), self.cache.snapshot());
        let is_registered =
            |node| joining::registered(&snapshot, node).is_some_and(|known| known.replica == Some(WORKER));
        let wrong = view.reachable().filter_map(|member| {
            let worker = replicas.iter().all(|one| *one.node != *member.node.0);
            let differs =
                worker != (member.meta.role == GossipRole::Worker) && (!worker || is_registered(&member.node.0));
            differs.then(|| (member.node.clone(), worker))
        });
        wrong.collect()
    }

    fn next_change(&self, since: Instant, passed_over: &PassedOver) -> Option<RoleChange> {
        let mut holders = self.holders(since);
        for worker in holders.iter_mut().filter(|one| one.role == NodeRole::Worker && passed_over.contains(&one.node)) {
            worker.health = NodeHealth::Silent(Duration::ZERO);
        }
        let (policy, standbys, replace_standby_after) = self.role_policy();
        let step = roles::next(&holders, &policy, standbys, replace_standby_after);
        match self.cache.snapshot().input::<roles::VoterCandidate>() {
            Some(candidate) => candidate.amend(step, &holders, &policy),
            None => step,
        }
    }

    /// The current quorum policy, the number of standbys, and the absence after which a standby is replaced.
    fn role_policy(&self) -> (shoal_plan::cluster::quorum::QuorumPolicy, usize, Duration) {
        let control = &self.terms.control;
        match self.cache.snapshot().live_values() {
            Some(live) => (live.quorum, live.standbys, live.replace_standby_after),
            None => (control.quorum(), control.standbys.into(), control.replace_standby_after),
        }
    }

    /// Whether a node that has no replica gets one at once.
    pub(super) fn has_room(&self) -> bool {
        let (policy, standbys, _) = self.role_policy();
        let now = Instant::now();
        // The workers are not looked at for each of many that join.
        let is_full = roles::is_full(&self.with_replicas(BTreeMap::new(), now), &policy, standbys);
        self.store.level() < level::WORKERS || (!is_full && roles::has_room(&self.holders(now), &policy, standbys))
    }

    /// The replicas, and the workers: those that are registered so, and those that are after a change that was cut off.
    fn holders(&self, since: Instant) -> Vec<RoleHolder> {
        let (view, snapshot) = (self.view.borrow().clone(), self.cache.snapshot());
        let works = |name: &Arc<str>| {
            view.members.get(&NodeId(name.clone())).is_some_and(|one| one.meta.role == GossipRole::Worker)
        };
        let working = snapshot.list(id::NODES, None).map(|node| &**node).filter(|node| works(&node.key.name));
        let workers = roles::workers(&snapshot).chain(working);
        self.with_replicas(workers.map(|node| (node.key.name.to_string(), NodeRole::Worker)).collect_tree(), since)
    }

    fn with_replicas(&self, mut all: BTreeMap<String, NodeRole>, since: Instant) -> Vec<RoleHolder> {
        let (view, snapshot) = (self.view.borrow().clone(), self.cache.snapshot());
        all.extend(self.store.members().into_iter().map(|one| {
            (one.node, if one.standing == ReplicaRole::Learner { NodeRole::Standby } else { NodeRole::Voter })
        }));
        all.iter().map(|(node, role)| RoleHolder::new(&snapshot, node, *role, health(&view, node, since))).collect()
    }
}
