//! Prepares a container: its directories and its OCI spec.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use oci_spec::runtime::{Capability, Spec};

use super::destinations::Destinations;
use super::layout::{IMAGE_VOLUMES, PodDirectory, make, name_of, system, write};
use crate::container::MountPropagation;
use crate::oci::user::Database;
use crate::oci::{self, HostFacts, ImageConfig};
use crate::shim::wire::{Start, Volume};
use crate::{ContainerSpec, Error};

/// Makes everything that starting needs. `spec.json` comes last: with it, the container is there.
pub(super) fn prepare(
    pod: &PodDirectory,
    spec: &ContainerSpec,
    image: &ImageConfig,
    (layers, lower): (&Path, Vec<String>),
    cgroup: &Path,
    mut host: HostFacts,
) -> Result<(), Error> {
    let paths: Vec<PathBuf> = lower.iter().map(|name| layers.join(name)).collect();
    let user = Database::read(&paths).resolve(image.user.as_deref().unwrap_or_default(), &spec.security)?;
    if spec.security.privileged {
        host.devices = oci::host::devices();
    }
    let name = name_of(&spec.id);
    let (directory, scratch) = pod.paths(&name);
    let mut staged = spec.clone();
    oci::volumes::fill(&spec.mounts, &spec.security.copy_up, &paths, &scratch.join(IMAGE_VOLUMES))?;
    oci::volumes::add(&mut staged.mounts, image, &paths, &scratch.join(IMAGE_VOLUMES))?;
    let destinations = Destinations::resolve_mounts(&mut staged.mounts, &paths);
    super::devices::prepare(&mut staged, &user, &destinations, (&directory, &scratch))?;
    let labels = crate::selinux::relabel::container(&staged, &pod.directory)?;
    let external = super::external::of(pod, &spec.sandbox)?;
    let mounted_nodes = super::devices::MountedNodes::of(&staged);
    let (volumes, namespaces) =
        if external.is_some() { (Vec::new(), Vec::new()) } else { stage_for_shim(pod, &mut staged, &directory) };
    let mut config = oci::spec(&staged, image, &user, "rootfs", &cgroup.to_string_lossy(), &host)?;
    mounted_nodes.remove_from(&mut config.spec);
    let mut config = encode(config, external.is_none().then_some(&destinations), labels.as_ref())?;
    if external.is_none() && spec.sandbox.process_namespace.is_some() {
        super::cgroup_mounts::expand(&mut config, cgroup);
    }
    let start = Start {
        has_hooks: !staged.devices.cdi_edits.hooks.is_empty(),
        until_ms: None,
        external,
        mount_label: labels.map(|labels| labels.file),
        container: name,
        log: spec.log_path.clone(),
        tty: spec.tty,
        stdin: spec.stdin,
        layers: layers.to_owned(),
        lower,
        upper: scratch.join("upper"),
        work: scratch.join("work"),
        cgroup: cgroup.to_owned(),
        volumes,
        namespaces,
        users: spec.sandbox.user_namespace.clone(),
        outlived: spec.sandbox.host_pid || spec.sandbox.share_processes || spec.pid_target.is_some(),
    };
    create_directories(&directory, &start)
        .and_then(|()| admit_users(&start, [&pod.directory, &directory]))
        .and_then(|()| write(&directory.join("config.json"), &config))
        .and_then(|()| write(&directory.join("start.json"), &start))
        .and_then(|()| write(&directory.join("spec.json"), spec))
        .map_err(|error| system("prepare a container", &error))
}

/// Adapts `spec` to the pod's shim, and returns the volumes and namespaces that the shim must stage.
fn stage_for_shim(pod: &PodDirectory, spec: &mut ContainerSpec, directory: &Path) -> (Vec<Volume>, Vec<Volume>) {
    if pod.has_first_release_shim() {
        // That shim stages no mounts and installs no seccomp filter. Replacing it would stop the pod's other containers.
        spec.security.seccomp = false;
        spec.security.seccomp_profile = None;
        return (Vec::new(), Vec::new());
    }
    crate::shim::dev_volume::put_aside(&mut spec.mounts);
    stage(spec, directory)
}

/// Creates the mount point and the writable directories of the root file system.
fn create_directories(bundle: &Path, start: &Start) -> std::io::Result<()> {
    make(&bundle.join("rootfs"))?;
    make(&start.upper)?;
    make(&start.work)?;
    // The root directory that the container's users see.
    std::fs::set_permissions(&start.upper, std::fs::Permissions::from_mode(0o755))
}

/// Serializes the spec for `libcontainer` if `destinations` is given, and otherwise for an OCI runtime program.
fn encode(
    mut config: oci::OciConfig,
    destinations: Option<&Destinations>,
    labels: Option<&crate::selinux::ContainerLabels>,
) -> Result<serde_json::Value, Error> {
    if let Some(destinations) = destinations {
        adapt_to_shim(&mut config.spec, destinations);
        allow_filter(&mut config.spec);
    }
    let mut json = config.to_json()?;
    match labels {
        Some(labels) if destinations.is_some() => labels.apply_for_libcontainer(&mut json),
        Some(labels) => labels.apply(&mut json),
        None => {}
    }
    Ok(json)
}

fn adapt_to_shim(spec: &mut Spec, destinations: &Destinations) {
    if let Some(propagation) = spec.linux_mut().as_mut().and_then(|linux| linux.rootfs_propagation_mut().as_mut()) {
        // `libcontainer` applies it to all mounts, and knows only the name for one.
        *propagation = propagation.trim_start_matches('r').to_owned();
    }
    if let Some(process) = spec.process_mut() {
        // The shim compares it with the mounts' destinations. A link's target need not be UTF-8, but JSON must be.
        let cwd = destinations.resolve(process.cwd()).to_string_lossy().into_owned();
        process.set_cwd(cwd.into());
    }
}

/// The shim installs the seccomp filter after `libcontainer` has dropped capabilities, and needs this one for it where the
/// process may gain privileges. The program is started without: it is not in the bounding set.
fn allow_filter(spec: &mut Spec) {
    let has_filter = spec.linux().as_ref().is_some_and(|linux| linux.seccomp().is_some());
    let Some(process) = spec.process_mut() else { return };
    if !has_filter || process.no_new_privileges() == Some(true) {
        return;
    }
    let Some(mut sets) = process.capabilities().clone() else { return };
    let effective = sets.effective().iter().flatten().copied().chain([Capability::SysAdmin]).collect();
    let permitted = sets.permitted().iter().flatten().copied().chain([Capability::SysAdmin]).collect();
    sets.set_effective(Some(effective)).set_permitted(Some(permitted));
    process.set_capabilities(Some(sets));
}

/// Leads every path of the node in `spec` below the container's directory, where its shim mounts it (see `shim::mounts`). Gives
/// the volumes and the namespaces.
fn stage(spec: &mut ContainerSpec, directory: &Path) -> (Vec<Volume>, Vec<Volume>) {
    let mut count = 0;
    let mut redirect = |path: &mut PathBuf, propagation| {
        count += 1;
        let target = directory.join(format!("volumes/{count}"));
        let (private, tells) = (propagation == MountPropagation::Private, propagation == MountPropagation::Shared);
        Volume { source: std::mem::replace(path, target.clone()), target, private, tells, keeps_ids: false }
    };
    let volumes = spec.mounts.iter_mut().map(|mount| Volume {
        keeps_ids: mount.image.is_some(),
        ..redirect(&mut mount.source, mount.propagation)
    });
    let mut volumes: Vec<Volume> = volumes.collect();
    let sources = super::devices::bind_sources(&mut spec.devices.cdi_edits);
    volumes.extend(sources.map(|(source, propagation)| Volume { keeps_ids: super::devices::is_kernel_path(source), ..redirect(source, propagation) }));
    let pod = &mut spec.sandbox;
    let pins = [&mut pod.network_namespace, &mut pod.ipc_namespace, &mut pod.uts_namespace, &mut pod.process_namespace];
    let pins = pins.into_iter().flatten().chain(pod.user_namespace.as_mut().map(|users| &mut users.path));
    (volumes, pins.map(|pin| redirect(pin, MountPropagation::Private)).collect())
}

/// Root of the pod's user namespace owns the root directory, and passes through `directories` to get there.
fn admit_users(start: &Start, directories: [&Path; 2]) -> std::io::Result<()> {
    let Some(users) = &start.users else { return Ok(()) };
    std::os::unix::fs::chown(&start.upper, Some(users.first_id), Some(users.first_id))?;
    directories.iter().try_for_each(|path| std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o711)))
}
