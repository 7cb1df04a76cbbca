//! Gives a container its devices when it is created.
//!
//! The kubelet allocates at admission, and fails the pod if it cannot. Here the container waits and the node retries,
//! so a pod survives a plugin that is slow or that starts late after a reboot.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, Pod};
use tokio::time::timeout;

use super::NodeDevices;
use shoal_model::SharedSort as _;
use shoal_plan::devices::inventory::{DeviceAssignment, DeviceSource};
use shoal_plan::devices::{self, DeviceGrant};
use shoal_plan::pod::{containers, env};
use shoal_runtime::ContainerSpec;
use shoal_runtime::cdi::CdiRegistry;
use shoal_runtime::container::{Mount, MountPropagation};
use shoal_runtime::devices::plugin::{CALL_DEADLINE, DevicePlugin};
use shoal_world::task::spawn_blocking;

/// How long a container waits for the allocations of others. Its pod cannot be deleted in that time.
const TURN_TIMEOUT: Duration = CALL_DEADLINE;

/// One container's request for one resource.
#[derive(Clone, Copy)]
struct DeviceRequest<'a> {
    pod_uid: &'a str,
    pod: &'a Pod,
    container: &'a str,
    resource: &'a str,
    amount: usize,
}

/// Adds the devices of the container's extended resources to `spec`, and resolves all its CDI names.
///
/// # Errors
/// Why the container cannot have its devices now.
pub async fn to_container(devices: &Arc<NodeDevices>, pod: &Pod, spec: &mut ContainerSpec) -> Result<(), String> {
    if let Some(slot) = containers::find(pod, &spec.id.container) {
        let requests: Vec<_> = devices::requests(pod, slot.container).collect();
        for (resource, amount) in requests {
            let is_managed = devices.inventory.lock().manages(resource);
            if is_managed {
                let request =
                    DeviceRequest { pod_uid: &spec.id.pod_uid, pod, container: slot.name(), resource, amount };
                let grant = obtain(devices, request).await;
                let grant = grant.map_err(|error| format!("failed to allocate {resource}: {error}"))?;
                create_mount_sources(devices, &grant).await?;
                add_grant(devices, grant, slot.container, spec)?;
            }
        }
    }
    // A simulated node has no files to read.
    if spec.devices.is_empty() || devices.directories.is_none() {
        return Ok(());
    }
    let mut wanted = std::mem::take(&mut spec.devices);
    let devices = Arc::clone(devices);
    let resolve = move || {
        // The directories are read now, because a driver writes its file just before it responds.
        let registry = if wanted.cdi_names.is_empty() { CdiRegistry::default() } else { devices.scan() };
        wanted.resolve(&registry, &|path| devices.on_node(path)).map(|()| wanted)
    };
    spec.devices = spawn_blocking(resolve).await.map_err(|error| error.to_string())??;
    Ok(())
}

/// A restarted container keeps its devices, and needs the plugin only for `PreStartContainer`.
async fn obtain(devices: &Arc<NodeDevices>, request: DeviceRequest<'_>) -> Result<DeviceGrant, String> {
    let known = devices.inventory.lock().assignment(request.pod_uid, request.container, request.resource).cloned();
    let known = known.filter(|held| !devices.inventory.lock().is_outdated(held));
    let (ids, grant) = match known {
        Some(DeviceAssignment { ids, grant: Some(grant), .. }) => (ids, grant),
        _ => allocate(devices, request).await?,
    };
    if grant.needs_pre_start {
        plugin(devices, request.resource)?.pre_start(&ids).await.map_err(|error| error.to_string())?;
    }
    Ok(grant)
}

/// Nothing is recorded unless the plugin succeeds, so a failure leaks no device.
async fn allocate(
    devices: &Arc<NodeDevices>,
    request: DeviceRequest<'_>,
) -> Result<(Vec<String>, DeviceGrant), String> {
    let DeviceRequest { pod_uid, pod, container, resource, amount } = request;
    let turn = Arc::clone(devices.turns.lock().entry(resource.to_owned()).or_default());
    let busy = |_| format!("the device plugin has been busy with other containers for {}s", TURN_TIMEOUT.as_secs());
    let _turn = timeout(TURN_TIMEOUT, turn.lock()).await.map_err(busy)?;
    let (source, candidates) = {
        let inventory = devices.inventory.lock();
        (inventory.source(resource), inventory.candidates((pod_uid, pod), container, resource, amount)?)
    };
    let (ids, grant) = if source == Some(DeviceSource::Cdi) {
        let ids = candidates.choose(&[]);
        let cdi_names = ids.iter().map(|id| format!("{resource}={id}")).collect();
        (ids, DeviceGrant { cdi_names, ..DeviceGrant::default() })
    } else {
        let plugin = plugin(devices, resource)?;
        let mut preferred = Vec::new();
        if candidates.has_choice() {
            let response = plugin.prefer(&candidates.free, &candidates.required, amount).await;
            preferred = response.map_err(|error| error.to_string())?;
        }
        let ids = candidates.choose(&preferred);
        let grant = plugin.allocate(&ids).await.map_err(|error| error.to_string())?;
        (ids, grant)
    };
    let assignment = DeviceAssignment {
        container: container.to_owned(),
        resource: resource.to_owned(),
        ids: ids.clone(),
        aliases: Vec::new(),
        source,
        grant: Some(grant.clone()),
    };
    devices.inventory.lock().assign(pod_uid, assignment.clone());
    if let Err(error) = devices.save().await {
        // Without the grant, the next attempt comes here again instead of using an assignment that is not durable.
        devices.inventory.lock().assign(pod_uid, DeviceAssignment { grant: None, ..assignment });
        return Err(error);
    }
    Ok((ids, grant))
}

fn plugin(devices: &NodeDevices, resource: &str) -> Result<Arc<DevicePlugin>, String> {
    let connected = devices.plugins.borrow().get(resource).cloned();
    connected.ok_or_else(|| format!("the device plugin for {resource} is not registered"))
}

/// Like containerd, creates a directory for each host path that is missing. Kubernetes' sample plugin relies on that.
async fn create_mount_sources(devices: &NodeDevices, grant: &DeviceGrant) -> Result<(), String> {
    let sources: Vec<_> = grant.mounts.iter().map(|mount| devices.on_node(&mount.host_path)).collect();
    let create = move || {
        for source in sources {
            let path = source.display();
            let failed = |cause: &dyn Display| format!("failed to mount \"{path}\" for a device plugin: {cause}");
            if !source.is_absolute() {
                return Err(failed(&"the host path is not absolute"));
            }
            if !source.exists() {
                std::fs::create_dir_all(&source).map_err(|error| failed(&error))?;
            }
        }
        Ok(())
    };
    spawn_blocking(create).await.map_err(|error| error.to_string())?
}

/// As in the kubelet, the container's own variables and mounts override the plugin's, and its command can refer to the
/// plugin's variables.
fn add_grant(
    devices: &NodeDevices,
    mut grant: DeviceGrant,
    container: &Container,
    spec: &mut ContainerSpec,
) -> Result<(), String> {
    grant.env.retain(|name, _| spec.env.iter().all(|(own, _)| own != name));
    spec.env.splice(..0, grant.env);
    let mut budget = env::EnvBudget::default();
    spec.command = env::expand_all(container.command.as_deref().unwrap_or_default(), &spec.env, &mut budget)?;
    spec.args = env::expand_all(container.args.as_deref().unwrap_or_default(), &spec.env, &mut budget)?;
    for mount in grant.mounts {
        let destination = Path::new("/").join(mount.container_path);
        if spec.mounts.iter().all(|own| own.destination != destination) {
            spec.mounts.push(Mount {
                source: devices.on_node(&mount.host_path),
                destination,
                read_only: mount.read_only,
                read_only_below: false,
                propagation: MountPropagation::Private,
                empty_dir: false,
                image: None,
                relabel: false,
                relabel_shared: false,
            });
        }
    }
    spec.mounts.shared_sort_by_key(|mount| mount.destination.components().count());
    for mut node in grant.nodes {
        node.host_path = devices.on_node(&node.host_path);
        spec.devices.host_devices.push(node);
    }
    spec.devices.annotations.extend(grant.annotations);
    spec.devices.cdi_names.extend(grant.cdi_names);
    Ok(())
}
