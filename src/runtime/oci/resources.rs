//! Requests and limits as cgroup values (the runtime converts CPU shares to weights on the unified hierarchy).

use oci_spec::runtime::{LinuxCpu, LinuxDeviceCgroup, LinuxDeviceType, LinuxMemory, LinuxPids, LinuxResources};

use super::HostFacts;
use crate::container::{Resources, Security};

/// The scheduler's period in microseconds.
const PERIOD_US: u64 = 100_000;
/// Smallest quota that the kernel takes, in microseconds.
const QUOTA_MIN_US: u64 = 1_000;
/// Smallest share that the kernel takes.
const SHARES_MIN: u64 = 2;
/// Largest share that the kernel takes.
const SHARES_MAX: u64 = 262_144;
/// Shares of one whole core.
const SHARES_PER_CORE: u64 = 1_024;

/// The `linux.resources` object.
pub fn resources(resources: &Resources, security: &Security, host: &HostFacts) -> LinuxResources {
    let mut limits = LinuxResources::default();
    limits.set_devices(Some(device_rules(security))).set_cpu(Some(cpu(resources)));
    if let Some(most) = host.processes {
        let mut pids = LinuxPids::default();
        pids.set_limit(saturate(most));
        limits.set_pids(Some(pids));
    }
    let files = unified(resources, host);
    limits.set_unified((!files.is_empty()).then(|| files.into_iter().collect()));
    if resources.memory_limit_bytes > 0 {
        let limit = saturate(resources.memory_limit_bytes);
        let mut memory = LinuxMemory::default();
        // Cgroup v1 hosts often lack swap accounting.
        memory.set_limit(Some(limit)).set_swap(host.cgroup_v2.then_some(memory_and_swap(resources)));
        limits.set_memory(Some(memory));
    }
    limits
}

/// The files of cgroup v2 that a container gets by name.
pub fn unified(resources: &Resources, host: &HostFacts) -> Vec<(String, String)> {
    // As with the kubelet, an OOM kill terminates the whole container, so it cannot stay ready without a worker.
    let oom_group = host.oom_group.then(|| ("memory.oom.group".to_owned(), "1".to_owned()));
    let swap = resources.swap_bytes.map(|bytes| ("memory.swap.max".to_owned(), bytes.to_string()));
    oom_group.into_iter().chain(swap).collect()
}

/// The limit of memory and swap together, as OCI and CRI take it.
pub fn memory_and_swap(resources: &Resources) -> i64 {
    saturate(resources.memory_limit_bytes.saturating_add(resources.swap_bytes.unwrap_or(0)))
}

/// The `hugepageLimits` that the host can enforce. OCI runtimes fail on any other.
pub fn huge_pages(
    limits: &shoal_node::pod::HugePages,
    host: &HostFacts,
) -> Option<Vec<oci_spec::runtime::LinuxHugepageLimit>> {
    let mut entries = Vec::new();
    for (page_bytes, bytes) in limits.iter().filter(|(page_bytes, _)| host.huge_page_sizes.contains(*page_bytes)) {
        let mut entry = oci_spec::runtime::LinuxHugepageLimit::default();
        entry.set_page_size(crate::cgroup::hugetlb::size_name(*page_bytes)).set_limit(saturate(*bytes));
        entries.push(entry);
    }
    Some(entries).filter(|entries| !entries.is_empty())
}

/// What a group gets of the processors beside its siblings.
pub fn shares_of(resources: &Resources) -> u64 {
    // A limit without a request is a request too (the API server defaults it so).
    let request =
        if resources.cpu_request_millis > 0 { resources.cpu_request_millis } else { resources.cpu_limit_millis };
    (request.saturating_mul(SHARES_PER_CORE) / 1000).clamp(SHARES_MIN, SHARES_MAX)
}

/// Microseconds that a group may run in each period; 0 where it has no limit.
pub fn quota_of(resources: &Resources) -> u64 {
    match resources.cpu_limit_millis {
        0 => 0,
        limit => (limit.saturating_mul(PERIOD_US) / 1000).max(QUOTA_MIN_US),
    }
}

fn cpu(resources: &Resources) -> LinuxCpu {
    let mut cpu = LinuxCpu::default();
    cpu.set_shares(Some(shares_of(resources)));
    let quota = quota_of(resources);
    if quota > 0 {
        cpu.set_quota(Some(saturate(quota))).set_period(Some(PERIOD_US));
    }
    cpu
}

/// The first rule allows or denies all devices. The others allow the block volumes of an unprivileged container.
fn device_rules(security: &Security) -> Vec<LinuxDeviceCgroup> {
    let mut all = LinuxDeviceCgroup::default();
    all.set_allow(security.privileged).set_access(Some("rwm".to_owned()));
    let volumes = security.block_devices.iter().filter(|_| !security.privileged).map(|device| {
        let mut rule = LinuxDeviceCgroup::default();
        rule.set_allow(true)
            .set_typ(Some(LinuxDeviceType::B))
            .set_major(Some(saturate(device.major)))
            .set_minor(Some(saturate(device.minor)))
            .set_access(Some(if device.read_only { "r" } else { "rw" }.to_owned()));
        rule
    });
    std::iter::once(all).chain(volumes).collect()
}

/// The spec's numbers are signed, and a negative one would mean "unlimited" or "any".
fn saturate(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}
