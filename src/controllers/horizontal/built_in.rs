//! The metrics that need no adapter: CPU and memory of pods, and the traffic of Ingresses, from the nodes' reports.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod};

use super::pods::{TargetPods, lasting_containers};
use super::reading::{MetricReading, PodValue};
use super::spec::{MetricSource, MetricSpec};
use shoal_kube::json::at;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::{CollectTree as _, ObjectKey, ResourceId};
use shoal_plan::Snapshot;
use shoal_plan::cluster::{fencing, liveness};
use shoal_plan::usage::{IngressSample, UsageReport};

/// The names of the built-in Object metrics. They have a prefix so that they hide no metric of an adapter.
pub const REQUEST_RATE: &str = "shoal-requests-per-second";
pub const REQUESTS_IN_FLIGHT: &str = "shoal-requests-in-flight";

/// The result of asking each node, by its name.
pub type NodeReports = BTreeMap<String, Result<Arc<UsageReport>, Status>>;

/// Whether a metric is one of the built-in Object metrics.
pub fn is_traffic(metric: &MetricSpec) -> bool {
    metric.source == MetricSource::Object && [REQUEST_RATE, REQUESTS_IN_FLIGHT].contains(&metric.name.as_str())
}

/// The key of the Ingress or Service that a traffic metric describes.
pub fn described_key(metric: &MetricSpec, namespace: &str) -> Result<ObjectKey, String> {
    if !at(&metric.fields, "/metric/selector").is_null() {
        return Err("this built-in metric has no labels; remove its selector".to_owned());
    }
    let (_, _, name) = metric.described_object();
    let resource = described_resource(metric).ok_or("this built-in metric describes an Ingress or a Service")?;
    Ok(ObjectKey::new(resource, namespace, name))
}

/// The nodes through which requests may enter: all that have not been declared dead.
pub fn serving_nodes(snapshot: &Snapshot) -> BTreeSet<String> {
    let is_serving = |node: &Node| {
        liveness::ready_status(node).is_some_and(|status| status != "Unknown") || fencing::is_in_restart_grace(node)
    };
    let nodes = snapshot.list(id::NODES, None).filter(|node| node.view::<Node>().is_ok_and(|node| is_serving(&node)));
    nodes.map(|node| node.key.name.to_string()).collect_tree()
}

/// Sums a traffic metric over the nodes.
pub fn traffic(metric: &MetricSpec, described: &ObjectKey, reports: &NodeReports) -> Result<MetricReading, String> {
    let is_described = |route: &&IngressSample| {
        let name = if described.is(id::INGRESSES) { &route.ingress } else { &route.service };
        *route.namespace == *described.namespace && **name == *described.name
    };
    let is_plausible = |value: &f64| value.is_finite() && *value >= 0.0;
    let mut reading = MetricReading { is_instant: true, ..MetricReading::default() };
    let mut sum = None;
    let mut is_routed = false;
    for (node, report) in reports {
        let routes = report.as_ref().ok().and_then(|report| report.traffic.ingresses.as_ref());
        is_routed |= routes.is_some_and(|routes| routes.iter().any(|route| is_described(&route)));
        let of_node = routes.and_then(|routes| {
            let value = |route: &IngressSample| match metric.name.as_str() {
                REQUEST_RATE => route.requests_per_second.filter(is_plausible),
                // Short requests are rarely in flight at the instant of a sample.
                _ => Some(route.concurrency.filter(is_plausible).unwrap_or(route.in_flight as f64)),
            };
            routes.iter().filter(is_described).map(value).sum::<Option<f64>>()
        });
        match of_node {
            Some(value) => sum = Some(sum.unwrap_or(0.0) + value),
            None => drop(reading.incomplete.get_or_insert_with(|| format!("node {node} reports no Ingress counters"))),
        }
    }
    // The traffic of another Ingress controller is unknown, not zero.
    let Some(sum) = sum.filter(|_| is_routed) else {
        let (_, kind, name) = metric.described_object();
        return Err(reading
            .incomplete
            .unwrap_or_else(|| format!("the built-in Ingress has no route for {kind} {name:?}")));
    };
    reading.total = (sum * 1000.0).ceil() as i64;
    Ok(reading)
}

/// Reads a Resource or ContainerResource metric. A pod whose node or container has no sample is left out.
pub fn resource(metric: &MetricSpec, pods: &TargetPods, reports: &NodeReports) -> Result<MetricReading, String> {
    if !["cpu", "memory"].contains(&metric.name.as_str()) {
        return Err("only cpu and memory are measured".to_owned());
    }
    let values = pods.0.iter().filter_map(|pod| Some((pod.metadata.name.clone()?, pod_value(metric, pod, reports)?)));
    let reading =
        MetricReading { pods: values.collect_tree(), is_instant: metric.is_cpu(), ..MetricReading::default() };
    match reports.values().find_map(|report| report.as_ref().err()) {
        Some(failure) if reading.pods.is_empty() => Err(failure.message.clone()),
        _ => Ok(reading),
    }
}

fn pod_value(metric: &MetricSpec, pod: &Pod, reports: &NodeReports) -> Option<PodValue> {
    let report = reports.get(pod.spec.as_ref()?.node_name.as_ref()?)?.as_ref().ok()?;
    let sample = report.pod(pod.metadata.uid.as_ref()?)?;
    let mut sum = None;
    let mut window = Duration::ZERO;
    for (name, _) in lasting_containers(pod).filter(|(name, _)| metric.container().is_none_or(|only| only == *name)) {
        let usage = sample.container(name)?;
        let millis = if metric.is_cpu() {
            window = window.max(usage.cpu?.window());
            usage.cpu?.nanocores.div_ceil(1_000_000)
        } else {
            usage.memory_bytes?.checked_mul(1000)?
        };
        sum = Some(millis.checked_add(sum.unwrap_or(0))?);
    }
    Some(PodValue { value: i64::try_from(sum?).ok()?, at: report.at, window })
}

fn described_resource(metric: &MetricSpec) -> Option<ResourceId> {
    match metric.described_object() {
        ("networking.k8s.io" | "", "Ingress", _) => Some(id::INGRESSES),
        ("", "Service", _) => Some(id::SERVICES),
        _ => None,
    }
}
