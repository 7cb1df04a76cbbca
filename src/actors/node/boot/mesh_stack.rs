//! The node's part in the mesh: the port, its links, and the tasks that run them.

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use ractor::ActorProcessingErr;
use tokio::task::JoinSet;

use super::Error;
use super::membership::NodeMembership;
use crate::cluster::feed::directory::WorkerDirectory;
use crate::cluster::feed::follower::Follower;
use crate::cluster::join_endpoint::JoinEndpoint;
use crate::cluster::replicas;
use crate::service::Service as Task;
use crate::settings::NodeSettings;
use crate::supervisor::Child;
use shoal_api::listen::{self, ListenConfig, Listeners};
use shoal_mesh::gossip;
use shoal_mesh::handle::{Mesh, MeshParts, MeshTask};
use shoal_mesh::identity::{LiveIdentity, Revocations};
use shoal_mesh::member::{GossipRole, Meta};
use shoal_mesh::membership::MembershipSettings;
use shoal_mesh::quic::{Endpoint, PortLimits, QuicFabric};
use shoal_mesh::router::ActorRouter;
use shoal_mesh::version::spoken;
use shoal_model::NodeId;
use shoal_runtime::machine;
use shoal_store::{Store, WORKER};
use shoal_world::World;

/// Connections to the API at a time.
const MAX_CONNECTIONS: usize = 4_096;

/// The mesh as a node starts it.
pub struct MeshStack {
    /// Calls, members.
    pub mesh: Mesh,
    /// What is shown and believed.
    pub live: LiveIdentity,
    /// The port.
    pub endpoint: Endpoint,
    /// Connections.
    pub fabric: Arc<QuicFabric>,
    /// Requests of nodes that want to join.
    pub door: Arc<JoinEndpoint>,
    /// The API's sockets.
    pub listeners: Listeners,
    /// What feeds the store of a worker.
    pub follower: Option<Arc<Follower>>,
    tasks: JoinSet<String>,
}

/// Opens the port and joins the gossip; everything runs from here on.
///
/// # Errors
/// Where the port is taken or the certificates cannot be used.
pub async fn start(settings: &NodeSettings, place: &NodeMembership, world: &World) -> Result<MeshStack, Error> {
    let live = LiveIdentity::new(&place.identity, Revocations::default(), world.clock.clone())?;
    let config = ListenConfig { address: settings.listen, connections: MAX_CONNECTIONS };
    let listeners = listen::bind(&config, live.api_config(listen::TCP_PROTOCOLS)?).await?;
    let links: Option<Vec<u32>> = settings.mesh.advertise.iter().map(|at| machine::mtu_at(at.ip())).collect();
    let limits = PortLimits { mtu: links.and_then(|all| all.into_iter().max()), ..PortLimits::default() };
    let endpoint = Endpoint::bind(listeners.address(), Arc::new(live.clone()), limits)?;
    let listeners = match endpoint.http3() {
        Some(connections) => listeners.with_http3(connections),
        None => listeners,
    };
    let fabric = endpoint.fabric();
    let parts = MeshParts {
        me: NodeId(settings.name.as_str().into()),
        generation: place.remembered.generation,
        fabric: fabric.clone(),
        exports: ActorRouter::default(),
        meta: meta(settings, place),
        peers: peers(place),
        world: world.clone(),
    };
    let (mesh, task) = Mesh::with_settings(parts, settings.mesh.links());
    let door = Arc::new(JoinEndpoint::default());
    let gossip = settings.mesh.membership();
    let tasks = spawn(endpoint.clone(), task, door.clone(), gossip);
    Ok(MeshStack { mesh, live, endpoint, fabric, door, listeners, follower: None, tasks })
}

/// Both run as one: where either ends, the node cannot go on.
fn spawn(endpoint: Endpoint, task: MeshTask, door: Arc<JoinEndpoint>, gossip: MembershipSettings) -> JoinSet<String> {
    let mut tasks = JoinSet::new();
    tasks.spawn(async move {
        endpoint.run(door).await;
        "the port was closed".to_owned()
    });
    tasks.spawn(async move { task.run_with(|mesh| gossip::drive_with(gossip, mesh)).await.to_string() });
    tasks
}

/// The tasks as the child `mesh` of a supervisor: started before it, so that a restart can only mean the end.
pub fn child(tasks: JoinSet<String>) -> Child {
    let tasks = Arc::new(Mutex::new(Some(tasks)));
    Task::essential("mesh", move || {
        let tasks = tasks.lock().take();
        async move {
            let mut tasks = tasks.ok_or("the mesh has ended")?;
            let ended = tasks.join_next().await;
            Err(ActorProcessingErr::from(format!("the mesh has ended: {ended:?}")))
        }
    })
}

impl MeshStack {
    /// Lets objects come to `store`: from the leader, or on a worker from any replica.
    pub fn connect(&mut self, store: &Store, data: &Path, world: &World) {
        replicas::export(self.mesh.exports(), store);
        if store.is_worker() {
            // It may have been a replica when the mesh started.
            if self.mesh.view().borrow().members.get(self.mesh.me()).is_none_or(|me| me.meta.role != GossipRole::Worker)
            {
                self.mesh.tell(|meta| meta.role = GossipRole::Worker);
            }
            let follower = Follower::new(store.clone(), self.mesh.clone(), world.clone());
            let follower = Arc::new(follower.with_directory(WorkerDirectory::open(world.disk.clone(), data)));
            self.follower = Some(follower.clone());
            self.tasks.spawn(async move {
                follower.run().await;
                "the worker follows no more".to_owned()
            });
        }
    }

    /// The tasks, for [`child`].
    pub fn take_tasks(&mut self) -> JoinSet<String> {
        std::mem::take(&mut self.tasks)
    }
}

fn meta(settings: &NodeSettings, place: &NodeMembership) -> Meta {
    let facts = machine::facts(&settings.data);
    Meta {
        version: 1,
        addresses: settings.mesh.advertise.clone(),
        zone: settings.mesh.zone.clone(),
        pod_cidr: place.pod_cidr.to_string(),
        capacity_millicores: facts.cpus * 1000,
        capacity_bytes: facts.memory_bytes,
        load_millicores: 0,
        protocol: spoken().newest,
        release: env!("CARGO_PKG_VERSION").into(),
        role: match &place.remembered {
            known if known.founder => GossipRole::Voter,
            known if known.raft_id == WORKER => GossipRole::Worker,
            _ => GossipRole::Learner,
        },
    }
}

fn peers(place: &NodeMembership) -> Vec<(Option<NodeId>, std::net::SocketAddr)> {
    let known = place.remembered.peers.iter();
    known.flat_map(|(name, at)| at.iter().map(|at| (Some(NodeId(name.as_str().into())), *at))).collect()
}
