//! What pods use of the machine, under the names that programs know from kubelets.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;

use serde_json::{Value, json};

use crate::agent::parts::NodeSettings;
use crate::agent::spec::{POD_NAME, POD_NAMESPACE};
use shoal_kube::status::Status;
use shoal_runtime::{ContainerRuntime, PodUsage, Usage};
use shoal_world::clock::Clock;

/// The dependencies of the usage pages.
#[derive(Clone)]
pub struct UsageServices {
    pub node: Arc<NodeSettings>,
    pub clock: Arc<dyn Clock>,
    pub runtime: Arc<dyn ContainerRuntime>,
}

/// One pod and what it uses.
struct Measured {
    namespace: String,
    name: String,
    uid: String,
    used: PodUsage,
}

/// A metric: its name, kind and meaning, and its value for a group.
type Metric = (&'static str, &'static str, &'static str, fn(&Usage) -> f64);

const CPU_HELP: &str = "Cumulative cpu time consumed in core-seconds";
const MEMORY_HELP: &str = "Current working set in bytes";

async fn pods(parts: &UsageServices) -> Result<Vec<Measured>, Status> {
    let failed = |error: shoal_runtime::Error| Status::internal(error.to_string());
    let mut names = BTreeMap::new();
    for state in parts.runtime.containers().await.map_err(failed)? {
        let label = |key: &str| state.labels.get(key).cloned().unwrap_or_default();
        names.entry(state.id.pod_uid.clone()).or_insert_with(|| (label(POD_NAMESPACE), label(POD_NAME)));
    }
    let mut all = Vec::new();
    for (uid, (namespace, name)) in names {
        let used = parts.runtime.usage(&uid).await.map_err(failed)?;
        all.push(Measured { namespace, name, uid, used });
    }
    Ok(all)
}

fn seconds(nanos: u64) -> f64 {
    std::time::Duration::from_nanos(nanos).as_secs_f64()
}

fn head(out: &mut String, (name, kind, help, _): &Metric) {
    // Writing to a string cannot fail.
    let _ = write!(out, "# HELP {name} {help}.\n# TYPE {name} {kind}\n");
}

fn of_containers(out: &mut String, pods: &[Measured], metric: &Metric) {
    head(out, metric);
    for pod in pods {
        for (container, used) in &pod.used.containers {
            let labels = format!("container=\"{container}\",namespace=\"{}\",pod=\"{}\"", pod.namespace, pod.name);
            let _ = writeln!(out, "{}{{{labels}}} {}", metric.0, (metric.3)(used));
        }
    }
}

/// What a metrics server asks for.
pub(super) async fn resource(parts: &UsageServices) -> Result<String, Status> {
    let pods = pods(parts).await?;
    let mut out = String::new();
    of_containers(
        &mut out,
        &pods,
        &("container_cpu_usage_seconds_total", "counter", CPU_HELP, |one| seconds(one.cpu_nanos)),
    );
    let memory = |one: &Usage| one.memory_bytes as f64;
    of_containers(&mut out, &pods, &("container_memory_working_set_bytes", "gauge", MEMORY_HELP, memory));
    let whole: [Metric; 2] = [
        ("pod_cpu_usage_seconds_total", "counter", CPU_HELP, |one| seconds(one.cpu_nanos)),
        ("pod_memory_working_set_bytes", "gauge", MEMORY_HELP, memory),
    ];
    for metric in &whole {
        head(&mut out, metric);
        for pod in &pods {
            let value = (metric.3)(&pod.used.whole);
            let _ = writeln!(out, "{}{{namespace=\"{}\",pod=\"{}\"}} {value}", metric.0, pod.namespace, pod.name);
        }
    }
    let used = parts.node.machine.memory_bytes.saturating_sub(parts.runtime.room().await.free_memory);
    let node: Metric = ("node_memory_working_set_bytes", "gauge", MEMORY_HELP, memory);
    head(&mut out, &node);
    let _ = writeln!(out, "{} {used}", node.0);
    let _ = write!(
        out,
        "# HELP resource_scrape_error 1 if there was an error while getting container metrics, 0 otherwise.\n\
         # TYPE resource_scrape_error gauge\nresource_scrape_error 0\n"
    );
    Ok(out)
}

/// What dashboards ask for.
pub(super) async fn cadvisor(parts: &UsageServices) -> Result<String, Status> {
    let pods = pods(parts).await?;
    let metrics: [Metric; 3] = [
        ("container_cpu_usage_seconds_total", "counter", CPU_HELP, |one| seconds(one.cpu_nanos)),
        ("container_memory_working_set_bytes", "gauge", MEMORY_HELP, |one| one.memory_bytes as f64),
        ("container_threads", "gauge", "Number of threads running inside the container", |one| one.processes as f64),
    ];
    let mut out = String::new();
    metrics.iter().for_each(|metric| of_containers(&mut out, &pods, metric));
    Ok(out)
}

/// The same as JSON, for programs that are older than the metrics.
pub(super) async fn summary(parts: &UsageServices) -> Result<String, Status> {
    let now = parts.clock.now().rfc3339();
    let cpu = |used: &Usage| json!({ "time": now, "usageCoreNanoSeconds": used.cpu_nanos });
    let memory = |used: &Usage| json!({ "time": now, "workingSetBytes": used.memory_bytes });
    let pod = |pod: &Measured| {
        let containers: Vec<Value> = pod
            .used
            .containers
            .iter()
            .map(|(name, used)| json!({ "name": name, "cpu": cpu(used), "memory": memory(used) }))
            .collect();
        json!({
            "podRef": { "name": pod.name, "namespace": pod.namespace, "uid": pod.uid },
            "containers": containers, "cpu": cpu(&pod.used.whole), "memory": memory(&pod.used.whole),
            "process_stats": { "process_count": pod.used.whole.processes },
        })
    };
    let pods: Vec<Value> = pods(parts).await?.iter().map(pod).collect();
    Ok(json!({ "node": { "nodeName": parts.node.name }, "pods": pods }).to_string())
}
