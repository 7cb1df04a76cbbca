//! Builds what the runtime is asked with: sandbox, volumes and containers of a pod.
//!
//! Rooms: `mounts` where things appear in a container; `sources` the objects that values come from.

pub mod class;
mod env_files;
mod ephemeral;
mod mounts;
pub mod selinux;
pub mod sources;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Component, Path, PathBuf};

use k8s_openapi::api::core::v1::{Container, Pod, Volume};

use super::pod::context::PodContext;
use super::tokens::TokenTerms;
pub use mounts::{shared_memory, termination_file};
use shoal_model::Quantity;
use shoal_plan::pod::containers;
use shoal_plan::pod::env::{EnvBudget, Environment};
use shoal_plan::pod::fields::SpecInputs;
use shoal_plan::pod::huge_pages;
use shoal_plan::pod::runtime_spec::{self, PinnedNamespaces};
use shoal_plan::pod::swap::SwapPool;
use shoal_plan::pod::{ActionFailure, PodEvent, env, etc, files, resources, security};
use shoal_runtime::container::{Security, Stdin};
use shoal_runtime::network::{HostPort, Protocol};
use shoal_runtime::volume::{VolumeKind, VolumeSpec};
use shoal_runtime::{ContainerSpec, Error, PodRuntimeSpec};
use shoal_runtime::{apparmor, logs};
use shoal_world::task::spawn_blocking;
pub use sources::ObjectSources;

/// Label of a container: its pod's name.
pub const POD_NAME: &str = "io.kubernetes.pod.name";
/// Label of a container: its pod's namespace.
pub const POD_NAMESPACE: &str = "io.kubernetes.pod.namespace";

/// The pod's sandbox.
///
/// # Errors
/// Where the pod's namespaces are not there: without them its containers would have the node's.
pub fn sandbox(site: &PodContext) -> Result<PodRuntimeSpec, Error> {
    let pinned = site.addresses.clone().map(|pins| PinnedNamespaces {
        network: pins.network_namespace,
        ipc: pins.ipc_namespace,
        uts: pins.uts_namespace,
        user: pins.user_namespace,
    });
    let mut spec = runtime_spec::of(&site.pod, hostname(site), pinned.unwrap_or_default())
        .ok_or_else(|| Error::System("the pod's namespaces do not exist".to_owned()))?;
    spec.resources.swap_bytes = swap_pool(site).of_pod(&site.pod);
    Ok(spec)
}

fn swap_pool(site: &PodContext) -> SwapPool {
    SwapPool { swap_bytes: site.parts.node.swap_bytes, memory_bytes: site.parts.node.machine.memory_bytes }
}

/// What `hostname` prints in the pod: with the node's network it has the node's name. One that is too long has no network, and no
/// container.
pub fn hostname(site: &PodContext) -> String {
    if has_node_network(&site.pod) {
        return site.parts.node.names.hostname.clone();
    }
    etc::kernel_hostname(&site.pod, &site.parts.node.cluster_domain).unwrap_or_default()
}

/// The pod's `resolv.conf`, and what did not fit into it.
pub fn resolv_conf(site: &PodContext) -> (String, Vec<String>) {
    let node = &site.parts.node;
    let own = node.names.resolv_conf();
    etc::resolv_conf(&site.pod, &etc::Dns { server: node.cluster_dns, domain: &node.cluster_domain, node: &own })
}

/// Whether the pod has no network of its own.
pub fn has_node_network(pod: &Pod) -> bool {
    pod.spec.as_ref().and_then(|spec| spec.host_network) == Some(true)
}

/// The pod's directory of logs.
pub fn log_directory(site: &PodContext) -> PathBuf {
    let key = &site.object.key;
    logs::pod_directory(&site.parts.node.log_root, &key.namespace, &key.name, site.uid())
}

/// Ports of the node that lead to the pod.
pub fn host_ports(pod: &Pod) -> Vec<HostPort> {
    let ports = containers::slots(pod).flat_map(|slot| slot.container.ports.iter().flatten());
    ports
        .filter_map(|port| {
            let host_port = u16::try_from(port.host_port?).ok().filter(|port| *port > 0)?;
            let ip = port.host_ip.as_deref().and_then(|ip| ip.parse().ok());
            Some(HostPort {
                host: SocketAddr::new(ip.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED)), host_port),
                container_port: u16::try_from(port.container_port).ok()?,
                protocol: match port.protocol.as_deref() {
                    Some("UDP") => Protocol::Udp,
                    Some("SCTP") => Protocol::Sctp,
                    _ => Protocol::Tcp,
                },
            })
        })
        .collect()
}

/// One of the pod's volumes, with `tokens` in it.
///
/// # Errors
/// Why it cannot be made yet.
pub fn volume(site: &PodContext, volume: &Volume, tokens: &BTreeMap<TokenTerms, String>) -> Result<VolumeSpec, String> {
    let sources = ObjectSources { objects: &*site.parts.objects, tokens };
    let facts = facts(site, &sources);
    let spec = site.pod.spec.as_ref();
    let context = spec.and_then(|spec| spec.security_context.as_ref());
    let group = context.and_then(|context| u32::try_from(context.fs_group?).ok());
    let kind = volume_kind(volume, &facts)?;
    Ok(VolumeSpec { name: volume.name.clone(), kind, group })
}

fn volume_kind(volume: &Volume, facts: &SpecInputs<'_>) -> Result<VolumeKind, String> {
    if let Some(empty) = &volume.empty_dir {
        let limit = empty.size_limit.as_ref().and_then(|limit| Quantity::parse(&limit.0));
        let limit_bytes = limit.and_then(|limit| u64::try_from(limit.units()).ok()).filter(|bytes| *bytes > 0);
        if let Some(medium) = empty.medium.as_deref().filter(|medium| medium.starts_with(huge_pages::MEDIUM)) {
            let sizes = huge_pages::of_medium(facts.pod, medium);
            let sizes = sizes.map(|(page_bytes, bytes)| (page_bytes, bytes.min(limit_bytes.unwrap_or(bytes))));
            return Ok(VolumeKind::HugePages { sizes });
        }
        if empty.medium.as_deref() != Some("Memory") {
            return Ok(VolumeKind::Empty);
        }
        // What is in it counts as the pod's memory.
        let of_pod = Some(resources::of_pod(facts.pod).memory_limit_bytes).filter(|bytes| *bytes > 0);
        let most = [limit_bytes, of_pod, Some(facts.allocatable.memory_bytes)].into_iter().flatten().min();
        return Ok(VolumeKind::Memory { limit_bytes: most, mode: 0o1777 });
    }
    if let Some(host) = &volume.host_path {
        let check = host.type_.clone().unwrap_or_default();
        return Ok(VolumeKind::Host { path: PathBuf::from(&host.path), check });
    }
    let files = files::of(volume, facts)?;
    let mount_points = files::mount_points(facts.pod, &volume.name);
    let kind = files.map(|files| VolumeKind::Files { files, mount_points });
    kind.ok_or_else(|| "this volume type is not supported".to_owned())
}

/// What values of the pod's specs come from.
pub fn facts<'a>(site: &'a PodContext, sources: &'a ObjectSources<'a>) -> SpecInputs<'a> {
    SpecInputs {
        pod: &site.pod,
        node_ips: &site.parts.node.ips,
        pod_ips: site.addresses.as_ref().map(|addresses| addresses.ips.as_slice()).unwrap_or_default(),
        allocatable: site.parts.node.allocatable(),
        sources,
    }
}

/// One incarnation of one container, and what its owner is to hear about it.
///
/// # Errors
/// Why it cannot be made yet.
pub async fn container(
    site: &PodContext,
    name: &str,
    attempt: u32,
    image_id: &str,
) -> Result<(ContainerSpec, Vec<PodEvent>), ActionFailure> {
    let config = |message: String| ActionFailure { reason: "CreateContainerConfigError", message };
    let added = shoal_plan::pod::ephemeral::containers(&site.pod);
    let slot = containers::all_slots(&site.pod, &added).find(|slot| slot.name() == name);
    let slot = slot.ok_or_else(|| config(format!("container {name:?} not found")))?;
    let with_files = env_files::resolve(site, slot.container).await.map_err(config)?;
    let mut budget = EnvBudget::default();
    let Environment { variables: env, skipped } = {
        let sources = ObjectSources { objects: &*site.parts.objects, tokens: &BTreeMap::new() };
        env::of(&with_files, &facts(site, &sources), &mut budget).map_err(config)?
    };
    let mounted = mounts::of(site, &slot, attempt, &env, &mut budget).await;
    let (mounts, block_devices) = mounted.map_err(|error| match error {
        Error::Create(message) => ActionFailure { reason: "CreateContainerError", message },
        error => config(error.to_string()),
    })?;
    let container = slot.container;
    let command = container.command.as_deref().unwrap_or_default();
    let mut resources = resources::of_container(&site.pod, container, site.parts.node.machine.memory_bytes);
    resources.swap_bytes = swap_pool(site).of_container(&site.pod, container);
    let spec = ContainerSpec {
        id: site.id(name, attempt),
        sandbox: sandbox(site).map_err(|error| config(error.to_string()))?,
        image_id: image_id.to_owned(),
        command: env::expand_all(command, &env, &mut budget).map_err(config)?,
        args: env::expand_all(container.args.as_deref().unwrap_or_default(), &env, &mut budget).map_err(config)?,
        working_dir: container.working_dir.clone().unwrap_or_default(),
        mounts,
        resources,
        huge_pages: huge_pages::of_container(&site.pod, container),
        security: Security {
            seccomp_profile: seccomp_profile(site, container).await.map_err(config)?,
            apparmor_profile: apparmor_profile(site, container).await?,
            block_devices,
            ..security::of(&site.pod, container, site.parts.node.seccomp_default)
        },
        tty: container.tty == Some(true),
        stdin: match (container.stdin, container.stdin_once) {
            (Some(true), Some(true)) => Stdin::Once,
            (Some(true), _) => Stdin::Open,
            _ => Stdin::Empty,
        },
        log_path: logs::container_path(&log_directory(site), name, attempt),
        devices: Default::default(),
        pid_target: ephemeral::pid_target(site, name).await.map_err(config)?,
        labels: labels(site, container),
        env,
    };
    let event = |message| PodEvent::about(name, true, "InvalidEnvironmentVariableNames", message);
    Ok((spec, skipped.into_iter().map(event).collect()))
}

/// The text of the node's own profile that a container is held to.
async fn seccomp_profile(site: &PodContext, container: &Container) -> Result<Option<String>, String> {
    let Some(name) = security::node_profile(&site.pod, container) else { return Ok(None) };
    let path = Path::new(&name);
    if name.is_empty() || !path.components().all(|part| matches!(part, Component::Normal(_))) {
        return Err(format!("{name:?} is not a valid seccomp profile name"));
    }
    let path = site.parts.node.seccomp_profiles.join(path);
    let text = tokio::fs::read_to_string(&path).await;
    text.map(Some).map_err(|error| format!("cannot load seccomp profile {}: {error}", path.display()))
}

/// The AppArmor profile of a container, once the kernel is known to have it.
async fn apparmor_profile(site: &PodContext, container: &Container) -> Result<Option<String>, ActionFailure> {
    let profile = security::apparmor_profile(&site.pod, container).filter(|_| site.parts.node.machine.apparmor);
    let Some(profile) = profile else { return Ok(None) };
    let name = profile.to_owned();
    let loaded = spawn_blocking(move || apparmor::ensure(&name).map(|()| Some(name))).await;
    loaded.unwrap_or_else(|error| Err(error.into())).map_err(|error| ActionFailure {
        reason: "CreateContainerError",
        message: format!("apparmor profile not found {profile}: {error}"),
    })
}

fn labels(site: &PodContext, container: &Container) -> BTreeMap<String, String> {
    let label = |key: &str, value: &str| (key.to_owned(), value.to_owned());
    [
        label(POD_NAME, &site.object.key.name),
        label(POD_NAMESPACE, &site.object.key.namespace),
        label("io.kubernetes.pod.uid", site.uid()),
        label("io.kubernetes.container.name", &container.name),
        label(shoal_plan::pod::image_change::IMAGE_LABEL, container.image.as_deref().unwrap_or_default()),
    ]
    .into()
}
