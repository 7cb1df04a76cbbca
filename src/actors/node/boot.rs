//! Makes the real parts of a node from its settings, and starts it.
//!
//! Rooms: `place` founder, newcomer or member; `body` the port and the mesh; `ground` containers and networks; `share`
//! what it does for its cluster; `store` its replica, which may have to begin anew.

pub mod access;
mod addresses;
mod api;
mod catch_up;
mod cluster_services;
mod cluster_settings;
mod host;
mod membership;
mod mesh_stack;
pub mod platform;
mod renumber;
mod store;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::remembered::Remembered;
use super::restart::Restarts;
use super::{Core, Node, NodeParts, joining, rejoin, remembered};
use crate::agent::ImagePuller;
use crate::agent::parts::NodeSettings as AgentSettings;
use crate::control::guard::ControllerGuard;
use crate::network::encryption::{guard_at_start, has_other_nodes};
use crate::network::policies::GuardedNetwork;
use crate::passthrough::PassThrough;
use crate::service::Service as Task;
use crate::settings::NodeSettings;
use crate::supervisor::Child;
use cluster_settings::StartSettings;
use futures::future::BoxFuture;
use membership::NodeMembership;
use platform::Platform;
use renumber::Renumbering;
use shoal_api::server::listen;
use shoal_api::server::service::RequestLimits;
use shoal_kube::schema;
use shoal_mesh::{identity, quic};
pub use shoal_model::well_known::ADMIN_KUBECONFIG;
use shoal_model::{CollectTree as _, Revision};
use shoal_plan::cluster::liveness::decide_after;
use shoal_registry::admission::ServiceAddresses;
use shoal_runtime::images::toolbox;
use shoal_runtime::machine::MachineNames;
use shoal_runtime::network::netlink_task;
use shoal_runtime::{self as runtime};
use shoal_store::recovery::Rebuild;
use shoal_store::side::Retention;
use shoal_store::{Role, Store, StoreOptions, WORKER, recovery};
use shoal_world::World;
use shoal_world::task::spawn_blocking;

/// Why a node did not start. Nothing that ran before was touched.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Certificates.
    #[error("failed to load the node's certificates")]
    Identity(#[from] identity::Error),
    /// The node's place in its cluster.
    #[error(transparent)]
    Remembered(#[from] remembered::Error),
    /// The cluster was not joined.
    #[error("failed to join the cluster")]
    Join(#[from] joining::Error),
    /// The data belongs to another name.
    #[error(
        "the data directory belongs to node {was:?}, not {is:?}; a node cannot be renamed, so use the old name or \
         another data directory"
    )]
    Renamed {
        /// The name of the data.
        was: String,
        /// The name of the settings.
        is: String,
    },
    /// A place without keys.
    #[error(
        "this node is a member of a cluster, but its keys are not in {directory}: restore them, or run \
         `shoal down --reset`, which keeps the local volumes and sets the store aside, and join again"
    )]
    NoKeys {
        /// Where they should be.
        directory: String,
    },
    /// An address range that is none.
    #[error("{0:?} is not a valid CIDR")]
    Range(String),
    /// The cluster has IPv6, and the node cannot take part.
    #[error("the cluster uses IPv6, but {0}")]
    Ipv6(&'static str),
    /// The cluster's objects did not come.
    #[error("the cluster accepted this node, but the leader did not contact it within {} s; allow the other nodes to \
         reach UDP port {port} of this node", catch_up::STALL_TIMEOUT.as_secs())]
    NoObjects {
        /// The port.
        port: u16,
    },
    /// Store.
    #[error("failed to open the store in {dir}")]
    Store {
        /// Its directory.
        dir: String,
        /// Why.
        #[source]
        source: shoal_store::Error,
    },
    /// The store of a node that nobody can give another one is gone.
    #[error(
        "{what}{others}. To continue from a backup, remove {member}, start this node, and run `shoal restore FILE`. \
         Writes after the backup are lost, and other nodes must join again; local volumes stay"
    )]
    NoStore {
        /// What was found.
        what: String,
        /// What others say, where there are any.
        others: String,
        /// What remembers the store.
        member: String,
    },
    /// Runtime or pod network.
    #[error("failed to start the container runtime")]
    Runtime(#[from] runtime::Error),
    /// Probes' TLS.
    #[error("failed to set up probes")]
    Prober(#[from] rustls::Error),
    /// Listeners.
    #[error("failed to start the API server")]
    Listen(#[from] listen::Error),
    /// The port of UDP.
    #[error("failed to start the mesh listener")]
    Bind(#[from] quic::BindError),
    /// A new beginning.
    #[error("failed to reinitialize this node's replica")]
    Rejoin(#[from] rejoin::Error),
    /// Files.
    #[error("cannot use the data directory")]
    Io(#[from] std::io::Error),
    /// Who may say who somebody is.
    #[error("{0}")]
    Oidc(String),
    /// The audit policy, or the kubeconfig of an audit, authentication or authorization webhook, cannot be used.
    #[error("{0}")]
    AccessFile(String),
    /// The cluster's settings differ from those that this start began with. They are saved for the next start.
    #[error("the cluster settings have changed; start the node again to apply them")]
    SettingsChanged,
    /// Pods might send plain text, so none was started.
    #[error("failed to read or store the WireGuard state in the data directory")]
    PlainTextGuard(#[source] runtime::Error),
    /// Actors.
    #[error("failed to start the node's components")]
    Spawn(#[from] ractor::SpawnErr),
}

/// Starts a node as `settings` say. The API serves when this returns; the node becomes Ready soon after.
///
/// # Errors
/// See [`Error`].
pub fn start<'a>(settings: &'a NodeSettings, restarts: &'a Restarts) -> BoxFuture<'a, Result<Node, Error>> {
    Box::pin(start_node(settings, restarts))
}

async fn start_node(settings: &NodeSettings, restarts: &Restarts) -> Result<Node, Error> {
    let world = host::world();
    precompile_schemas(settings)?;
    let access = access::AccessFiles::load(settings).map_err(Error::AccessFile)?;
    let (layers, mut place) = StartSettings::with_membership(settings, &world).await?;
    let settings = &layers.settings;
    membership::admin_kubeconfig(settings, &place, &world)?;
    let mut body = mesh_stack::start(settings, &place, restarts, &world).await?;
    let network = platform::member_network(settings, &place, body.kubelet_port());
    let store = store::open(settings, &mut place, &body.standing, &world);
    let (store, ground) = futures::try_join!(store, platform::ground(settings, network, &world))?;
    membership::remove_replica_credentials(settings, &mut place)?;
    body.connect(&store, &settings.data, &world);
    let mut children = vec![body.child(), addresses::check_child(&place.addresses)];
    catch_up::at_start(&store, &body.mesh, &place, settings, &world).await?;
    let layers = layers.refreshed(&place, &store, &world).await?;
    let settings = &layers.settings;
    // Encryption may have been turned on while this node was down.
    let needs_tunnel = settings.network.wireguard.is_enabled && (place.is_new() || has_other_nodes(&store));
    let plain = guard_at_start(&*ground.tunnels, needs_tunnel, &world).await;
    let link = platform::floating_link(settings)?;
    children.extend(Renumbering::child(settings, &place, &store, &body.mesh, restarts, &world));
    let guards = Arc::new(OnceLock::new());
    let network = Arc::new(GuardedNetwork { inner: ground.network.clone(), guards: guards.clone() });
    let parts = NodeParts { network, ..parts(settings, &place, &ground, &body, store, world.clone()) };
    children.push(pack(&parts.puller));
    let share = cluster_services::ClusterServices {
        settings,
        place: &place,
        world: world.clone(),
        routes: ground.routes.clone(),
        plain: tokio::sync::watch::Sender::new(plain.map_err(Error::PlainTextGuard)?),
        tunnels: ground.tunnels.clone(),
        network: ground.network.clone(),
        services: ground.services.clone(),
        balancer: ground.balancer.clone(),
        policies: ground.policies.clone(),
        guards: guards.clone(),
        local_volumes: ground.volumes.local(),
        dns: ground.dns,
        restarts: restarts.clone(),
    };
    let node = Node::assemble(parts, |core| {
        access.install(&core.service, settings);
        children.push(layers.child(core, &place, &body.mesh, &world));
        children.extend(link.map(|link| layers.api_address(core, &body.mesh, link, body.listeners.sender())));
        children.extend(share.children(core, &body));
        children.extend(super::folders::children(core, settings));
        children.extend(super::history::children(core, &settings.data, settings.history_max_bytes));
        children.extend(super::undo::children(&core.registry, ground.volumes.local(), &settings.live()));
        children.extend(crate::acme::children(&core.autoscalers, &core.service));
        let ways = routes(core, &body, world);
        children.push(ways.clone().child(core.cache.clone()));
        children.push(api::serve(body.listeners.with_routes(ways), core.service.clone(), core.cache.clone()));
        children.push(relieve(core.registry.store(), settings.control.slow_disk));
        children.push(Task::essential("netlink", || async { Err(netlink_task::failure().await.into()) }));
        children
    });
    Ok(node.await?)
}

/// A replica's first write needs the schemas of all types. They are compiled while the start waits for the disk.
fn precompile_schemas(settings: &NodeSettings) -> Result<(), Error> {
    if Remembered::load(&settings.data)?.map_or(settings.mesh.join.is_empty(), |known| known.raft_id != WORKER) {
        drop(spawn_blocking(|| schema::knows("")));
    }
    Ok(())
}

fn parts(
    settings: &NodeSettings,
    place: &NodeMembership,
    ground: &Platform,
    body: &mesh_stack::MeshStack,
    store: Store,
    world: World,
) -> NodeParts {
    NodeParts {
        puller: platform::puller(settings, &ground.runtime),
        agent: AgentSettings { kubelet_port: body.kubelet_port().unwrap_or(0), ..agent(settings, place, ground) },
        runtime: ground.runtime.clone(),
        network: ground.network.clone(),
        volumes: ground.volumes.clone(),
        prober: ground.prober.clone(),
        logs: ground.logs.clone(),
        services: ServiceAddresses {
            pools: settings.network.load_balancer_pools.clone(),
            ranges: place.service_cidr,
            ..ServiceAddresses::default()
        },
        failure_policy: settings.control.failure_policy(),
        authority_pem: body.live.bundle().pem(),
        endpoint: SocketAddr::new(settings.address, settings.listen.port()),
        limits: RequestLimits {
            in_flight: settings.api.max_in_flight,
            protobuf_cache: settings.api.protobuf_cache,
            ..RequestLimits::default()
        },
        guard: ControllerGuard::open(&settings.data, settings.no_controllers, settings.api_only, world.clock.clone()),
        store,
        world,
        mesh: Some(body.mesh.clone()),
    }
}

/// Where the API is reached on this machine.
pub fn url(settings: &NodeSettings) -> String {
    let unspecified = settings.listen.ip().is_unspecified();
    let ip = if unspecified { IpAddr::V4(std::net::Ipv4Addr::LOCALHOST) } else { settings.listen.ip() };
    format!("https://{}", SocketAddr::new(ip, settings.listen.port()))
}

fn store_options(settings: &NodeSettings, remembered: &Remembered) -> StoreOptions {
    let (keep, max_bytes) = (settings.store.events_keep, settings.store.events_max_bytes);
    let defaults = StoreOptions::new(settings.data.join("store"), settings.name.clone());
    let memory_bytes = shoal_runtime::machine::process_memory_bytes();
    StoreOptions {
        sides: vec![Retention { keep, max_bytes, ..Retention::EVENTS }],
        snapshot_bytes: settings.store.snapshot_bytes,
        cache_bytes: settings.store.cache,
        history_bytes: shoal_runtime::machine::scale_to_memory(defaults.history_bytes, memory_bytes),
        history_age: settings.store.history,
        raft_id: remembered.raft_id,
        role: if remembered.founder { Role::Found } else { Role::Join },
        known: remembered.store,
        key_file: Some(settings.data.join(&settings.store.key_file)),
        ..defaults
    }
}

/// Makes the stopped node's replica the only voter of its cluster; gives the last revision that is kept.
///
/// # Errors
/// Where the store cannot be read or written; it is as it was then.
pub fn rebuild(settings: &NodeSettings, rebuild: &Rebuild) -> Result<Revision, Error> {
    let remembered = Remembered::load(&settings.data)?
        .ok_or(rejoin::Error::Nobody { last: "this node is not a cluster member".into() })?;
    let options = store_options(settings, &remembered);
    let failed = |source| Error::Store { dir: options.dir.display().to_string(), source };
    let kept = recovery::rebuild(&options, rebuild, &host::world()).map_err(failed)?;
    rejoin::remove_note(&settings.data)?;
    Ok(kept)
}

/// Records the stopped node's new Raft node ID. Its next start replaces the store.
///
/// # Errors
/// If `member.json` cannot be read or written; the node keeps its old ID.
pub fn renumber(settings: &NodeSettings, raft_id: u64) -> Result<(), Error> {
    let mut remembered =
        Remembered::load(&settings.data)?.ok_or(rejoin::Error::Nobody { last: "not a member".into() })?;
    Ok(rejoin::take_id(&settings.data, &mut remembered, raft_id)?)
}

fn agent(settings: &NodeSettings, place: &NodeMembership, ground: &Platform) -> AgentSettings {
    AgentSettings {
        name: settings.name.clone(),
        ips: place.addresses.clone(),
        cloud: settings.network.cloud,
        api_port: settings.listen.port(),
        kubelet_port: 0,
        mesh: settings.mesh.advertise.clone(),
        pod_cidr: place.pod_cidr.to_string(),
        labels: labels(settings),
        barred: !settings.control.eligible,
        initial: settings.registration.clone(),
        machine: host::facts(settings, ground.runtime.name()),
        log_root: settings.data.join("logs"),
        cluster_dns: settings.network.dns_address(place.service_cidr),
        cluster_domain: place.remembered.cluster.cluster_domain.clone(),
        names: MachineNames::of_machine(),
        seccomp_profiles: settings.data.join("seccomp"),
        max_pods: settings.agent.max_pods,
        swap_bytes: if settings.agent.limited_swap { shoal_runtime::machine::swap_for_pods() } else { 0 },
        seccomp_default: settings.agent.seccomp_default,
        allowed_sysctls: settings.agent.allowed_sysctls.clone(),
        devices: settings.agent.devices.clone(),
        reserves: settings.agent.reserves,
        decide_after: decide_after(settings.control.declare_after),
    }
}

/// The zone as Kubernetes labels it.
fn labels(settings: &NodeSettings) -> BTreeMap<String, String> {
    let zone = Some(settings.mesh.zone.clone()).filter(|zone| !zone.is_empty());
    zone.into_iter().map(|zone| ("topology.kubernetes.io/zone".to_owned(), zone)).collect_tree()
}

/// Packs the built-in image beside the node's start; a pod that needs it sooner waits for it.
fn pack(puller: &Arc<ImagePuller>) -> Child {
    let puller = puller.clone();
    Task::child("toolbox", move || {
        let puller = puller.clone();
        async move {
            puller.pull(toolbox::NAME, &[]).await?;
            std::future::pending().await
        }
    })
}

/// Hands over the lead of the store where this node's disk is too slow for it, or full.
fn relieve(store: &Store, slow_disk: Duration) -> Child {
    let store = store.clone();
    Task::child("relief", move || {
        let store = store.clone();
        async move {
            store.hand_over_when_unwell(slow_disk).await;
            Ok(())
        }
    })
}

fn routes(core: &Core, body: &mesh_stack::MeshStack, world: World) -> Arc<PassThrough> {
    let store = core.registry.store().clone();
    PassThrough::new(store, body.mesh.clone(), body.live.clone(), world, core.stopping.clone(), &core.service.stop)
}
