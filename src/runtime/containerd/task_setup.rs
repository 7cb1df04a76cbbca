//! What a pod's handler, user namespace and SELinux labels change in the containers and tasks that containerd creates.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use containerd_client::services::v1::Container;
use containerd_client::types::Mount;
use nix::sys::socket::{getsockopt, sockopt};
use prost::Message as _;
use prost_types::Any;
use serde_json::Value;
use shoal_node::handler::Handler;
use shoal_world::task::spawn_blocking;

use super::user_namespace;
use crate::container::{ContainerSpec, PodRuntimeSpec};
use crate::error::Error;
use crate::gvisor::annotations;
use crate::handlers::pause;
use crate::selinux::relabel;

/// The type of [`RuncOptions`].
const OPTIONS_TYPE: &str = "containerd.runc.v1.Options";
/// The bundle of a pod's first container, below the pod's directory.
pub(super) const PAUSE_BUNDLE: &str = "sandbox";
/// The script in that bundle which containerd's shim calls in place of runc.
const GVISOR_SCRIPT: &str = "runsc";

/// The options of `io.containerd.runc.v2`, from containerd's `oci.proto`.
#[derive(Clone, PartialEq, prost::Message)]
struct RuncOptions {
    #[prost(uint32, tag = "4")]
    io_uid: u32,
    #[prost(uint32, tag = "5")]
    io_gid: u32,
    #[prost(string, tag = "6")]
    binary_name: String,
}

/// Writes the files that the pod's handler needs below `pod_directory`. `binary` is Shoal's.
pub(super) fn prepare_pod(pod: &PodRuntimeSpec, pod_directory: &Path, cgroup: &Path, binary: &Path) -> io::Result<()> {
    if !is_sandboxed(pod) {
        return Ok(());
    }
    let bundle = pod_directory.join(PAUSE_BUNDLE);
    pause::write_bundle(&bundle, pod, cgroup, binary)?;
    if let Some(Handler::Gvisor(runsc)) = &pod.assigned.handler {
        // containerd accepts a program, but no arguments for it.
        let [binary, runsc, directory] = [binary, runsc, &bundle].map(quote);
        let script = bundle.join(GVISOR_SCRIPT);
        fs::write(&script, format!("#!/bin/sh\nexec {binary} runsc {runsc} {directory} \"$@\"\n"))?;
        fs::set_permissions(script, fs::Permissions::from_mode(0o700))?;
    }
    Ok(())
}

/// Whether the pod's containers run in the sandbox's cgroup instead of their own.
pub(super) fn is_sandboxed(pod: &PodRuntimeSpec) -> bool {
    matches!(pod.assigned.handler, Some(Handler::Gvisor(_) | Handler::Shim(_)))
}

/// Completes the record of a container, and labels its volumes. `directory` is the container's, below the pod's.
pub(super) async fn adapt(container: Container, spec: &ContainerSpec, directory: &Path) -> Result<Container, Error> {
    if is_plain(&spec.sandbox) {
        return Ok(container);
    }
    let (spec, directory) = (spec.clone(), directory.to_owned());
    blocking(move || adapt_record(container, &spec, &directory)).await
}

/// Returns the root file system for the container's task. [`finish`] must follow, whether the task was created or not.
pub(super) async fn rootfs(
    mut mounts: Vec<Mount>,
    spec: &ContainerSpec,
    oci: &[u8],
    directory: &Path,
) -> Result<Vec<Mount>, Error> {
    if is_plain(&spec.sandbox) {
        return Ok(mounts);
    }
    if let Some(label) = decode(oci)?.pointer("/linux/mountLabel").and_then(Value::as_str) {
        mounts.iter_mut().for_each(|mount| mount.options.push(format!("context=\"{label}\"")));
    }
    let Some(users) = spec.sandbox.user_namespace.clone() else { return Ok(mounts) };
    let (spec, directory) = (spec.clone(), directory.to_owned());
    blocking(move || match user_namespace::stage(&mut mounts, &spec, &users, &directory) {
        Ok(()) => Ok(mounts),
        Err(error) => {
            let _ = user_namespace::unstage(&directory);
            Err(Error::Start(format!("failed to mount the container's file systems: {error}")))
        }
    })
    .await
}

/// Completes the creation of a task. `pid` is that of its process, if it was created.
pub(super) async fn finish(spec: &ContainerSpec, oci: &[u8], directory: &Path, pid: Option<u32>) -> Result<(), Error> {
    let Some(users) = &spec.sandbox.user_namespace else { return Ok(()) };
    release(spec, directory).await?;
    let config = decode(oci)?;
    let given = pid.map_or(Ok(()), |pid| user_namespace::give_pipes_to_user(pid, &config, users));
    given.map_err(|error| Error::Start(format!("failed to give the standard streams to the container's user: {error}")))
}

/// Unmounts what an interrupted creation of a task has left in `directory`.
pub(super) async fn release(spec: &ContainerSpec, directory: &Path) -> Result<(), Error> {
    if spec.sandbox.user_namespace.is_none() {
        return Ok(());
    }
    let directory = directory.to_owned();
    let failed = |error| Error::System(format!("failed to remove a container's ID-mapped mounts: {error}"));
    blocking(move || user_namespace::unstage(&directory).map_err(failed)).await
}

/// The PID of the daemon that listens on `socket`.
pub(super) fn daemon_pid(socket: &Path) -> Result<i32, String> {
    let peer = UnixStream::connect(socket).and_then(|stream| Ok(getsockopt(&stream, sockopt::PeerCredentials)?));
    peer.map(|peer| peer.pid()).map_err(|error| format!("failed to identify containerd's process: {error}"))
}

fn adapt_record(mut container: Container, spec: &ContainerSpec, directory: &Path) -> Result<Container, Error> {
    let pod_directory = directory.parent().unwrap_or(directory);
    let (Some(oci), Some(runtime)) = (&mut container.spec, &mut container.runtime) else { return Ok(container) };
    let mut config = decode(&oci.value)?;
    let mut options = RuncOptions::default();
    let text = |path: PathBuf| path.to_string_lossy().into_owned();
    match spec.sandbox.assigned.handler.clone() {
        None => {}
        Some(Handler::Oci(program)) => options.binary_name = text(program),
        Some(Handler::Gvisor(_)) => options.binary_name = text(pod_directory.join(PAUSE_BUNDLE).join(GVISOR_SCRIPT)),
        Some(Handler::Shim(name)) => {
            runtime.name = name;
            annotations::join_sandbox(&mut config, &pause::id(&spec.id.pod_uid));
        }
    }
    if let Some(users) = &spec.sandbox.user_namespace {
        user_namespace::adapt(&mut config, spec, users, directory);
        options.io_uid = users.first_id;
        options.io_gid = users.first_id;
    }
    if let Some(labels) = relabel::container(spec, pod_directory)? {
        labels.apply(&mut config);
    }
    oci.value = config.to_string().into_bytes();
    // Other shims reject runc's options.
    if options != RuncOptions::default() {
        runtime.options = Some(Any { type_url: OPTIONS_TYPE.to_owned(), value: options.encode_to_vec() });
    }
    Ok(container)
}

fn is_plain(pod: &PodRuntimeSpec) -> bool {
    pod.assigned.handler.is_none() && pod.assigned.selinux_level.is_none() && pod.user_namespace.is_none()
}

fn decode(oci: &[u8]) -> Result<Value, Error> {
    serde_json::from_slice(oci).map_err(|error| Error::System(format!("failed to decode an OCI spec: {error}")))
}

fn quote(path: &Path) -> String {
    format!("'{}'", path.to_string_lossy().replace('\'', r"'\''"))
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, Error> + Send + 'static) -> Result<T, Error> {
    spawn_blocking(work).await.map_err(|error| Error::System(error.to_string()))?
}
