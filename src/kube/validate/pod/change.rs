//! What may change of a pod: images, deadlines, more tolerations, fewer gates, and while gates hold it, where it may run.

use std::collections::BTreeSet;

use serde_json::Value;

use super::scheduling;
use crate::validate::causes::Causes;
use crate::validate::field::Field;
use shoal_model::CollectTree as _;

const ONLY: &str = "pod updates may not change fields other than `spec.containers[*].image`,`spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing tolerations),`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)";
const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";

/// The next version of a pod's spec beside the one before.
pub fn change(old: &Field, new: &Field, found: &mut Causes) {
    for list in ["containers", "initContainers"] {
        if old.get(list).len() != new.get(list).len() {
            return found.forbidden(&new.get(list), "pod updates may not add or remove containers");
        }
    }
    if !deadline(old, new, found) {
        return;
    }
    tolerations(old, new, found);
    gates(old, new, found);
    if old.value() == new.value() {
        return;
    }
    let mut rest = new.value().clone();
    images_as_before(old.value(), &mut rest);
    for field in ["activeDeadlineSeconds", "schedulingGates", "tolerations"] {
        restore(old.value(), &mut rest, field);
    }
    let (before, after) = (old.get("terminationGracePeriodSeconds"), new.get("terminationGracePeriodSeconds"));
    if before.int().is_some_and(|seconds| seconds < 0) && after.int() == Some(1) {
        restore(old.value(), &mut rest, "terminationGracePeriodSeconds");
    }
    if !old.get("schedulingGates").is_empty() {
        narrower(old, new, found);
        restore(old.value(), &mut rest, "nodeSelector");
        node_affinity_as_before(old.value(), &mut rest);
    }
    if rest != *old.value() {
        found.forbidden(new, ONLY);
    }
}

/// A deadline may be set, and brought forward. Whether the rest is worth a look.
fn deadline(old: &Field, new: &Field, found: &mut Causes) -> bool {
    let (before, after) = (old.get("activeDeadlineSeconds"), new.get("activeDeadlineSeconds"));
    match (before.int(), after.int()) {
        (Some(_), None) => {
            found.invalid_as(&after, Value::Null, "must not update from a positive integer to nil value");
        }
        (Some(before), Some(seconds)) if seconds > before => {
            found.invalid(&after, "must be less than or equal to previous value");
            return false;
        }
        _ => {}
    }
    true
}

/// All that was tolerated still is, perhaps for another time.
fn tolerations(old: &Field, new: &Field, found: &mut Causes) {
    let (before, after) = (old.get("tolerations"), new.get("tolerations"));
    let what = |one: Field| ["key", "operator", "value", "effect"].map(|part| one.get(part).text().to_owned());
    let tolerated: BTreeSet<_> = after.items().map(what).collect_tree();
    if !before.items().all(|kept| tolerated.contains(&what(kept))) {
        return found.forbidden(&after, "existing toleration can not be modified except its tolerationSeconds");
    }
    if before.value() != after.value() {
        scheduling::tolerations(&after, found);
    }
}

fn gates(old: &Field, new: &Field, found: &mut Causes) {
    let before = old.get("schedulingGates");
    let known: BTreeSet<&str> = before.items().map(|gate| gate.get("name").text()).collect_tree();
    for gate in new.get("schedulingGates").items() {
        let name = gate.get("name");
        if !known.contains(name.text()) {
            let why = format!("only deletion is allowed, but found new scheduling gate '{}'", name.text());
            found.forbidden(&name, &why);
        }
    }
}

/// A pod that nobody has looked at yet may ask for fewer nodes, never for others.
fn narrower(old: &Field, new: &Field, found: &mut Causes) {
    let (before, after) = (old.get("nodeSelector"), new.get("nodeSelector"));
    if before.entries().any(|(key, value)| after.entry(key).value() != value.value()) {
        let why = "only additions to spec.nodeSelector are allowed (no mutations or deletions)";
        found.invalid(&after, why);
    }
    let (old_affinity, new_affinity) = (old.get("affinity"), new.get("affinity"));
    let (old_nodes, new_nodes) = (old_affinity.get("nodeAffinity"), new_affinity.get("nodeAffinity"));
    let (old_required, new_required) = (old_nodes.get(REQUIRED), new_nodes.get(REQUIRED));
    let (before, after) = (old_required.get("nodeSelectorTerms"), new_required.get("nodeSelectorTerms"));
    if !before.is_empty() && before.len() != after.len() {
        let why = "no additions/deletions to non-empty NodeSelectorTerms list are allowed";
        return found.invalid(&after, why);
    }
    for (before, after) in before.items().zip(after.items()) {
        if !only_adds(&before, &after) {
            found.invalid(&after, "only additions are allowed (no mutations or deletions)");
        }
    }
}

/// Whether a term asks for all that it did, in the same order, and perhaps for more. One that asked for nothing matched
/// no node, and more would match some.
fn only_adds(old: &Field, new: &Field) -> bool {
    let lists = ["matchExpressions", "matchFields"];
    let matched_none = lists.iter().all(|list| old.get(list).is_empty());
    let begins_alike = |list: &&str| {
        let (before, after) = (old.get(list), new.get(list));
        before.len() <= after.len() && before.items().zip(after.items()).all(|(a, b)| a.value() == b.value())
    };
    lists.iter().all(begins_alike) && !(matched_none && lists.iter().any(|list| !new.get(list).is_empty()))
}

fn images_as_before(old: &Value, new: &mut Value) {
    for list in ["containers", "initContainers"] {
        let (before, after) =
            (old.get(list).and_then(Value::as_array), new.get_mut(list).and_then(Value::as_array_mut));
        for (before, after) in before.into_iter().flatten().zip(after.into_iter().flatten()) {
            restore(before, after, "image");
        }
    }
}

fn node_affinity_as_before(old: &Value, new: &mut Value) {
    let before = old.get("affinity").cloned();
    let Some(fields) = new.as_object_mut() else { return };
    let mut after = fields.remove("affinity").unwrap_or_else(|| Value::Object(serde_json::Map::new()));
    restore(before.as_ref().unwrap_or(&Value::Null), &mut after, "nodeAffinity");
    let is_empty = after.as_object().is_none_or(serde_json::Map::is_empty);
    if before.is_some() || !is_empty {
        fields.insert("affinity".to_owned(), after);
    }
}

fn restore(old: &Value, new: &mut Value, field: &str) {
    let Some(new) = new.as_object_mut() else { return };
    match old.get(field) {
        Some(value) => new.insert(field.to_owned(), value.clone()),
        None => new.remove(field),
    };
}
