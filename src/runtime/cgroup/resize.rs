//! In-place resize of a pod's cgroups. The embedded runtime and containerd share it. It writes the cgroup files directly,
//! so it needs nothing from a shim, and works for containers that an earlier release started.
//!
//! The pod's cgroup grows first and shrinks last, so that it never limits a container below the container's own limit.
//! Cgroup v1 also rejects a CPU quota above that of the parent. Every step can be repeated.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::pods::PodGroups;
use crate::container::{PodRuntimeSpec, Resources};
use crate::error::Error;
use crate::oci::resources::{quota_of, shares_of};
use shoal_node::pod::{CgroupSize, ResizeTarget};
use shoal_world::task::spawn_blocking;

const MOUNT: &str = "/sys/fs/cgroup";
/// The CFS period of all cgroups, in microseconds.
const PERIOD_US: u64 = 100_000;
/// The largest `cpu.weight`.
const MAX_WEIGHT: u64 = 10_000;

/// Resizes the pod whose cgroup is `path`. Returns `sandbox` with the new values, for the runtime to store.
pub(crate) async fn pod(
    groups: Arc<PodGroups>,
    path: PathBuf,
    mut sandbox: PodRuntimeSpec,
    target: ResizeTarget,
) -> Result<PodRuntimeSpec, Error> {
    // Lowering a memory limit blocks while the kernel reclaims.
    let work = spawn_blocking(move || -> io::Result<PodRuntimeSpec> {
        let mount = Path::new(MOUNT);
        let is_v2 = mount.join("cgroup.controllers").exists();
        apply(&Group::new(mount, &path, is_v2), &target)?;
        sandbox.resources = with_size(sandbox.resources, target.pod);
        // Sets the weights of the pod and of its QoS class.
        groups.add(&sandbox)?;
        Ok(sandbox)
    });
    work.await.map_err(|error| Error::System(error.to_string()))?.map_err(|error| Error::System(error.to_string()))
}

/// `resources` with the values of `size`.
pub fn with_size(resources: Resources, size: CgroupSize) -> Resources {
    let CgroupSize { cpu_request_millis, cpu_limit_millis, memory_limit_bytes } = size;
    Resources { cpu_request_millis, cpu_limit_millis, memory_limit_bytes, ..resources }
}

/// The kubelet's message for a memory limit of a container, or else of the pod, that is too low.
pub fn below_usage(container: Option<&str>, limit: u64, usage: u64) -> String {
    let subject = container.map_or_else(|| "pod".to_owned(), |name| format!("container {name:?}"));
    format!(
        "cannot decrease memory limits: attempting to set {subject} memory limit ({limit}) below current usage ({usage})"
    )
}

fn apply(pod: &Group, target: &ResizeTarget) -> io::Result<()> {
    let containers: Vec<(&str, Group, Resources)> = (target.containers.iter())
        .map(|((name, attempt), size)| {
            (name.as_str(), pod.child(&format!("{name}.{attempt}")), with_size(Resources::default(), *size))
        })
        .collect();
    let whole = with_size(Resources::default(), target.pod);
    // The pod grows even if the rest is refused: containers that start meanwhile have the new limits.
    if is_larger(whole.memory_limit_bytes, pod.memory_limit()) {
        pod.set_memory_limit(whole.memory_limit_bytes)?;
    }
    if is_larger(quota_of(&whole), pod.quota()) {
        pod.set_quota(quota_of(&whole))?;
    }
    for (name, group, resources) in &containers {
        group.check_memory(Some(name), resources.memory_limit_bytes)?;
    }
    pod.check_memory(None, whole.memory_limit_bytes)?;
    for (_, group, resources) in &containers {
        group.set_memory_limit(resources.memory_limit_bytes)?;
        group.set_quota(quota_of(resources))?;
        group.set_shares(shares_of(resources))?;
    }
    pod.lift_stale_quotas(quota_of(&whole))?;
    pod.set_quota(quota_of(&whole))?;
    pod.set_memory_limit(whole.memory_limit_bytes)
}

/// One cgroup. For limits and quotas, zero means unlimited.
struct Group {
    cpu: PathBuf,
    memory: PathBuf,
    is_v2: bool,
}

impl Group {
    fn new(mount: &Path, path: &Path, is_v2: bool) -> Self {
        let path = path.strip_prefix("/").unwrap_or(path);
        let directory = |controller: &str| mount.join(if is_v2 { "" } else { controller }).join(path);
        Self { cpu: directory("cpu"), memory: directory("memory"), is_v2 }
    }

    fn child(&self, name: &str) -> Self {
        Self { cpu: self.cpu.join(name), memory: self.memory.join(name), is_v2: self.is_v2 }
    }

    fn limit_file(&self) -> PathBuf {
        self.memory.join(if self.is_v2 { "memory.max" } else { "memory.limit_in_bytes" })
    }

    fn memory_limit(&self) -> u64 {
        number(&self.limit_file())
    }

    fn quota(&self) -> u64 {
        number(&self.cpu.join(if self.is_v2 { "cpu.max" } else { "cpu.cfs_quota_us" }))
    }

    /// Fails if `limit` is a decrease to or below the usage. Page cache that the kernel can drop does not count.
    fn check_memory(&self, container: Option<&str>, limit: u64) -> io::Result<()> {
        if !is_larger(self.memory_limit(), limit) {
            return Ok(());
        }
        let usage_file = self.memory.join(if self.is_v2 { "memory.current" } else { "memory.usage_in_bytes" });
        let mut usage = number(&usage_file);
        let statistics = fs::read_to_string(self.memory.join("memory.stat")).unwrap_or_default();
        let name = if self.is_v2 { "inactive_file " } else { "total_inactive_file " };
        let cache =
            statistics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<u64>().ok()).unwrap_or(0);
        if !self.is_v2 {
            // Cgroup v1 reclaims when the limit is written, and rejects the write if that is not enough.
            usage = usage.saturating_sub(cache);
        } else if usage >= limit && usage.saturating_sub(cache) < limit {
            // Cgroup v2 would kill the container instead, so the cache must be gone first. This needs Linux 5.19, and
            // reports an error if it reclaims less than requested.
            let _ = write(&self.memory.join("memory.reclaim"), &cache.to_string());
            usage = number(&usage_file);
        }
        if usage >= limit {
            return Err(io::Error::other(below_usage(container, limit, usage)));
        }
        Ok(())
    }

    fn set_memory_limit(&self, bytes: u64) -> io::Result<()> {
        write(&self.limit_file(), &self.limit_text(bytes))
    }

    fn set_quota(&self, quota_us: u64) -> io::Result<()> {
        if self.is_v2 {
            return write(&self.cpu.join("cpu.max"), &format!("{} {PERIOD_US}", self.limit_text(quota_us)));
        }
        write(&self.cpu.join("cpu.cfs_quota_us"), &self.limit_text(quota_us))
    }

    fn set_shares(&self, shares: u64) -> io::Result<()> {
        if self.is_v2 {
            return write(&self.cpu.join("cpu.weight"), &weight(shares).to_string());
        }
        write(&self.cpu.join("cpu.shares"), &shares.to_string())
    }

    /// On cgroup v1, the cgroup of an exited container would keep the pod's quota from falling below its own.
    fn lift_stale_quotas(&self, quota_us: u64) -> io::Result<()> {
        if self.is_v2 || quota_us == 0 {
            return Ok(());
        }
        let names = fs::read_dir(&self.cpu).into_iter().flatten().flatten();
        let children = names.filter_map(|entry| Some(self.child(entry.file_name().to_str()?)));
        children.filter(|child| child.quota() > quota_us).try_for_each(|child| child.set_quota(0))
    }

    fn limit_text(&self, limit: u64) -> String {
        match (limit, self.is_v2) {
            (0, true) => "max".to_owned(),
            (0, false) => "-1".to_owned(),
            _ => limit.to_string(),
        }
    }
}

/// Compares two limits, of which zero is unlimited.
fn is_larger(one: u64, other: u64) -> bool {
    other != 0 && (one == 0 || one > other)
}

/// The first number in a file; zero for `max`, `-1` and a missing file.
fn number(file: &Path) -> u64 {
    let text = fs::read_to_string(file).unwrap_or_default();
    text.split_whitespace().next().and_then(|word| word.parse().ok()).unwrap_or(0)
}

/// A missing file is not an error: the kernel lacks the controller, or the container has just exited.
fn write(file: &Path, value: &str) -> io::Result<()> {
    match fs::write(file, value) {
        Err(error) if file.exists() => {
            Err(io::Error::new(error.kind(), format!("failed to write {value} to {}: {error}", file.display())))
        }
        _ => Ok(()),
    }
}

/// The weight of a container, as libcontainer and runc 1.3.2 derive it: 2, 1,024 and 262,144 shares are 1, 100 and 10,000.
fn weight(shares: u64) -> u64 {
    if shares <= 2 {
        return 1;
    }
    let log = (shares as f64).log2();
    (10_f64.powf((log * log + 125.0 * log) / 612.0 - 7.0 / 34.0).ceil() as u64).clamp(1, MAX_WEIGHT)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regular files stand in for cgroup v2, because a host has only one version. The contract test uses the host's.
    #[test]
    fn resize_on_cgroup_v2_grows_the_pod_and_refuses_a_limit_below_the_usage() {
        let mount = tempfile::tempdir().unwrap();
        let pod = Group::new(mount.path(), Path::new("/pod"), true);
        let container = pod.child("main.0");
        fs::create_dir_all(&container.cpu).unwrap();
        for group in [&pod, &container] {
            for (file, value) in [("cpu.max", "10000 100000"), ("memory.max", "4096"), ("memory.current", "2000")] {
                fs::write(group.cpu.join(file), value).unwrap();
            }
        }
        let resize = |memory_limit_bytes| {
            let size = CgroupSize { cpu_request_millis: 1000, cpu_limit_millis: 2000, memory_limit_bytes };
            apply(&pod, &ResizeTarget { pod: size, containers: [(("main".to_owned(), 0), size)].into() })
        };
        let values =
            |group: &Group| ["cpu.max", "memory.max"].map(|file| fs::read_to_string(group.cpu.join(file)).unwrap());

        assert_eq!(resize(1024).unwrap_err().to_string(), below_usage(Some("main"), 1024, 2000));
        assert_eq!([values(&pod), values(&container)], [["200000 100000", "4096"], ["10000 100000", "4096"]]);
        resize(3072).unwrap();
        assert_eq!([values(&pod), values(&container)], [["200000 100000", "3072"]; 2]);
        assert_eq!(number(&container.cpu.join("cpu.weight")), 100);
    }
}
