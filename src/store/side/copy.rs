//! What one replica has of a side store: the objects and their history, which revisions were left out, and how old they are.
//!
//! No revision is used twice, so a revision names one state. A copy whose history holds it can be told the changes since.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;

use super::usage::NamespaceUsage;
use crate::mvcc::{Mvcc, Refusal, Selected, SelectedPage};
use crate::pins::Pins;
use crate::{ChangeKind, Error, Expect, Op, OpAction, Record, Txn};
use shoal_model::{ObjectKey, Revision, Scope, Timestamp};

/// Entries that are sent or written at a time, at most.
const BATCH: usize = 1024;
/// A batch is closed once it holds this many bytes.
const BATCH_BYTES: usize = 256 << 10;
/// Bound on gaps; the history before an older one is forgotten.
const MAX_GAPS: usize = 64;
/// Marks within the time that objects are kept: they go at most this part of it late.
const MARKS: u32 = 64;

/// A replica's copy.
pub struct SideCopy {
    /// Watches hold it; they end when the copy is replaced.
    pub state: Arc<RwLock<Mvcc>>,
    pub pins: Arc<Pins>,
    pub head: SideHead,
    pub usage: NamespaceUsage,
    /// How often it was replaced.
    pub generation: u64,
    /// Changes since the last checkpoint.
    pub unwritten: u64,
    /// The newest revision of the copies that it replaced.
    replaced: Revision,
    told: watch::Sender<Revision>,
    history_bytes: u64,
}

/// What a copy knows beside its versions.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct SideHead {
    gaps: Vec<Gap>,
    pub marks: Vec<AgeMark>,
    /// Of the values that exist now.
    bytes: u64,
}

/// An orderer went on from `last` at `first`. Revisions between them may have been given out by another, and are lost.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Gap {
    last: Revision,
    first: Revision,
}

/// What was written from a revision on, up to the next mark, was written within one step after a time.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct AgeMark {
    from: Revision,
    at: Timestamp,
}

/// One revision: each changes one object.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SideEntry {
    revision: Revision,
    pub key: ObjectKey,
    action: OpAction,
    cause: u64,
}

/// What brings a copy from one revision to another.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ChangeBatch {
    pub after: Revision,
    pub upto: Revision,
    pub entries: Vec<SideEntry>,
    gaps: Vec<Gap>,
    marks: Vec<AgeMark>,
    /// Whether the sender has more.
    pub more: bool,
}

impl SideCopy {
    pub fn new(history_bytes: u64) -> Self {
        Self {
            state: Arc::default(),
            pins: Arc::default(),
            head: SideHead::default(),
            usage: NamespaceUsage::default(),
            generation: 0,
            unwritten: 0,
            replaced: Revision(0),
            told: watch::Sender::default(),
            history_bytes,
        }
    }

    /// An empty one with the same bounds.
    pub fn emptied(&self) -> Self {
        Self::new(self.history_bytes)
    }

    /// This empty one with what a checkpoint had.
    pub fn restored(self, state: Mvcc, head: SideHead) -> Self {
        self.told.send_replace(state.applied());
        *self.state.write() = state;
        Self { head, usage: NamespaceUsage::partial(), ..self }
    }

    /// This empty one with the objects of another at `revision`, and no history.
    pub fn filled(
        mut self,
        revision: Revision,
        mut objects: Vec<SideEntry>,
        marks: Vec<AgeMark>,
    ) -> Result<Self, Error> {
        objects.sort_unstable_by_key(|entry| entry.revision);
        let (after, gaps) = (Revision(0), Vec::new());
        self.take(ChangeBatch { after, upto: revision, entries: objects, gaps, marks, more: false })?;
        self.state.write().jump(revision);
        Ok(Self { unwritten: 0, ..self })
    }

    /// Lets `new` take this one's place. Every watch of this one ends as compacted.
    pub fn replace(&mut self, new: Self) {
        let beyond = Revision(self.revision().0 + 1);
        let (generation, replaced) = (self.generation + 1, self.highest());
        let old = std::mem::replace(self, Self { generation, replaced, ..new });
        let mut nothing = Mvcc::default();
        nothing.jump(beyond);
        *old.state.write() = nothing;
        old.told.send_replace(beyond);
    }

    pub fn revision(&self) -> Revision {
        *self.told.borrow()
    }

    /// The newest revision that this process has had.
    pub fn highest(&self) -> Revision {
        self.revision().max(self.replaced)
    }

    pub fn bytes(&self) -> u64 {
        self.head.bytes
    }

    /// Tells of each revision.
    pub fn subscribe(&self) -> watch::Receiver<Revision> {
        self.told.subscribe()
    }

    /// Whether `revision` is in this copy's history.
    ///
    /// # Errors
    /// [`Error::Compacted`], also for one that was lost; [`Error::Future`].
    pub fn check_retained(&self, revision: Revision) -> Result<(), Error> {
        self.check_not_lost(revision)?;
        self.state.read().check_retained(revision)
    }

    /// # Errors
    /// [`Error::Compacted`] where `revision` lies in a gap.
    pub fn check_not_lost(&self, revision: Revision) -> Result<(), Error> {
        let gap = self.head.gaps.iter().find(|gap| gap.last < revision && revision < gap.first);
        gap.map_or(Ok(()), |gap| Err(Error::Compacted { oldest: gap.first }))
    }

    /// Goes on at `first`, which is beyond all that was given out.
    pub fn skip_to(&mut self, first: Revision) {
        self.head.gaps.push(Gap { last: self.revision(), first });
        self.reach(first);
    }

    /// Does `op` as the next revision, at `now`; `keep` is how long objects are kept.
    pub fn write(&mut self, op: Op, cause: u64, now: Timestamp, keep: Duration) -> Result<Revision, Refusal> {
        let (revision, puts) = (Revision(self.revision().0 + 1), op.action != OpAction::Delete);
        self.apply(&Txn::one(op, cause), revision)?;
        if puts && self.head.marks.last().is_none_or(|mark| now >= mark.at + keep / MARKS) {
            self.head.marks.push(AgeMark { from: revision, at: now });
        }
        self.reach(revision);
        Ok(revision)
    }

    /// The next changes after a revision; `None` where that is not in this copy's history.
    pub fn changes(&self, after: Revision) -> Option<ChangeBatch> {
        self.check_retained(after).ok()?;
        let (all, reached) = self.state.read().changes(&Scope::ALL, after, BATCH).ok()?;
        let entries = batch(all.iter().map(|change| {
            let action = if change.kind == ChangeKind::Deleted { OpAction::Delete } else { put(&change.record) };
            Ok(SideEntry { revision: change.at, key: change.record.key.clone(), action, cause: change.cause })
        }));
        let entries = entries.ok()?;
        let upto = entries.last().filter(|_| entries.len() < all.len()).map_or(reached, |last| last.revision);
        let gaps = self.head.gaps.iter().filter(|gap| after <= gap.last && gap.first <= upto).copied().collect();
        let marks = self.head.marks.iter().filter(|mark| after < mark.from && mark.from <= upto).copied().collect();
        Some(ChangeBatch { after, upto, entries, gaps, marks, more: upto < self.revision() })
    }

    /// Takes in changes that follow this copy's revision.
    ///
    /// # Errors
    /// [`Error::Invalid`] where they do not; nothing was changed.
    pub fn take(&mut self, changes: ChangeBatch) -> Result<(), Error> {
        let ChangeBatch { after, upto, entries, gaps, marks, .. } = changes;
        let revisions = [after].into_iter().chain(entries.iter().map(|entry| entry.revision));
        let ends_in_time = entries.last().map_or(after, |last| last.revision) <= upto;
        if after != self.revision() || !ends_in_time || !revisions.is_sorted_by(|one, next| one < next) {
            return Err(Error::Invalid);
        }
        for SideEntry { revision, key, action, cause } in entries {
            // Only what no orderer has made is refused.
            let _ = self.apply(&Txn::one(Op { key, expect: Expect::Any, action }, cause), revision);
        }
        self.head.gaps.extend(gaps);
        self.head.marks.extend(marks);
        self.reach(upto);
        Ok(())
    }

    /// The next objects after a key, as they were at a revision; to be read without the lock.
    pub fn page(
        &self,
        at: Revision,
        after: Option<&ObjectKey>,
    ) -> Result<impl FnOnce() -> Result<Vec<SideEntry>, Error> + use<>, Error> {
        self.check_retained(at)?;
        let page = self.state.read().select_retained(&Scope::ALL, at, after, BATCH);
        let entry = |record: Arc<Record>| SideEntry {
            revision: record.modified,
            key: record.key.clone(),
            action: put(&record),
            cause: 0,
        };
        Ok(move || batch(page.records().map(|record| record.map(entry))))
    }

    /// Every object of `scope` with the revision that wrote it last. No value is read.
    pub fn versions(&self, scope: &Scope) -> Vec<(Revision, ObjectKey)> {
        let all = self.state.read().select_retained(scope, self.revision(), None, 0).versions;
        let version = |one| match one {
            Selected::Memory(handle) => (handle.modified(), handle.key().clone()),
            Selected::Table(version) => (version.1, version.0),
        };
        all.into_iter().map(version).collect()
    }

    /// If [`Self::usage`] is partial, restarts it and returns the objects that must be counted to complete it.
    pub fn begin_recount(&mut self) -> Option<SelectedPage> {
        if !self.usage.is_partial {
            return None;
        }
        self.usage = NamespaceUsage::partial();
        Some(self.state.read().select_retained(&Scope::ALL, self.revision(), None, 0))
    }

    /// What was last written before the revision that is given has been kept long enough; and how long it is until more has.
    pub fn expiry(&mut self, now: Timestamp, keep: Duration) -> (Option<Revision>, Option<Duration>) {
        let (beyond, marks) = (Revision(self.revision().0 + 1), &mut self.head.marks);
        // A clock that was ahead must not keep objects for longer.
        marks.iter_mut().for_each(|mark| mark.at = mark.at.min(now));
        let left = |mark: &AgeMark| (mark.at + keep / MARKS + keep).since(now);
        let old = marks.iter().take_while(|mark| left(mark).is_zero()).count();
        let next = marks.get(old);
        ((old > 0).then(|| next.map_or(beyond, |mark| mark.from)), next.map(left))
    }

    /// No object is left of what was written before `revision`.
    pub fn expired(&mut self, revision: Revision) {
        self.head.marks.retain(|mark| mark.from >= revision);
    }

    /// Forgets the history up to `revision`.
    pub fn compact(&mut self, revision: Revision) {
        let mut state = self.state.write();
        self.pins.keep(&state, revision);
        state.compact(revision);
        self.head.gaps.retain(|gap| gap.first > revision);
    }

    fn apply(&mut self, txn: &Txn, revision: Revision) -> Result<(), Refusal> {
        let mut state = self.state.write();
        // A refusal uses no revision.
        state.check(txn)?;
        state.apply(txn, revision)?;
        for change in state.changes_at(revision) {
            let before = change.previous.as_ref().map_or(0, |record| record.value.len() as u64);
            let after = if change.kind == ChangeKind::Deleted { 0 } else { change.record.value.len() as u64 };
            self.head.bytes = (self.head.bytes + after).saturating_sub(before);
            self.usage.record_change(&change.record.key.namespace, before, after);
        }
        self.unwritten += 1;
        Ok(())
    }

    /// All up to `revision` is applied: keeps the bounds, and tells watchers.
    fn reach(&mut self, revision: Revision) {
        self.state.write().skip(revision);
        self.pins.expire(Instant::now());
        let by_gaps = self.head.gaps.iter().rev().nth(MAX_GAPS).map(|gap| gap.first);
        let by_size = self.state.read().excess(self.history_bytes);
        if let Some(upto) = by_size.max(by_gaps) {
            self.compact(upto);
        }
        let marks = &mut self.head.marks;
        // Only the orderer drops those that have expired. The objects of one that is dropped here go with the next.
        marks.drain(..marks.len().saturating_sub(2 * MARKS as usize));
        self.told.send_replace(revision);
    }
}

impl SideEntry {
    /// Bytes of its value and name.
    pub fn bytes(&self) -> usize {
        self.action.bytes() + self.key.name.len()
    }
}

/// What makes a record's value again, with whichever revision.
pub fn put(record: &Record) -> OpAction {
    let (at, digits) = (record.splice as usize, record.modified.to_string().len());
    let parts = [record.value.get(..at), record.value.get(at + digits..)].map(Option::unwrap_or_default);
    OpAction::Put { value: Bytes::from(parts.concat()), splice: record.splice }
}

/// The first of `entries`, up to [`BATCH_BYTES`] and one more.
fn batch(entries: impl Iterator<Item = Result<SideEntry, Error>>) -> Result<Vec<SideEntry>, Error> {
    let (mut taken, mut bytes) = (Vec::new(), 0);
    for entry in entries {
        let entry = entry?;
        bytes += entry.bytes();
        taken.push(entry);
        if bytes >= BATCH_BYTES {
            break;
        }
    }
    Ok(taken)
}
