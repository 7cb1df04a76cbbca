//! The state machine as openraft wants it: waits until entries are durable, applies them to memory, tells watchers.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use openraft::storage::RaftStateMachine;
use openraft::{EntryPayload, Snapshot, SnapshotMeta, StorageIOError, StoredMembership};
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::log_store::LogStore;
use super::transfer::SnapshotState;
use super::{ApplyResult, LogCommand, LogId, Peer, StorageError, Types, revision_of};
use crate::level;
use crate::mvcc::Mvcc;
use crate::persisted::{StateFiles, StateHome};
use crate::pins::Pins;
use crate::wakes::Wakes;
use crate::witness::{self, Witnessed};
use crate::writer::{Persisted, WriterState};
use crate::{Driver, Error};
use shoal_fault::fault;
use shoal_model::{CollectTree as _, Revision};

mod entry;
mod loaded;
mod replay;
mod snapshots;
mod worker;

use self::entry::{apply_one, content};
use self::loaded::{applied_of, check_log_reaches};
pub use self::replay::Replay;

type Entry = openraft::Entry<Types>;
type Membership = StoredMembership<u64, Peer>;

/// Watchers are woken after this many entries, even if more are ready to be applied.
const MAX_UNPUBLISHED: u64 = 32;

/// The consensus layer's part of a state.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Applied {
    last: Option<LogId>,
    membership: Membership,
    #[serde(default)]
    level: u32,
    /// The running digest; see [`digest`].
    #[serde(default)]
    digest: u64,
    /// On a worker, in place of the membership.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    replicas: Vec<super::Replica>,
}

/// The state machine. Clones share it; only openraft's copy applies.
#[derive(Clone)]
pub struct StateMachine {
    state: Arc<RwLock<Mvcc>>,
    applied: Arc<Mutex<Applied>>,
    revision: Arc<watch::Sender<Revision>>,
    wakes: Arc<Wakes>,
    /// Lists that are read page by page: told before anything is forgotten.
    pins: Arc<Pins>,
    /// Locked before the state is.
    files: Arc<Mutex<StateFiles>>,
    home: Arc<StateHome>,
    shared: Arc<WriterState>,
    log: LogStore,
    driver: Driver,
    /// Persisted, and not yet taken over by raft.
    prepared: Arc<Mutex<Option<Applied>>>,
    witness: Witnessed,
    /// The feature level that this replica can take part in.
    able: u32,
    /// The revision at which watchers were last woken, if a later one is applied.
    unpublished_since: Option<Revision>,
}

impl StateMachine {
    /// Starts from the table's last persisted state.
    ///
    /// # Errors
    /// [`Error::Damaged`] where it does not decode or the log is behind it; [`Error::Disk`].
    pub fn load(
        files: StateFiles,
        shared: Arc<WriterState>,
        log: LogStore,
        driver: Driver,
        own: u64,
    ) -> Result<Self, Error> {
        let (state, consensus) = files.load()?;
        let applied = applied_of(&consensus)?;
        check_log_reaches(&applied, &shared, own)?;
        shared.persisted.send_replace(Persisted { upto: applied.last.map_or(0, |last| last.index), failed: false });
        log.saw(applied.membership.membership());
        note_digest(&log, &applied);
        let revision = state.applied();
        Ok(Self {
            state: Arc::new(RwLock::new(state)),
            applied: Arc::new(Mutex::new(applied)),
            revision: Arc::new(watch::Sender::new(revision)),
            wakes: Arc::default(),
            pins: Arc::default(),
            home: files.home().clone(),
            files: Arc::new(Mutex::new(files)),
            shared,
            log,
            driver,
            prepared: Arc::default(),
            witness: Witnessed::default(),
            able: level::OWN,
            unpublished_since: None,
        })
    }

    /// The same one, which can do `able`.
    ///
    /// # Errors
    /// [`Error::Newer`] where the state needs more.
    pub fn able_to(self, able: u32) -> Result<Self, Error> {
        level::check(self.level(), able)?;
        Ok(Self { able, ..self })
    }

    /// The cluster's feature level.
    pub fn level(&self) -> u32 {
        self.applied.lock().level
    }

    /// The feature level that this replica can take part in.
    pub fn able(&self) -> u32 {
        self.able
    }

    /// Ends the store where `level` is beyond this replica.
    fn check_level(&self, level: u32) -> io::Result<()> {
        level::check(level, self.able).map_err(|error| {
            tracing::error!(%error, "the store is shutting down");
            let text = error.to_string();
            self.shared.fail(error);
            io::Error::other(text)
        })
    }

    /// Tells `witness` of every entry from now on.
    #[must_use]
    pub fn witnessed_by(self, witness: Witnessed) -> Self {
        Self { witness, ..self }
    }

    /// The memory that readers see.
    pub fn state(&self) -> Arc<RwLock<Mvcc>> {
        self.state.clone()
    }

    /// Tells of each applied revision.
    pub fn revision(&self) -> Arc<watch::Sender<Revision>> {
        self.revision.clone()
    }

    /// Tells of those that concern a resource.
    pub fn wakes(&self) -> Arc<Wakes> {
        self.wakes.clone()
    }

    /// Lists that are read page by page.
    pub fn pins(&self) -> Arc<Pins> {
        self.pins.clone()
    }

    /// The last entry that is applied.
    pub fn last(&self) -> Option<LogId> {
        self.applied.lock().last
    }

    /// The committed membership: since which entry, and whose numbers.
    pub fn members(&self) -> (Option<LogId>, BTreeSet<u64>) {
        let applied = self.applied.lock();
        let ids = applied.membership.membership().nodes().map(|(id, _)| *id).collect_tree();
        (*applied.membership.log_id(), ids)
    }

    #[fault("answer-before-durable", return Ok(()))]
    async fn wait_durable(&self, index: u64) -> io::Result<()> {
        self.log.durable(index).await
    }

    /// Wakes the watchers. The only voter applies one entry at a time, so that waits for the last entry of a sync.
    fn publish(&mut self, last: LogId) {
        let now = revision_of(&last);
        let before = self.unpublished_since.take().unwrap_or_else(|| *self.revision.borrow());
        let is_deferred = now.0.saturating_sub(before.0) < MAX_UNPUBLISHED && self.log.is_applicable(last.index + 1);
        self.revision.send_if_modified(|revision| {
            *revision = now;
            !is_deferred
        });
        if is_deferred {
            self.unpublished_since = Some(before);
            return;
        }
        self.wakes.tell(&self.state, before, now);
        if self.applied.lock().membership.membership().nodes().nth(1).is_none() {
            self.log.release_applied(last.index);
        }
    }

    fn apply_one(&self, state: &mut Mvcc, applied: &mut Applied, entry: &Entry) -> ApplyResult {
        if let EntryPayload::Normal(LogCommand::Compact(at)) = &entry.payload {
            self.pins.keep(state, *at);
        }
        let reply = apply_one(state, applied, entry);
        note_digest(&self.log, applied);
        if let Some(witness) = &self.witness.0 {
            let (term, leader) = (entry.log_id.leader_id.term, entry.log_id.leader_id.node_id);
            // A repeat of what an earlier entry did does nothing.
            let (index, done) = (entry.log_id.index, reply.as_ref().is_ok_and(|by| *by == revision_of(&entry.log_id)));
            witness.applied(witness::Applied { term, leader, index, content: content(&entry.payload), done });
        }
        reply
    }
}

/// Lets the digest be compared with others'.
fn note_digest(log: &LogStore, applied: &Applied) {
    if let Some(last) = applied.last.filter(|_| applied.level >= level::DIGEST) {
        log.digests.note(last.index, applied.digest, &log.alarms);
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, Membership), StorageError> {
        let applied = self.applied.lock();
        Ok((applied.last, applied.membership.clone()))
    }

    #[fault("apply-out-of-order",
        self.apply_one(&mut state, &mut applied, entry) => {
            let before = entries.iter().take_while(|other| other.log_id != entry.log_id).last();
            self.apply_one(&mut state, &mut applied, before.or(entries.last()).unwrap_or(entry))
        })]
    async fn apply<I>(&mut self, entries: I) -> Result<Vec<ApplyResult>, StorageError>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let Some(last) = entries.last().map(|entry| entry.log_id) else { return Ok(Vec::new()) };
        self.wait_durable(last.index).await.map_err(|error| StorageIOError::apply(last, &error))?;
        let levels = entries.iter().filter_map(|entry| match &entry.payload {
            EntryPayload::Normal(LogCommand::Level(level)) => Some(*level),
            _ => None,
        });
        self.check_level(levels.max().unwrap_or_default()).map_err(|error| StorageIOError::apply(last, &error))?;
        let replies = {
            let mut state = self.state.write();
            let mut applied = self.applied.lock();
            entries.iter().map(|entry| self.apply_one(&mut state, &mut applied, entry)).collect()
        };
        if let Some(error) = self.unreadable() {
            return Err(StorageIOError::apply(last, &error).into());
        }
        self.publish(last);
        Ok(replies)
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<SnapshotState>, StorageError> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMeta<u64, Peer>,
        state: Box<SnapshotState>,
    ) -> Result<(), StorageError> {
        let installed = self.install(*state).await.inspect_err(|_| {
            self.shared.persisted.send_modify(|state| state.failed = true);
        });
        Ok(installed.map_err(|error| StorageIOError::write_snapshot(None, &error))?)
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<Types>>, StorageError> {
        Ok(self.last_checkpoint().map_err(|error| StorageIOError::read_snapshot(None, &error))?)
    }
}
