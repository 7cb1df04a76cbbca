//! Which fields a request can manage: those that identify the object and those that the strategy resets are excluded.
//!
//! The lists follow `GetResetFields` of the strategies in Kubernetes' `pkg/registry`.

use super::field_set::FieldSet;
use crate::resource::Resource;

/// Metadata fields that have no manager.
pub(super) const IDENTITY: [&str; 8] =
    ["creationTimestamp", "generation", "managedFields", "name", "namespace", "resourceVersion", "selfLink", "uid"];

/// Built-in kinds whose status subresource cannot change metadata. No custom resource's can.
const STATUS_WITHOUT_METADATA: &[&str] = &[
    "APIService",
    "DeviceTaintRule",
    "FlowSchema",
    "PodCertificateRequest",
    "PriorityLevelConfiguration",
    "ResourceClaim",
    "ServiceCIDR",
    "StorageVersionMigration",
    "ValidatingAdmissionPolicy",
    "VolumeAttachment",
];

/// Whether a write to `subresource` can change the top-level field `name`.
pub(super) fn is_written(resource: &Resource, subresource: Option<&str>, name: &str) -> bool {
    match (subresource, name) {
        (Some("status"), "metadata") => {
            resource.custom().is_none() && !STATUS_WITHOUT_METADATA.contains(&resource.kind)
        }
        (Some("status" | "approval"), _) => matches!(name, "status" | "metadata"),
        (Some("resize" | "ephemeralcontainers"), _) => name == "spec",
        (None | Some("finalize"), "status") => resource.subresource("status").is_none(),
        _ => true,
    }
}

/// Whether a write to `subresource` can manage anything in the top-level field `name`.
pub(super) fn is_managed(resource: &Resource, subresource: Option<&str>, name: &str) -> bool {
    !matches!(name, "apiVersion" | "kind") && is_written(resource, subresource, name)
}

/// Reduces `set` to the fields that a write to `subresource` can manage.
pub(super) fn restrict(resource: &Resource, subresource: Option<&str>, mut set: FieldSet) -> FieldSet {
    set.0.retain(|step, _| step.strip_prefix("f:").is_some_and(|name| is_managed(resource, subresource, name)));
    remove_below(&mut set, "f:metadata", &IDENTITY);
    match (subresource, resource.kind) {
        _ if resource.custom().is_some() => {}
        (Some("status"), "Deployment") => remove_below(&mut set, "f:metadata", &["labels", "ownerReferences"]),
        (Some("status"), "Pod") => remove_below(&mut set, "f:metadata", &["deletionTimestamp", "ownerReferences"]),
        (Some("status"), "CertificateSigningRequest") => remove_below(&mut set, "f:status", &["conditions"]),
        (Some("approval"), _) => remove_below(&mut set, "f:status", &["certificate"]),
        (Some("resize"), _) => return resizable(set),
        (Some("ephemeralcontainers"), _) => {
            let (_, mut spec) = set.take("f:spec");
            spec.0.retain(|step, _| step == "f:ephemeralContainers");
            if !spec.is_empty() {
                set.put("f:spec".to_owned(), false, spec);
            }
        }
        _ => {}
    }
    set
}

/// Reduces `set` to the `resources` of a pod and its containers.
fn resizable(mut set: FieldSet) -> FieldSet {
    let mut kept = FieldSet::default();
    let steps: Vec<String> = set.0.keys().cloned().collect();
    for step in steps {
        let (itself, below) = set.take(&step);
        if step == "f:resources" {
            kept.put(step, itself, below);
        } else if step.starts_with("k:") || matches!(step.as_str(), "f:spec" | "f:containers" | "f:initContainers") {
            kept.put(step, false, resizable(below));
        }
    }
    kept
}

/// Removes the step `parent` as a member, and its fields `names` with everything below them.
fn remove_below(set: &mut FieldSet, parent: &str, names: &[&str]) {
    let (_, mut fields) = set.take(parent);
    fields.0.retain(|step, _| step.strip_prefix("f:").is_none_or(|name| !names.contains(&name)));
    if !fields.is_empty() {
        set.put(parent.to_owned(), false, fields);
    }
}
