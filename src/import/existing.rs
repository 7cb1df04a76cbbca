//! Reconciles identities with the target: objects that it already has, taken names, UIDs and owner references.

use std::collections::{BTreeMap, BTreeSet};

use ring::digest::{SHA256, digest};
use serde_json::Value;

use crate::fields::{CRDS, owners, remove, skip_flag, template_pointer, uid};
use crate::objects::{ClusterObjects, ImportContext, key_text};
use crate::report::ImportReport;
use shoal_kube::json::{at, list, set, text};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_model::well_known::LAST_APPLIED;
use shoal_plan::cluster::restore::pods::{controller, is_terminating};
use shoal_plan::cluster::restore::same;
use shoal_plan::write::set_at;

/// Removes the objects whose names the target has, except those that merge into the target's object.
pub fn reconcile(context: &ImportContext<'_>, objects: &mut ClusterObjects, report: &mut ImportReport) {
    objects.retain(|key, object| {
        let Some(current) = context.target.get(key) else { return true };
        let is_definition = &*key.resource == CRDS;
        if is_terminating(current) && (is_definition || key.is(id::NAMESPACES)) {
            report.decision(key, "it is being deleted in this cluster; wait until it is gone");
            return false;
        }
        if is_imported(context, key, object, current) {
            *report.already_imported.entry(key.resource.to_string()).or_default() += 1;
        } else if uid(object) == uid(current) {
            // A translator has extended the target's object.
            return true;
        } else if key.is(id::NAMESPACES) || (key.is(id::SERVICE_ACCOUNTS) && &*key.name == "default") {
            *object = merge(key, object, current, report);
            return *object != *current;
        } else if is_equivalent(key, object, current) {
            report.left_out(key, "this cluster has an identical object");
        } else if is_definition && at(object, "/spec/scope") == at(current, "/spec/scope") {
            report.warning(key, "this cluster keeps its own version of the CRD, which may lack fields of the source's");
        } else {
            let remedy = format!("delete that object, or keep it with {}", skip_flag(key));
            report.decision(key, format!("the name is taken by another object in this cluster; {remedy}"));
        }
        false
    });
}

fn is_imported(context: &ImportContext<'_>, key: &ObjectKey, object: &Value, current: &Value) -> bool {
    if uid(object).is_empty() {
        return uid(current) == generated_uid(key);
    }
    if uid(object) == uid(current) {
        return context.source.get(key).is_some_and(|saved| uid(saved) == uid(current)) || same(object, current);
    }
    // An imported controller has created the same dependent here. A claim would have other data.
    controller(object).is_some() && controller(object) == controller(current) && !key.is(id::PERSISTENT_VOLUME_CLAIMS)
}

/// Whether the target's object can stand in for the source's. Workloads and volumes have state beyond their fields.
fn is_equivalent(key: &ObjectKey, object: &Value, current: &Value) -> bool {
    let has_state = template_pointer(key).is_some() || key.resource.starts_with("persistentvolume");
    // The annotations of an Ingress can restrict access.
    let has_other_rules =
        key.is(id::INGRESSES) && at(object, "/metadata/annotations") != at(current, "/metadata/annotations");
    let mut names = [object, current].into_iter().filter_map(Value::as_object).flat_map(serde_json::Map::keys);
    !has_state
        && !has_other_rules
        && names.all(|name| matches!(name.as_str(), "metadata" | "status") || object.get(name) == current.get(name))
}

/// Adds the settings of the source's Namespace or ServiceAccount to the target's. The target wins a conflict.
fn merge(key: &ObjectKey, object: &Value, current: &Value, report: &mut ImportReport) -> Value {
    const AUTOMOUNT: &str = "automountServiceAccountToken";
    let mut merged = current.clone();
    let mut settings: Vec<(Vec<&str>, &Value)> = Vec::new();
    for field in ["labels", "annotations"] {
        let entries = at(object, "/metadata").get(field).and_then(Value::as_object).into_iter().flatten();
        let entries = entries.filter(|(name, _)| name.as_str() != LAST_APPLIED);
        settings.extend(entries.map(|(name, value)| (vec!["metadata", field, name.as_str()], value)));
    }
    settings.extend(object.get(AUTOMOUNT).map(|value| (vec![AUTOMOUNT], value)));
    for (path, value) in settings {
        match path.iter().try_fold(current, |parent, name| parent.get(*name)) {
            None => set_at(&mut merged, &path, value.clone()),
            Some(own) if own == value => {}
            Some(_) => report.warning(key, format!("{} keeps the value that it has in this cluster", path.join("."))),
        }
    }
    append_missing(&mut merged, object, &["imagePullSecrets"], "name");
    append_missing(&mut merged, object, &["secrets"], "name");
    if merged != *current {
        append_missing(&mut merged, object, &["metadata", "managedFields"], "manager");
        report.translated(key, "merged into the object of the same name in this cluster");
    }
    merged
}

/// Appends the items of the list at `path` whose field `identity` has a value that `merged` lacks.
fn append_missing(merged: &mut Value, object: &Value, path: &[&str], identity: &str) {
    let pointer = format!("/{}", path.join("/"));
    let own = list(merged, &pointer);
    let is_missing = |item: &&Value| own.iter().all(|other| other.get(identity) != item.get(identity));
    let all: Vec<Value> = own.iter().chain(list(object, &pointer).iter().filter(is_missing)).cloned().collect();
    if !all.is_empty() {
        set_at(merged, path, all);
    }
}

/// Gives generated objects a UID and a creation time. The source's newest object stands in for a clock.
pub fn identify(context: &ImportContext<'_>, objects: &mut ClusterObjects) {
    const CREATED: &str = "/metadata/creationTimestamp";
    let newest = context.source.values().filter_map(|object| at(object, CREATED).as_str()).max();
    for (key, object) in objects {
        if uid(object).is_empty() {
            set_at(object, &["metadata", "uid"], generated_uid(key));
        }
        if let Some(time) = newest.filter(|_| at(object, CREATED).is_null()) {
            set_at(object, &["metadata", "creationTimestamp"], time);
        }
    }
}

/// A version 8 UUID (RFC 9562) that depends only on the key, so that a repeated import recognizes its objects.
fn generated_uid(key: &ObjectKey) -> String {
    let hash = digest(&SHA256, format!("shoal import {}", key_text(key)).as_bytes());
    let mut digits = hash.as_ref().iter().filter_map(|byte| char::from_digit(u32::from(byte % 16), 16));
    let fill = |c: char| if c == 'x' { digits.next().unwrap_or('0') } else { c };
    "xxxxxxxx-xxxx-8xxx-8xxx-xxxxxxxxxxxx".chars().map(fill).collect()
}

/// Makes every owner reference resolve, because the garbage collector deletes an object whose owners are absent.
/// The objects in `deferred` are created later, so they cannot be owners.
pub fn repair_owners(
    context: &ImportContext<'_>,
    selected: &BTreeSet<ObjectKey>,
    objects: &mut ClusterObjects,
    deferred: &mut ClusterObjects,
    report: &mut ImportReport,
) {
    let references = objects.values().chain(deferred.values()).flat_map(owners);
    let wanted: BTreeSet<&str> = references.map(|owner| text(owner, "/uid")).collect();
    let mut new_uids = BTreeMap::new();
    for (key, saved) in context.source.iter().filter(|(_, saved)| wanted.contains(uid(saved))) {
        let current = context.target.get(key).filter(|current| !is_terminating(current));
        let current = current.filter(|current| selected.contains(key) || uid(current) == uid(saved));
        new_uids.extend(objects.get(key).or(current).map(|owner| (uid(saved), uid(owner).to_owned())));
    }
    for (key, object) in objects.iter_mut().chain(deferred) {
        if owners(object).is_empty() || context.target.contains_key(key) {
            continue;
        }
        let Some(Value::Array(mut references)) = remove(object, &["metadata", "ownerReferences"]) else { continue };
        references.retain_mut(|owner| {
            let Some(new) = new_uids.get(text(owner, "/uid")).cloned() else {
                let (kind, name) = (text(owner, "/kind"), text(owner, "/name"));
                report.translated(key, format!("no longer owned by {kind} {name}, which is not imported with it"));
                return false;
            };
            set(owner, "uid", new);
            true
        });
        if !references.is_empty() {
            set_at(object, &["metadata", "ownerReferences"], references);
        }
    }
}
