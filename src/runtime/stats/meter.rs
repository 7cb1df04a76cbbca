//! Finds the cgroups of pods and containers, and keeps their CPU counters open.
//!
//! It asks neither shims nor containerd. A container's cgroup is `NAME.ATTEMPT` below its pod's, and the container runs
//! if that cgroup or one below it has a process.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::aliases::CgroupAliases;
use super::files::KernelFiles;
use super::{ContainerStats, GroupStats, InterfaceStats, NodeStats, PodStats, StatsDetail};
use crate::container::{ContainerId, PodRuntimeSpec};
use crate::error::Error;
use shoal_model::CollectTree as _;
use shoal_world::task::spawn_blocking;

/// Every reading includes the summary of a container for this long after its cgroup appeared: the container may not
/// have started yet, and its memory changes quickly.
const STARTUP: Duration = Duration::from_secs(5);

/// Reads the counters of all pods of a runtime. It holds one descriptor per pod and one per container.
pub(crate) struct Meter {
    files: KernelFiles,
    root: PathBuf,
    uptime: fn() -> Duration,
    /// By uid. The lock is separate from `open`, so that a reading never delays the start of a pod.
    pods: Mutex<BTreeMap<String, Arc<PodIdentity>>>,
    open: Mutex<OpenGroups>,
    pub(crate) aliases: CgroupAliases,
}

struct PodIdentity {
    uid: String,
    namespace: String,
    name: String,
    group: PathBuf,
    is_on_host_network: bool,
}

#[derive(Default)]
struct OpenGroups {
    /// The last summary of the machine, without pods.
    node: Option<NodeStats>,
    pods: BTreeMap<String, OpenPod>,
}

#[derive(Default)]
struct OpenPod {
    /// The pod's cgroup, and its link count when it was listed: 2 plus the number of subdirectories.
    directory: Option<(File, u64)>,
    /// By name and attempt.
    containers: BTreeMap<(String, u32), OpenContainer>,
    interfaces: Vec<InterfaceStats>,
}

struct OpenContainer {
    cpu: File,
    group: PathBuf,
    found_at: Duration,
    /// The last summary, with the last CPU reading.
    stats: Option<GroupStats>,
}

impl Meter {
    /// `root` is the parent cgroup of all pods.
    pub(crate) fn new(files: KernelFiles, root: &Path, uptime: fn() -> Duration) -> Arc<Self> {
        let aliases = CgroupAliases::default();
        Arc::new(Self { files, root: root.to_owned(), uptime, pods: Mutex::default(), open: Mutex::default(), aliases })
    }

    /// Names the container that a CRI runtime knows as `runtime_id`. Its cgroup may have been listed and skipped before.
    pub(crate) fn add_alias(&self, runtime_id: &str, id: &ContainerId) {
        if self.aliases.insert(runtime_id, id)
            && let Some(pod) = self.open.lock().pods.get_mut(&id.pod_uid)
        {
            pod.directory = None;
        }
    }

    pub(crate) fn add(&self, pod: &PodRuntimeSpec) {
        let identity = PodIdentity {
            uid: pod.pod_uid.clone(),
            namespace: pod.namespace.clone(),
            name: pod.name.clone(),
            group: self.root.join(pod.cgroup.trim_start_matches('/')),
            is_on_host_network: pod.network_namespace.is_none(),
        };
        self.pods.lock().insert(pod.pod_uid.clone(), Arc::new(identity));
    }

    pub(crate) fn forget(&self, pod_uid: &str) {
        self.pods.lock().remove(pod_uid);
        // If a reading is in progress, the next one closes the descriptors.
        if let Some(mut open) = self.open.try_lock() {
            open.pods.remove(pod_uid);
        }
    }

    /// Reads the counters on a blocking thread.
    pub(crate) async fn stats(self: Arc<Self>, detail: StatsDetail) -> Result<NodeStats, Error> {
        let read = spawn_blocking(move || self.read(detail)).await;
        read.map_err(|error| Error::System(format!("failed to read the usage of pods: {error}")))
    }

    fn read(&self, detail: StatsDetail) -> NodeStats {
        let pods = self.pods.lock().clone();
        let mut open = self.open.lock();
        open.pods.retain(|uid, _| pods.contains_key(uid));
        if detail > StatsDetail::Cpu {
            open.node = None;
        }
        let mut node = open.node.get_or_insert_with(|| self.read_machine()).clone();
        let root = self.files.open_cpu(Path::new("")).and_then(|file| self.files.cpu_nanos(&file));
        self.set_cpu(&mut node.machine, root.or_else(|| self.files.processors().1));
        for pod in pods.values() {
            node.pods.extend(self.read_pod(pod, open.pods.entry(pod.uid.clone()).or_default(), detail));
        }
        drop(open);
        if detail == StatsDetail::Full {
            self.complete(&mut node, &pods);
        }
        node
    }

    fn read_machine(&self) -> NodeStats {
        NodeStats {
            cpus: self.files.processors().0,
            machine: self.files.machine(),
            interfaces: self.files.machine_interfaces(),
            ..NodeStats::default()
        }
    }

    fn read_pod(&self, pod: &PodIdentity, open: &mut OpenPod, detail: StatsDetail) -> Option<PodStats> {
        let is_listed = |(directory, links): &(File, u64)| directory.metadata().is_ok_and(|now| now.nlink() == *links);
        if open.containers.is_empty() || !open.directory.as_ref().is_some_and(is_listed) {
            self.list(pod, open);
        }
        let mut process = None;
        let before = open.containers.len();
        open.containers.retain(|_, container| self.refresh(container, detail, &mut process));
        if open.containers.len() < before {
            // A new instance may have replaced the removed one, which leaves the link count as it was.
            self.list(pod, open);
            open.containers.retain(|_, container| self.refresh(container, detail, &mut process));
        }
        if let Some(pid) = process.filter(|_| !pod.is_on_host_network) {
            open.interfaces = self.files.interfaces(&pid.to_string());
        }
        // The order of the keys lets a later attempt replace an earlier one.
        let running = open.containers.iter().filter_map(|((name, attempt), container)| {
            // The threads include those of nested cgroups, into which systemd or Docker in a container move all processes.
            let group = container.stats.clone().filter(|stats| stats.processes > 0 || stats.threads > 0)?;
            Some((name.clone(), ContainerStats { attempt: *attempt, group }))
        });
        let containers: BTreeMap<_, _> = running.collect_tree();
        (!containers.is_empty()).then(|| PodStats {
            uid: pod.uid.clone(),
            namespace: pod.namespace.clone(),
            name: pod.name.clone(),
            whole: GroupStats::default(),
            containers,
            interfaces: open.interfaces.clone(),
        })
    }

    /// Opens the containers' cgroups that are not open yet, and closes those that have gone.
    fn list(&self, pod: &PodIdentity, open: &mut OpenPod) {
        let children = self.files.children(&pod.group).unwrap_or_default();
        let directory = File::open(self.files.directory("cpuacct", &pod.group)).ok();
        open.directory = directory.map(|directory| (directory, 2 + children.len() as u64));
        let mut before = std::mem::take(&mut open.containers);
        for child in &children {
            let Some(key) = self.aliases.container_of(child) else { continue };
            let container = before.remove(&key).or_else(|| {
                let group = pod.group.join(child);
                Some(OpenContainer { cpu: self.files.open_cpu(&group)?, group, found_at: (self.uptime)(), stats: None })
            });
            match container {
                Some(container) => drop(open.containers.insert(key, container)),
                // The next reading tries again.
                None => open.directory = None,
            }
        }
    }

    /// Returns false if the cgroup has been removed. Reading a summary also yields a `process` of the container.
    fn refresh(&self, container: &mut OpenContainer, detail: StatsDetail, process: &mut Option<u32>) -> bool {
        let is_starting = (self.uptime)().saturating_sub(container.found_at) < STARTUP;
        if detail > StatsDetail::Cpu || is_starting {
            container.stats = None;
        }
        let stats = container.stats.get_or_insert_with(|| {
            let (stats, pid) = self.files.summary(&container.group);
            *process = process.or(pid);
            stats
        });
        self.set_cpu(stats, self.files.cpu_nanos(&container.cpu));
        stats.cpu_read_at.is_some()
    }

    fn complete(&self, node: &mut NodeStats, pods: &BTreeMap<String, Arc<PodIdentity>>) {
        let names = self.files.device_names();
        let whole = |group: &Path| {
            let (mut stats, _) = self.files.summary(group);
            self.set_cpu(&mut stats, self.files.open_cpu(group).and_then(|file| self.files.cpu_nanos(&file)));
            self.files.complete(group, &mut stats, &names);
            stats
        };
        node.all_pods = whole(&self.root);
        let memory = node.machine.memory;
        self.files.complete(Path::new(""), &mut node.machine, &names);
        node.machine.memory = memory;
        for pod in &mut node.pods {
            let Some(identity) = pods.get(&pod.uid) else { continue };
            pod.whole = whole(&identity.group);
            for child in self.files.children(&identity.group).unwrap_or_default() {
                let Some((name, attempt)) = self.aliases.container_of(&child) else { continue };
                if let Some(container) = pod.containers.get_mut(&name).filter(|running| running.attempt == attempt) {
                    self.files.complete(&identity.group.join(child), &mut container.group, &names);
                }
            }
        }
    }

    /// Stamps each counter separately, because the thread may be preempted in the middle of a reading.
    fn set_cpu(&self, stats: &mut GroupStats, nanos: Option<u64>) {
        stats.cpu_read_at = nanos.map(|_| (self.uptime)());
        stats.cpu_nanos = nanos.unwrap_or(0);
    }
}
