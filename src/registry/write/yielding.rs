//! Lets a server-side apply take back the fields that sleep or an automatic rollback has changed.
//!
//! Kubernetes has neither feature, so pipelines do not expect these conflicts. Without this, `helm upgrade` would fail for a
//! workload that sleeps, and for the very release that repairs a failed rollout.

use serde_json::Value;

use shoal_kube::json::text;
use shoal_kube::managed::{self, Writer};
use shoal_kube::resource::Resource;
use shoal_kube::status::{Reason, Status};

/// The field managers whose changes to a spec cause no conflict.
const YIELDING_MANAGERS: [&str; 2] = ["deployment-controller", "sleep-controller"];

/// Like [`managed::apply`] to an existing object.
pub(super) fn apply(
    resource: &Resource,
    live: &Value,
    config: &Value,
    writer: &Writer<'_>,
    force: bool,
) -> Result<Value, Status> {
    let conflict = match managed::apply(resource, Some(live), config, writer, force) {
        Err(status) if status.reason == Reason::Conflict && resource.id.group == "apps" => status,
        result => return result,
    };
    let released = release_specs(live).ok_or(conflict)?;
    // This only looks for conflicts with other managers. The controllers keep the fields that the apply does not change.
    managed::apply(resource, Some(&released), config, writer, false)?;
    managed::apply(resource, Some(live), config, writer, true)
}

/// A copy in which the yielding managers own no part of the spec. `None` if they own none in `live`.
fn release_specs(live: &Value) -> Option<Value> {
    let mut object = live.clone();
    let mut has_released = false;
    for entry in object.pointer_mut("/metadata/managedFields")?.as_array_mut()? {
        if YIELDING_MANAGERS.contains(&text(entry, "/manager")) && text(entry, "/operation") == "Update" {
            has_released |= entry.get_mut("fieldsV1")?.as_object_mut()?.remove("f:spec").is_some();
        }
    }
    has_released.then_some(object)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::target::row;
    use shoal_kube::resource::id;
    use shoal_model::Timestamp;

    fn writer(manager: &str) -> Writer<'_> {
        Writer { manager, is_named: true, api_version: "apps/v1", subresource: None, now: Timestamp(0) }
    }

    fn deployment(replicas: u32, image: &str) -> Value {
        let template = json!({ "spec": { "containers": [{ "name": "web", "image": image }] } });
        let spec = json!({ "replicas": replicas, "template": template });
        json!({ "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": "web" }, "spec": spec })
    }

    #[test]
    fn apply_does_not_conflict_with_sleep_or_rollback() {
        let resource = row(id::DEPLOYMENTS).unwrap();
        for (scaled_by, rolled_back_by, conflicts) in [
            ("sleep-controller", "deployment-controller", None),
            ("horizontal-pod-autoscaler", "deployment-controller", Some(1)),
            ("sleep-controller", "kubectl-rollout", Some(1)),
            ("kubectl-edit", "kubectl-rollout", Some(2)),
        ] {
            let mut live = managed::apply(resource, None, &deployment(2, "web:2"), &writer("helm"), false).unwrap();
            for (manager, image) in [(scaled_by, "web:2"), (rolled_back_by, "web:1")] {
                let mut changed = deployment(0, image);
                managed::note_update(resource, Some(&live), &mut changed, &writer(manager));
                live = changed;
            }
            let config = deployment(2, "web:3");
            let applied = apply(resource, &live, &config, &writer("helm"), false);
            let outcome = applied.as_ref().map(|object| &object["spec"]).map_err(|status| status.causes.len());
            assert_eq!(outcome, conflicts.map_or(Ok(&config["spec"]), Err), "{scaled_by}, {rolled_back_by}");
        }
    }
}
