//! The counters of a node's pods and of its machine, as [`ContainerRuntime::stats`](crate::ContainerRuntime::stats)
//! returns them. A counter that the kernel lacks, or that the [`StatsDetail`] leaves out, is zero.
//!
//! - `aliases`: maps the names of cgroups to containers.
//! - `files`: reads and parses the files of cgroup v1, cgroup v2 and procfs.
//! - `meter`: finds the cgroups of pods and containers, and keeps their CPU counters open.

pub(crate) mod aliases;
pub(crate) mod files;
pub(crate) mod meter;

use std::collections::BTreeMap;
use std::time::Duration;

/// Selects the counters to read. Each level includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StatsDetail {
    /// Reads `cpu_nanos` of the machine and of containers, with one system call each. The other values of `Summary`
    /// are those of the last such reading.
    Cpu,
    /// Adds memory (except `max_usage_bytes` and `failures`), threads, block I/O bytes and network interfaces.
    Summary,
    /// Reads everything, also for the cgroups of pods. It costs several times as much as `Summary`.
    Full,
}

/// The counters of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeStats {
    /// The machine's online CPUs, which limit the growth of every CPU counter.
    pub cpus: u64,
    /// The whole machine: CPU time, memory and block I/O. cAdvisor calls it the cgroup `/`.
    pub machine: GroupStats,
    /// The machine's interfaces, without loopback, bridges and the host ends of pods' interfaces.
    pub interfaces: Vec<InterfaceStats>,
    /// The parent cgroup of all pods. Only with [`StatsDetail::Full`].
    pub all_pods: GroupStats,
    /// The pods that have a running container, ordered by uid.
    pub pods: Vec<PodStats>,
}

/// The counters of a pod.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodStats {
    pub uid: String,
    pub namespace: String,
    pub name: String,
    /// The pod's cgroup. Only with [`StatsDetail::Full`].
    pub whole: GroupStats,
    /// The running containers by name.
    pub containers: BTreeMap<String, ContainerStats>,
    /// The pod's interfaces without loopback. Empty for a pod on the host network.
    pub interfaces: Vec<InterfaceStats>,
}

/// The counters of a container instance.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerStats {
    /// As in [`ContainerId`](crate::ContainerId).
    pub attempt: u32,
    pub group: GroupStats,
}

/// The counters of a cgroup, including the cgroups below it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupStats {
    /// The path below the hierarchy's root, which is cAdvisor's `id` label. Only with [`StatsDetail::Full`].
    pub path: String,
    /// When `cpu_nanos` was read, by [`ContainerRuntime::uptime`](crate::ContainerRuntime::uptime). `None` if it could
    /// not be read.
    pub cpu_read_at: Option<Duration>,
    pub cpu_nanos: u64,
    pub cpu_user_nanos: u64,
    pub cpu_system_nanos: u64,
    /// Elapsed CFS enforcement periods.
    pub cpu_periods: u64,
    pub cpu_throttled_periods: u64,
    pub cpu_throttled_nanos: u64,
    /// `None` if the memory controller is missing.
    pub memory: Option<MemoryStats>,
    /// Processes killed for the memory limit.
    pub oom_kills: u64,
    /// Tasks, as the pids controller counts them.
    pub threads: u64,
    /// Processes in the cgroup itself. Only for containers.
    pub processes: u64,
    pub devices: Vec<DeviceStats>,
    pub limits: GroupLimits,
}

/// The memory of a cgroup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MemoryStats {
    /// All charged memory, including the page cache.
    pub usage_bytes: u64,
    /// `usage_bytes` without inactive file pages.
    pub working_set_bytes: u64,
    /// Anonymous memory.
    pub rss_bytes: u64,
    pub cache_bytes: u64,
    pub mapped_file_bytes: u64,
    pub swap_bytes: u64,
    pub max_usage_bytes: u64,
    /// How often the usage hit the limit.
    pub failures: u64,
    pub page_faults: u64,
    pub major_page_faults: u64,
}

/// The limits that the kernel enforces on a cgroup. Zero means no limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct GroupLimits {
    /// In the unit of cgroup v1, also on cgroup v2: 1,024 is one core.
    pub cpu_shares: u64,
    pub cpu_quota_us: u64,
    pub cpu_period_us: u64,
    pub memory_bytes: u64,
    pub threads: u64,
}

/// The I/O of a cgroup on one block device.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeviceStats {
    /// As in `/dev/vda` with [`StatsDetail::Full`]; otherwise, or if the name is unknown, `MAJOR:MINOR`.
    pub device: String,
    pub read_bytes: u64,
    pub written_bytes: u64,
    pub reads: u64,
    pub writes: u64,
}

/// The traffic of one network interface.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct InterfaceStats {
    pub name: String,
    pub received: DirectionStats,
    pub sent: DirectionStats,
}

/// The traffic of an interface in one direction.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DirectionStats {
    pub bytes: u64,
    pub packets: u64,
    pub errors: u64,
    pub dropped: u64,
}
