//! The strategy of `pods/ephemeralcontainers`: a write changes only `spec.ephemeralContainers`.

use serde_json::Value;

use crate::json;

/// Resets the rest of the spec, and the metadata that clients can write, to those of `old`.
pub(crate) fn keep_only_ephemeral_containers(old: &Value, new: &mut Value) {
    let mut spec = json::at(old, "/spec").clone();
    copy(json::at(new, "/spec"), &mut spec, "ephemeralContainers");
    json::set(new, "spec", spec);
    let Some(metadata) = new.get_mut("metadata") else { return };
    for field in ["labels", "annotations", "finalizers", "ownerReferences"] {
        copy(json::at(old, "/metadata"), metadata, field);
    }
}

fn copy(from: &Value, to: &mut Value, field: &str) {
    let Some(to) = to.as_object_mut() else { return };
    match from.get(field) {
        Some(value) => to.insert(field.to_owned(), value.clone()),
        None => to.remove(field),
    };
}
