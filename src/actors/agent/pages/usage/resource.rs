//! The page `metrics/resource`. Its samples have timestamps, from which metrics-server computes CPU rates.

use super::{Reading, UsageServices, epoch_seconds, seconds};
use crate::agent::metrics::exposition::{Exposition, labels};
use shoal_kube::status::Status;
use shoal_runtime::stats::GroupStats;

const CPU_HELP: &str = "Cumulative cpu time consumed in core-seconds";
const MEMORY_HELP: &str = "Current working set in bytes";

pub async fn page(parts: &UsageServices) -> Result<String, Status> {
    let reading = Reading::take(parts).await?;
    let at_ms = reading.at.0 / 1_000;
    let mut page = Exposition::default();
    let mut containers = Vec::new();
    let mut pods = Vec::new();
    page.family("container_start_time_seconds", "gauge", "Start time of the container in seconds since the epoch");
    for pod in &reading.stats.pods {
        pods.push((labels(&[("namespace", &pod.namespace), ("pod", &pod.name)]), &pod.whole));
        for container in reading.containers(pod) {
            let labels = labels(&[("container", container.name), ("namespace", &pod.namespace), ("pod", &pod.name)]);
            page.sample(&labels, epoch_seconds(container.started_at));
            containers.push((labels, container.group));
        }
    }
    let node = [(String::new(), &reading.stats.machine)];
    let levels: [(_, _, &[(String, &GroupStats)]); 3] = [
        ("container_cpu_usage_seconds_total", "container_memory_working_set_bytes", &containers),
        ("pod_cpu_usage_seconds_total", "pod_memory_working_set_bytes", &pods),
        ("node_cpu_usage_seconds_total", "node_memory_working_set_bytes", &node),
    ];
    for (cpu_family, memory_family, groups) in levels {
        page.family(cpu_family, "counter", CPU_HELP);
        for (labels, group) in groups.iter().filter(|(_, group)| group.cpu_read_at.is_some()) {
            page.sample(labels, format_args!("{} {at_ms}", seconds(group.cpu_nanos)));
        }
        page.family(memory_family, "gauge", MEMORY_HELP);
        for (labels, memory) in groups.iter().filter_map(|(labels, group)| Some((labels, group.memory?))) {
            page.sample(labels, format_args!("{} {at_ms}", memory.working_set_bytes));
        }
    }
    let help = "1 if there was an error while getting container metrics, 0 otherwise";
    page.family("resource_scrape_error", "gauge", help).sample("", 0);
    Ok(page.finish())
}
