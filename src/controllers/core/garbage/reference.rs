//! What an owner reference leads to, by kind, namespace, name and uid together; and what is wrong with one that can lead
//! nowhere.

use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

use super::{FOREGROUND, ORPHAN, has_finalizer};
use shoal_kube::object::Object;
use shoal_model::ObjectKey;
use shoal_plan::{Snapshot, aggregation};

/// What becomes of the owner that a reference names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owner {
    /// It is there, or nobody can tell: its kind is not served here, or the reference could never be followed.
    Stays,
    /// It is being deleted and leaves its dependents behind.
    Orphaning,
    /// It is being deleted and waits for its dependents to go first.
    Waiting,
    /// There is no such object.
    Absent,
}

/// What each owner reference of `object` leads to, in their order.
pub fn owners(object: &Object, snapshot: &Snapshot) -> Vec<Owner> {
    references(object).map(|reference| follow(object, reference, snapshot)).collect()
}

/// Whether `object` names an owner of this group and kind that does not exist.
pub fn has_absent_owner(object: &Object, group: &str, kind: &str, snapshot: &Snapshot) -> bool {
    references(object)
        .filter(|one| one.kind == kind && one.api_version.split_once('/').is_some_and(|(named, _)| named == group))
        .any(|one| follow(object, one, snapshot) == Owner::Absent)
}

fn references(object: &Object) -> impl Iterator<Item = &OwnerReference> {
    object.meta.owner_references.iter().flatten()
}

fn follow(object: &Object, reference: &OwnerReference, snapshot: &Snapshot) -> Owner {
    // Whoever leaves its dependents leaves all that name it, however they do.
    if snapshot.by_uid(&reference.uid).is_some_and(|owner| owner.is_terminating() && has_finalizer(owner, ORPHAN)) {
        return Owner::Orphaning;
    }
    let Some(key) = target(object, reference, snapshot) else { return Owner::Stays };
    // Of an unreadable owner not even the uid may be known.
    let may_be_it =
        |owner: &&Arc<Object>| owner.uid() == reference.uid || (!owner.is_readable() && owner.uid().is_empty());
    match snapshot.get(&key).filter(may_be_it) {
        // An APIService hides the custom resources of its group and version. The owner may be on its server.
        None if aggregation::is_aggregated(&reference.api_version, snapshot) => Owner::Stays,
        None => Owner::Absent,
        Some(owner) if owner.is_terminating() && has_finalizer(owner, FOREGROUND) => Owner::Waiting,
        Some(_) => Owner::Stays,
    }
}

/// The key that a reference of `object` names: in its own namespace or in none. `None` where there is no such key: the kind
/// is not served here, or it is a namespaced one and the object is not.
fn target(object: &Object, reference: &OwnerReference, snapshot: &Snapshot) -> Option<ObjectKey> {
    let catalog = snapshot.catalog().current();
    let row = catalog.by_kind(&reference.api_version, &reference.kind)?;
    match (row.namespaced, &*object.key.namespace) {
        (true, "") => None,
        (true, namespace) => Some(row.key(namespace, &reference.name)),
        (false, _) => Some(row.key("", &reference.name)),
    }
}

/// Whether `owner`, when it waits for its dependents, must wait for `object`.
pub fn blocks(object: &Object, owner: &Object, snapshot: &Snapshot) -> bool {
    let names =
        |one: &OwnerReference| one.uid == owner.uid() && target(object, one, snapshot).as_ref() == Some(&owner.key);
    references(object).any(|one| one.block_owner_deletion == Some(true) && names(one))
}

/// Reason and message of an event for each reference that is at fault itself: its owner is there, but elsewhere or under
/// another name; or it names an owner in a namespace and the object is in none.
pub fn faults(object: &Object, snapshot: &Snapshot) -> Vec<(&'static str, String)> {
    references(object).filter_map(|reference| fault(object, reference, snapshot)).collect()
}

fn fault(object: &Object, reference: &OwnerReference, snapshot: &Snapshot) -> Option<(&'static str, String)> {
    let key = target(object, reference, snapshot);
    let OwnerReference { api_version, kind, name, uid, .. } = reference;
    let namespace = &*object.key.namespace;
    let reference = format!("ownerRef [{api_version}/{kind}, namespace: {namespace}, name: {name}, uid: {uid}]");
    let elsewhere = || ("OwnerRefInvalidNamespace", format!("{reference} does not exist in namespace {namespace:?}"));
    match snapshot.by_uid(uid) {
        Some(owner) if key.as_ref() == Some(&owner.key) => None,
        Some(owner) if !owner.key.namespace.is_empty() && *owner.key.namespace != *namespace => Some(elsewhere()),
        Some(owner) => key.map(|_| ("OwnerRefInvalid", format!("{reference} has the uid of {}", owner.key))),
        None => {
            let is_served = snapshot.catalog().current().by_kind(api_version, kind).is_some();
            (key.is_none() && is_served).then(elsewhere)
        }
    }
}
