//! Asks the nodes that the mesh does not reach whether this node is still a member, and answers that question for others.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::contacts::Contacts;
use super::out::{OutReason, OutRecord, released_pods};
use super::verdict::{StandingRequest, StandingResponse, StandingVerdict, judge};
use crate::node::rejoin;
use crate::node::remembered::Remembered;
use crate::node::restart::{Restart, Restarts};
use shoal_fault::fault;
use shoal_mesh::handle::Mesh;
use shoal_mesh::identity::LiveIdentity;
use shoal_mesh::join::{self, JoinDoor};
use shoal_mesh::member::{GossipRole, Life};
use shoal_mesh::quic::QuicFabric;
use shoal_model::NodeId;
use shoal_model::message_pack::decode_named;
use shoal_store::{ReplicaRole, Store, WORKER};
use shoal_world::World;
use shoal_world::task::{RestartPolicy, TaskHandle, spawn_blocking};
use shoal_world::tick;

/// How long a silent node can delay the opening of a replica. It covers one retransmission.
const START_TIMEOUT: Duration = Duration::from_millis(400);
const ROUND_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long other nodes have to overrule a verdict.
const OVERRULE_TIMEOUT: Duration = Duration::from_millis(250);
/// The least and the greatest pause between two rounds. A change in gossip ends it early.
const MIN_PAUSE: Duration = Duration::from_millis(200);
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// For this long after its start, a replica asks at the shortest interval: its peers may be starting too.
const STARTUP: Duration = Duration::from_secs(3);
/// How long a superseded node waits for its store, which names the pods to stop.
const STORE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of addresses that one round dials.
const MAX_TARGETS: usize = 48;

/// Both sides of the standing exchange.
pub struct StandingWatch {
    pub data: PathBuf,
    /// The node's membership at its start.
    pub remembered: Remembered,
    /// The addresses given with `--join`.
    pub seeds: Vec<SocketAddr>,
    pub mesh: Mesh,
    pub fabric: Arc<QuicFabric>,
    pub live: LiveIdentity,
    pub restarts: Restarts,
    pub world: World,
    /// The generation in which each contact last confirmed this node's replica.
    pub answered: parking_lot::Mutex<BTreeMap<NodeId, u64>>,
    /// Set when the store is open.
    pub store: OnceLock<Store>,
    /// Cancelled when the store may be opened. That never happens on a replica that learns at its start that it is out.
    pub start_check: CancellationToken,
}

impl StandingWatch {
    /// Starts to ask and to answer.
    pub fn spawn(self: Arc<Self>) -> TaskHandle {
        let door: Arc<dyn JoinDoor> = self.clone();
        self.fabric.serve_standing(&door);
        let tasks = self.world.tasks.clone();
        tasks.spawn("mesh/standing", RestartPolicy::Always, move || {
            let this = self.clone();
            async move {
                this.run().await;
                Ok(())
            }
        })
    }

    async fn run(&self) {
        let started = Instant::now();
        let contacts = Contacts::load(&self.data, &self.remembered);
        if !self.start_check.is_cancelled() && self.raft_id() != WORKER {
            // The voters in the file may be outdated, so only the open store decides about a new founding.
            let own = Contacts { voters: Vec::new(), ..contacts.clone() };
            self.check(&own, self.targets(&own, true), START_TIMEOUT).await;
        }
        self.start_check.cancel();
        let contacts = parking_lot::Mutex::new(contacts);
        let ask = async {
            loop {
                let is_starting = started.elapsed() < STARTUP;
                tick::sleep(if is_starting && self.raft_id() != WORKER { MIN_PAUSE } else { MAX_PAUSE }).await;
                let mut own = self.update(&contacts);
                if is_starting && self.store.get().is_none() {
                    own.voters.clear();
                }
                // Workers are too many to ask the surviving replicas of a lost quorum.
                let is_lost = self.store.get().is_some_and(|store| !store.is_worker() && store.lost().is_some());
                self.check(&own, self.targets(&own, is_lost), ROUND_TIMEOUT).await;
            }
        };
        tokio::select! {
            () = ask => {}
            () = self.persist(&contacts) => {}
        }
    }

    fn update(&self, contacts: &parking_lot::Mutex<Contacts>) -> Contacts {
        let view = self.mesh.view().borrow().clone();
        let mut contacts = contacts.lock();
        if let Some(store) = self.store.get() {
            contacts.update(store, &view, &self.live.revocations());
        }
        contacts.clone()
    }

    /// Keeps the file current. A disk that hangs delays no round.
    async fn persist(&self, contacts: &parking_lot::Mutex<Contacts>) {
        let mut saved = contacts.lock().clone();
        let mut view = self.mesh.view();
        sleep(MIN_PAUSE).await;
        loop {
            let current = self.update(contacts);
            if current.differs_from(&saved) {
                let data = self.data.clone();
                match spawn_blocking(move || current.save(&data).map(|()| current)).await {
                    Ok(Ok(current)) => saved = current,
                    _ => tracing::debug!("failed to save the contacts; will retry"),
                }
            }
            if tick::wait_for(MAX_PAUSE, view.changed()).await.is_ok() {
                sleep(MIN_PAUSE).await;
            }
        }
    }

    fn raft_id(&self) -> u64 {
        self.store.get().map_or(self.remembered.raft_id, Store::raft_id)
    }

    /// The addresses of all contacts, or of the silent ones and of the voters that have restarted since their last
    /// response. Gossip can show a voter as alive although it has recovered the cluster, which restarts its process.
    fn targets(&self, own: &Contacts, asks_all: bool) -> Vec<SocketAddr> {
        let view = self.mesh.view().borrow().clone();
        let alive = |name: &str| view.members.get(&NodeId(name.into())).filter(|member| member.life == Life::Alive);
        let is_worker = self.raft_id() == WORKER;
        if is_worker && 2 * own.voters.iter().filter(|voter| alive(voter.as_str()).is_some()).count() > own.voters.len()
        {
            return Vec::new();
        }
        let mut targets: Vec<SocketAddr> = Vec::new();
        for (name, addresses) in &own.nodes {
            let is_doubtful = alive(name.as_str()).is_none_or(|member| {
                let has_answered = self.answered.lock().get(&member.node) == Some(&member.generation);
                !is_worker && member.meta.role == GossipRole::Voter && !has_answered
            });
            if asks_all || is_doubtful {
                targets.extend(addresses);
            }
        }
        // A contact may have moved to the address of a seed.
        let is_known = |seed: &SocketAddr| own.nodes.iter().any(|(_, addresses)| addresses.contains(seed));
        if !targets.is_empty() {
            targets.extend(self.seeds.iter().filter(|seed| !is_known(seed)));
        }
        targets.truncate(MAX_TARGETS);
        targets
    }

    /// Runs one round. Does not return if the node is out.
    #[fault("ignore-removal", return)]
    async fn check(&self, own: &Contacts, targets: Vec<SocketAddr>, limit: Duration) {
        let Some(member_since) = self.remembered.member_since else { return };
        let request = StandingRequest { node: self.mesh.me().clone(), member_since, raft_id: self.raft_id() };
        let bytes = join::encode(&request).unwrap_or_default();
        let view = self.mesh.view().borrow().clone();
        self.answered.lock().retain(|node, _| own.contains(&node.0));
        let mut pending = FuturesUnordered::new();
        for target in targets {
            pending.push(self.fabric.ask_standing(target, &bytes));
        }
        let mut deadline = Instant::now() + limit;
        let mut responses = Vec::new();
        let mut verdict = None;
        while let Ok(Some(outcome)) = timeout_at(deadline, pending.next()).await {
            let Some((from, body)) = outcome else { continue };
            let Ok(response) = decode_named::<StandingResponse>(&body) else { continue };
            let is_confirmation = response.has_quorum && response.has_replica && !response.is_removed;
            if let Some(member) = view.members.get(&from.node).filter(|_| is_confirmation) {
                self.answered.lock().insert(from.node.clone(), member.generation);
            }
            responses.push((from, response));
            let previous = std::mem::replace(&mut verdict, judge(self.remembered.founding, own, &responses));
            if previous.is_none() && verdict.is_some() {
                deadline = Instant::now() + OVERRULE_TIMEOUT;
            }
        }
        match verdict {
            Some((StandingVerdict::Out(reason), by)) => self.go_out(reason, by).await,
            Some((StandingVerdict::GivenUp, by)) if request.raft_id == self.raft_id() => self.give_up(&by),
            _ => {}
        }
    }

    async fn go_out(&self, reason: OutReason, reported_by: String) {
        tracing::error!(?reason, reported_by, "this node is out of its cluster");
        let time = self.world.clock.now().rfc3339();
        let mut record = OutRecord { reason, reported_by, time, released_pods: Vec::new() };
        if reason == OutReason::Superseded {
            match wait_for_store(&self.store, &record, &self.data).await {
                Some(store) => record.released_pods = released_pods(store, &self.remembered.name),
                None => tracing::error!("the store is not open; pods may run twice until `shoal down --reset`"),
            }
        }
        let data = self.data.clone();
        let copy = record.clone();
        // The process repeats the write once the node has stopped.
        let _ = timeout(MIN_PAUSE, spawn_blocking(move || copy.save(&data))).await;
        self.restarts.ask(Restart::Out(record));
        std::future::pending::<()>().await;
    }

    /// Makes the node replace its replica, unless it is doing that already.
    fn give_up(&self, by: &str) {
        if let Some(store) = self.store.get().filter(|store| !store.is_worker() && store.revision().0 > 0) {
            store.give_up(by);
        } else if !self.start_check.is_cancelled()
            && self.remembered.former.is_none()
            && let Err(error) = rejoin::note(&self.data, &format!("{by} {}", rejoin::REMOVED))
        {
            tracing::warn!(%error, "failed to record that this node's replica was given up");
        }
    }
}

#[async_trait]
impl JoinDoor for StandingWatch {
    async fn join(&self, _: SocketAddr, request: Bytes) -> Bytes {
        let Some(store) = self.store.get().filter(|_| self.live.votes()) else { return Bytes::new() };
        let Ok(request) = decode_named::<StandingRequest>(&request) else { return Bytes::new() };
        let response = StandingResponse {
            founding: self.remembered.founding,
            lineage: store.lineage(),
            revision: store.revision().0,
            has_quorum: store.role() != ReplicaRole::Learner && store.lost().is_none(),
            is_removed: self.live.revocations().refuse(&request.node, request.member_since),
            has_replica: store.node_of(request.raft_id).is_some(),
        };
        join::encode(&response).unwrap_or_default().into()
    }
}

/// Returns `None` after [`STORE_TIMEOUT`]. Saves `record` before a wait, because a store that fails to open ends the process.
async fn wait_for_store<'a, T>(store: &'a OnceLock<T>, record: &OutRecord, data: &Path) -> Option<&'a T> {
    if store.get().is_none() {
        let (record, data) = (record.clone(), data.to_path_buf());
        let opened = async {
            let _ = spawn_blocking(move || record.save(&data)).await;
            while store.get().is_none() {
                sleep(MIN_PAUSE).await;
            }
        };
        let _ = timeout(STORE_TIMEOUT, opened).await;
    }
    store.get()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn superseded_node_records_the_verdict_and_waits_for_a_slow_store() {
        let data = tempfile::tempdir().unwrap();
        let record = OutRecord { reason: OutReason::Superseded, ..OutRecord::default() };
        let store = OnceLock::<u8>::new();
        assert_eq!(wait_for_store(&store, &record, data.path()).await, None);
        assert_eq!(OutRecord::load(data.path()).as_ref(), Some(&record));
        let open = async {
            sleep(STORE_TIMEOUT / 2).await;
            store.set(7).unwrap();
        };
        let (found, ()) = tokio::join!(wait_for_store(&store, &record, data.path()), open);
        assert_eq!(found, Some(&7));
    }
}
