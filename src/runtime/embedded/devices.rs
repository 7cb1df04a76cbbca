//! Does the part of a container's device edits that `libcontainer` cannot: some device nodes, and `poststop` hooks.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use nix::sys::stat::{Mode, SFlag, makedev, mknod};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt as _;

use super::destinations::Destinations;
use crate::cdi::{CdiHook, CdiMount, ContainerEdits, DeviceNode, HookStage};
use crate::container::MountPropagation;
use crate::oci::{User, defaults};
use crate::{ContainerSpec, Error};

/// The file in a container's directory that lists its `poststop` hooks until they have run.
const POSTSTOP: &str = "poststop.json";
/// The timeout of a `poststop` hook that sets none. The container's exit is reported after its hooks.
const POSTSTOP_TIMEOUT_S: u32 = 30;

#[derive(Serialize, Deserialize)]
struct PendingHook {
    path: PathBuf,
    args: Vec<String>,
    env: Vec<String>,
    timeout_s: u32,
}

/// The destinations and sources of a container's bind mounts below `/dev`.
pub(super) struct MountedNodes(Vec<(PathBuf, PathBuf)>);

impl MountedNodes {
    pub fn of(spec: &ContainerSpec) -> Self {
        let volumes = spec.mounts.iter().map(|mount| (&mount.destination, &mount.source));
        let edits = spec.devices.cdi_edits.mounts.iter().filter(|mount| mount.is_bind());
        let all = volumes.chain(edits.map(|mount| (&mount.container_path, &mount.host_path)));
        let below_dev =
            all.filter(|(destination, _)| destination.parent().is_some_and(|parent| parent.starts_with("/dev")));
        Self(below_dev.map(|(destination, source)| (destination.clone(), source.clone())).collect())
    }

    /// Leaves only the cgroup rule of each device node that a mount provides. runc skips a node that exists, but
    /// `libcontainer` fails.
    pub fn remove_from(&self, spec: &mut oci_spec::runtime::Spec) {
        if let Some(nodes) = spec.linux_mut().as_mut().and_then(|linux| linux.devices_mut().as_mut()) {
            nodes.retain(|node| !self.contains(node.path()));
        }
    }

    fn contains(&self, node: &Path) -> bool {
        self.0.iter().any(|(destination, source)| {
            node == destination || node.strip_prefix(destination).is_ok_and(|below| source.join(below).exists())
        })
    }
}

/// Whether the path is in sysfs or procfs, which cannot be ID-mapped.
pub(super) fn is_kernel_path(path: &Path) -> bool {
    path.starts_with("/sys") || path.starts_with("/proc")
}

/// Adapts the edits of `spec` to the shim. `directory` becomes the bundle, and `scratch` is on the data disk.
pub(super) fn prepare(
    spec: &mut ContainerSpec,
    user: &User,
    destinations: &Destinations,
    (directory, scratch): (&Path, &Path),
) -> Result<(), Error> {
    let failed = |error: io::Error| super::layout::system("prepare a container's devices", &error);
    let has_user_namespace = spec.sandbox.user_namespace.is_some();
    let edits = &mut spec.devices.cdi_edits;
    edits.mounts.iter_mut().for_each(|mount| mount.container_path = destinations.resolve(&mount.container_path));
    for (number, node) in edits.device_nodes.iter_mut().enumerate() {
        // `libcontainer` creates nodes only below /dev. In a user namespace it binds the host's node of the same path,
        // whose owner is not mapped.
        if has_user_namespace || !node.path.starts_with("/dev") {
            let source = scratch.join(format!("devices/{number}"));
            create_node(&source, node, user).map_err(failed)?;
            node.path = destinations.resolve(&node.path);
            edits.mounts.push(CdiMount { host_path: source, container_path: node.path.clone(), ..CdiMount::default() });
        }
    }
    defer_poststop(edits, directory).map_err(failed)
}

/// The sources of the bind mounts, which the shim stages like those of volumes.
pub(super) fn bind_sources(edits: &mut ContainerEdits) -> impl Iterator<Item = (&mut PathBuf, MountPropagation)> {
    edits.mounts.iter_mut().filter(|mount| mount.is_bind()).map(|mount| {
        let propagation = propagation(mount);
        (&mut mount.host_path, propagation)
    })
}

/// Runs the `poststop` hooks of the container in `directory`, which has exited, unless they have run.
///
/// The shim never deletes a container through `libcontainer`, which would run them. As the OCI specification demands,
/// a failure is only logged.
pub(super) async fn run_poststop(directory: &Path) {
    let file = directory.join(POSTSTOP);
    let Ok(bytes) = fs::read(&file) else { return };
    let hooks: Vec<PendingHook> = serde_json::from_slice(&bytes).unwrap_or_else(|error| {
        tracing::warn!(file = %file.display(), %error, "failed to read the poststop hooks");
        Vec::new()
    });
    for hook in hooks {
        let limit = Duration::from_secs(hook.timeout_s.into());
        let result = tokio::time::timeout(limit, run(&hook, directory)).await;
        if let Err(error) = result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            tracing::warn!(hook = %hook.path.display(), container = %directory.display(), %error, "a poststop hook failed");
        }
    }
    // Last, so that a node that crashes in between runs them again.
    let _ = fs::remove_file(file);
}

/// Like [`run_poststop`], for all containers of the pod in `directory`.
pub(super) async fn run_all_poststop(directory: &Path) {
    let entries: Vec<PathBuf> = fs::read_dir(directory).into_iter().flatten().flatten().map(|it| it.path()).collect();
    for container in entries {
        run_poststop(&container).await;
    }
}

fn create_node(path: &Path, node: &DeviceNode, user: &User) -> io::Result<()> {
    let kind = match node.kind.as_str() {
        "b" => SFlag::S_IFBLK,
        "p" => SFlag::S_IFIFO,
        _ => SFlag::S_IFCHR,
    };
    path.parent().map_or(Ok(()), super::layout::make)?;
    // An interrupted attempt may have left it.
    let _ = fs::remove_file(path);
    mknod(path, kind, Mode::empty(), makedev(node.major.into(), node.minor.into()))?;
    std::os::unix::fs::chown(path, node.uid.or(Some(user.uid)), node.gid.or(Some(user.gid)))?;
    node.file_mode.map_or(Ok(()), |mode| fs::set_permissions(path, fs::Permissions::from_mode(mode)))
}

fn defer_poststop(edits: &mut ContainerEdits, directory: &Path) -> io::Result<()> {
    let pending = |CdiHook { path, args, env, timeout, .. }| {
        let timeout_s = timeout.filter(|seconds| *seconds > 0).unwrap_or(POSTSTOP_TIMEOUT_S);
        PendingHook { path, args, env, timeout_s }
    };
    let hooks: Vec<_> = edits.hooks.extract_if(.., |hook| hook.hook_name == HookStage::Poststop).map(pending).collect();
    if hooks.is_empty() {
        return Ok(());
    }
    super::layout::make(directory)?;
    fs::write(directory.join(POSTSTOP), serde_json::to_vec(&hooks)?)
}

async fn run(hook: &PendingHook, bundle: &Path) -> io::Result<()> {
    let mut command = tokio::process::Command::new(&hook.path);
    if let Some((name, args)) = hook.args.split_first() {
        command.arg0(name).args(args);
    }
    command.env_clear().env("PATH", defaults::PATH).envs(hook.env.iter().filter_map(|entry| entry.split_once('=')));
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true).spawn()?;
    let id = bundle.file_name().unwrap_or_default().to_string_lossy();
    let state = serde_json::json!({
        "ociVersion": "1.0.2", "id": id, "status": "stopped", "bundle": bundle.to_string_lossy(),
    });
    if let Some(mut stdin) = child.stdin.take() {
        // A hook need not read its input.
        let _ = stdin.write_all(state.to_string().as_bytes()).await;
    }
    let status = child.wait().await?;
    if status.success() { Ok(()) } else { Err(io::Error::other(status.to_string())) }
}

fn propagation(mount: &CdiMount) -> MountPropagation {
    let of_option = |option: &String| match option.as_str() {
        "shared" | "rshared" => Some(MountPropagation::Shared),
        "slave" | "rslave" => Some(MountPropagation::Slave),
        _ => None,
    };
    mount.options.iter().find_map(of_option).unwrap_or_default()
}
