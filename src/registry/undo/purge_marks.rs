//! Extends a purge to the change logs, which are in the memory of each replica.
//!
//! The purge leaves a row in the history that names the object and has no value. Unlike a call, the row also reaches a
//! replica that is cut off at the time.

use std::collections::BTreeMap;

use super::rows;
use crate::Registry;
use crate::change_log::{ObjectChange, RECORDED_RESOURCES};
use crate::errors::store_failure;
use shoal_kube::status::Status;
use shoal_model::{ObjectKey, Revision};
use shoal_procedure::undo::entry::{RowKind, RowName};
use shoal_procedure::undo::resources::PURGE_MARKS;
use shoal_store::record::UNDO_HISTORY;
use shoal_store::{Expect, Op, OpAction, Txn, level};

/// The revision of the last purge of each object.
pub struct PurgeMarks(BTreeMap<String, u64>);

impl PurgeMarks {
    /// Whether `change` was purged. `key` has its resource and its namespace.
    pub fn covers(&self, key: &ObjectKey, change: &ObjectChange) -> bool {
        let purged_at = |uid: &str| self.0.get(&mark_name(key, &change.name, uid)).copied();
        purged_at("").max(purged_at(&change.uid)) > Some(change.revision)
    }
}

impl Registry {
    /// The purges that were committed after the revision `after`.
    pub fn purge_marks(&self, after: Revision) -> PurgeMarks {
        let mut marks = BTreeMap::<String, u64>::new();
        for (key, revision) in self.store.keys(&rows::scope(UNDO_HISTORY, Some("")), &format!("{PURGE_MARKS}/")) {
            if let Some(row) = RowName::parse(&key.name).filter(|_| revision > after) {
                let newest = marks.entry(row.name.to_owned()).or_default();
                *newest = revision.0.max(*newest);
            }
        }
        PurgeMarks(marks)
    }

    /// Applies the purges after `applied` to this node's change log, and returns the revision that it has reached.
    pub(super) fn purge_change_log(&self, applied: Revision) -> Revision {
        let revision = self.store.revision();
        let marks = (revision != applied).then(|| self.purge_marks(applied));
        if let Some(marks) = marks.filter(|marks| !marks.0.is_empty()) {
            self.change_log().remove_where(&|key, change| marks.covers(key, change));
        }
        revision
    }

    /// Marks objects by key and UID. An empty UID stands for all objects that have had the name. Returns whether the
    /// change log records any of them.
    pub(super) async fn mark_purged(&self, objects: &[(&ObjectKey, &str)], cause: u64) -> Result<bool, Status> {
        let time = self.world.clock.now();
        let mut ops = Vec::new();
        for (key, uid) in objects {
            if self.store.level() < level::PROCEDURES || !RECORDED_RESOURCES.iter().any(|resource| key.is(*resource)) {
                continue;
            }
            let name = mark_name(key, &key.name, uid);
            // An object can be named twice, and a transaction can write a key only once.
            let replaced = ops.len() as u64;
            let row = RowName { resource: PURGE_MARKS, name: &name, kind: RowKind::Create, time, replaced, bytes: 0 };
            let key = ObjectKey { resource: UNDO_HISTORY.into(), namespace: "".into(), name: row.encode().into() };
            let action = OpAction::Put { value: b" v1\n{}\n".to_vec().into(), splice: 0 };
            ops.push(Op { key, expect: Expect::Any, action });
        }
        for batch in ops.chunks(Txn::MAX_OPS) {
            let txn = Txn { ops: batch.to_vec(), fence: None, cause };
            self.store.commit(txn).await.map_err(|error| store_failure(&error))?;
        }
        Ok(!ops.is_empty())
    }
}

fn mark_name(key: &ObjectKey, name: &str, uid: &str) -> String {
    format!("{}:{}:{name}:{uid}", key.resource, key.namespace)
}
