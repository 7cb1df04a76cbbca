//! The pod condition that extends a fenced pod's deadline during a planned restart of the node process.
//!
//! The node commits the condition before it extends the deadline, and shortens the deadline before it removes the
//! condition. Controllers therefore never assume a shorter deadline than the one in force.

use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use serde_json::json;

use crate::cluster::failure_policy::MAX_RESTART_GRACE;
use crate::{Command, readiness, write};
use shoal_kube::object::Object;
use shoal_model::Timestamp;

/// The type of the condition.
pub const CONDITION: &str = "shoal.dev/FenceDeadlineExtended";
const MESSAGE_PREFIX: &str = "Deadline extended by ";

/// The pod's extension; zero if it has none. A condition that cannot be parsed counts as the largest extension.
pub fn of(pod: &Pod) -> Duration {
    let Some(condition) = readiness::condition(pod, CONDITION) else { return Duration::ZERO };
    let seconds = || condition.message.as_deref()?.strip_prefix(MESSAGE_PREFIX)?.split('s').next()?.parse().ok();
    seconds().map_or(MAX_RESTART_GRACE, Duration::from_secs).min(MAX_RESTART_GRACE)
}

/// Adds the condition to this version of the pod. `uptime` makes each message unique, so the write always creates a
/// revision and a concurrent [`remove`] conflicts with it.
pub fn add(pod: &Object, extension: Duration, uptime: Duration, now: Timestamp) -> Command {
    let seconds = extension.as_millis().div_ceil(1000);
    let condition = json!({
        "type": CONDITION,
        "status": "True",
        "reason": "NodeProcessRestarting",
        "message": format!("{MESSAGE_PREFIX}{seconds}s at node uptime {}ms", uptime.as_millis()),
        "lastTransitionTime": now.rfc3339(),
    });
    write::status_fields(pod, json!({ "conditions": [condition] }))
}

/// Removes the condition from this version of the pod.
pub fn remove(pod: &Object) -> Command {
    write::status_fields(pod, json!({ "conditions": [write::no_condition(CONDITION)] }))
}
