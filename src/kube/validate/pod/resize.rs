//! Validation of `pods/resize`, with the messages and their order of `ValidatePodResize` in Kubernetes 1.36.

use crate::status::Cause;
use crate::strategy::pod::qos_class;
use crate::validate::causes::Causes;
use crate::validate::field::Field;

const RESIZABLE: [&str; 2] = ["cpu", "memory"];
/// The lists of a `ResourceRequirements`.
const PARTS: [&str; 2] = ["requests", "limits"];

/// Checks a pod after the strategy has reset the fields that a resize cannot change.
pub fn resized_pod(old: &Field, new: &Field, found: &mut Causes) {
    let (before, after) = (old.get("spec"), new.get("spec"));
    if old.get("metadata").get("annotations").entry("kubernetes.io/config.mirror").is_set() {
        return found.add(|| Cause::forbidden("[]", "static pods cannot be resized"));
    }
    if before.get("os").get("name").text() == "windows" {
        return found.add(|| Cause::forbidden("[]", "windows pods cannot be resized"));
    }
    let class = qos_class(old.value());
    if class != qos_class(new.value()) {
        found.invalid_as(&after, class, "Pod QOS Class may not change as a result of resizing");
    }
    pod_level(&before, &after, found);
    if !has_same_containers(&before, &after, found) {
        return;
    }
    for list in ["initContainers", "containers"] {
        for (old, new) in before.get(list).items().zip(after.get(list).items()) {
            nothing_removed(&old.get("resources"), &new.get("resources"), "resource", found);
        }
    }
    for (old, new) in before.get("containers").items().zip(after.get("containers").items()) {
        if changes_immutable(&old, &new) {
            found.forbidden(&after, "only cpu and memory resources are mutable");
        }
    }
    for (old, new) in before.get("initContainers").items().zip(after.get("initContainers").items()) {
        init_container(&old, &new, found);
    }
}

fn pod_level(before: &Field, after: &Field, found: &mut Causes) {
    let (old, new) = (before.get("resources"), after.get("resources"));
    if !old.is_empty() && !new.is_set() {
        return found.forbidden(&new, "pod-level resources cannot be removed");
    }
    nothing_removed(&old, &new, "pod-level resource", found);
    if changes_others(&old, &new) {
        found.forbidden(after, "only cpu and memory resources are mutable at pod-level");
    }
}

fn has_same_containers(before: &Field, after: &Field, found: &mut Causes) -> bool {
    let mut is_same = true;
    for list in ["containers", "initContainers"] {
        let (old, new) = (before.get(list), after.get(list));
        if old.len() != new.len() {
            found.forbidden(&new, &format!("{list} may not be added or removed on resize"));
            is_same = false;
            continue;
        }
        for (old, new) in old.items().zip(new.items()) {
            if old.get("name").text() != new.get("name").text() {
                found.forbidden(&new.get("name"), &format!("{list} may not be renamed or reordered on resize"));
                is_same = false;
            }
        }
    }
    is_same
}

fn init_container(old: &Field, new: &Field, found: &mut Causes) {
    let policies = new.get("resizePolicy");
    if changes_immutable(old, new) {
        found.forbidden(new, "only cpu and memory resources for init or sidecar containers are mutable");
    }
    let restarts = policies.items().any(|policy| policy.get("restartPolicy").text() == "RestartContainer");
    if restarts && old.value() != new.value() && new.get("restartPolicy").text() != "Always" {
        found.forbidden(new, "non-sidecar init containers with a resize policy of RestartContainer cannot be resized");
    }
}

fn nothing_removed(old: &Field, new: &Field, what: &str, found: &mut Causes) {
    for part in PARTS {
        let list = new.get(part);
        if old.get(part).entries().any(|(name, _)| !list.entry(name).is_set()) {
            found.forbidden(&list, &format!("{what} {part} cannot be removed"));
        }
    }
}

/// As in Kubernetes, the strategy passes a container's `resizePolicy` on so that a change of it is rejected, not dropped.
fn changes_immutable(old: &Field, new: &Field) -> bool {
    old.get("resizePolicy").value() != new.get("resizePolicy").value()
        || changes_others(&old.get("resources"), &new.get("resources"))
}

/// Whether two `ResourceRequirements` differ in more than CPU and memory.
fn changes_others(old: &Field, new: &Field) -> bool {
    let exceeds = |one: &Field, other: &Field| {
        one.entries()
            .any(|(name, amount)| !RESIZABLE.contains(&name) && amount.quantity() != other.entry(name).quantity())
    };
    old.get("claims").value() != new.get("claims").value()
        || PARTS.iter().any(|part| exceeds(&old.get(part), &new.get(part)) || exceeds(&new.get(part), &old.get(part)))
}
