//! The page `metrics/cadvisor`, with cAdvisor's names and labels.
//!
//! Unlike cAdvisor, it has no CPU, memory or disk series for the cgroups above containers, so a sum counts nothing twice.

use super::{ContainerReading, Reading, UsageServices, epoch_seconds, seconds};
use crate::agent::metrics::exposition::{Exposition, labels};
use shoal_kube::status::Status;
use shoal_runtime::stats::{DeviceStats, GroupStats, InterfaceStats, PodStats};

/// The `image` of a pod's network series. cAdvisor has the pause image there, and queries select `image!=""`.
const SANDBOX_IMAGE: &str = "sandbox";

/// The name, the help and the value of a family. A name that ends in `_total` is a counter's.
type Series<T> = (&'static str, &'static str, fn(&T) -> Option<f64>);

const GROUP_SERIES: [Series<GroupStats>; 20] = [
    ("container_cpu_usage_seconds_total", "Cumulative cpu time consumed in core-seconds", |group| {
        Some(seconds(group.cpu_nanos))
    }),
    ("container_cpu_user_seconds_total", "CPU time in user mode in seconds", |group| {
        Some(seconds(group.cpu_user_nanos))
    }),
    ("container_cpu_system_seconds_total", "CPU time in kernel mode in seconds", |group| {
        Some(seconds(group.cpu_system_nanos))
    }),
    ("container_cpu_cfs_periods_total", "Number of elapsed periods of the CPU limit", |group| {
        with_quota(group, group.cpu_periods as f64)
    }),
    ("container_cpu_cfs_throttled_periods_total", "Number of periods with CPU throttling", |group| {
        with_quota(group, group.cpu_throttled_periods as f64)
    }),
    ("container_cpu_cfs_throttled_seconds_total", "Time of CPU throttling in seconds", |group| {
        with_quota(group, seconds(group.cpu_throttled_nanos))
    }),
    ("container_memory_working_set_bytes", "Current working set in bytes", |group| {
        Some(group.memory?.working_set_bytes as f64)
    }),
    ("container_memory_usage_bytes", "Memory usage including the page cache in bytes", |group| {
        Some(group.memory?.usage_bytes as f64)
    }),
    ("container_memory_max_usage_bytes", "Peak memory usage in bytes", |group| {
        Some(group.memory?.max_usage_bytes as f64)
    }),
    ("container_memory_rss", "Anonymous memory in bytes", |group| Some(group.memory?.rss_bytes as f64)),
    ("container_memory_cache", "Page cache in bytes", |group| Some(group.memory?.cache_bytes as f64)),
    ("container_memory_mapped_file", "Mapped files in bytes", |group| Some(group.memory?.mapped_file_bytes as f64)),
    ("container_memory_swap", "Swap usage in bytes", |group| Some(group.memory?.swap_bytes as f64)),
    ("container_oom_events_total", "Number of processes killed for lack of memory", |group| {
        Some(group.oom_kills as f64)
    }),
    ("container_threads", "Number of threads running inside the container", |group| Some(group.threads as f64)),
    ("container_processes", "Number of processes in the container", |group| Some(group.processes as f64)),
    ("container_spec_cpu_shares", "CPU weight, with 1024 for one core", |group| Some(group.limits.cpu_shares as f64)),
    ("container_spec_cpu_period", "Period of the CPU limit in microseconds", |group| {
        Some(group.limits.cpu_period_us as f64)
    }),
    ("container_spec_cpu_quota", "CPU limit in microseconds per period", |group| {
        with_quota(group, group.limits.cpu_quota_us as f64)
    }),
    ("container_spec_memory_limit_bytes", "Memory limit in bytes, or 0 for none", |group| {
        Some(group.limits.memory_bytes as f64)
    }),
];

const DEVICE_SERIES: [Series<DeviceStats>; 4] = [
    ("container_fs_reads_bytes_total", "Bytes read from a block device", |device| Some(device.read_bytes as f64)),
    ("container_fs_reads_total", "Number of reads from a block device", |device| Some(device.reads as f64)),
    ("container_fs_writes_bytes_total", "Bytes written to a block device", |device| Some(device.written_bytes as f64)),
    ("container_fs_writes_total", "Number of writes to a block device", |device| Some(device.writes as f64)),
];

const INTERFACE_SERIES: [Series<InterfaceStats>; 8] = [
    ("container_network_receive_bytes_total", "Bytes received", |link| Some(link.received.bytes as f64)),
    ("container_network_receive_packets_total", "Packets received", |link| Some(link.received.packets as f64)),
    ("container_network_receive_packets_dropped_total", "Incoming packets dropped", |link| {
        Some(link.received.dropped as f64)
    }),
    ("container_network_receive_errors_total", "Errors while receiving", |link| Some(link.received.errors as f64)),
    ("container_network_transmit_bytes_total", "Bytes sent", |link| Some(link.sent.bytes as f64)),
    ("container_network_transmit_packets_total", "Packets sent", |link| Some(link.sent.packets as f64)),
    ("container_network_transmit_packets_dropped_total", "Outgoing packets dropped", |link| {
        Some(link.sent.dropped as f64)
    }),
    ("container_network_transmit_errors_total", "Errors while sending", |link| Some(link.sent.errors as f64)),
];

pub async fn page(parts: &UsageServices) -> Result<String, Status> {
    let reading = Reading::take(parts).await?;
    let containers = reading.stats.pods.iter().flat_map(|pod| reading.containers(pod));
    let containers: Vec<_> = containers.map(|container| (container_labels(parts, &container), container)).collect();
    let mut page = Exposition::default();

    let groups: Vec<_> = containers.iter().map(|(labels, container)| (labels.clone(), container.group)).collect();
    write(&mut page, &GROUP_SERIES, &groups);
    let mut devices = Vec::new();
    for (container, group) in &groups {
        let one = |device: &DeviceStats| format!("{container},{}", labels(&[("device", &device.device)]));
        devices.extend(group.devices.iter().map(|device| (one(device), device)));
    }
    write(&mut page, &DEVICE_SERIES, &devices);
    let mut interfaces = Vec::new();
    for pod in &reading.stats.pods {
        interfaces.extend(pod.interfaces.iter().map(|interface| (interface_labels(pod, interface), interface)));
    }
    write(&mut page, &INTERFACE_SERIES, &interfaces);

    page.family("container_start_time_seconds", "gauge", "Start time of the container in seconds since the epoch");
    for (labels, container) in &containers {
        page.sample(labels, epoch_seconds(container.started_at));
    }
    page.family("container_last_seen", "gauge", "Time of this reading in seconds since the epoch");
    for (labels, _) in &containers {
        page.sample(labels, epoch_seconds(reading.at.whole_seconds()));
    }
    let facts = &parts.node.machine;
    let machine =
        labels(&[("boot_id", &facts.boot_id), ("machine_id", &facts.machine_id), ("system_uuid", &facts.system_uuid)]);
    page.family("machine_cpu_cores", "gauge", "Number of logical CPUs").sample(&machine, facts.cpus);
    page.family("machine_memory_bytes", "gauge", "Installed memory in bytes").sample(&machine, facts.memory_bytes);
    Ok(page.finish())
}

fn write<T>(page: &mut Exposition, series: &[Series<T>], sources: &[(String, &T)]) {
    for &(name, help, value) in series {
        page.family(name, if name.ends_with("_total") { "counter" } else { "gauge" }, help);
        for (labels, source) in sources {
            if let Some(value) = value(source) {
                page.sample(labels, value);
            }
        }
    }
}

fn container_labels(parts: &UsageServices, container: &ContainerReading<'_>) -> String {
    let printed = container.state.printed_id.as_str();
    labels(&[
        ("container", container.name),
        ("id", &container.group.path),
        ("image", &container.image(parts)),
        ("name", printed.split_once("://").map_or(printed, |(_, id)| id)),
        ("namespace", &container.pod.namespace),
        ("pod", &container.pod.name),
    ])
}

fn interface_labels(pod: &PodStats, interface: &InterfaceStats) -> String {
    labels(&[
        ("container", ""),
        ("id", &pod.whole.path),
        ("image", SANDBOX_IMAGE),
        ("interface", &interface.name),
        ("name", &pod.uid),
        ("namespace", &pod.namespace),
        ("pod", &pod.name),
    ])
}

/// As in cAdvisor, only a container with a CPU limit has the series about it.
fn with_quota(group: &GroupStats, value: f64) -> Option<f64> {
    (group.limits.cpu_quota_us > 0).then_some(value)
}
