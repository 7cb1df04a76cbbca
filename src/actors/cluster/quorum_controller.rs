//! Keeps the quorum and the placements of control actors, on the node that leads; what to do is `plan::quorum`'s and
//! `plan::placement`'s to say.

mod key_failures;
mod leader_state;
mod loops;

use std::collections::BTreeSet;
use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::Instant;

pub use self::leader_state::LeaderState;
use self::leader_state::PlacementInputs;
use super::cluster_config::{ClusterConfig, LEAVING};
use crate::control::report::ActorReport;
use shoal_fault::fault;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_mesh::handle::Mesh;
use shoal_mesh::identity::HeldKeys;
use shoal_mesh::member::{GossipRole, Life, View};
use shoal_model::{CollectTree as _, Epoch, NodeId, ObjectKey};
use shoal_plan::Command;
use shoal_plan::cluster::defaults;
use shoal_plan::cluster::fencing;
use shoal_plan::cluster::node_order::NodeOrder;
use shoal_plan::cluster::placement::{self, ControlNode, Move, Placed};
use shoal_plan::cluster::quorum::{self, NodeHealth, QuorumPolicy, Replica, Step};
use shoal_plan::cluster::roles::{Eligibility, confirmed_zone};
use shoal_store::raft::ReplicaRole;
use shoal_store::{Fence, Store, level};
use shoal_view::ObjectCache;
use shoal_world::World;

/// How often a voter looks, beside every change of the members.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// The same for others, who only watch whether they have become voters, and for the only node of a cluster.
const LOOK_IDLE: Duration = Duration::from_secs(1);
/// Bound on one look: a write may wait for a quorum that is not there.
const LOOK_WITHIN: Duration = Duration::from_secs(10);
/// How long the agent needs to set the deadlines of fenced pods. It evaluates them every 100 ms.
const DEADLINES_SET_WITHIN: Duration = Duration::from_secs(1);
/// Time between two tries to raise the feature level, while not every node can.
const RAISE_EVERY: Duration = Duration::from_secs(30);
/// A voter whose keys are not known to be the present ones is given them this often.
const GIVE_EVERY: Duration = Duration::from_secs(1);

/// Who may hold the authority's key.
#[async_trait]
pub trait KeyHolders: Send + Sync + 'static {
    /// The keys that this node holds.
    fn held(&self) -> Option<HeldKeys>;

    /// Gives this node's keys to another; answers what that holds now, or why it could not be given.
    async fn give(&self, node: &str) -> Result<HeldKeys, String>;

    /// Forgets the keys: this node votes no more.
    fn dismiss(&self);
}

/// What keeping takes. Clones share it.
#[derive(Clone)]
pub struct QuorumController {
    /// Replicas.
    pub store: Store,
    /// Members, and what this node tells of itself.
    pub mesh: Mesh,
    /// Placements.
    pub cache: Arc<ObjectCache>,
    /// Who is about to leave; writes.
    pub cluster_config: ClusterConfig,
    /// The authority's key.
    pub key_holders: Arc<dyn KeyHolders>,
    /// Clock.
    pub world: World,
    /// How many vote, and how soon one is replaced.
    pub terms: QuorumPolicy,
    /// Every planner among the control actors.
    pub actors: Arc<BTreeSet<&'static str>>,
    /// Where this says what it does.
    pub report: Arc<ActorReport>,
    /// What this node knows while it leads.
    pub leader_state: Arc<Mutex<LeaderState>>,
    /// Whether every voter that answers holds the keys of today: what is signed with them outlives this leader.
    pub holds_key: Arc<AtomicBool>,
}

impl QuorumController {
    async fn look(&self) -> Result<(), Status> {
        let role = self.store.role();
        self.tell(role);
        if role != ReplicaRole::Leader {
            self.rest(role);
            return Ok(());
        }
        if !self.cache.is_filled() {
            return Ok(());
        }
        // Before any controller is placed, so that the first pod of a new cluster is admitted at this release's level.
        if self.store.members().len() == 1 {
            self.raise_level().await;
        }
        let since = {
            let mut leader_state = self.leader_state.lock();
            leader_state.tenure.votes();
            *leader_state.since.get_or_insert_with(Instant::now)
        };
        let view = self.mesh.view().borrow().clone();
        let replicas = self.replicas(&view, since);
        // Whoever leaves lets another lead first; that one places.
        let leaves = replicas.iter().any(|one| one.leads && one.health == NodeHealth::Leaving);
        let placed = if leaves { Ok(()) } else { self.place(&replicas).await };
        self.give(&replicas).await;
        // Whatever became of the actors: the quorum is what everything else needs.
        let workers = self.cache.snapshot().projection::<NodeOrder>().eligible_workers();
        let policy = self.cache.snapshot().live_values().map_or(self.terms, |live| live.quorum);
        if let Some(step) = quorum::next_beside(workers, &replicas, &self.store.configurations(), &policy) {
            self.take(step, &replicas).await?;
        }
        self.raise_level().await;
        placed
    }

    /// Gives a new cluster the newest level. Level 0 is also that of 6565fc9, to which no node can return.
    /// `upgrade::driver` raises any other level.
    async fn raise_level(&self) {
        let recently = |leader_state: &LeaderState| leader_state.asked.is_some_and(|at| at.elapsed() < RAISE_EVERY);
        if self.store.level() > 0 || recently(&self.leader_state.lock()) {
            return;
        }
        self.leader_state.lock().asked = Some(Instant::now());
        match self.store.raise_level().await {
            Ok(level) => tracing::info!(level, own = level::OWN, "updated the cluster's feature level"),
            Err(error) => tracing::debug!(%error, "failed to raise the feature level"),
        }
    }

    /// Gossip says who votes.
    fn tell(&self, role: ReplicaRole) {
        let told = match role {
            _ if self.store.is_worker() => GossipRole::Worker,
            ReplicaRole::Learner => GossipRole::Learner,
            _ => GossipRole::Voter,
        };
        let view = self.mesh.view();
        let known = view.borrow().members.get(self.mesh.me()).is_some_and(|me| me.meta.role == told);
        if !known {
            self.mesh.tell(|meta| meta.role = told);
        }
    }

    /// Whoever does not lead forgets what only a leader knows; whoever voted and votes no more, after a while the authority's
    /// key.
    fn rest(&self, role: ReplicaRole) {
        let dismissed = {
            let mut leader_state = self.leader_state.lock();
            *leader_state = LeaderState { tenure: take(&mut leader_state.tenure), ..LeaderState::default() };
            if role == ReplicaRole::Learner {
                leader_state.tenure.learns(self.knows_itself())
            } else {
                leader_state.tenure.votes();
                false
            }
        };
        // Where nobody else has it, whoever leads makes a new authority.
        if dismissed {
            self.key_holders.dismiss();
        }
    }

    /// Whether the log's membership has this node, as a learner, beside a leader that is known: it was not only cut off.
    fn knows_itself(&self) -> bool {
        let me = self.store.raft_id();
        self.store.leader().is_some()
            && self.store.members().iter().any(|one| one.raft_id == me && one.standing == ReplicaRole::Learner)
    }

    fn replicas(&self, view: &View, since: Instant) -> Vec<Replica> {
        // Where it cannot be read, the authority writes it anew; the quorum is kept meanwhile.
        let leaving = self.cluster_config.read(id::CONFIG_MAPS, LEAVING).ok().flatten();
        let leaving = leaving.map(|page| page.entries).unwrap_or_default();
        let snapshot = self.cache.snapshot();
        let barred =
            |node: &str| snapshot.get(&ObjectKey::new(id::NODES, "", node)).is_some_and(|node| is_barred(node));
        // A voter that is barred goes like one that leaves, once another can vote.
        let replaceable = self.store.members().iter().any(|one| {
            !barred(&one.node) && one.matched.is_some() && health(view, &one.node, since) == NodeHealth::Well
        });
        let leader_state = self.leader_state.lock();
        let held = self.key_holders.held();
        let replica = |one: shoal_store::raft::Replica| {
            let member = view.members.get(&NodeId(one.node.as_str().into()));
            let zone = member.map_or("", |member| member.meta.zone.as_str());
            let object = snapshot.get(&ObjectKey::new(id::NODES, "", &one.node));
            let goes = leaving.contains_key(&one.node) || (replaceable && barred(&one.node));
            let health = if goes { NodeHealth::Leaving } else { health(view, &one.node, since) };
            let mine = one.raft_id == self.store.raft_id();
            Replica {
                id: one.raft_id,
                votes: one.standing != ReplicaRole::Learner,
                leads: mine,
                holds_key: mine || (held.is_some() && leader_state.holds_key.get(&one.raft_id).copied() == held),
                lag: one.lag.unwrap_or(u64::MAX),
                zone: object.map_or(zone, |object| confirmed_zone(object, zone)).to_owned(),
                node: one.node,
                health,
                links: leader_state.survey.links_of(one.raft_id),
            }
        };
        self.store.members().into_iter().map(replica).collect()
    }

    async fn take(&self, step: Step, replicas: &[Replica]) -> Result<(), Status> {
        let node = |id: u64| replicas.iter().find(|one| one.id == id).map(|one| one.node.clone()).unwrap_or_default();
        let failed = |error: shoal_store::Error| Status::internal(error.to_string());
        match step {
            Step::Entrust(id) => {
                self.distribute_key(id, &node(id)).await;
                Ok(())
            }
            Step::Vote(_) if self.awaits_fence_deadlines() => Ok(()),
            Step::Vote(voters) => {
                // Newcomers are given the keys once more, before and after: who waited for long has thrown them away, and may be
                // the next to lead. A leader without them would be believed by no replica that begins anew.
                let newcomers = replicas.iter().filter(|one| !one.votes && voters.contains(&one.id));
                let given = join_all(newcomers.map(|one| self.distribute_key(one.id, &one.node))).await;
                if given.contains(&false) && self.key_holders.held().is_some() {
                    return Ok(());
                }
                let nodes: Vec<String> = voters.iter().map(|id| node(*id)).collect();
                tracing::info!(?nodes, "changed the Raft voters");
                self.did(format!("set the voters to {}", nodes.join(", ")));
                let old = replicas.iter().filter(|one| one.votes && voters.contains(&one.id)).map(|one| one.id);
                let old: BTreeSet<u64> = old.collect_tree();
                {
                    let mut leader_state = self.leader_state.lock();
                    leader_state.holds_key.retain(|id, _| old.contains(id));
                    leader_state.gave = None;
                }
                self.store.set_voters(voters).await.map_err(failed)
            }
            Step::HandOver(id) => {
                tracing::info!(replica = id, node = node(id), "transferred leadership to another node");
                self.store.hand_over(id).await.map_err(failed)
            }
        }
    }

    /// The only voter runs fenced pods without deadlines. Its agent must set them before another node can become the leader.
    fn awaits_fence_deadlines(&self) -> bool {
        self.store.is_sole_voter()
            && self.store.contacts().announce_voters(Instant::now()) < DEADLINES_SET_WITHIN
            && self.cache.snapshot().pods_on(&self.mesh.me().0).any(|pod| fencing::is_fenced(pod))
    }

    fn did(&self, what: String) {
        self.report.did(self.world.clock.now(), what);
    }

    /// Gives a node the authority's keys; whether it has them now.
    async fn distribute_key(&self, id: u64, node: &str) -> bool {
        let given = self.key_holders.give(node).await;
        let mut leader_state = self.leader_state.lock();
        match given {
            Ok(held) => {
                leader_state.holds_key.insert(id, held);
                leader_state.key_failures.succeeded(id);
            }
            Err(error) => {
                leader_state.holds_key.remove(&id);
                if leader_state.key_failures.failed(id) {
                    tracing::warn!(node, error, "failed to send the CA key to a voter");
                } else {
                    tracing::debug!(node, error, "failed to send the CA key to a voter; retrying");
                }
                return false;
            }
        }
        true
    }

    /// Voters get the keys again where they may have others: this leader is new, or the keys are.
    async fn give(&self, replicas: &[Replica]) {
        let lacking: Vec<&Replica> =
            replicas.iter().filter(|one| one.votes && !one.holds_key && one.health == NodeHealth::Well).collect();
        self.holds_key.store(lacking.is_empty(), Ordering::Relaxed);
        let recently = self.leader_state.lock().gave.is_some_and(|at| at.elapsed() < GIVE_EVERY);
        if lacking.is_empty() || recently || self.key_holders.held().is_none() {
            return;
        }
        self.leader_state.lock().gave = Some(Instant::now());
        join_all(lacking.iter().map(|one| self.distribute_key(one.id, &one.node))).await;
    }

    /// Moves control actors whose nodes do not answer, and spreads the others.
    async fn place(&self, replicas: &[Replica]) -> Result<(), Status> {
        let voters = replicas.iter().filter(|one| one.votes);
        let home = |one: &Replica| ControlNode {
            node: one.node.clone(),
            well: one.health == NodeHealth::Well,
            leads: one.leads,
        };
        let homes: Vec<ControlNode> = voters.map(home).collect();
        let snapshot = self.cache.snapshot();
        let inputs = PlacementInputs::of(&snapshot, homes);
        let is_settled = self.leader_state.lock().settled.as_ref() == Some(&inputs);
        if is_settled && snapshot.revision() >= self.store.revision() {
            return Ok(());
        }
        let placed = placement::read(&snapshot);
        drop(snapshot);
        let moves = placement::next(&self.actors, &placed, &inputs.homes);
        self.leader_state.lock().settled = moves.is_empty().then_some(inputs);
        if !moves.is_empty() {
            self.make_room().await?;
        }
        let mut outcome = Ok(());
        for step in moves {
            let known = placed.get(&step.actor);
            // One that cannot be placed does not keep the others from their work.
            if let Err(error) = self.move_actor(&step, known).await {
                tracing::warn!(
                    actor = step.actor,
                    to = step.to,
                    error = error.message,
                    "failed to assign a controller to a voter"
                );
                outcome = Err(error);
            }
        }
        // The next look sees what this one did.
        self.cache.reached(self.store.revision()).await;
        outcome
    }

    #[fault("move-within-an-epoch", before let fence => step.epoch = known.map_or(step.epoch, |known| known.epoch))]
    async fn move_actor(&self, step: &Move, known: Option<&Placed>) -> Result<(), Status> {
        let mut step = step.clone();
        // The Lease may have been lost or spoilt, and with it the epoch that it said.
        let newest = self.store.epoch(&step.actor).unwrap_or_default();
        step.epoch = step.epoch.max(Epoch(newest.0 + 1));
        let fence = Fence { actor: step.actor.clone(), epoch: step.epoch };
        self.cluster_config.begin_epoch(fence, placement::command(&step, known, self.world.clock.now())).await?;
        let from = known.map_or("nowhere", |known| known.node.as_str());
        tracing::debug!(actor = step.actor, from, to = step.to, epoch = step.epoch.0, "assigned a controller");
        self.did(format!("assigned {} to {}", step.actor, step.to));
        Ok(())
    }

    /// In a new cluster nothing has made the namespace of the Leases: who would is not placed yet.
    async fn make_room(&self) -> Result<(), Status> {
        let home = ObjectKey::new(id::NAMESPACES, "", placement::NAMESPACE);
        if self.cache.snapshot().get(&home).is_some() {
            return Ok(());
        }
        // Without the labels, the cluster would count as upgraded, and exempt what exists.
        let metadata = json!({ "name": placement::NAMESPACE, "labels": defaults::initial_labels() });
        let body = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": metadata });
        self.cluster_config.execute(Command::Create { resource: id::NAMESPACES, namespace: String::new(), body }).await
    }
}

/// How a node is by gossip, for one that has led `since`.
pub(super) fn health(view: &View, node: &str, since: Instant) -> NodeHealth {
    match view.members.get(&NodeId(node.into())).map(|member| (member.life, view.age(member))) {
        _ if *view.me.0 == *node => NodeHealth::Well,
        Some((Life::Alive, _)) => NodeHealth::Well,
        Some((_, age)) => NodeHealth::Silent(age),
        None => NodeHealth::Silent(since.elapsed()),
    }
}

fn is_barred(node: &Object) -> bool {
    Eligibility::of(node) == Eligibility::Barred
}
