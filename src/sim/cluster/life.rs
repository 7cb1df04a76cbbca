//! What runs in a process of the cluster: its replica, its part in keeping the voters, and its users.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rand::{RngExt as _, SeedableRng as _};

use super::keys::KeyHolder;
use super::quorum_driver::QuorumDriver;
use super::site::{NodeHandles, ProcessView};
use super::transfers::ObservedPeers;
use super::witness::Recorder;
use super::workload::actors::{self, ACTORS};
use super::workload::followers::{self, FOLLOWERS};
use super::workload::{ClusterUser, Shared, echoes, registers};
use crate::mesh::net::Slot;
use crate::mesh::time::NodeClock;
use crate::nodes::pod_host::PodHost;
use crate::nodes::{boot, events, toggles, users, workers};
use crate::quiet::NodeControllers;
use crate::{home, storage};
use shoal_actors::cluster::feed::directory::WorkerDirectory;
use shoal_actors::cluster::feed::follower::Follower;
use shoal_actors::cluster::replicas::{self, MeshPeers};
use shoal_api::server::service::Service;
use shoal_mesh::handle::Mesh;
use shoal_model::{NodeId, Revision};
use shoal_store::witness::Witnessed;
use shoal_store::{Driver, Error, FIRST_VOTER, Known, Role, Store, StoreOptions, level};
use shoal_world::World;
use shoal_world::entropy::Rng;

/// Control actors beside the work of whole nodes, which have their own.
const ACTORS_BESIDE_NODES: usize = 1;
/// Small, so that a run meets segment ends, snapshots and compaction often.
const SEGMENT_BYTES: u64 = 64 * 1024;
const SNAPSHOT_BYTES: u64 = 128 * 1024;
const CACHE_BYTES: u64 = 16 * 1024;
const HISTORY_BYTES: u64 = 96 * 1024;
const HISTORY_AGE: Duration = Duration::from_secs(20);
/// How often a node's users check the cluster's feature level before they start.
const LEVEL_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Scripted outages need pods on every node, so their workload is created once all nodes are Ready.
const NODES_REGISTER_WITHIN: Duration = Duration::from_secs(3);

/// What a process is given.
pub struct Seat {
    /// Its machine.
    pub slot: Slot,
    /// How many machines there are.
    pub nodes: usize,
    /// Which start of it this is.
    pub life: u64,
    /// The node's name.
    pub name: NodeId,
    /// Its replica's number.
    pub raft_id: u64,
    /// Whether some nodes are workers.
    pub has_workers: bool,
    /// What the node remembers of its store.
    pub known: Option<Known>,
    /// Its mesh, which runs already.
    pub mesh: Mesh,
    /// Its part in who has the authority's key.
    pub keys: KeyHolder,
    /// Clock, randomness and disk.
    pub world: World,
    /// The same clock, with the run's time.
    pub clock: Arc<NodeClock>,
    /// Where it shows itself to the run.
    pub view: ProcessView,
    /// Where a whole node's pods run; without it only the store is there, and its users.
    pub body: Option<PodHost>,
    /// What all share.
    pub shared: Shared,
    /// Decides what its users do.
    pub seed: u64,
}

/// Lives until the store ends.
pub async fn live(lease: Seat) {
    let recorder = Recorder::new(lease.shared.history.clone(), format!("n{}, life {}", lease.slot, lease.life));
    let options = StoreOptions {
        raft_id: lease.raft_id,
        role: if lease.raft_id == FIRST_VOTER { Role::Found } else { Role::Join },
        driver: Driver::Task,
        segment_bytes: SEGMENT_BYTES,
        reserve_segments: 1,
        snapshot_bytes: SNAPSHOT_BYTES,
        cache_bytes: CACHE_BYTES,
        history_bytes: HISTORY_BYTES,
        history_age: HISTORY_AGE,
        known: lease.known,
        key_file: lease.has_workers.then(|| "/data/store/keys".into()),
        witness: Witnessed(Some(Arc::new(recorder))),
        ..StoreOptions::new(PathBuf::from("/data/store"), &*lease.name.0)
    };
    let peers = Arc::new(ObservedPeers { peers: MeshPeers(lease.mesh.clone()), shared: lease.shared.clone() });
    let store = match Store::open_with(options, peers, lease.world.clone()).await {
        Ok(store) => store,
        Err(error) => return lease.view.end(error),
    };
    replicas::export(lease.mesh.exports(), &store);
    lease.keys.export(lease.mesh.exports());
    lease.view.open(store.clone());
    if store.is_worker() {
        let mut follower = Follower::new(store.clone(), lease.mesh.clone(), lease.world.clone());
        if workers::takes_directory(lease.slot) {
            follower =
                follower.with_directory(WorkerDirectory::open(lease.world.disk.clone(), Path::new("/data/store")));
        }
        let follower = Arc::new(follower);
        lease.view.follow(follower.clone());
        tokio::spawn(async move { follower.run().await });
        let _ = store.applied(Revision(1)).await;
    } else {
        tokio::spawn(quorum_driver(&lease, &store).keep());
        employ(&lease, &store);
    }
    let cause = match &lease.body {
        None => tokio::select! {
            biased;
            cause = store.failed() => cause,
            by = store.removed() => Error::Older(format!("{by} has newer state than this replica")),
        },
        Some(body) => be_a_node(&lease, body, &store).await,
    };
    lease.view.end(cause);
}

/// Lives as a whole node, with users of its API, until that or the store ends.
async fn be_a_node(lease: &Seat, body: &PodHost, store: &Store) -> Error {
    let controllers = NodeControllers::default();
    let node = match boot::start(lease, body, store, &controllers).await {
        Ok(node) => node,
        Err(why) => {
            lease.shared.trace.note(format!("n{} does not start: {why}", lease.slot));
            return Error::Unavailable;
        }
    };
    lease.view.started(NodeHandles { service: node.service.clone(), cache: node.cache.clone(), controllers });
    let users = async {
        // Below this level every StatefulSet pod is fenced, which the invariants do not allow for.
        while store.level() < level::FAILURE_POLICY && !store.is_worker() {
            tokio::time::sleep(LEVEL_POLL_INTERVAL).await;
        }
        if body.outages.is_some() && lease.life == 1 {
            tokio::time::sleep(NODES_REGISTER_WITHIN).await;
        }
        start_api_users(lease, body, store, &node.service);
        std::future::pending().await
    };
    tokio::select! {
        biased;
        cause = store.failed() => cause,
        () = node.failed() => Error::Unavailable,
        never = users => never,
    }
}

fn start_api_users(lease: &Seat, body: &PodHost, store: &Store, service: &Arc<Service>) {
    let rng = Rng::seed_from_u64(lease.seed ^ 0x6465_706c);
    let (client, shared) = (|| home::client(service.clone()), || lease.shared.clone());
    if body.storage.is_some() {
        tokio::spawn(storage::attacher::work(client(), store.clone(), Rng::seed_from_u64(lease.seed)));
        tokio::spawn(storage::users::work(client(), lease.nodes, shared(), rng));
    } else if !store.is_worker() {
        tokio::spawn(users::work(client(), lease.slot, shared(), body.outages.is_none().then_some(rng)));
        let rng = Rng::seed_from_u64(lease.seed ^ 0x746f_6767);
        tokio::spawn(toggles::work(client(), lease.slot, lease.clock.clone(), shared(), rng));
        if lease.has_workers {
            tokio::spawn(workers::work(client(), shared(), Rng::seed_from_u64(lease.seed)));
        }
    }
}

fn quorum_driver(lease: &Seat, store: &Store) -> QuorumDriver {
    QuorumDriver {
        store: store.clone(),
        mesh: lease.mesh.clone(),
        keys: lease.keys.clone(),
        shared: lease.shared.clone(),
        // A whole node keeps its voters itself.
        plans: lease.body.is_none(),
    }
}

/// Starts who uses the store itself. Of these a whole node has few: it has users of its API besides.
fn employ(lease: &Seat, store: &Store) {
    let whole = lease.body.is_some();
    let (load, actors) =
        if whole { (registers::OF_NODES, ACTORS_BESIDE_NODES) } else { (registers::OF_STORES, ACTORS.len()) };
    let user = ClusterUser {
        slot: lease.slot,
        nodes: lease.nodes,
        store: store.clone(),
        clock: Arc::clone(&lease.clock),
        keys: lease.keys.clone(),
        whole,
        shared: lease.shared.clone(),
    };
    let mut rng = Rng::seed_from_u64(lease.seed ^ 0x7573_6572);
    let mut fork = || Rng::seed_from_u64(rng.random());
    for _ in 0..load.clients {
        tokio::spawn(registers::operate_for_ever(user.clone(), load, fork()));
    }
    if whole {
        tokio::spawn(events::follow_for_ever(store.clone(), lease.slot, lease.shared.clone()));
    } else {
        tokio::spawn(echoes::tell_for_ever(user.clone(), fork()));
        tokio::spawn(echoes::listen_for_ever(user.clone()));
    }
    for actor in ACTORS.into_iter().take(actors) {
        tokio::spawn(actors::take_turns(user.clone(), actor, fork()));
    }
    for number in 0..FOLLOWERS {
        tokio::spawn(followers::follow_for_ever(user.clone(), number, fork()));
    }
}
