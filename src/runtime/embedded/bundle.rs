//! Prepares a container: its directories and its OCI spec.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::layout::{PodDirectory, make, name_of, system, write};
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
    let (staged, volumes) = stage(spec, &directory);
    let mut config = oci::spec(&staged, image, &user, "rootfs", &cgroup.to_string_lossy(), &host)?;
    if let Some(Value::String(propagation)) = config.pointer_mut("/linux/rootfsPropagation") {
        // `libcontainer` applies it to all mounts, and knows only the name for one.
        *propagation = propagation.trim_start_matches('r').to_owned();
    }
    allow_filter(&mut config);
    let start = Start {
        until_ms: None,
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
        outlived: spec.sandbox.host_pid || spec.sandbox.share_processes,
    };
    make(&directory.join("rootfs"))
        .and_then(|()| make(&start.upper))
        .and_then(|()| make(&start.work))
        // The root directory that the container's users see.
        .and_then(|()| std::fs::set_permissions(&start.upper, std::fs::Permissions::from_mode(0o755)))
        .and_then(|()| write(&directory.join("config.json"), &config))
        .and_then(|()| write(&directory.join("start.json"), &start))
        .and_then(|()| write(&directory.join("spec.json"), spec))
        .map_err(|error| system("prepare a container", &error))
}

/// The shim installs the seccomp filter after `libcontainer` has dropped capabilities, and needs this one for it where the
/// process may gain privileges. The program is started without: it is not in the bounding set.
fn allow_filter(config: &mut Value) {
    let no_new_privileges = config.pointer("/process/noNewPrivileges") == Some(&Value::Bool(true));
    if no_new_privileges || config.pointer("/linux/seccomp").is_none() {
        return;
    }
    for set in ["effective", "permitted"] {
        if let Some(Value::Array(names)) = config.pointer_mut(&format!("/process/capabilities/{set}")) {
            names.push("CAP_SYS_ADMIN".into());
        }
    }
}

/// Volumes that mounts are passed on in are found below the container's directory, where its shim puts them:
/// `libcontainer` takes over how a mount passes on what happens, and cannot change it.
fn stage(spec: &ContainerSpec, directory: &Path) -> (ContainerSpec, Vec<Volume>) {
    let mut staged = spec.clone();
    let mut volumes = Vec::new();
    for (nth, mount) in
        staged.mounts.iter_mut().enumerate().filter(|(_, mount)| mount.propagation != MountPropagation::Private)
    {
        let target = directory.join("volumes").join(nth.to_string());
        let source = std::mem::replace(&mut mount.source, target.clone());
        volumes.push(Volume { source, target, tells: mount.propagation == MountPropagation::Shared });
    }
    (staged, volumes)
}
