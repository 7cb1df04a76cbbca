//! In-place resize. The node writes the pod's cgroup, and the runtime those of the containers.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use super::config;
use super::containers::Containers;
use super::messages::containers::{EXITED, UpdateContainerResourcesRequest};
use super::process::container_cgroup;
use super::records::CriPodRecord;
use super::sandboxes::Sandboxes;
use crate::cgroup::resize::{below_usage, with_size};
use crate::container::Resources;
use crate::{CgroupSize, Error, ResizeTarget, cgroup};

/// The pod's cgroup grows first and shrinks last. Every step can be repeated.
pub async fn pod(
    sandboxes: &Sandboxes,
    containers: &Containers,
    uid: &str,
    target: &ResizeTarget,
) -> Result<(), Error> {
    let record = sandboxes.records.get(uid)?.ok_or_else(|| Error::SandboxGone(uid.to_owned()))?;
    let mut updates = Vec::new();
    for container in containers.list(Some(uid)).await? {
        let size = target.containers.get(&(container.id.container.clone(), container.id.attempt));
        if let Some(size) = size.filter(|_| container.listed.state != EXITED) {
            updates.push((container, *size));
        }
    }
    let current = record.spec.resources;
    let widest = CgroupSize {
        cpu_request_millis: current.cpu_request_millis,
        cpu_limit_millis: larger_limit(current.cpu_limit_millis, target.pod.cpu_limit_millis),
        memory_limit_bytes: larger_limit(current.memory_limit_bytes, target.pod.memory_limit_bytes),
    };
    let record = set_pod_size(sandboxes, record, widest).await?;
    for (container, size) in &updates {
        if let Some(group) = container_cgroup(&record.cgroup, &container.listed.id) {
            check_memory(&group, Some(&container.id.container), size.memory_limit_bytes)?;
        }
    }
    check_memory(&record.cgroup, None, target.pod.memory_limit_bytes)?;
    for (container, size) in updates {
        let group = container_cgroup(&record.cgroup, &container.listed.id);
        let kept = Resources { swap_bytes: group.as_deref().and_then(cgroup::swap_limit), ..Resources::default() };
        let linux = Some(config::limits(&with_size(kept, size), cgroup::is_v2()));
        let request = UpdateContainerResourcesRequest { container_id: container.listed.id, linux };
        containers.client.change_if_present("RuntimeService/UpdateContainerResources", &request).await?;
    }
    set_pod_size(sandboxes, record, target.pod).await.map(drop)
}

async fn set_pod_size(sandboxes: &Sandboxes, record: CriPodRecord, size: CgroupSize) -> Result<CriPodRecord, Error> {
    let target = ResizeTarget { pod: size, ..ResizeTarget::default() };
    let spec = cgroup::resize::pod(Arc::clone(&sandboxes.groups), record.cgroup.clone(), record.spec, target).await?;
    let record = CriPodRecord { spec, ..record };
    sandboxes.records.put(&record)?;
    Ok(record)
}

/// Fails if `limit` is a decrease to or below the working set. On cgroup v2 the kernel would kill the container.
fn check_memory(group: &Path, container: Option<&str>, limit: u64) -> Result<(), Error> {
    let file = if cgroup::is_v2() { "memory.max" } else { "memory.limit_in_bytes" };
    let read = |directory: &Path| fs::read_to_string(directory.join(file)).ok()?.trim().parse::<u64>().ok();
    let current = cgroup::directories(group).iter().find_map(|directory| read(directory)).unwrap_or(u64::MAX);
    let usage = cgroup::usage(group).memory_bytes;
    if limit != 0 && limit < current && usage >= limit {
        return Err(Error::System(below_usage(container, limit, usage)));
    }
    Ok(())
}

/// Zero is unlimited.
fn larger_limit(one: u64, other: u64) -> u64 {
    if one == 0 || other == 0 { 0 } else { one.max(other) }
}
