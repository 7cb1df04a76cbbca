//! The claims that a StatefulSet with `whenScaled: Delete` lost through an update, and needs before that is reverted.

use std::collections::BTreeMap;
use std::ops::Range;

use serde_json::Value;

use super::edit::Edit;
use super::entry::{DeletionCause, HistoryEntry};
use super::resources::{CLAIMS, PODS, STATEFUL_SETS, items, text};
use super::rules::deletion_facts;
use super::view::{LiveObject, UndoView};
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
        (wanted != staying).then_some(Self { update, claim_prefixes, wanted, staying })
    }

    /// Whether one of the replicas uses the claim `name`.
    pub fn uses(&self, name: &str) -> bool {
        let mut ordinals =
            self.claim_prefixes.iter().filter_map(|prefix| name.strip_prefix(prefix)?.parse::<u64>().ok());
        ordinals.any(|ordinal| self.wanted.contains(&ordinal) && !self.staying.contains(&ordinal))
    }

    /// Whether the garbage collector is about to delete the live `claim`. A revert would race with it.
    pub fn is_condemned(&self, claim: &Value, view: &dyn UndoView) -> bool {
        let is_leaving = |owner: &Value| {
            let namespace = self.update.key.namespace.clone();
            let pod = view.object(&ObjectKey { resource: PODS.into(), namespace, name: text(owner, "/name").into() });
            let is_staying = |pod: LiveObject| !pod.is_terminating && pod.uid == text(owner, "/uid");
            text(owner, "/kind") == "Pod" && !pod.is_some_and(is_staying)
        };
        let owners = items(claim, "/metadata/ownerReferences");
        !owners.is_empty() && owners.iter().all(is_leaving)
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

fn ordinals(set: &Value) -> Range<u64> {
    let number = |pointer: &str| set.pointer(pointer).and_then(Value::as_u64);
    let start = number("/spec/ordinals/start").unwrap_or(0);
    start..start.saturating_add(number("/spec/replicas").unwrap_or(1))
}
