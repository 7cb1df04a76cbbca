//! The first container of a pod whose handler is a containerd shim.
//!
//! As under containerd's CRI plugin, it runs before the pod's containers, whose annotations name it. Kata and gVisor's shim
//! start their virtual machine or sandbox for it, and add the other containers to that.

use std::path::Path;

use containerd_client::services::v1::container::Runtime;
use containerd_client::services::v1::{Container, CreateContainerRequest, CreateTaskRequest, StartRequest};
use containerd_client::types::Mount;
use containerd_client::types::v1::{Process, Status};
use prost_types::Any;
use shoal_node::handler::Handler;

use super::api::{Api, made, request};
use super::containers::{self, SPEC_TYPE, refused};
use super::task_end;
use super::task_setup::PAUSE_BUNDLE;
use crate::container::PodRuntimeSpec;
use crate::error::Error;
use crate::handlers::pause;
use crate::volume::NamedLocks;

/// Starts the first container unless it runs or the pod needs none. The pod's containers call this concurrently.
pub(super) async fn ensure_running(
    api: &Api,
    locks: &NamedLocks,
    pod: &PodRuntimeSpec,
    pod_directory: &Path,
    pod_cgroup: &Path,
) -> Result<(), Error> {
    let Some(Handler::Shim(shim)) = &pod.assigned.handler else { return Ok(()) };
    let id = pause::id(&pod.pod_uid);
    let _lock = locks.lock(&id).await;
    match containers::tasks(api).await?.get(&id).map(Process::status) {
        Some(Status::Running) => return Ok(()),
        // The daemon waits 2 s for a shim. Replacing a sandbox that is only slow would kill the pod's containers.
        Some(Status::Unknown) => {
            return Err(Error::System("the shim of the pod's sandbox does not respond".to_owned()));
        }
        _ => {}
    }
    remove(api, pod, pod_cgroup).await?;
    let bundle = pod_directory.join(PAUSE_BUNDLE);
    let spec = tokio::fs::read(bundle.join("config.json")).await;
    let spec = spec.map_err(|error| Error::System(format!("failed to read the spec of a pod's sandbox: {error}")))?;
    let container = Container {
        id: id.clone(),
        runtime: Some(Runtime { name: shim.clone(), options: None }),
        spec: Some(Any { type_url: SPEC_TYPE.to_owned(), value: spec }),
        ..Container::default()
    };
    let create = CreateContainerRequest { container: Some(container) };
    made(api.containers().create(request(create)).await, "create a pod's sandbox")?;
    let rootfs = Mount {
        r#type: "bind".to_owned(),
        source: bundle.join("rootfs").to_string_lossy().into_owned(),
        options: vec!["rbind".to_owned(), "rw".to_owned()],
        ..Mount::default()
    };
    let create = CreateTaskRequest { container_id: id.clone(), rootfs: vec![rootfs], ..CreateTaskRequest::default() };
    api.tasks().create(request(create)).await.map_err(|status| refused(&status))?;
    let start = StartRequest { container_id: id, exec_id: String::new() };
    api.tasks().start(request(start)).await.map(drop).map_err(|status| refused(&status))
}

/// Removes the first container, if the pod has one.
pub(super) async fn remove(api: &Api, pod: &PodRuntimeSpec, pod_cgroup: &Path) -> Result<(), Error> {
    if !matches!(pod.assigned.handler, Some(Handler::Shim(_))) {
        return Ok(());
    }
    let id = pause::id(&pod.pod_uid);
    task_end::end(api, &id, &pause::cgroup(pod_cgroup)).await?;
    containers::remove(api, &id).await
}
