//! Explains why a pod has no node.

use std::sync::Arc;

use serde_json::Value;

use crate::checks::{Advice, advise};
use crate::facts::{Facts, LONG_GRACE, SHORT_GRACE, condition, pairs};
use crate::kinds::reference;
use crate::wire::{Defect, PathLink};
use shoal_kube::json::{list, text};
use shoal_kube::object::Object;
use shoal_kube::resource::id;

/// Later filters come first, because the nodes that they rejected came closest to fitting.
const ADVICE: &[Advice] = &[
    (
        "affinity rules",
        "PodAffinityUnsatisfied",
        "Make the affinity rule preferred, run fewer replicas, or add a node.",
    ),
    ("topology spread", "TopologySpreadUnsatisfied", "Label the nodes with the topologyKey, or use ScheduleAnyway."),
    (
        "volume|free storage",
        "VolumeUnschedulable",
        "Check the pod's claims, and the nodes that can reach their volumes.",
    ),
    ("insufficient cpu", "InsufficientResources", "Lower resources.requests, or add a node. Half a CPU is 500m."),
    ("insufficient", "InsufficientResources", "Lower resources.requests, or add a node that has the resource."),
    ("too many pods", "TooManyPods", "Run fewer pods, or add a node."),
    ("free ports", "HostPortInUse", "Use a Service instead of hostPort, or run at most one replica per node."),
    ("node affinity/selector", "NodeSelectorMismatch", "Correct the nodeSelector or node affinity, or label a node."),
    ("taint", "UntoleratedTaint", "Check that the nodes are ready, or add a toleration for their taint."),
    ("were unschedulable", "NodesCordoned", "Uncordon a node."),
    ("", "Unschedulable", "Run `shoal why` for the pod to see which filter rejected each node."),
];

const FULL_DISK_CURE: &str = "Free space on the node's disk, or move a volume with `shoal volume move`.";

pub(crate) fn fault(facts: &Facts<'_>, pod: &Object, body: &Value) -> Option<Defect> {
    let new =
        |reason: &str, message, cure: &str| Defect::new(PathLink::Node, reason, reference(&pod.key), message, cure);
    let age = facts.age(pod);
    let gates: Vec<_> = list(body, "/spec/schedulingGates").iter().map(|gate| text(gate, "/name")).collect();
    if !gates.is_empty() {
        let message = format!("Scheduling gates hold the pod: {}.", gates.join(", "));
        return (age >= LONG_GRACE).then(|| new("SchedulingGated", message, "Check the controller of each gate."));
    }
    let Some(refusal) = condition(body, "PodScheduled", "False") else {
        let scheduler = text(body, "/spec/schedulerName");
        let is_ignored = age >= LONG_GRACE && !matches!(scheduler, "" | "default-scheduler");
        let message = format!("The scheduler {scheduler} has not placed the pod.");
        return is_ignored
            .then(|| new("SchedulerNotFound", message, "Correct schedulerName, or start that scheduler."));
    };
    let cause = text(refusal, "/message").split(" preemption: ").next().unwrap_or_default();
    // The check of the claim decides whether a missing volume is a fault.
    if age < SHORT_GRACE || !text(body, "/status/nominatedNodeName").is_empty() || cause.contains("unbound immediate") {
        return None;
    }
    let full_disks = if cause.contains("taint") { full_disks(facts) } else { Vec::new() };
    let (reason, cure) = if full_disks.is_empty() { advise(ADVICE, cause) } else { ("NodeDiskFull", FULL_DISK_CURE) };
    let mut fault = new(reason, format!("No node fits the pod: {cause}"), cure);
    fault.evidence.extend(full_disks);
    let mut add = |title: &str, values: Vec<String>| {
        if !values.is_empty() {
            fault.evidence.push(format!("{title} {}", values.join(", ")));
        }
    };
    add("The nodeSelector is", pairs(body, "/spec/nodeSelector"));
    if cause.contains("topology spread") {
        let constraints = list(body, "/spec/topologySpreadConstraints").iter();
        add("The topologyKey is", constraints.map(|one| text(one, "/topologyKey").to_owned()).collect());
    }
    if cause.contains("Insufficient") {
        for container in list(body, "/spec/containers") {
            add(&format!("Container {} requests", text(container, "/name")), pairs(container, "/resources/requests"));
        }
    }
    Some(fault)
}

/// The nodes with `DiskPressure`. The condition's message names the volume that causes it.
fn full_disks(facts: &Facts<'_>) -> Vec<String> {
    let describe = |node: &Arc<Object>| {
        let body = node.mentions("KubeletHasDiskPressure").then(|| node.value().ok())??;
        Some(format!("Node {}: {}", node.key.name, text(condition(&body, "DiskPressure", "True")?, "/message")))
    };
    facts.list(id::NODES, None).into_iter().filter_map(describe).collect()
}

/// Adds the free amounts and the rejected nodes. This runs the scheduler, so call it once for a group of pods.
pub(crate) fn add_evidence(facts: &Facts<'_>, pod: &Arc<Object>, fault: &mut Defect) {
    let Some(mut report) = (facts.input.explain_placement)(pod) else { return };
    if !facts.can_read(id::NODES, "") {
        report.hide_rejected_nodes();
    }
    fault.evidence.extend(report.shortages);
    fault.evidence.extend(report.filters.into_iter().flat_map(|(_, _, reasons)| reasons));
}
