//! The simulated CPU and memory usage of containers.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::container::{ContainerId, ContainerSpec};
use crate::stats::{ContainerStats, GroupStats, MemoryStats, NodeStats, PodStats};
use shoal_model::Timestamp;

/// Environment: the millicores that the container uses while it runs.
const CPU: &str = "HOLLOW_CPU";
/// The CPUs of a simulated machine. A load above twice this number is an absurd metric.
const CPUS: u64 = 1_024;

/// The usage of each running container of a pod.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HollowLoad {
    pub millicores: u64,
    pub memory_bytes: u64,
}

/// The loads that were set at run time, and the CPU time that earlier loads have used.
#[derive(Default)]
pub(super) struct Loads {
    pub(super) is_failing: bool,
    /// By pod uid.
    set: BTreeMap<String, HollowLoad>,
    /// The CPU time of each container, and the time up to which it is counted.
    used: BTreeMap<ContainerId, (u64, Timestamp)>,
    machine_nanos: u64,
}

/// A running container: its spec, its scripted memory and its start.
pub(super) type RunningContainer<'a> = (&'a ContainerSpec, u64, Timestamp);

impl Loads {
    /// Changes a pod's load from `now` on.
    pub(super) fn set(&mut self, pod_uid: &str, load: HollowLoad, running: &[RunningContainer<'_>], now: Timestamp) {
        self.stats(running, now);
        self.set.insert(pod_uid.to_owned(), load);
    }

    /// Forgets the loads of pods for which `exists` is false.
    pub(super) fn retain(&mut self, exists: impl Fn(&str) -> bool) {
        self.set.retain(|uid, _| exists(uid));
    }

    /// Counts the CPU time up to `now`, and returns the counters.
    pub(super) fn stats(&mut self, running: &[RunningContainer<'_>], now: Timestamp) -> NodeStats {
        let before = std::mem::take(&mut self.used);
        let mut pods: BTreeMap<&str, PodStats> = BTreeMap::new();
        for (spec, memory_bytes, started_at) in running {
            let scripted = spec.env.iter().find(|(name, _)| name == CPU).and_then(|(_, value)| value.parse().ok());
            let scripted = HollowLoad { millicores: scripted.unwrap_or(0), memory_bytes: *memory_bytes };
            let load = self.set.get(&spec.id.pod_uid).copied().unwrap_or(scripted);
            let (nanos, since) = before.get(&spec.id).copied().unwrap_or((0, *started_at));
            // A millicore uses one nanosecond per microsecond.
            let added = load.millicores.saturating_mul(u64::try_from(now.since(since).as_micros()).unwrap_or(0));
            let nanos = nanos.saturating_add(added);
            self.machine_nanos = self.machine_nanos.saturating_add(added);
            self.used.insert(spec.id.clone(), (nanos, now));
            let pod = pods.entry(&spec.id.pod_uid).or_insert_with(|| PodStats {
                uid: spec.id.pod_uid.clone(),
                namespace: spec.sandbox.namespace.clone(),
                name: spec.sandbox.name.clone(),
                ..PodStats::default()
            });
            let path = format!("/{}/{}.{}", spec.sandbox.cgroup, spec.id.container, spec.id.attempt);
            let group = GroupStats { path, threads: 1, processes: 1, ..group(nanos, load.memory_bytes, now) };
            pod.containers.insert(spec.id.container.clone(), ContainerStats { attempt: spec.id.attempt, group });
            pod.whole = sum(pod.containers.values().map(|container| &container.group), now);
            pod.whole.path = format!("/{}", spec.sandbox.cgroup);
        }
        let all_pods = sum(pods.values().map(|pod| &pod.whole), now);
        let machine = GroupStats { path: "/".to_owned(), cpu_nanos: self.machine_nanos, ..all_pods.clone() };
        NodeStats { cpus: CPUS, machine, interfaces: Vec::new(), all_pods, pods: pods.into_values().collect() }
    }
}

fn group(cpu_nanos: u64, bytes: u64, now: Timestamp) -> GroupStats {
    let memory =
        MemoryStats { usage_bytes: bytes, working_set_bytes: bytes, rss_bytes: bytes, ..MemoryStats::default() };
    let read_at: Duration = now.since(Timestamp(0));
    GroupStats { cpu_read_at: Some(read_at), cpu_nanos, memory: Some(memory), ..GroupStats::default() }
}

fn sum<'a>(groups: impl Iterator<Item = &'a GroupStats>, now: Timestamp) -> GroupStats {
    let (mut nanos, mut bytes, mut threads) = (0_u64, 0_u64, 0);
    for one in groups {
        nanos = nanos.saturating_add(one.cpu_nanos);
        bytes = bytes.saturating_add(one.memory.map_or(0, |memory| memory.working_set_bytes));
        threads += one.threads;
    }
    GroupStats { threads, ..group(nanos, bytes, now) }
}
