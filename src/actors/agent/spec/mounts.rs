//! What appears in a container's file system besides its image.

use std::path::{Component, Path, PathBuf};

use k8s_openapi::api::core::v1::{Pod, VolumeMount};

use crate::agent::pod::context::PodContext;
use shoal_model::SharedSort as _;
use shoal_plan::pod::containers::ContainerSlot;
use shoal_plan::pod::selinux::Relabel;
use shoal_plan::pod::volumes::{MountedVolume, SHARED_MEMORY};
use shoal_plan::pod::{env, etc};
use shoal_runtime::Error;
use shoal_runtime::container::{ImageMount, Mount, MountPropagation};
use shoal_runtime::volume::{BlockDevice, PayloadFile, SubPath, VolumeKind, VolumeSpec};

/// Size of a pod's `/dev/shm` (what container engines give).
const SHARED_MEMORY_BYTES: u64 = 64 * 1024 * 1024;
/// Where containers write their last words, unless they say otherwise.
const TERMINATION_LOG: &str = "/dev/termination-log";

/// The memory that the pod's containers share; with `hostIPC`, the node's.
pub fn shared_memory(pod: &Pod) -> VolumeSpec {
    let kind = if pod.spec.as_ref().and_then(|spec| spec.host_ipc) == Some(true) {
        VolumeKind::Host { path: "/dev/shm".into(), check: "Directory".to_owned() }
    } else {
        VolumeKind::Memory { limit_bytes: Some(SHARED_MEMORY_BYTES), mode: 0o1777 }
    };
    VolumeSpec { name: SHARED_MEMORY.to_owned(), kind, group: None }
}

/// The file of the pod's own that a container writes its last words to.
pub fn termination_file(container: &str, attempt: u32) -> String {
    format!("{container}.{attempt}.termination")
}

/// The mounts of one incarnation, outermost first, and the block devices among them. `env` is sorted by name.
///
/// # Errors
/// Where one of them is not there.
pub async fn of(
    site: &PodContext,
    slot: &ContainerSlot<'_>,
    attempt: u32,
    env: &[(String, String)],
    budget: &mut env::EnvBudget,
) -> Result<(Vec<Mount>, Vec<BlockDevice>), Error> {
    let place = |name: &str| site.volumes.get(name);
    let mut out = Vec::new();
    for (nth, mount) in slot.container.volume_mounts.iter().flatten().enumerate() {
        let place = place(&mount.name).ok_or_else(|| Error::Config(format!("volume {:?} not found", mount.name)))?;
        let part = format!("{}.{}.{nth}", mount.name, slot.container.name);
        out.push(volume_mount(site, mount, place, part, env, budget).await?);
    }
    let mut devices = Vec::new();
    for wanted in slot.container.volume_devices.iter().flatten() {
        let place = place(&wanted.name).ok_or_else(|| Error::Config(format!("volume {:?} not found", wanted.name)))?;
        let (file, device) = site.parts.volumes.device(site.uid(), &place.path).await?;
        own(&mut out, file, &wanted.device_path);
        devices.push(BlockDevice { read_only: place.read_only, ..device });
    }
    if let Some(place) = place(SHARED_MEMORY) {
        own(&mut out, place.path.clone(), "/dev/shm");
    }
    kubelet_directories(site, &mut out);
    log_directories(site, &mut out);
    own_files(site, slot, attempt, &mut out).await?;
    out.shared_sort_by_key(|mount| mount.destination.components().count());
    Ok((out, devices))
}

async fn volume_mount(
    site: &PodContext,
    mount: &VolumeMount,
    place: &MountedVolume,
    part: String,
    env: &[(String, String)],
    budget: &mut env::EnvBudget,
) -> Result<Mount, Error> {
    let expr = mount.sub_path_expr.as_deref().filter(|expr| !expr.is_empty());
    let lookup = |name: &str| {
        let position = env.binary_search_by(|(known, _)| known.as_str().cmp(name)).ok()?;
        env.get(position).map(|(_, value)| value.as_str())
    };
    let path = match expr {
        Some(expr) => env::expand(expr, lookup, budget).map_err(Error::Config)?,
        None => mount.sub_path.clone().unwrap_or_default(),
    };
    // As under a kubelet, `./config` is `config`, and `.` is the whole volume.
    let path: PathBuf = Path::new(&path).components().filter(|component| *component != Component::CurDir).collect();
    let image = place.image_id.clone().map(|image_id| {
        let mut volumes = site.pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        let source = volumes.find(|volume| volume.name == mount.name).and_then(|volume| volume.image.as_ref());
        let reference = source.and_then(|source| source.reference.clone()).unwrap_or_default();
        ImageMount { image_id, reference, sub_path: path.clone() }
    });
    let (volume, path) = redirect_log_sub_path(site, &place.path, &path);
    let source = if image.is_some() {
        image_source(site, SubPath { volume, path, mount: part }).await?
    } else if path.as_os_str().is_empty() {
        volume
    } else {
        let part = SubPath { volume, path, mount: part };
        site.parts.volumes.sub_path(site.uid(), &part).await?
    };
    let relabel = if site.parts.node.machine.selinux {
        super::selinux::relabel(&*site.parts.objects, &site.object, &site.pod, &mount.name)
    } else {
        Relabel::Never
    };
    let mut volumes = site.pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    Ok(Mount {
        source,
        empty_dir: volumes.any(|volume| volume.name == mount.name && volume.empty_dir.is_some()),
        image,
        destination: PathBuf::from(&mount.mount_path),
        relabel: relabel != Relabel::Never,
        relabel_shared: relabel == Relabel::Shared,
        read_only: place.read_only || mount.read_only == Some(true),
        read_only_below: mount.recursive_read_only.as_deref().is_some_and(|below| below != "Disabled"),
        propagation: match mount.mount_propagation.as_deref() {
            Some("HostToContainer") => MountPropagation::Slave,
            Some("Bidirectional") => MountPropagation::Shared,
            _ => MountPropagation::Private,
        },
    })
}

/// The source of a mount of an image volume; empty if the runtime mounts the image itself.
async fn image_source(site: &PodContext, part: SubPath) -> Result<PathBuf, Error> {
    if !part.path.components().all(|component| matches!(component, Component::Normal(_))) {
        let path = part.path.display();
        return Err(Error::Create(format!("failed to prepare subPath {path}: the path must stay inside the volume")));
    }
    if part.path.as_os_str().is_empty() || part.volume.as_os_str().is_empty() {
        return Ok(part.volume.clone());
    }
    let source = site.parts.volumes.sub_path(site.uid(), &part).await;
    source.map_err(|error| Error::Create(error.to_string()))
}

/// Adds what belongs into a mount of the whole of `/var/lib/kubelet`, unless the container mounts something there itself.
fn kubelet_directories(site: &PodContext, mounts: &mut Vec<Mount>) {
    let Some(csi) = site.parts.volumes.csi() else { return };
    let mut inner = Vec::new();
    for outer in mounts.iter_mut() {
        let asked = outer.clone();
        for (name, source) in csi.below(&asked.source) {
            inner.push(Mount { source, destination: asked.destination.join(name), ..asked.clone() });
            // Or the inner mounts themselves would reach the node, once more with each start.
            outer.propagation = MountPropagation::Private;
        }
    }
    inner.retain(|inner| mounts.iter().all(|own| own.destination != inner.destination));
    mounts.extend(inner);
}

/// Mounts the node's log directories inside each mount of `/var/log`, unless the container has its own mount there.
fn log_directories(site: &PodContext, mounts: &mut Vec<Mount>) {
    let Some(var_log) = site.parts.volumes.var_log() else { return };
    let mut nested = Vec::new();
    for outer in mounts.iter_mut() {
        for (name, source) in var_log.nested_mounts(&outer.source) {
            // The nested mounts must not propagate to the host, where they would hide a kubelet's logs.
            if outer.propagation == MountPropagation::Shared {
                outer.propagation = MountPropagation::Slave;
            }
            let destination = outer.destination.join(name);
            nested.push(Mount { source, destination, propagation: MountPropagation::Private, ..outer.clone() });
        }
    }
    nested.retain(|nested| mounts.iter().all(|own| own.destination != nested.destination));
    mounts.extend(nested);
}

/// Redirects a `subPath` that selects `pods` or `containers` in `/var/log`. Returns the volume and the path in it.
fn redirect_log_sub_path(site: &PodContext, volume: &Path, sub_path: &Path) -> (PathBuf, PathBuf) {
    let mut components = sub_path.components();
    let first = components.next().map(|first| volume.join(first));
    match first.and_then(|first| site.parts.volumes.var_log()?.resolve(&first)) {
        Some(directory) => (directory, components.as_path().to_owned()),
        None => (volume.to_owned(), sub_path.to_owned()),
    }
}

/// Adds a mount of the node's own, unless the pod has one in its place.
fn own(out: &mut Vec<Mount>, source: PathBuf, destination: &str) {
    let destination = PathBuf::from(destination);
    if !out.iter().any(|mount| mount.destination == destination) {
        let propagation = MountPropagation::Private;
        // With `hostIPC`, `/dev/shm` is the host's.
        let relabel = source != Path::new("/dev/shm");
        let is_file = destination != Path::new("/dev/shm");
        out.push(Mount {
            source,
            destination,
            read_only: false,
            read_only_below: false,
            propagation,
            empty_dir: false,
            image: None,
            relabel,
            // All containers of the pod mount its files, whatever their SELinux levels.
            relabel_shared: is_file,
        });
    }
}

async fn own_files(
    site: &PodContext,
    slot: &ContainerSlot<'_>,
    attempt: u32,
    out: &mut Vec<Mount>,
) -> Result<(), Error> {
    let node = &site.parts.node;
    let (resolv_conf, _) = super::resolv_conf(site);
    let ips = site.addresses.as_ref().map(|addresses| addresses.ips.as_slice()).unwrap_or_default();
    let hosts = if super::has_node_network(&site.pod) {
        etc::hosts_of_node(&site.pod, &node.names.hosts())
    } else {
        etc::hosts(&site.pod, ips, &node.cluster_domain)
    };
    let termination = termination_file(&slot.container.name, attempt);
    let message_path = slot.container.termination_message_path.as_deref().unwrap_or(TERMINATION_LOG);
    let files = [
        ("etc-hosts", hosts, "/etc/hosts", 0o644),
        ("hostname", super::hostname(site) + "\n", "/etc/hostname", 0o644),
        ("resolv.conf", resolv_conf, "/etc/resolv.conf", 0o644),
        (termination.as_str(), String::new(), message_path, 0o666),
    ];
    for (name, text, destination, mode) in files {
        let file = PayloadFile { bytes: text.into_bytes(), mode, owner: None };
        let path = site.parts.volumes.write(site.uid(), name, &file).await?;
        let count = out.len();
        own(out, path, destination);
        // As in containerd, these two follow the root file system. The kubelet's own files stay writable.
        if let Some(added) = out.get_mut(count).filter(|_| matches!(name, "hostname" | "resolv.conf")) {
            let security = slot.container.security_context.as_ref();
            added.read_only = security.is_some_and(|security| security.read_only_root_filesystem == Some(true));
        }
    }
    Ok(())
}
