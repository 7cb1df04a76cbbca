//! Keeps a sleeping Deployment wakeable across `kubectl rollout undo`.
//!
//! kubectl replaces the Deployment's annotations with those of the old ReplicaSet. Without `shoal.dev/asleep`, zero
//! replicas mean that a user has stopped the workload, and no connection wakes it.

use async_trait::async_trait;
use serde_json::Value;

use super::plugin::{Admission, Reinvocation};
use super::request::AdmissionRequest;
use shoal_kube::json::{at, number};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_plan::net::hold::{ASLEEP_ANNOTATION, SLEEP_DEADLINE};
use shoal_plan::write::set_at;

/// The admission plugin.
pub struct KeepSleepState;

#[async_trait]
impl Admission for KeepSleepState {
    fn name(&self) -> &'static str {
        "KeepSleepState"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        request.updates(id::DEPLOYMENTS) && request.old.and_then(asleep).is_some()
    }

    async fn mutate(
        &self,
        request: &AdmissionRequest<'_>,
        new: &mut Value,
        _: &mut Reinvocation,
    ) -> Result<(), Status> {
        let Some(old) = request.old else { return Ok(()) };
        // A write that removes only the annotation is the documented way to stop a sleeping workload.
        let is_rollout = at(old, "/spec/template") != at(new, "/spec/template");
        if !is_rollout || number(new, "/spec/replicas") != 0 {
            return Ok(());
        }
        for name in [ASLEEP_ANNOTATION, SLEEP_DEADLINE] {
            if at(new, "/metadata/annotations").get(name).is_none()
                && let Some(value) = at(old, "/metadata/annotations").get(name)
            {
                set_at(new, &["metadata", "annotations", name], value.clone());
            }
        }
        Ok(())
    }
}

fn asleep(deployment: &Value) -> Option<&Value> {
    at(deployment, "/metadata/annotations").get(ASLEEP_ANNOTATION)
}
