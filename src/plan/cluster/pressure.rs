//! What a node runs out of, disk, memory or processes: when there is too little of it, and whose pod has to go then.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;

use crate::pod::{disk, resources};
use shoal_model::quantity::Family;
use shoal_model::{Quantity, Timestamp};
pub use shoal_node::machine::{DiskSpace, MachineRoom};

/// How long the node's condition stays after there was too little last (kubelet's `eviction-pressure-transition-period`): pods
/// that come back at once would fill it again.
const RELIEF: Duration = Duration::from_mins(5);
/// What processes and threads are called where there are too few.
pub const PROCESSES: &str = "pids";
/// What memory is called.
pub const MEMORY: &str = "memory";
/// Between two evictions: what the first pod kept must be removed before it can be said whether that was enough (kubelet's
/// `podCleanupTimeout`).
const EVICT_EVERY: Duration = Duration::from_secs(30);
/// The share of a disk, in thousandths, that pods must use before one is evicted to free it.
const MIN_RELIEF_PER_MILLE: u128 = 5;
/// Pods of this priority and above are part of the cluster and stay (`system-cluster-critical`).
const CRITICAL: i32 = 2_000_000_000;

/// What is scarce on a node, as its conditions tell it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Scarcity {
    /// `DiskPressure`.
    pub disk: bool,
    /// Describes the local volume that fills the disk, if one does.
    pub disk_cause: Option<String>,
    /// `MemoryPressure`.
    pub memory: bool,
    /// `PIDPressure`.
    pub processes: bool,
}

/// What a node remembers of one thing that it may run out of.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Pressure {
    low_at: Option<Timestamp>,
    evicted_at: Option<Timestamp>,
}

impl Pressure {
    /// It was looked at.
    pub fn seen(&mut self, is_low: bool, now: Timestamp) {
        if is_low {
            self.low_at = Some(now);
        }
    }

    /// Whether the node says that it has no room.
    pub fn holds(&self, now: Timestamp) -> bool {
        self.low_at.is_some_and(|at| now.since(at) < RELIEF)
    }

    /// Whether a pod has to go now; then the next one waits.
    pub fn evicts(&mut self, now: Timestamp) -> bool {
        let due = self.low_at == Some(now) && self.evicted_at.is_none_or(|at| now.since(at) >= EVICT_EVERY);
        if due {
            self.evicted_at = Some(now);
        }
        due
    }
}

/// A pod that may have to go.
#[derive(Debug, Clone)]
pub struct Candidate {
    /// The pod.
    pub pod: Arc<Pod>,
    /// What it has of what is scarce.
    pub used: u64,
    /// What it has asked for.
    pub asked: u64,
}

impl Candidate {
    /// With so many bytes on the disk.
    pub fn of_disk(pod: Arc<Pod>, used: u64) -> Self {
        Self { asked: disk::requested(&pod), pod, used }
    }

    /// With so many bytes of memory.
    pub fn of_memory(pod: Arc<Pod>, used: u64) -> Self {
        Self { asked: resources::requested_memory(&pod), pod, used }
    }

    /// With so many processes, which nobody can ask for.
    pub fn of_processes(pod: Arc<Pod>, used: u64) -> Self {
        Self { pod, used, asked: 0 }
    }
}

/// Whose pod goes: first those that have more than they have asked for, of these the ones of the lowest priority, of these the
/// one that is over by most. `None` where all are part of the cluster, or none has anything.
pub fn victim(candidates: &[Candidate]) -> Option<&Candidate> {
    let may_go = candidates.iter().filter(|one| one.used > 0 && is_evictable(&one.pod));
    may_go.min_by_key(|one| {
        let over = i128::from(one.used) - i128::from(one.asked);
        (over <= 0, priority(&one.pod), Reverse(over))
    })
}

/// Whether node pressure may evict the pod. Critical pods and static pods stay.
pub fn is_evictable(pod: &Pod) -> bool {
    priority(pod) < CRITICAL && !pod.metadata.uid.as_deref().is_some_and(crate::pod::static_pod::is_static_uid)
}

fn priority(pod: &Pod) -> i32 {
    pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0)
}

/// Whether evictions can free a noticeable part of a disk that lacks bytes. If other files filled it, such as the
/// store's, they would only stop workloads.
pub fn can_relieve_disk(candidates: &[Candidate], disk: DiskSpace) -> bool {
    let used: u128 = candidates.iter().map(|one| u128::from(one.used)).sum();
    used * 1_000 >= u128::from(disk.bytes) * MIN_RELIEF_PER_MILLE
}

/// What is told about the one that goes.
pub fn reason(victim: &Candidate, lacks: &str) -> String {
    let print = |bytes: u64| Quantity::from_units(i64::try_from(bytes).unwrap_or(i64::MAX)).format(Family::Binary);
    if lacks == PROCESSES {
        return format!("The node was low on resource: {lacks}. The pod was using {}. ", victim.used);
    }
    let (used, asked) = (print(victim.used / 1024 * 1024), print(victim.asked));
    format!("The node was low on resource: {lacks}. The pod was using {used}, request is {asked}. ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn bytes_and_files_run_out_apart() {
        let space = DiskSpace { bytes: 1000, free_bytes: 50, files: 0, free_files: 0 };
        assert_eq!(space.lacks(5), None);
        assert_eq!(DiskSpace { free_bytes: 49, ..space }.lacks(5), Some("ephemeral-storage"));
        assert_eq!(DiskSpace { files: 100, free_files: 4, ..space }.lacks(5), Some("inodes"));
        assert_eq!(DiskSpace { free_bytes: 0, ..space }.lacks(0), None, "0 turns it off");
        assert_eq!(DiskSpace::default().lacks(5), None);
    }

    #[test]
    fn one_pod_goes_at_a_time_and_the_condition_outlasts_the_trouble() {
        let (mut pressure, start) = (Pressure::default(), Timestamp(0));
        let at = |seconds: u64| start + Duration::from_secs(seconds);
        let mut look = |low: bool, seconds: u64| {
            pressure.seen(low, at(seconds));
            (pressure.holds(at(seconds)), pressure.evicts(at(seconds)))
        };
        assert_eq!(look(false, 0), (false, false));
        assert_eq!(look(true, 10), (true, true));
        assert_eq!(look(true, 20), (true, false));
        assert_eq!(look(true, 40), (true, true));
        assert_eq!(look(false, 80), (true, false));
        assert_eq!(look(false, 340), (false, false));
    }

    #[test]
    fn who_takes_more_than_it_asked_for_goes_first_and_the_cluster_stays() {
        let pod = |name: &str, priority: i32, asked: &str, used: u64| {
            let container = json!({ "name": "a", "resources": { "requests": { "ephemeral-storage": asked } } });
            let spec = json!({ "containers": [container], "priority": priority });
            let pod = serde_json::from_value(json!({ "metadata": { "name": name }, "spec": spec })).unwrap();
            Candidate::of_disk(Arc::new(pod), used)
        };
        let mut all = vec![
            pod("system", CRITICAL, "0", 1 << 40),
            pod("modest", -5, "2Ki", 2048),
            pod("important", 5, "1Ki", 1 << 30),
            pod("greedy", 0, "1Ki", 8192),
            pod("less", 0, "1Ki", 4096),
            pod("idle", -9, "0", 0),
        ];
        let mut order = Vec::new();
        while let Some(next) = victim(&all).and_then(|one| one.pod.metadata.name.clone()) {
            all.retain(|one| one.pod.metadata.name.as_ref() != Some(&next));
            order.push(next);
        }
        assert_eq!(order, ["greedy", "less", "important", "modest"]);
        let told = reason(&pod("greedy", 0, "1Ki", 8193), "inodes");
        assert_eq!(told, "The node was low on resource: inodes. The pod was using 8Ki, request is 1Ki. ");
        let forks = Candidate::of_processes(Arc::default(), 900);
        assert_eq!(reason(&forks, PROCESSES), "The node was low on resource: pids. The pod was using 900. ");
    }

    #[test]
    fn the_last_processes_are_the_nodes() {
        let room = |free| MachineRoom { free_memory: 0, free_processes: (free, 1000) };
        assert_eq!((room(50).lacks_processes(), room(49).lacks_processes()), (false, true));
    }
}
