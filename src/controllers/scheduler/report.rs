//! What a pod that fits nowhere is told: how many nodes failed for which reason, and on which one room is being made.

use serde_json::{Value, json};

use super::evaluation::Diagnosis;
use crate::workload::pod_status;
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_kube::{json, strategy};
use shoal_model::Timestamp;
use shoal_plan::{Command, write};

const NOMINATED: &str = "nominatedNodeName";

/// The event, the condition and the nominated node, where they would say something new.
pub(super) fn unschedulable(
    pod: &Object,
    message: String,
    nominated: Option<&str>,
    now: Timestamp,
) -> Result<Vec<Command>, DecodeError> {
    failure(pod, "Unschedulable", message, nominated, now)
}

/// Like [`unschedulable`], for an error that more nodes or resources would not fix.
pub(super) fn error(pod: &Object, message: String, now: Timestamp) -> Result<Vec<Command>, DecodeError> {
    failure(pod, "SchedulerError", message, None, now)
}

fn failure(
    pod: &Object,
    reason: &str,
    message: String,
    nominated: Option<&str>,
    now: Timestamp,
) -> Result<Vec<Command>, DecodeError> {
    let current = pod_status(pod)?;
    let conditions = current.conditions.unwrap_or_default();
    let same_node = current.nominated_node_name.as_deref().filter(|node| !node.is_empty()) == nominated;
    if same_node && conditions.iter().any(|one| one.type_ == "PodScheduled" && one.message.as_ref() == Some(&message)) {
        return Ok(Vec::new());
    }
    let own: Vec<_> = conditions.iter().filter(|one| one.type_ == "PodScheduled").collect();
    let mut status = json!({ "conditions": own });
    if !same_node {
        json::set(&mut status, NOMINATED, nominated.map_or(Value::Null, Value::from));
    }
    let mut body = json!({ "status": status });
    let condition = json!({
        "type": "PodScheduled", "status": "False", "reason": reason, "message": message,
        "observedGeneration": pod.meta.generation,
    });
    strategy::set_condition(&mut body, condition, &now.rfc3339());
    let status = write::status_fields(pod, body.get_mut("status").map(Value::take).unwrap_or_default());
    Ok(vec![write::event(pod, true, "FailedScheduling", message), status])
}

/// Holds room on a node for a pod that waits for its volumes or devices, and sets its `extendedResourceClaimStatus`.
pub(super) fn nominate(pod: &Object, node: &str, extended_status: Option<Value>) -> Command {
    let mut status = json!({ NOMINATED: node });
    if let Some(extended) = extended_status {
        json::set(&mut status, "extendedResourceClaimStatus", extended);
    }
    write::status_fields(pod, status)
}

/// Whether a command writes the condition and nothing else.
pub(super) fn only_tells(command: &Command) -> bool {
    matches!(command, Command::Apply { key, subresource: Some("status"), body, .. } if key.is(id::PODS) && json::at(body, "/status").get(NOMINATED).is_none())
}

/// `0/3 nodes are available: 1 Insufficient cpu, 2 node(s) were unschedulable. preemption: ...`
/// `claims` is the note about the pod's ResourceClaims.
pub(super) fn message(nodes: usize, diagnosis: &Diagnosis, claims: Option<&str>, preemption: Option<&str>) -> String {
    if nodes == 0 {
        return "no nodes available to schedule pods".into();
    }
    let filtered = sentence(nodes, diagnosis.reasons.iter().map(|((_, reason), count)| (reason.as_str(), *count)));
    match (claims, preemption) {
        (Some(note), Some(why)) => format!("{filtered} {note}, preemption: {why}"),
        (Some(note), None) => format!("{filtered} {note}"),
        (None, Some(why)) => format!("{filtered} preemption: {why}"),
        (None, None) => filtered,
    }
}

/// Why preemption makes room nowhere.
pub(super) fn no_preemption(nodes: usize, diagnosis: &Diagnosis) -> String {
    let reasons = [
        ("No preemption victims found for incoming pod", diagnosis.without_victims),
        ("Preemption is not helpful for scheduling", nodes - diagnosis.without_victims),
    ];
    sentence(nodes, reasons.into_iter().filter(|(_, count)| *count > 0))
}

fn sentence<'a>(nodes: usize, reasons: impl Iterator<Item = (&'a str, usize)>) -> String {
    let mut parts: Vec<String> = reasons.map(|(reason, count)| format!("{count} {reason}")).collect();
    parts.sort();
    format!("0/{nodes} nodes are available: {}.", parts.join(", "))
}
