//! The pod condition `DisruptionTarget`: says, before a pod is deleted, who takes it away and why.

use serde_json::json;

use shoal_kube::object::Object;
use shoal_model::Timestamp;
use shoal_plan::{Command, write};

const TYPE: &str = "DisruptionTarget";

/// Writes the condition, in place of one that says something else.
pub fn target(object: &Object, reason: &str, message: &str, now: Timestamp) -> Command {
    let condition = json!({
        "type": TYPE,
        "status": "True",
        "reason": reason,
        "message": message,
        "lastProbeTime": null,
        "lastTransitionTime": now.rfc3339(),
    });
    write::status_fields(object, json!({ "conditions": [condition] }))
}
