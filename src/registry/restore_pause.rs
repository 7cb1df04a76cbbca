//! Pauses the writes of controllers while a restore is in progress.

use serde_json::Value;

use crate::errors::parse;
use shoal_model::ObjectKey;
use shoal_plan::cluster::restore::mark_key;
use shoal_plan::cluster::restore::scope::RestoreScope;
use shoal_store::{Expect, Op, OpAction, Store};

/// The check that makes a controller's transaction fail if a restore that covers one of its `ops` is in progress.
pub(crate) fn pause_check(store: &Store, ops: &[Op]) -> Op {
    let unrelated_mark = store.get(&mark_key()).filter(|mark| {
        let scope = scope_of(&mark.value);
        let is_covered = |op: &Op| match &op.action {
            // These accompany a write to the object itself.
            OpAction::Check | OpAction::Reserve(_) | OpAction::Disrupt(_) => false,
            OpAction::Delete => scope.contains(&op.key, || stored(store, &op.key)),
            OpAction::Put { value, .. } => {
                scope.contains(&op.key, || stored(store, &op.key))
                    || scope.contains(&op.key, || parse(value).unwrap_or_default())
            }
        };
        scope != RestoreScope::Cluster && !ops.iter().any(is_covered)
    });
    let expect = unrelated_mark.map_or(Expect::Absent, |mark| Expect::Revision(mark.modified));
    Op { key: mark_key(), expect, action: OpAction::Check }
}

pub(crate) fn scope_of(mark: &[u8]) -> RestoreScope {
    RestoreScope::of_mark(&parse(mark).unwrap_or_default())
}

fn stored(store: &Store, key: &ObjectKey) -> Value {
    store.get(key).and_then(|record| parse(&record.value).ok()).unwrap_or_default()
}
