//! Decides from a workload's status whether `shoal apply --wait` is done with it.

use serde_json::Value;

use crate::client::resources::{Resource, items, text};

#[derive(Debug, PartialEq, Eq)]
pub enum Readiness {
    Ready,
    /// What is still missing.
    Waiting(String),
    /// Why the result of a Job cannot be awaited.
    Skipped(&'static str),
    /// Why the object will never be ready.
    Failed(String),
}

/// The kind of a built-in workload; `None` for other resources, also for custom ones of the same kind.
pub fn workload_kind(resource: &Resource) -> Option<&str> {
    match (resource.group.as_str(), resource.kind.as_str()) {
        ("", "Pod" | "ReplicationController")
        | ("apps", "Deployment" | "ReplicaSet" | "StatefulSet" | "DaemonSet")
        | ("batch", "Job") => Some(resource.kind.as_str()),
        _ => None,
    }
}

/// `kind` is the result of [`workload_kind`]. `object` is null if it does not exist.
pub fn evaluate(kind: Option<&str>, object: &Value) -> Readiness {
    match kind {
        Some("Job") => job(object),
        _ if object.is_null() => Readiness::Waiting("the object was deleted".into()),
        Some("Pod") => match text(object, "/status/phase").as_str() {
            "Failed" => Readiness::Failed("the pod has ended and will not restart".into()),
            phase if phase == "Succeeded" || true_condition(object, "Ready").is_some() => Readiness::Ready,
            phase => Readiness::Waiting(format!("the pod is {phase}")),
        },
        Some(kind) => missing_replicas(kind, object).map_or(Readiness::Ready, Readiness::Waiting),
        None => Readiness::Ready,
    }
}

/// Whether all pods have the applied template. Until then, a fault may be the one that the rollout repairs.
pub fn has_only_new_pods(kind: Option<&str>, object: &Value) -> bool {
    let (updated, all) = match kind {
        Some("Deployment" | "StatefulSet") => ("updatedReplicas", "replicas"),
        Some("DaemonSet") => ("updatedNumberScheduled", "currentNumberScheduled"),
        Some("Pod") => return is_observed(object),
        _ => return false,
    };
    is_observed(object) && count(object, updated) >= count(object, all).max(1)
}

fn job(job: &Value) -> Readiness {
    // `FailureTarget` precedes `Failed`, which matters if `ttlSecondsAfterFinished` deletes the Job at once.
    if let Some(failed) = true_condition(job, "Failed").or_else(|| true_condition(job, "FailureTarget")) {
        Readiness::Failed(format!("{} ({})", text(failed, "/message"), text(failed, "/reason")))
    } else if true_condition(job, "Complete").is_some() {
        Readiness::Ready
    } else if job.is_null() {
        Readiness::Skipped("was deleted before its result could be read")
    } else if job.pointer("/spec/suspend") == Some(&Value::Bool(true)) {
        Readiness::Skipped("is suspended; not waiting for it")
    } else {
        let wanted = number(job, "/spec/completions").unwrap_or(1);
        Readiness::Waiting(format!("{} of {wanted} pods have completed", count(job, "succeeded")))
    }
}

fn missing_replicas(kind: &str, object: &Value) -> Option<String> {
    let status = |field: &str| count(object, field);
    let replicas = number(object, "/spec/replicas").unwrap_or(1);
    let (wanted, available, updated) = match kind {
        "DaemonSet" => (status("desiredNumberScheduled"), status("numberAvailable"), status("updatedNumberScheduled")),
        "StatefulSet" => (replicas, status("availableReplicas"), status("updatedReplicas")),
        "Deployment" => {
            let ready = status("availableReplicas").min(status("updatedReplicas"));
            let has_old_pods = status("replicas") > status("updatedReplicas");
            if ready < replicas {
                let counted = if has_old_pods { "updated replicas" } else { "replicas" };
                return Some(format!("{ready} of {replicas} {counted} are available"));
            }
            return (has_old_pods || !is_observed(object)).then(|| "the rollout has not finished".to_owned());
        }
        _ => {
            let ready = status("readyReplicas");
            return (ready < replicas).then(|| format!("{ready} of {replicas} replicas are ready"));
        }
    };
    let to_update = match text(object, "/spec/updateStrategy/type").as_str() {
        "OnDelete" => 0,
        _ => wanted.saturating_sub(number(object, "/spec/updateStrategy/rollingUpdate/partition").unwrap_or(0)),
    };
    if !is_observed(object) {
        Some("the rollout has not started".into())
    } else if available < wanted {
        Some(format!("{available} of {wanted} pods are available"))
    } else {
        (updated < to_update).then(|| format!("{updated} of {to_update} pods are updated"))
    }
}

fn true_condition<'a>(object: &'a Value, name: &str) -> Option<&'a Value> {
    let conditions = items(object.get("status")?, "conditions");
    conditions.iter().find(|condition| text(condition, "/type") == name && text(condition, "/status") == "True")
}

fn is_observed(object: &Value) -> bool {
    count(object, "observedGeneration") >= number(object, "/metadata/generation").unwrap_or(0)
}

fn count(object: &Value, status_field: &str) -> u64 {
    number(object, &format!("/status/{status_field}")).unwrap_or(0)
}

fn number(object: &Value, pointer: &str) -> Option<u64> {
    object.pointer(pointer).and_then(Value::as_u64)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn apply_waits_only_for_what_a_controller_will_do() {
        let set = |available: u64, strategy: Value| {
            let status = json!({ "availableReplicas": available, "updatedReplicas": 1 });
            json!({ "spec": { "replicas": 3, "updateStrategy": strategy }, "status": status })
        };
        let daemons = |updated: u64| {
            let status =
                json!({ "desiredNumberScheduled": 2, "numberAvailable": 2, "updatedNumberScheduled": updated });
            json!({ "status": status })
        };
        let deployment = |available: u64, updated: u64| {
            let status = json!({ "replicas": 2, "availableReplicas": available, "updatedReplicas": updated });
            json!({ "spec": { "replicas": 2 }, "status": status })
        };
        let with =
            |name: &str, status: &str| json!({ "status": { "conditions": [{ "type": name, "status": status }] } });
        for (kind, object, expected) in [
            ("StatefulSet", set(2, json!({})), "2 of 3 pods are available"),
            ("StatefulSet", set(3, json!({})), "1 of 3 pods are updated"),
            ("StatefulSet", set(3, json!({ "type": "OnDelete" })), "Ready"),
            ("StatefulSet", set(3, json!({ "rollingUpdate": { "partition": 2 } })), "Ready"),
            ("DaemonSet", json!({ "metadata": { "generation": 1 } }), "has not started"),
            ("DaemonSet", daemons(1), "1 of 2 pods are updated"),
            ("DaemonSet", daemons(2), "Ready"),
            ("Deployment", with("Progressing", "False"), "Waiting"),
            ("Deployment", deployment(1, 2), "1 of 2 replicas are available"),
            ("Deployment", deployment(2, 0), "0 of 2 updated replicas are available"),
            ("Job", with("Complete", "True"), "Ready"),
            ("Job", with("Failed", "True"), "Failed"),
            ("Job", json!({ "status": { "failed": 2 } }), "Waiting"),
            ("Job", Value::Null, "Skipped"),
            ("Pod", json!({ "status": { "phase": "Failed" } }), "Failed"),
        ] {
            let found = format!("{:?}", evaluate(Some(kind), &object));
            assert!(found.contains(expected), "{kind} {object}: {found}");
        }
    }

    #[test]
    fn apply_does_not_give_up_while_old_pods_remain() {
        for (observed, replicas, expected) in [(2, 1, true), (1, 1, false), (2, 2, false)] {
            let status = json!({ "observedGeneration": observed, "replicas": replicas, "updatedReplicas": 1 });
            let object = json!({ "metadata": { "generation": 2 }, "status": status });
            assert_eq!(has_only_new_pods(Some("Deployment"), &object), expected, "{object}");
        }
    }
}
