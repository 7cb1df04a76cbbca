//! Rejects the annotations of Compose projects while a node may ignore them.
//!
//! A node of an earlier release would run a container as the image's user, leave its volume empty, or move a pinned volume.

use async_trait::async_trait;
use serde_json::Value;

use super::plugin::Admission;
use super::request::AdmissionRequest;
use shoal_kube::json::list;
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_model::ResourceId;
use shoal_store::level;

const RESOURCES: [ResourceId; 9] = [
    id::CRON_JOBS,
    id::DAEMON_SETS,
    id::DEPLOYMENTS,
    id::JOBS,
    id::PERSISTENT_VOLUME_CLAIMS,
    id::PODS,
    id::REPLICA_SETS,
    id::SERVICES,
    id::STATEFUL_SETS,
];
const PLACES: [&str; 3] = [
    "/metadata/annotations",
    "/spec/template/metadata/annotations",
    "/spec/jobTemplate/spec/template/metadata/annotations",
];

/// The admission plugin.
pub struct AnnotationLevel;

#[async_trait]
impl Admission for AnnotationLevel {
    fn name(&self) -> &'static str {
        "AnnotationLevel"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        RESOURCES.into_iter().any(|resource| request.creates(resource) || request.updates(resource))
            && request.store.level() < level::RETURNING_NODES
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        let Some(key) = find_added(request.old, object) else { return Ok(()) };
        let message = format!(
            "this use of the annotation {key} needs feature level {}; upgrade all nodes and finalize the upgrade",
            level::RETURNING_NODES
        );
        Err(Status::new(Reason::ServiceUnavailable, message))
    }
}

/// An object that an earlier release stored can be updated, and its controller can create objects for it.
fn find_added<'a>(old: Option<&Value>, new: &'a Value) -> Option<&'a str> {
    if !list(new, "/metadata/ownerReferences").is_empty() {
        return None;
    }
    let known = old.map_or_default(gated_keys);
    gated_keys(new).into_iter().find(|key| !known.contains(key))
}

fn gated_keys(object: &Value) -> Vec<&str> {
    let annotations = PLACES.into_iter().filter_map(|place| object.pointer(place)?.as_object()).flatten();
    let gated = annotations.filter(|(key, value)| match key.as_str() {
        "shoal.dev/dns-aliases" | "shoal.dev/copy-from-image" | "local.shoal.dev/pinned" => true,
        "shoal.dev/after" => value.as_str().is_some_and(|entries| entries.contains(":started")),
        other => other.starts_with("user.shoal.dev/"),
    });
    gated.map(|(key, _)| key.as_str()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn annotation_level_is_needed_only_for_new_uses() {
        let annotated = |key: &str, value: &str| json!({ "metadata": { "annotations": { key: value } } });
        let ordered = annotated("shoal.dev/after", "job/a");
        let started = annotated("shoal.dev/after", "job/a:started");
        let mut pod = annotated("user.shoal.dev/a", "web");
        let workload = json!({ "spec": { "template": pod } });
        pod["metadata"]["ownerReferences"] = json!([{ "kind": "ReplicaSet" }]);
        for (old, new, expected) in [
            (None, &ordered, None),
            (Some(&ordered), &started, Some("shoal.dev/after")),
            (None, &workload, Some("user.shoal.dev/a")),
            (Some(&workload), &workload, None),
            (None, &pod, None),
        ] {
            assert_eq!(find_added(old, new), expected, "{old:?} to {new}");
        }
    }
}
