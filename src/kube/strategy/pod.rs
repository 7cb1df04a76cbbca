//! Status of pods that the server writes itself: conditions, and the quality of service class, which a pod's requests and
//! limits decide at its creation.

use serde_json::{Value, json};

use crate::json;
use shoal_model::{Quantity, Timestamp};

/// Writes a condition into a pod's status, in place of the one of its type. The time of its last transition is `now` where
/// its status changes.
pub fn set_condition(pod: &mut Value, mut condition: Value, now: &str) {
    let Some(fields) = pod.as_object_mut() else { return };
    let status = fields.entry("status").or_insert_with(|| json!({}));
    let Some(status) = status.as_object_mut() else { return };
    let conditions = status.entry("conditions").or_insert_with(|| json!([]));
    let Some(conditions) = conditions.as_array_mut() else { return };
    let before = conditions.iter_mut().find(|one| one.get("type") == condition.get("type"));
    let since = before.as_ref().filter(|one| one.get("status") == condition.get("status"));
    let since = since.and_then(|one| one.get("lastTransitionTime")).cloned();
    json::set(&mut condition, "lastProbeTime", Value::Null);
    json::set(&mut condition, "lastTransitionTime", since.unwrap_or_else(|| now.into()));
    match before {
        Some(before) => *before = condition,
        None => conditions.push(condition),
    }
}

/// Says on a new pod with scheduling gates that these are what it waits for.
pub(crate) fn hold_by_gates(pod: &mut Value, now: Timestamp) {
    if !json::list(pod, "/spec/schedulingGates").is_empty() {
        let message = "Scheduling is blocked due to non-empty scheduling gates";
        let (kind, reason) = ("PodScheduled", "SchedulingGated");
        let condition = json!({ "type": kind, "status": "False", "reason": reason, "message": message });
        set_condition(pod, condition, &now.rfc3339());
    }
}

/// `Guaranteed`, `Burstable` or `BestEffort`.
pub(crate) fn qos_class(pod: &Value) -> &'static str {
    if has_pod_level_resources(pod) {
        return class_of(std::iter::once(json::at(pod, "/spec")));
    }
    container_qos_class(pod)
}

/// The QoS class without regard to pod-level resources, as releases that do not enforce them compute it.
pub fn container_qos_class(pod: &Value) -> &'static str {
    class_of(json::list(pod, "/spec/initContainers").iter().chain(json::list(pod, "/spec/containers")))
}

/// Whether `spec.resources` has a request or a limit.
pub fn has_pod_level_resources(pod: &Value) -> bool {
    let resources = json::at(pod, "/spec/resources");
    let is_filled = |list: &Value| list.as_object().is_some_and(|list| !list.is_empty());
    ["requests", "limits"].into_iter().filter_map(|list| json::field(resources, list)).any(is_filled)
}

/// The class of objects with a field `resources`.
fn class_of<'a>(holders: impl Iterator<Item = &'a Value> + Clone) -> &'static str {
    let containers = || holders.clone();
    let stated = |container: &Value, part: &str, name: &str| positive(resource(container, part, name));
    let any = containers().any(|container| {
        ["requests", "limits"].iter().any(|part| ["cpu", "memory"].iter().any(|name| stated(container, part, name)))
    });
    let guaranteed = containers().next().is_some()
        && containers().all(|container| ["cpu", "memory"].iter().all(|name| is_fixed(container, name)));
    match (any, guaranteed) {
        (false, _) => "BestEffort",
        (true, true) => "Guaranteed",
        (true, false) => "Burstable",
    }
}

/// Whether the container states a limit and requests exactly that (or leaves the request to follow the limit).
fn is_fixed(container: &Value, name: &str) -> bool {
    let (limit, request) = (resource(container, "limits", name), resource(container, "requests", name));
    positive(limit)
        && (request.is_null() || request == limit || amount(request).is_some_and(|r| Some(r) == amount(limit)))
}

fn resource<'c>(container: &'c Value, part: &str, name: &str) -> &'c Value {
    json::at(container, "/resources").get(part).and_then(|amounts| amounts.get(name)).unwrap_or(&Value::Null)
}

fn amount(value: &Value) -> Option<Quantity> {
    match value {
        Value::String(text) => Quantity::parse(text),
        Value::Number(number) => Quantity::parse(&number.to_string()),
        _ => None,
    }
}

fn positive(value: &Value) -> bool {
    amount(value).is_some_and(|amount| amount.nano > 0)
}
