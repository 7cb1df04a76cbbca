//! The multi-version map: every object's retained versions and the ordered history of changes.
//!
//! Keys, history and the values of resident resources are in memory; other values leave it for the table with each checkpoint.

mod checkpoint;
mod copy;
mod history;
mod index;
mod list;
mod reserve;
mod retained;
mod splice;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use self::checkpoint::Unwritten;
pub use self::checkpoint::{Checkpoint, RECLAIM_BYTES, Restoring, StateHead};
use self::history::Forgotten;
pub use self::index::CollectionVersion;
use self::index::{KeyIndex, ValuePlace, Version};
pub use self::list::{Selected, SelectedPage};
pub use self::retained::RetainedChange;
use self::retained::RetainedChanges;
pub use self::splice::is_valid;
use self::splice::spliced;
use super::dedup::{DedupTable, TxnId};
use super::persisted::StateTable;
use super::record::{Decoded, is_undo};
use super::{Change, ChangeKind, Error, Expect, Op, OpAction, Record, Txn};
use shoal_fault::fault;
use shoal_model::{Epoch, ObjectKey, Revision};

/// Whatever is applied.
const NEWEST: Revision = Revision(u64::MAX);

/// Why a transaction changed nothing.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Refusal {
    /// A compare failed.
    Conflict {
        /// The first key whose expectation failed.
        key: ObjectKey,
        /// Its revision now.
        actual: Option<Revision>,
    },
    /// The writer's epoch is stale.
    Fenced,
    /// It cannot be applied at all.
    Invalid,
    /// Its ticket is so old that it may have been forgotten.
    Forgotten,
}

impl Refusal {
    /// A small number for each kind, which no revision of an entry has that is written after it.
    pub fn code(&self) -> u64 {
        match self {
            Self::Conflict { .. } => 0,
            Self::Fenced => 1,
            Self::Invalid => 2,
            Self::Forgotten => 3,
        }
    }
}

/// The state machine's memory.
#[derive(Debug, Default)]
pub struct Mvcc {
    keys: KeyIndex,
    /// Has the values that are not here.
    table: Option<Arc<StateTable>>,
    unwritten: Unwritten,
    history: RetainedChanges,
    fences: BTreeMap<String, Epoch>,
    memory: DedupTable,
    applied: Revision,
    compacted: Revision,
    forgotten: Forgotten,
    /// How often a worker's copy was replaced whole, which may leave its revision as it was.
    replaced: u64,
}

impl Mvcc {
    /// Applies `txn` as entry `revision`: all of it, or nothing.
    pub fn apply(&mut self, txn: &Txn, revision: Revision) -> Result<(), Refusal> {
        let checked = self.check(txn);
        self.applied = self.applied.max(revision);
        checked?;
        if let Some(fence) = &txn.fence {
            self.fences.insert(fence.actor.clone(), fence.epoch);
        }
        for op in &txn.ops {
            self.perform(op, revision, txn.cause);
        }
        Ok(())
    }

    /// Applies `txn` as entry `revision`, unless its ticket shows that it was applied before. Gives the revision that did it.
    pub fn apply_once(&mut self, ticket: &TxnId, txn: &Txn, revision: Revision) -> Result<Revision, Refusal> {
        if let Some(answer) = self.memory.answer(ticket, revision) {
            self.skip(revision);
            return answer;
        }
        let outcome = self.apply(txn, revision);
        self.memory.note(ticket, revision, outcome.as_ref().err());
        outcome.map(|()| revision)
    }

    /// Notes an entry that changes no object.
    pub fn skip(&mut self, revision: Revision) {
        self.applied = self.applied.max(revision);
    }

    #[fault("ignore-fence", *epoch > fence.epoch => false)]
    #[fault("ignore-compare", fits && holds => fits)]
    pub(crate) fn check(&self, txn: &Txn) -> Result<(), Refusal> {
        if !is_valid(txn) {
            return Err(Refusal::Invalid);
        }
        let stale = |fence: &super::Fence| self.fences.get(&fence.actor).is_some_and(|epoch| *epoch > fence.epoch);
        if txn.fence.as_ref().is_some_and(stale) {
            return Err(Refusal::Fenced);
        }
        for op in &txn.ops {
            let actual = self.keys.get(&op.key).and_then(|all| all.at(NEWEST)).map(|version| version.revision);
            let holds = match op.expect {
                Expect::Any => true,
                Expect::Absent => actual.is_none(),
                Expect::Revision(revision) => actual == Some(revision),
                Expect::NotTerminating => self.get(&op.key).is_some_and(|record| !record.is_terminating()),
            };
            let fits = match &op.action {
                OpAction::Reserve(amounts) => self.get(&op.key).is_none_or(|record| reserve::fits(&record, amounts)),
                OpAction::Disrupt(_) => self.get(&op.key).is_some_and(|record| reserve::allows_disruption(&record)),
                _ => true,
            };
            if !(fits && holds) {
                return Err(Refusal::Conflict { key: op.key.clone(), actual });
            }
        }
        Ok(())
    }

    fn perform(&mut self, op: &Op, revision: Revision, cause: u64) {
        if op.action == OpAction::Check {
            return;
        }
        if op.action == OpAction::Delete && is_undo(&op.key.resource) {
            return self.forget(&op.key, revision, cause);
        }
        let previous = self.get(&op.key);
        let (kind, record) = match (&op.action, &previous) {
            (OpAction::Check, _) | (OpAction::Delete | OpAction::Reserve(_) | OpAction::Disrupt(_), None) => return,
            (OpAction::Disrupt(one), Some(last)) => (ChangeKind::Updated, reserve::disrupted(last, one, revision)),
            (OpAction::Reserve(amounts), Some(last)) => {
                (ChangeKind::Updated, reserve::counted(last, amounts, revision))
            }
            (OpAction::Delete, Some(last)) => (ChangeKind::Deleted, last.deleted_at(revision)),
            (OpAction::Put { value, splice }, last) => {
                let kind = if last.is_some() { ChangeKind::Updated } else { ChangeKind::Created };
                let created = last.as_ref().map_or(revision, |last| last.created);
                let value = spliced(value, *splice as usize, 0, revision);
                let key = self.keys.shared(&op.key);
                (kind, Record { key, created, modified: revision, value, splice: *splice, decoded: Decoded::default() })
            }
        };
        let record = record.pack(self.keys.similar(&op.key)).unwrap_or(record);
        self.push(Change { kind, record: Arc::new(record), previous, cause, at: revision });
    }

    /// Deletes a row of the undo history. Its tombstone is empty, so the value is neither read nor written again.
    fn forget(&mut self, key: &ObjectKey, revision: Revision, cause: u64) {
        let Some(last) = self.keys.get(key).and_then(|all| all.at(NEWEST)) else { return };
        let key = self.keys.shared(key);
        let previous = Some(Record::copied(key.clone(), last.revision, bytes::Bytes::new()));
        let record = Record::copied(key, revision, bytes::Bytes::new());
        self.push(Change { kind: ChangeKind::Deleted, record, previous, cause, at: revision });
    }

    /// Takes in a change that is known to follow.
    fn push(&mut self, change: Change) {
        let value = if change.kind == ChangeKind::Deleted {
            ValuePlace::Deleted
        } else {
            ValuePlace::Memory(change.record.clone().into())
        };
        self.keys.push(&change.record.key, Version { revision: change.revision(), value });
        self.history.push(change);
    }

    /// The object now.
    pub fn get(&self, key: &ObjectKey) -> Option<Arc<Record>> {
        self.read(key, NEWEST)
    }

    /// What a read at `at` sees of the versions that are left.
    pub(crate) fn read(&self, key: &ObjectKey, at: Revision) -> Option<Arc<Record>> {
        let version = self.keys.get(key)?.at(at)?;
        match &version.value {
            ValuePlace::Deleted => None,
            ValuePlace::Memory(handle) => Some(handle.record()),
            ValuePlace::Table(_) => self.table.as_ref().map(|table| table.record(key, version.revision)),
        }
    }

    /// Whether reads and watches may start from `revision`.
    ///
    /// # Errors
    /// [`Error::Compacted`], [`Error::Future`].
    pub fn check_retained(&self, revision: Revision) -> Result<(), Error> {
        if revision < self.compacted {
            return Err(Error::Compacted { oldest: self.compacted });
        }
        if revision > self.applied {
            return Err(Error::Future { newest: self.applied });
        }
        Ok(())
    }

    /// Goes on at `revision`, of which nothing before can be read or watched any more.
    pub fn jump(&mut self, revision: Revision) {
        self.skip(revision);
        self.compact(revision);
        self.forgotten = Forgotten::all(revision);
    }

    /// Forgets history up to `revision`, and versions that only it could read.
    pub fn compact(&mut self, revision: Revision) {
        let revision = revision.min(self.applied);
        if revision <= self.compacted {
            return;
        }
        self.compacted = revision;
        while let Some(change) = self.history.pop_until(revision) {
            self.forgotten.note(&change);
            self.unwritten.note(&change);
            self.prune(change.record.key(), revision);
        }
    }

    #[fault("compact-live-version", versions.latest.exists() => false)]
    fn prune(&mut self, key: &ObjectKey, revision: Revision) {
        let Some(versions) = self.keys.get_mut(key) else { return };
        if versions.latest.revision <= revision {
            versions.older = None;
            if !versions.latest.exists() {
                self.keys.remove(key);
            }
            return;
        }
        let Some(older) = &mut versions.older else { return };
        // The newest version at or before the revision stays: it is what a read there sees.
        let base = older.partition_point(|version| version.revision <= revision).saturating_sub(1);
        older.drain(..base);
        if older.first().is_some_and(|version| version.revision <= revision && !version.exists()) {
            older.remove(0);
        }
    }

    /// The revision to compact at so that history holds at most `bytes`; `None` where it does.
    pub fn excess(&self, bytes: u64) -> Option<Revision> {
        let mut over = self.history.bytes().checked_sub(bytes).filter(|over| *over > 0)?;
        for change in self.history.all() {
            over = over.saturating_sub(change.weight());
            if over == 0 {
                return Some(change.at);
            }
        }
        None
    }

    /// The highest epoch that a control actor has written with.
    pub fn epoch(&self, actor: &str) -> Option<Epoch> {
        self.fences.get(actor).copied()
    }

    /// The newest applied revision.
    pub fn applied(&self) -> Revision {
        self.applied
    }

    /// The oldest revision that can be read.
    pub fn compacted(&self) -> Revision {
        self.compacted
    }

    /// Objects that exist now, and rows of the undo history.
    pub fn objects(&self) -> usize {
        self.keys.total()
    }

    /// Changes retained, and about how many bytes they hold.
    pub fn history_size(&self) -> (usize, u64) {
        (self.history.all().len(), self.history.bytes())
    }

    /// Revision of the oldest retained change.
    pub fn oldest_change(&self) -> Option<Revision> {
        self.history.all().front().map(|change| change.at)
    }

    /// Revision of the newest retained change.
    pub fn newest_change(&self) -> Option<Revision> {
        self.history.all().back().map(|change| change.at)
    }
}
