//! A node's tree on a simulated machine: what every node has, and of its part in the cluster what keeps voters and
//! placements and declares the dead.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use tokio::time::timeout;

use super::autoscalers;
use super::edge::SimEdgeProbe;
use super::pod_host::{DECLARE_AFTER, PodHost};
use crate::cluster::keys::KeyHolder;
use crate::cluster::life::Seat;
use crate::cluster::quorum_driver::TERMS;
use crate::cluster::workload::Shared;
use crate::quiet::NodeControllers;
use shoal_actors::cluster::cluster_config::ClusterConfig;
use shoal_actors::cluster::feed::server::FeedServer;
use shoal_actors::cluster::quorum_controller::QuorumController;
use shoal_actors::liveness::Liveness;
use shoal_actors::node::{Core, Node};
use shoal_actors::supervisor::Child;
use shoal_mesh::membership;
use shoal_plan::cluster::liveness::decide_after;
use shoal_store::{Driver, Store};
use shoal_world::World;

/// How long a node that starts waits for what it missed; it goes on with what it has.
const CATCH_UP: Duration = Duration::from_secs(3);

/// Starts a node.
///
/// # Errors
/// Where its tree does not start.
pub async fn start(seat: &Seat, body: &PodHost, store: &Store, controllers: &NodeControllers) -> Result<Node, String> {
    let Seat { name, keys, world, has_workers, view, .. } = seat;
    if !store.leads() {
        // Nobody may be there yet.
        let _ = timeout(CATCH_UP, store.caught_up()).await;
    }
    let parts = body.parts(&name.0, store.clone(), keys.mesh.clone(), world.clone());
    let feed = (*has_workers && !store.is_worker())
        .then(|| FeedServer::new(store.clone(), Driver::Task, keys.mesh.exports()).child());
    let directory = view.follower();
    let share = |core: &Core| {
        directory.iter().filter_map(|one| one.directory()).for_each(|one| one.show_in(core.cache.clone()));
        let autoscalers = body.outages.map(|_| autoscalers::start(core, &name.0, &keys.mesh, body.machine().clone()));
        share(core, keys, world, &seat.shared).into_iter().chain(feed).chain(autoscalers.unwrap_or_default()).collect()
    };
    let planted = body.storage.and_then(|storage| storage.planted).or(body.outages.and_then(|outages| outages.planted));
    let node = Node::assemble_with(parts, |controller| controllers.wrap(planted, controller), share).await;
    node.map_err(|error| error.to_string())
}

/// What a node does for its cluster.
fn share(core: &Core, keys: &KeyHolder, world: &World, shared: &Shared) -> Vec<Child> {
    let mesh = &keys.mesh;
    let store = core.registry.store().clone();
    let quorum_controller = QuorumController {
        store: store.clone(),
        mesh: mesh.clone(),
        cache: core.cache.clone(),
        cluster_config: ClusterConfig::new(core.registry.clone()),
        key_holders: Arc::new(keys.clone()),
        world: world.clone(),
        terms: TERMS,
        actors: core.actors.clone(),
        report: core.placement.report().clone(),
        leader_state: Arc::default(),
        holds_key: Arc::new(AtomicBool::new(true)),
    };
    let liveness = Liveness {
        edge: Arc::new(SimEdgeProbe { from: keys.slot, net: keys.net.clone(), edges: shared.edges.clone() }),
        store,
        view: mesh.view(),
        mesh: mesh.clone(),
        cache: core.cache.clone(),
        executor: core.registry.clone(),
        world: world.clone(),
        decide_after: decide_after(DECLARE_AFTER),
        doubted_after: membership::MembershipSettings::default().suspect_after,
    };
    vec![quorum_controller.child(), liveness.child()]
}
