//! The retained changes, in order. Their versions stay packed, except in the newest changes, which watches are about
//! to read.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::record::{Change, ChangeKind, RecordHandle};
use crate::txn::Txn;
use shoal_model::Revision;

/// Changes that are also held unpacked: at least those of one transaction.
const RECENT_CHANGES: usize = Txn::MAX_OPS;
/// Bytes that one change is counted with beside its value.
const CHANGE_OVERHEAD: u64 = 256;
/// Unused slots that are not worth returning.
const SPARE_SLOTS: usize = 1024;

/// A [`Change`] whose versions may be packed.
#[derive(Debug, Clone)]
pub struct RetainedChange {
    pub kind: ChangeKind,
    pub record: RecordHandle,
    pub previous: Option<RecordHandle>,
    pub cause: u64,
    pub at: Revision,
}

/// The history of a state.
#[derive(Debug, Default)]
pub(super) struct RetainedChanges {
    all: VecDeque<RetainedChange>,
    /// The last changes of `all`. Watches share them, and the API server's caches recognize them by address.
    recent: VecDeque<Arc<Change>>,
    bytes: u64,
}

impl RetainedChange {
    /// The size that counts against the limit of the history. It does not depend on packing.
    pub fn weight(&self) -> u64 {
        self.record.size() as u64 + CHANGE_OVERHEAD
    }

    fn unpack(&self) -> Change {
        let previous = self.previous.as_ref().map(RecordHandle::record);
        Change { kind: self.kind, record: self.record.record(), previous, cause: self.cause, at: self.at }
    }
}

impl From<&Change> for RetainedChange {
    fn from(change: &Change) -> Self {
        let previous = change.previous.clone().map(RecordHandle::from);
        Self { kind: change.kind, record: change.record.clone().into(), previous, cause: change.cause, at: change.at }
    }
}

impl RetainedChanges {
    pub fn push(&mut self, change: Change) {
        let retained = RetainedChange::from(&change);
        self.bytes += retained.weight();
        self.all.push_back(retained);
        if self.recent.len() == RECENT_CHANGES {
            self.recent.pop_front();
        }
        self.recent.push_back(Arc::new(change));
    }

    /// Removes the oldest change if it is not after `revision`.
    pub fn pop_until(&mut self, revision: Revision) -> Option<RetainedChange> {
        if self.all.front().is_none_or(|change| change.at > revision) {
            if self.all.capacity() > 4 * self.all.len() + SPARE_SLOTS {
                self.all.shrink_to(2 * self.all.len());
            }
            return None;
        }
        if self.recent.len() == self.all.len() {
            self.recent.pop_front();
        }
        let change = self.all.pop_front()?;
        self.bytes -= change.weight();
        Some(change)
    }

    /// The changes after `revision`, each with a function that unpacks it.
    pub fn after(&self, revision: Revision) -> impl Iterator<Item = (&RetainedChange, impl FnOnce() -> Arc<Change>)> {
        let start = self.all.partition_point(|change| change.at <= revision);
        let first_recent = self.all.len() - self.recent.len();
        (start..).zip(self.all.range(start..)).map(move |(index, change)| {
            let recent = index.checked_sub(first_recent).and_then(|index| self.recent.get(index));
            (change, move || recent.map_or_else(|| Arc::new(change.unpack()), Arc::clone))
        })
    }

    pub fn all(&self) -> &VecDeque<RetainedChange> {
        &self.all
    }

    /// The last [`Txn::MAX_OPS`] changes.
    pub fn recent(&self) -> &VecDeque<Arc<Change>> {
        &self.recent
    }

    /// The sum of the weights.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}
