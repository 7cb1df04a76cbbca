//! Metadata: names, labels, annotations, owners, finalizers.

use std::collections::BTreeSet;

use super::causes::{Causes, Limit};
use super::field::Field;
use super::finalizer::has_domain;
use super::syntax;
use crate::resource::{Resource, id};
use shoal_model::CollectTree as _;

/// All keys and values of the annotations together, in bytes.
pub(crate) const ANNOTATIONS_MAX: usize = 256 * 1024;
/// Entries of `shoal.dev/after`.
const MAX_DEPENDENCIES: usize = 256;

/// Groups whose finalizers need no domain, like those of custom resources and events.
const ANY_FINALIZERS: [&str; 6] = [
    "admissionregistration.k8s.io",
    "apiextensions.k8s.io",
    "apiregistration.k8s.io",
    "coordination.k8s.io",
    "node.k8s.io",
    "policy",
];

/// Metadata of any object.
pub fn object(res: &Resource, meta: &Field, found: &mut Causes) {
    generated_name(res, &meta.get("generateName"), found);
    name(res, &meta.get("name"), found);
    let namespace = meta.get("namespace");
    if res.namespaced && namespace.is_empty() {
        found.required(&namespace, "");
    } else if res.namespaced {
        found.syntax(&namespace, syntax::label_name);
    }
    found.limit(&meta.get("generation"), Limit::NotNegative);
    labels(&meta.get("labels"), found);
    annotations(&meta.get("annotations"), found);
    // A stored CronJob must still be able to create its Jobs.
    let is_own_job = res.id == id::JOBS && !meta.get("ownerReferences").is_set();
    if is_own_job || matches!(res.id, id::DEPLOYMENTS | id::STATEFUL_SETS | id::DAEMON_SETS) {
        dependencies(&meta.get("annotations"), found);
    }
    owners(&meta.get("ownerReferences"), found);
    let finalizers = meta.get("finalizers");
    for name in finalizers.items() {
        found.syntax_of(&finalizers, name.text(), syntax::qualified_name);
        if res.custom().is_none() && !ANY_FINALIZERS.contains(&res.id.group) && res.kind != "Event" {
            has_domain(&name, found);
        }
    }
    if ["orphan", "foregroundDeletion"].iter().all(|one| finalizers.items().any(|own| own.text() == *one)) {
        found.invalid(&finalizers, "finalizer orphan and foregroundDeletion cannot be both set");
    }
}

/// The message has no count, so that a stored workload above the limit can still be updated.
fn dependencies(annotations: &Field, found: &mut Causes) {
    if annotations.get("shoal.dev/after").text().split(',').nth(MAX_DEPENDENCIES).is_some() {
        found.forbidden(annotations, &format!("shoal.dev/after must have at most {MAX_DEPENDENCIES} entries"));
    }
}

/// A name that is still to be completed may end as no whole name does.
fn generated_name(res: &Resource, prefix: &Field, found: &mut Causes) {
    if !prefix.is_empty() {
        let whole = format!("{}a", prefix.text().strip_suffix('-').unwrap_or(prefix.text()));
        let complaints = (res.rules.name_syntax())(&whole);
        complaints.iter().for_each(|complaint| found.invalid(prefix, complaint));
    }
}

/// The name of something that holds an object.
pub fn finalizer(finalizer: &Field, found: &mut Causes) {
    found.syntax(finalizer, syntax::qualified_name);
    has_domain(finalizer, found);
}

/// Metadata of the next version: what may not change.
pub fn change(old: &Field, new: &Field, found: &mut Causes) {
    for name in ["name", "namespace", "uid", "creationTimestamp"] {
        let field = new.get(name);
        if old.get(name).value() != field.value() {
            found.invalid(&field, "field is immutable");
        }
    }
    if !new.get("deletionTimestamp").is_set() || !old.get("deletionTimestamp").is_set() {
        return;
    }
    let (before, after) = (old.get("finalizers"), new.get("finalizers"));
    let known: BTreeSet<&str> = before.items().map(|one| one.text()).collect_tree();
    let added = after.items().map(|one| one.text()).filter(|name| !known.contains(name));
    let added: Vec<String> = added.map(|name| format!("{name:?}")).collect();
    if !added.is_empty() {
        let why = "no new finalizers can be added if the object is being deleted, found new finalizers";
        found.forbidden(&after, &format!("{why} []string{{{}}}", added.join(", ")));
    }
}

fn name(res: &Resource, name: &Field, found: &mut Causes) {
    if name.is_empty() {
        return found.required(name, "name or generateName is required");
    }
    found.syntax(name, res.rules.name_syntax());
}

/// Labels of an object or a selector.
pub fn labels(labels: &Field, found: &mut Causes) {
    labels_as(labels, labels, found);
}

/// Labels whose faults are told on another field.
pub fn labels_as(labels: &Field, told: &Field, found: &mut Causes) {
    for (key, value) in labels.entries() {
        found.syntax_of(told, key, syntax::qualified_name);
        found.syntax_of(told, value.text(), syntax::label_value);
    }
}

/// Annotations of an object.
pub fn annotations(annotations: &Field, found: &mut Causes) {
    annotations_as(annotations, annotations, found);
}

/// Annotations whose faults are told on another field.
pub fn annotations_as(annotations: &Field, told: &Field, found: &mut Causes) {
    let mut size = 0;
    for (key, value) in annotations.entries() {
        // Their case does not matter.
        let complaints = syntax::qualified_name(&key.to_lowercase());
        complaints.iter().for_each(|complaint| found.invalid_as(told, key, complaint));
        size += key.len() + value.text().len();
    }
    if size > ANNOTATIONS_MAX {
        found.too_long(told, ANNOTATIONS_MAX);
    }
}

fn owners(owners: &Field, found: &mut Causes) {
    let mut controllers = Vec::new();
    for owner in owners.items().map(|owner| owners.holding(owner.value())) {
        for name in ["apiVersion", "kind", "name", "uid"] {
            let field = owner.get(name);
            if field.is_empty() {
                let version = name == "apiVersion";
                found.invalid(&field, if version { "version must not be empty" } else { "must not be empty" });
            }
        }
        let (version, kind) = (owner.get("apiVersion").text(), owner.get("kind").text());
        if version.matches('/').count() > 1 {
            found.invalid(&owner.get("apiVersion"), "version must not be empty");
        } else if (version, kind) == ("v1", "Event") {
            found.invalid(owners, "/v1, Kind=Event is disallowed from being an owner");
        }
        if owner.get("controller").is_true() {
            controllers.push(format!("{}/{}", owner.get("kind").text(), owner.get("name").text()));
        }
    }
    if let [first, second, ..] = controllers.as_slice() {
        let detail = format!(
            "Only one reference can have Controller set to true. Found \"true\" in references for {first} and {second}"
        );
        found.invalid(owners, &detail);
    }
}
