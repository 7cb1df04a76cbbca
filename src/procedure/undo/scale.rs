//! The claims that a StatefulSet with `whenScaled: Delete` lost through an update, and needs before that is reverted.

use std::collections::BTreeMap;
use std::ops::Range;

use serde_json::{Value, json};

use super::edit::Edit;
use super::entry::{DeletionCause, HistoryEntry};
use super::resources::{CLAIMS, PODS, STATEFUL_SETS, items, text};
use super::rules::deletion_facts;
use super::view::UndoView;
use shoal_model::ObjectKey;

/// The replicas that return when an update of a StatefulSet is reverted.
#[derive(Debug)]
pub struct ReturningReplicas<'a> {
    update: &'a HistoryEntry,
    claim_prefixes: Vec<String>,
    /// The ordinals after the revert.
    wanted: Range<u64>,
    /// The ordinals that the StatefulSet had after the update, and still has.
    staying: Range<u64>,
    live: Range<u64>,
    deletes_claims: bool,
}

impl<'a> ReturningReplicas<'a> {
    /// `None` unless `edit` changed the ordinals of a StatefulSet. `current` is the live object.
    pub fn of(update: &'a HistoryEntry, edit: &Edit, current: &Value) -> Option<Self> {
        if !update.is(STATEFUL_SETS) {
            return None;
        }
        let reverted = edit.revert(current).object;
        let inverse = Edit { before: edit.after.clone(), after: edit.before.clone() };
        let [wanted, updated, live] = [&reverted, &inverse.revert(&reverted).object, current].map(ordinals);
        let staying = updated.start.max(live.start)..updated.end.min(live.end);
        let claim_prefixes = deletion_facts(STATEFUL_SETS, current, DeletionCause::Request).claim_prefixes;
        let deletes_claims = text(current, "/spec/persistentVolumeClaimRetentionPolicy/whenScaled") == "Delete";
        (wanted != staying).then_some(Self { update, claim_prefixes, wanted, staying, live, deletes_claims })
    }

    /// Whether one of the replicas uses the claim `name`.
    pub fn uses(&self, name: &str) -> bool {
        self.ordinal(name).is_some()
    }

    fn ordinal(&self, name: &str) -> Option<u64> {
        let mut ordinals =
            self.claim_prefixes.iter().filter_map(|prefix| name.strip_prefix(prefix)?.parse::<u64>().ok());
        ordinals.find(|ordinal| self.wanted.contains(ordinal) && !self.staying.contains(ordinal))
    }

    /// The merge patch that saves the live `claim` from the garbage collector, if the scale-down may still delete it.
    ///
    /// It adds the Namespace as an owner. Removing the pod's reference would not last, because the StatefulSet controller
    /// adds it again until the revert. That controller removes the Namespace's once it wants the pod again.
    pub fn protection_patch(&self, claim: &Value, view: &dyn UndoView) -> Option<Value> {
        let ordinal = self.ordinal(text(claim, "/metadata/name"))?;
        let set = &self.update.key;
        let name = format!("{}-{ordinal}", set.name);
        let pod = ObjectKey { resource: PODS.into(), namespace: set.namespace.clone(), name: name.into() };
        let mut owners = items(claim, "/metadata/ownerReferences").to_vec();
        let has_owner = |kind: &str| owners.iter().any(|owner| text(owner, "/kind") == kind);
        let is_leaving = self.deletes_claims && !self.live.contains(&ordinal) && view.object(&pod).is_some();
        let is_at_risk = (is_leaving || has_owner("Pod")) && !has_owner("Namespace");
        if !is_at_risk || claim.pointer("/metadata/deletionTimestamp").is_some() {
            return None;
        }
        owners.push(json!({
            "apiVersion": "v1", "kind": "Namespace", "name": &*set.namespace, "uid": self.update.header.namespace_uid,
            "controller": false, "blockOwnerDeletion": false,
        }));
        let version = text(claim, "/metadata/resourceVersion");
        Some(json!({ "metadata": { "resourceVersion": version, "ownerReferences": owners } }))
    }

    /// The first deletion of each claim after the update, unless a user chose to delete it.
    pub fn deleted_claims<'e>(&self, deletions: &'e [HistoryEntry]) -> Vec<&'e HistoryEntry> {
        let mut first: BTreeMap<&str, &HistoryEntry> = BTreeMap::new();
        for entry in deletions {
            if entry.is(CLAIMS)
                && entry.revision > self.update.revision
                && entry.header.namespace_uid == self.update.header.namespace_uid
                && self.uses(&entry.key.name)
                && first.get(&*entry.key.name).is_none_or(|other| entry.revision < other.revision)
            {
                first.insert(&entry.key.name, entry);
            }
        }
        first.into_values().filter(|entry| entry.facts().cause == DeletionCause::Owner && entry.has_body).collect()
    }
}

/// Whether an owner reference is from [`ReturningReplicas::protection_patch`].
pub fn is_protection(owner: &Value) -> bool {
    let is_false = |name: &str| owner.get(name) == Some(&Value::Bool(false));
    text(owner, "/kind") == "Namespace" && is_false("controller") && is_false("blockOwnerDeletion")
}

fn ordinals(set: &Value) -> Range<u64> {
    let number = |pointer: &str| set.pointer(pointer).and_then(Value::as_u64);
    let start = number("/spec/ordinals/start").unwrap_or(0);
    start..start.saturating_add(number("/spec/replicas").unwrap_or(1))
}
