//! Takes hold of the machine: container runtime (`choice` which), pod network, volumes, logs; or of one that is only
//! pretended.

mod choice;

use std::net::SocketAddr;
use std::sync::Arc;

use futures::FutureExt as _;
use parking_lot::Mutex;

use super::Error;
use super::membership::NodeMembership;
use crate::agent::ImagePuller;
use crate::edge_process;
use crate::network::encryption::guard_at_start;
use crate::settings::{NodeSettings, RuntimeKind};
pub use choice::{container_runtime, forget_runtime, runtime_of_pods};
use shoal_edge::dns::DnsSockets;
use shoal_model::{Cidr, IpFamily, IpRanges};
use shoal_runtime::containerd::ContainerdOptions;
use shoal_runtime::cri::CriOptions;
use shoal_runtime::embedded::EmbeddedOptions;
use shoal_runtime::hollow::{
    Hollow, HollowMachine, HollowNetwork, HollowRoutes, HollowServices, HollowTunnels, MachineOptions, MemoryLogs,
};
use shoal_runtime::images::registry::Registries;
use shoal_runtime::images::toolbox;
use shoal_runtime::logs::LogSource;
use shoal_runtime::logs::archive::LogArchive;
use shoal_runtime::logs::archive::source::ArchivedLogFiles;
use shoal_runtime::network::balancer::{BalancerAddresses, LinkAddresses, refusals};
use shoal_runtime::network::bridge::{ApiAddress, BridgeNetwork, NetworkOptions};
use shoal_runtime::network::chain::ChainedNetwork;
use shoal_runtime::network::policies::{KernelPolicies, PolicyRules};
use shoal_runtime::network::routes::{KernelRoutes, PodRoutes};
use shoal_runtime::network::services::{KernelServices, ServiceRules};
use shoal_runtime::network::wireguard::{HostTunnels, TunnelOptions, Tunnels};
use shoal_runtime::probe::{HollowProber, NetProber, Prober};
use shoal_runtime::volume::{DiskVolumes, HollowVolumes, Volumes};
use shoal_runtime::{ContainerRuntime, PodNetwork, machine, mounts};
use shoal_world::World;
use shoal_world::task::spawn_blocking;

/// Cgroup below which all pods of Shoal are.
const CGROUP_ROOT: &str = "shoal";
/// The bridge of the settings that ship; a node with another shares the machine with others.
const DEFAULT_BRIDGE: &str = "shoal0";

/// The containers' side of a machine: real, or pretended.
pub struct Platform {
    /// Containers and images.
    pub runtime: Arc<dyn ContainerRuntime>,
    /// Addresses of pods.
    pub network: Arc<dyn PodNetwork>,
    /// Addresses that a load balancer would have; `None` where nobody comes by them.
    pub balancer: Option<Arc<dyn BalancerAddresses>>,
    /// Which packets pods get; `None` where they get none.
    pub policies: Option<Arc<dyn PolicyRules>>,
    /// Where the cluster's DNS is answered for; taken by the server.
    pub dns: Mutex<Option<DnsSockets>>,
    /// Ways to the pods of other nodes.
    pub routes: Vec<(IpFamily, Arc<dyn PodRoutes>)>,
    /// The WireGuard device and its routes.
    pub tunnels: Arc<dyn Tunnels>,
    /// Where services lead.
    pub services: Arc<dyn ServiceRules>,
    /// Volumes and files of pods.
    pub volumes: Arc<dyn Volumes>,
    /// Probes over the network.
    pub prober: Arc<dyn Prober>,
    /// Logs of containers.
    pub logs: Arc<dyn LogSource>,
}

/// Takes hold of the machine, for the pod network of `options`.
///
/// # Errors
/// Where the runtime does not answer or the kernel refuses.
pub async fn ground(settings: &NodeSettings, options: NetworkOptions, world: &World) -> Result<Platform, Error> {
    let tunnels = tunnels(settings, &options);
    // Only a stored stage counts here. Whether a node without one needs a tunnel is known once the store is open.
    guard_at_start(&*tunnels, false, world).await.map_err(Error::PlainTextGuard)?;
    let routes = routes(settings, &options)?;
    if settings.runtime == RuntimeKind::Hollow {
        let options = MachineOptions { node_ip: settings.address, ..MachineOptions::default() };
        let machine = HollowMachine::new(options, world.clone());
        return Ok(Platform {
            runtime: Hollow::new(machine.clone()),
            network: HollowNetwork::new(machine.clone()),
            routes,
            tunnels,
            services: Arc::new(HollowServices::default()),
            balancer: None,
            policies: None,
            dns: Mutex::default(),
            volumes: HollowVolumes::new(),
            prober: HollowProber::new(),
            logs: MemoryLogs::new(machine),
        });
    }
    std::fs::create_dir_all(settings.data.join("logs"))?;
    mounts::run_directory::prepare(&settings.run, &settings.data)?;
    let mut services = options.services(options.services.unwrap_or(settings.network.service_cidr));
    let pools = settings.network.load_balancer_pools.iter().copied();
    services.pools.extend(pools.filter(|pool| !options.node_addresses.iter().any(|own| pool.contains(*own))));
    let services = Arc::new(KernelServices::new(services));
    let balancer = LinkAddresses::new(options.node_addresses.clone(), settings.network.load_balancer_pools.clone())?;
    let balancer = balancer.recorded_in(&settings.run);
    let network = BridgeNetwork::start(options.clone()).await?;
    let dns = edge_process::dns_sockets(&settings.run, network.gateway()).await?;
    let network = ChainedNetwork::start(network, settings.cni.clone(), &settings.data, &settings.run);
    let network: Arc<dyn PodNetwork> = Arc::new(network);
    // Before the runtime, which may wait for a pod that this thaws.
    let volumes = Arc::new(DiskVolumes::shared(settings.data.join("pods"), copy_settings(settings))?);
    let runtime = container_runtime(settings, world).await?;
    runtime.use_network(Arc::clone(&network));
    Ok(Platform {
        routes,
        tunnels,
        services,
        balancer: Some(Arc::new(balancer)),
        policies: Some(Arc::new(KernelPolicies::new(&options, Some(dns.address)))),
        dns: Mutex::new(Some(dns)),
        runtime,
        network,
        volumes,
        prober: NetProber::new()?,
        logs: log_source(settings),
    })
}

fn tunnels(settings: &NodeSettings, network: &NetworkOptions) -> Arc<dyn Tunnels> {
    if settings.runtime == RuntimeKind::Hollow {
        return Arc::new(HollowTunnels::new(Box::new(|_| true)));
    }
    Arc::new(HostTunnels::new(TunnelOptions {
        network: network.clone(),
        data: settings.data.clone(),
        cgroup: std::path::Path::new(&cgroup_root(settings)).join("wireguard"),
        port: settings.network.wireguard.port,
    }))
}

fn copy_settings(settings: &NodeSettings) -> shoal_runtime::volume::CopySettings {
    shoal_runtime::volume::CopySettings {
        cgroup_root: Some(cgroup_root(settings).into()),
        eviction_percent: settings.agent.reserves.least_free_disk,
    }
}

fn log_source(settings: &NodeSettings) -> Arc<dyn LogSource> {
    let archive = LogArchive::new(&settings.data.join("logs"), settings.agent.deleted_logs);
    Arc::new(ArchivedLogFiles(Arc::new(archive)))
}

fn link_addresses(settings: &NodeSettings) -> Result<LinkAddresses, shoal_runtime::Error> {
    let own = [settings.address].into_iter().chain(settings.other_address).collect();
    LinkAddresses::new(own, settings.network.load_balancer_pools.clone())
}

/// The link on which the node can hold the floating API address; `None` on a hollow node.
///
/// # Errors
/// If netlink is unavailable.
pub(super) fn floating_link(settings: &NodeSettings) -> Result<Option<LinkAddresses>, shoal_runtime::Error> {
    (settings.runtime != RuntimeKind::Hollow).then(|| link_addresses(settings)).transpose()
}

/// Removes the floating API address from this machine. A node whose process is not running must not attract clients.
///
/// # Errors
/// If the kernel refuses.
pub async fn release_api_address(settings: &NodeSettings) -> Result<(), shoal_runtime::Error> {
    match settings.api.address.filter(|_| settings.runtime != RuntimeKind::Hollow) {
        Some(address) => link_addresses(settings)?.release_floating(address).await,
        None => Ok(()),
    }
}

/// Makes new API connections wait for the next node process, for a few seconds.
///
/// # Errors
/// If `nft` fails.
pub async fn suppress_api_refusals(settings: &NodeSettings) -> Result<(), shoal_runtime::Error> {
    if settings.runtime == RuntimeKind::Hollow {
        return Ok(());
    }
    refusals::suppress(settings.listen).await
}

/// Removes the floating API address and all load balancer addresses from this machine.
///
/// # Errors
/// If the kernel refuses.
pub async fn release_addresses(settings: &NodeSettings) -> Result<(), shoal_runtime::Error> {
    if settings.runtime == RuntimeKind::Hollow {
        return Ok(());
    }
    release_api_address(settings).await?;
    refusals::restore().await;
    link_addresses(settings)?.recorded_in(&settings.run).release().await
}

fn containerd_options(settings: &NodeSettings) -> ContainerdOptions {
    ContainerdOptions {
        socket: settings.containerd_socket.clone(),
        root: settings.data.join("runtime"),
        run: settings.run.clone(),
        log_binary: this_binary(),
        sandboxes: settings.sandboxes.clone(),
        cgroup_root: cgroup_root(settings).into(),
        memory_bytes: memory_of_pods(settings),
        registries: registries(settings),
    }
}

/// The options of the node's CRI client.
pub fn cri_options(settings: &NodeSettings) -> CriOptions {
    CriOptions {
        settings: settings.cri.clone(),
        root: settings.data.join("runtime"),
        run: settings.run.clone(),
        binary: this_binary(),
        programs: settings.programs,
        cgroup_root: cgroup_root(settings).into(),
        memory_bytes: memory_of_pods(settings),
        registries: registries(settings),
    }
}

fn embedded_options(settings: &NodeSettings) -> EmbeddedOptions {
    EmbeddedOptions {
        root: settings.data.join("runtime"),
        run: settings.run.clone(),
        shim_binary: this_binary(),
        sandboxes: settings.sandboxes.clone(),
        cgroup_root: cgroup_root(settings).into(),
        memory_bytes: memory_of_pods(settings),
        registries: registries(settings),
    }
}

/// Invalid registry files are logged; they do not keep the node from starting.
fn registries(settings: &NodeSettings) -> Arc<Registries> {
    let registries = Arc::new(Registries::new(settings.registries.clone(), settings.agent.parallel_pulls));
    let checked = Arc::clone(&registries);
    spawn_blocking(move || checked.log_problems());
    registries
}

/// Pods together leave the machine what is reserved for it.
fn memory_of_pods(settings: &NodeSettings) -> u64 {
    match settings.agent.reserves.memory_bytes {
        0 => 0,
        reserved => machine::memory_bytes().saturating_sub(reserved),
    }
}

/// Nodes on one machine have names of their own for what the machine shares.
pub fn cgroup_root(settings: &NodeSettings) -> String {
    if settings.network.bridge == DEFAULT_BRIDGE {
        CGROUP_ROOT.into()
    } else {
        format!("{CGROUP_ROOT}-{}", settings.network.bridge)
    }
}

fn this_binary() -> std::path::PathBuf {
    std::env::current_exe().unwrap_or_else(|_| "/proc/self/exe".into())
}

/// Where pods find the API. Where it listens at every address, the bridge has one that is always there.
fn api_address(settings: &NodeSettings, pod_cidr: Cidr, service_cidr: Cidr) -> Option<ApiAddress> {
    let listen = settings.listen;
    let own = if listen.ip().is_unspecified() { pod_cidr.nth(1)? } else { listen.ip() };
    let service = service_cidr.nth(1).filter(|_| service_cidr.family().has(own))?;
    Some(ApiAddress { service, node: SocketAddr::new(own, listen.port()) })
}

/// The pod network that the settings ask for, on a node whose pods have addresses of `pod_cidr`.
pub fn network_options(settings: &NodeSettings, pod_cidr: IpRanges) -> NetworkOptions {
    NetworkOptions {
        run: settings.run.clone(),
        bridge: settings.network.bridge.clone(),
        nft_table: settings.network.nft_table.clone(),
        pod_cidr,
        cluster_cidr: settings.network.cluster_cidr,
        mtu: settings.network.mtu,
        node_addresses: vec![settings.address],
        own_ports: vec![settings.listen.port(), settings.network.vxlan_port],
        api: None,
        services: None,
        traffic: settings.network.traffic(),
    }
}

/// The pod network of a node that has its place in a cluster.
pub(super) fn member_network(
    settings: &NodeSettings,
    place: &NodeMembership,
    kubelet_port: Option<u16>,
) -> NetworkOptions {
    NetworkOptions {
        api: api_address(settings, place.pod_cidr.primary(), place.service_cidr.primary()),
        services: Some(place.service_cidr),
        cluster_cidr: place.cluster_cidr,
        node_addresses: place.addresses.clone(),
        traffic: shoal_runtime::network::bridge::TrafficOptions { kubelet_port, ..settings.network.traffic() },
        ..network_options(settings, place.pod_cidr)
    }
}

/// Routes to other nodes' pods for each family; none where the cloud's network has them.
fn routes(settings: &NodeSettings, network: &NetworkOptions) -> Result<Vec<(IpFamily, Arc<dyn PodRoutes>)>, Error> {
    let mut all = Vec::new();
    for options in network.routes() {
        let family = options.ground.own.family();
        let routes: Arc<dyn PodRoutes> = match settings.runtime {
            RuntimeKind::Hollow => Arc::new(HollowRoutes::new(options.ground)),
            _ => Arc::new(KernelRoutes::start(options)?),
        };
        all.push((family, routes));
    }
    Ok(all)
}

/// Maximum number of pulls that resolve, wait or download at once.
const MAX_OPEN_PULLS: usize = 256;

/// Pulls of a real node: the built-in image is packed from this binary.
pub fn puller(settings: &NodeSettings, runtime: &Arc<dyn ContainerRuntime>) -> Arc<ImagePuller> {
    let (inner, scratch, programs) = (runtime.clone(), settings.data.join("runtime"), settings.programs);
    let hollow = settings.runtime == RuntimeKind::Hollow;
    let make = move || {
        let (inner, scratch) = (inner.clone(), scratch.clone());
        async move {
            if hollow {
                return Ok(());
            }
            toolbox::ensure(&*inner, &this_binary(), programs, &scratch).await
        }
        .boxed()
    };
    let builtin = Some((toolbox::NAME.to_owned(), Box::new(make) as _));
    let access = (!hollow).then(|| settings.data.join("image-access.json"));
    // Real runtimes apply `agent.parallel_pulls` to downloads only, so that a stalled registry delays no other pull.
    let at_once = if hollow { settings.agent.parallel_pulls } else { MAX_OPEN_PULLS };
    ImagePuller::new(runtime.clone(), at_once, builtin, access)
}
