//! The strategy of `pods/resize`: a write changes only resources and resize policies.

use serde_json::Value;

use crate::json;

/// The lists of containers that can be resized.
const LISTS: [&str; 2] = ["/spec/containers", "/spec/initContainers"];

/// Resets every other field of `new` to that of `old`.
pub(crate) fn keep_only_resize(old: &Value, new: &mut Value) {
    let names = |pod: &Value, list: &str| -> Vec<String> {
        json::list(pod, list).iter().map(|container| json::text(container, "/name").to_owned()).collect()
    };
    // Validation rejects containers that were added, removed or renamed.
    if LISTS.iter().any(|list| names(old, list) != names(new, list)) {
        return;
    }
    let mut next = old.clone();
    for list in LISTS {
        let containers = next.pointer_mut(list).and_then(Value::as_array_mut).into_iter().flatten();
        for (container, requested) in containers.zip(json::list(new, list)) {
            copy(requested, container, &["resources", "resizePolicy"]);
        }
    }
    if let Some(spec) = next.get_mut("spec") {
        copy(json::at(new, "/spec"), spec, &["resources"]);
    }
    keep_pod_level(old, &mut next);
    copy(&next, new, &["spec"]);
    let is_changed = new.get("spec") != old.get("spec");
    let Some(metadata) = new.get_mut("metadata") else { return };
    copy(json::at(old, "/metadata"), metadata, &["labels", "annotations", "finalizers", "ownerReferences"]);
    // Nodes and the scheduler look for resizes from generation 2 on. A restored pod may have no generation.
    if is_changed && json::number(metadata, "/generation") < 1 {
        json::set(metadata, "generation", 1);
    }
}

/// Restores pod-level resources that a client has omitted, because it may not know the field.
pub(crate) fn keep_pod_level(old: &Value, new: &mut Value) {
    if let Some(spec) = new.get_mut("spec").filter(|spec| spec.get("resources").is_none()) {
        copy(json::at(old, "/spec"), spec, &["resources"]);
    }
}

fn copy(from: &Value, to: &mut Value, fields: &[&str]) {
    let Some(to) = to.as_object_mut() else { return };
    for field in fields {
        match from.get(field) {
            Some(value) => to.insert((*field).to_owned(), value.clone()),
            None => to.remove(*field),
        };
    }
}
