//! What the table lacks of the state, and a state that is made from what the table has.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::history::Forgotten;
use super::index::{KeyIndex, ValuePlace, Version, Versions};
use super::retained::RetainedChange;
use super::{Mvcc, Selected};
use crate::dedup::{DedupTable, Done};
use crate::history_marks::HistoryExtent;
use crate::persisted::StateTable;
use crate::record::is_undo;
use crate::{Change, ChangeKind, Record, RecordHandle};
use shoal_fault::fault;
use shoal_model::{Epoch, ObjectKey, Revision};

/// Less history or garbage than this is not worth a wake-up or a write.
pub const RECLAIM_BYTES: u64 = 1 << 20;
/// The assumed size of a deleted row of the undo history, whose value is not read. It is generous, because it only decides
/// when the table's garbage is measured.
const UNDO_ROW_BYTES: u64 = 16 << 10;
/// A burst of writes is over when this many times more history has expired than is left.
const DECLINE_FACTOR: u64 = 4;

/// All of a state but its versions.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct StateHead {
    /// Applied up to here.
    pub applied: Revision,
    /// Compacted up to here.
    pub compacted: Revision,
    /// Highest epoch that each control actor wrote with.
    pub fences: BTreeMap<String, Epoch>,
    /// What became of the last tickets, in order.
    pub done: Vec<Done>,
    /// The consensus layer's own state at `applied`; opaque here.
    pub consensus: Vec<u8>,
}

/// What brings the table to a state, from the last checkpoint that was written or from any that was tried since.
#[derive(Debug)]
pub struct Checkpoint {
    /// The state's head.
    pub head: StateHead,
    /// How many objects it has.
    pub objects: usize,
    /// New versions, in order.
    pub written: Vec<RetainedChange>,
    /// Versions that nobody can read any more.
    pub removed: Vec<(ObjectKey, Revision)>,
    /// Bytes of the history that has expired since the last checkpoint, and of the versions that it replaced.
    pub expired_bytes: u64,
}

/// What compaction took out of the history and the table does not know yet. Grows with the log, and is emptied with it.
#[derive(Debug, Default)]
pub(super) struct Unwritten {
    /// The table has all up to here.
    written: Revision,
    /// It may have some up to here.
    tried: Revision,
    /// Versions after `written`; some may have been replaced since.
    new: Vec<(ObjectKey, Revision)>,
    removed: Vec<(ObjectKey, Revision)>,
    /// See [`Checkpoint::expired_bytes`].
    expired_bytes: u64,
}

impl Unwritten {
    /// `change` leaves the history.
    #[fault("keep-removed-versions", *at <= self.tried => false)]
    pub fn note(&mut self, change: &RetainedChange) {
        let (key, is_deletion) = (change.record.key(), change.kind == ChangeKind::Deleted);
        let replaced_bytes = if is_deletion && is_undo(&key.resource) {
            UNDO_ROW_BYTES
        } else {
            change.previous.as_ref().map_or(0, RecordHandle::size) as u64
        };
        self.expired_bytes += change.weight().max(replaced_bytes);
        if change.at > self.written && !is_deletion {
            self.new.push((key.clone(), change.at));
        }
        let gone = change.previous.iter().map(RecordHandle::modified).chain(is_deletion.then_some(change.at));
        self.removed.extend(gone.filter(|at| *at <= self.tried).map(|at| (key.clone(), at)));
    }
}

impl Mvcc {
    /// What the table lacks; the consensus part of its head is empty.
    pub fn checkpoint(&mut self) -> Checkpoint {
        self.unwritten.tried = self.applied;
        let still_there = |(key, at): &(ObjectKey, Revision)| match self.keys.get(key)?.at(self.compacted)? {
            Version { revision, value: ValuePlace::Memory(record) } if revision == at => {
                let kind = ChangeKind::Created;
                Some(RetainedChange { kind, record: record.clone(), previous: None, cause: 0, at: Revision(0) })
            }
            _ => None,
        };
        let history = self.history.after(self.unwritten.written).map(|(change, _)| change);
        let (fences, done) = (self.fences.clone(), self.memory.image());
        Checkpoint {
            head: StateHead { applied: self.applied, compacted: self.compacted, fences, done, consensus: Vec::new() },
            objects: self.objects(),
            written: self.unwritten.new.iter().filter_map(still_there).chain(history.cloned()).collect(),
            removed: self.unwritten.removed.clone(),
            expired_bytes: self.unwritten.expired_bytes,
        }
    }

    /// Whether the history of a burst of writes has expired, so that a checkpoint would free memory and disk space.
    /// A checkpoint makes this false until more history expires, so an idle store stops writing.
    pub fn has_garbage(&self) -> bool {
        self.unwritten.expired_bytes >= RECLAIM_BYTES.max(self.history.bytes().saturating_mul(DECLINE_FACTOR))
    }

    /// The range and the size of the retained history.
    pub fn history_extent(&self) -> HistoryExtent {
        HistoryExtent {
            oldest: self.oldest_change(),
            newest: self.newest_change(),
            applied: self.applied(),
            is_large: self.history_size().1 + self.unwritten.expired_bytes >= RECLAIM_BYTES,
        }
    }

    /// Continues with a copy of the table, and returns the original.
    pub fn replace_table(&mut self, copy: Arc<StateTable>) -> Option<Arc<StateTable>> {
        self.table.replace(copy)
    }

    /// The table, once there is one.
    pub fn table(&self) -> Option<&Arc<StateTable>> {
        self.table.as_ref()
    }

    /// `table` has the last checkpoint that was made.
    pub fn wrote(&mut self, checkpoint: &Checkpoint, table: Arc<StateTable>) {
        let (unwritten, applied) = (&mut self.unwritten, checkpoint.head.applied);
        unwritten.written = applied;
        unwritten.new.retain(|(_, at)| *at > applied);
        unwritten.removed.drain(..checkpoint.removed.len().min(unwritten.removed.len()));
        unwritten.new.shrink_to_fit();
        unwritten.removed.shrink_to_fit();
        unwritten.expired_bytes = unwritten.expired_bytes.saturating_sub(checkpoint.expired_bytes);
        self.table = Some(table);
    }

    /// Leaves versions that were written to the table and its cache, but for resident ones.
    pub fn release(&mut self, written: &[RetainedChange]) {
        self.release_with(written, |table, record| {
            // Most of the undo history is never read.
            if !is_undo(&record.key.resource) {
                table.remember(record);
            }
        });
    }

    fn release_with(&mut self, written: &[RetainedChange], released: impl Fn(&StateTable, Arc<Record>)) {
        let Some(table) = &self.table else { return };
        let handles = written.iter().map(|change| &change.record);
        for record in handles.filter(|handle| !table.is_resident(&handle.key().resource)).map(RecordHandle::record) {
            let version = self.keys.get_mut(&record.key).and_then(|versions| versions.made_at(record.modified));
            if let Some(version) = version.filter(|version| version.exists()) {
                version.value = ValuePlace::Table(record.decoded.get());
                released(table, record);
            }
        }
    }
}

/// A state that is being made: first its objects before the history, best in key order.
#[derive(Default)]
pub struct Restoring {
    keys: KeyIndex,
    /// Those of one resource and namespace, and the key of the first.
    names: Vec<(Arc<str>, Versions)>,
    first: Option<ObjectKey>,
}

impl Restoring {
    /// One more object.
    pub fn add(&mut self, object: Selected) {
        let key = object.key();
        if self.first.as_ref().is_none_or(|first| first.resource != key.resource || first.namespace != key.namespace) {
            self.close_group();
            self.first = Some(key.clone());
        }
        let name = key.name.clone();
        let version = match object {
            Selected::Memory(handle) => {
                let before = self.names.last().and_then(|(_, versions)| versions.newest_in_memory());
                let handle = handle.record().pack(before.into_iter()).map_or(handle, |packed| Arc::new(packed).into());
                Version { revision: handle.modified(), value: ValuePlace::Memory(handle) }
            }
            Selected::Table(version) => Version { revision: version.1, value: ValuePlace::Table(version.2) },
        };
        self.names.push((name, Versions::one(version)));
    }

    fn close_group(&mut self) {
        if let Some(first) = self.first.take() {
            self.keys.extend(&first, std::mem::take(&mut self.names));
        }
    }

    /// The state after `history`, all of which `table` has.
    #[fault("lose-tombstone-on-restart", before let previous => if change.kind == ChangeKind::Deleted { continue })]
    pub fn finish(mut self, head: &StateHead, history: Vec<Change>, table: Option<Arc<StateTable>>) -> Mvcc {
        self.close_group();
        let mut state = Mvcc {
            keys: self.keys,
            fences: head.fences.clone(),
            memory: DedupTable::from_image(&head.done),
            applied: head.applied,
            compacted: head.compacted,
            forgotten: Forgotten::all(head.compacted),
            unwritten: Unwritten { written: head.applied, tried: head.applied, ..Unwritten::default() },
            table,
            ..Mvcc::default()
        };
        for change in history {
            let previous = state.get(&change.record.key);
            let packed = change.record.pack(state.keys.similar(&change.record.key));
            let record = packed.map_or_else(|| change.record.clone(), Arc::new);
            state.push(Change { record, previous, ..change });
        }
        let history: Vec<_> = state.history.all().iter().cloned().collect();
        // In the cache they would outlive the history, which the log behind the checkpoint may replace at once.
        state.release_with(&history, |_, _| ());
        state
    }
}
