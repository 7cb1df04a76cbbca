//! What the table lacks of the state, and a state that is made from what the table has.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::history::Forgotten;
use super::index::{KeyIndex, ValuePlace, Version, Versions};
use super::{Mvcc, Selected};
use crate::dedup::{DedupTable, Done};
use crate::persisted::StateTable;
use crate::{Change, ChangeKind, Record};
use shoal_fault::fault;
use shoal_model::{Epoch, ObjectKey, Revision};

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
    pub written: Vec<Arc<Change>>,
    /// Versions that nobody can read any more.
    pub removed: Vec<(ObjectKey, Revision)>,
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
}

impl Unwritten {
    /// `change` leaves the history.
    #[fault("keep-removed-versions", *at <= self.tried => false)]
    pub fn note(&mut self, change: &Change) {
        let (key, is_deletion) = (&change.record.key, change.kind == ChangeKind::Deleted);
        if change.at > self.written && !is_deletion {
            self.new.push((key.clone(), change.at));
        }
        let gone = change.previous.iter().map(|record| record.modified).chain(is_deletion.then_some(change.at));
        self.removed.extend(gone.filter(|at| *at <= self.tried).map(|at| (key.clone(), at)));
    }
}

impl Mvcc {
    /// What the table lacks; the consensus part of its head is empty.
    pub fn checkpoint(&mut self) -> Checkpoint {
        self.unwritten.tried = self.applied;
        let still_there = |(key, at): &(ObjectKey, Revision)| match self.keys.get(key)?.at(self.compacted)? {
            Version { revision, value: ValuePlace::Memory(record) } if revision == at => {
                Some(Arc::new(Change::existing(record.clone())))
            }
            _ => None,
        };
        let history = self.history.range(self.history.partition_point(|change| change.at <= self.unwritten.written)..);
        let (fences, done) = (self.fences.clone(), self.memory.image());
        Checkpoint {
            head: StateHead { applied: self.applied, compacted: self.compacted, fences, done, consensus: Vec::new() },
            objects: self.objects(),
            written: self.unwritten.new.iter().filter_map(still_there).chain(history.cloned()).collect(),
            removed: self.unwritten.removed.clone(),
        }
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
        self.table = Some(table);
    }

    /// Leaves versions that were written to the table and its cache, but for resident ones.
    pub fn release(&mut self, written: &[Arc<Change>]) {
        self.release_with(written, StateTable::remember);
    }

    fn release_with(&mut self, written: &[Arc<Change>], released: impl Fn(&StateTable, Arc<Record>)) {
        let Some(table) = &self.table else { return };
        for record in
            written.iter().map(|change| &change.record).filter(|record| !table.is_resident(&record.key.resource))
        {
            let version = self.keys.get_mut(&record.key).and_then(|versions| versions.made_at(record.modified));
            if let Some(version) = version.filter(|version| version.exists()) {
                version.value = ValuePlace::Table(record.decoded.get());
                released(table, record.clone());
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
            Selected::Memory(record) => Version { revision: record.modified, value: ValuePlace::Memory(record) },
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
            state.push(Change { previous, ..change });
        }
        let history: Vec<_> = state.history.iter().cloned().collect();
        // In the cache they would outlive the history, which the log behind the checkpoint may replace at once.
        state.release_with(&history, |_, _| ());
        state
    }
}
