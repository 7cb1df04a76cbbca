//! The state machine as openraft wants it: waits until entries are durable, applies them to memory, tells watchers.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use openraft::storage::RaftStateMachine;
use openraft::{EntryPayload, RaftSnapshotBuilder, Snapshot, SnapshotMeta, StorageIOError, StoredMembership};
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::log_store::LogStore;
use super::{ApplyResult, LogCommand, LogId, Peer, StorageError, Types, revision_of};
use crate::level;
use crate::mvcc::{Image, Mvcc};
use crate::pins::Pins;
use crate::table::Table;
use crate::wakes::Wakes;
use crate::witness::{self, Witnessed};
use crate::writer::{Persisted, WriterState};
use crate::{Driver, Error};
use shoal_fault::fault;
use shoal_model::Revision;

mod entry;
mod loaded;
mod replay;
mod worker;

use self::entry::{apply_one, content};
use self::loaded::{applied_of, check_log_reaches};
pub use self::replay::Replay;

type Entry = openraft::Entry<Types>;
type Membership = StoredMembership<u64, Peer>;

/// Versions that are replaced by those of an image at a time, while nobody else reads or writes the state.
const ADOPTED: usize = 256;

/// The consensus layer's part of an image.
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

/// The table, and the revision that it holds.
struct Kept {
    table: Box<dyn Table>,
    revision: Revision,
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
    disk: Arc<Mutex<Kept>>,
    shared: Arc<WriterState>,
    log: LogStore,
    driver: Driver,
    /// Persisted, and not yet taken over by raft.
    prepared: Arc<Mutex<Option<Snapshot<Types>>>>,
    witness: Witnessed,
    /// The feature level that this replica can take part in.
    able: u32,
}

impl StateMachine {
    /// Starts from the table's last persisted state.
    ///
    /// # Errors
    /// [`Error::Damaged`] where it does not decode or the log is behind it; [`Error::Disk`].
    pub fn load(
        mut table: Box<dyn Table>,
        shared: Arc<WriterState>,
        log: LogStore,
        driver: Driver,
        own: u64,
    ) -> Result<Self, Error> {
        let image = table.load()?.unwrap_or_default();
        let applied = applied_of(&image)?;
        check_log_reaches(&applied, &shared, own)?;
        shared.persisted.send_replace(Persisted { upto: applied.last.map_or(0, |last| last.index), failed: false });
        log.saw(applied.membership.membership());
        note_digest(&log, &applied);
        let state = Mvcc::from_image(&image);
        let revision = state.applied();
        Ok(Self {
            state: Arc::new(RwLock::new(state)),
            applied: Arc::new(Mutex::new(applied)),
            revision: Arc::new(watch::Sender::new(revision)),
            wakes: Arc::default(),
            pins: Arc::default(),
            disk: Arc::new(Mutex::new(Kept { table, revision })),
            shared,
            log,
            driver,
            prepared: Arc::default(),
            witness: Witnessed::default(),
            able: level::OWN,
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
            tracing::error!(%error, "the store stops");
            let text = error.to_string();
            self.shared.durable.send_modify(|durable| {
                durable.failed.get_or_insert(error);
            });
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
        let ids = applied.membership.membership().nodes().map(|(id, _)| *id).collect();
        (*applied.membership.log_id(), ids)
    }

    #[fault("answer-before-durable", return Ok(()))]
    async fn wait_durable(&self, index: u64) -> io::Result<()> {
        self.log.durable(index).await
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

    #[fault("lose-fences-in-snapshot", before image.consensus => image.fences.clear())]
    #[fault("lose-tickets-in-snapshot", before image.consensus => image.done.clear())]
    #[fault("lose-history-in-snapshot", before image.consensus => image.history.clear())]
    #[fault("lose-members-in-snapshot",
        self.applied.lock().clone() => Applied { membership: Membership::default(), ..self.applied.lock().clone() })]
    fn image(&self) -> Result<(Image, Applied), Error> {
        let state = self.state.read();
        let applied = self.applied.lock().clone();
        let mut image = state.image();
        image.consensus = rmp_serde::to_vec(&applied).map_err(|_| Error::Unavailable)?;
        Ok((image, applied))
    }

    /// Persists the state, so that the snapshot that raft asks for next needs no disk: a full disk must not end raft.
    /// Gives the last entry in it and its size in bytes.
    ///
    /// # Errors
    /// [`Error::DiskFull`], [`Error::Disk`]; the last persisted state is still there.
    pub async fn prepare(&self) -> Result<(Option<LogId>, u64), Error> {
        let (image, applied) = self.image()?;
        let last = applied.last;
        let (image, bytes) = self.persist(image).await?;
        *self.prepared.lock() = Some(snapshot(image, applied));
        Ok((last, bytes))
    }

    /// Makes `image` durable, unless a newer one is already: a leader may have sent one meanwhile, and what its log covers
    /// is dropped.
    async fn persist(&self, image: Image) -> Result<(Image, u64), Error> {
        let (disk, state, shared) = (self.disk.clone(), self.state.clone(), self.shared.clone());
        let write = move || {
            let mut kept = disk.lock();
            if image.applied < kept.revision {
                return Ok((image, 0));
            }
            let bytes = kept.table.persist(&image)?;
            kept.revision = image.applied;
            shared.persisted.send_modify(|state| state.upto = state.upto.max(image.applied.0));
            let Some(lean) = kept.table.lean()? else { return Ok((image, bytes)) };
            drop(image);
            // Readers and writers get their turns in between.
            for records in lean.base.chunks(ADOPTED) {
                state.write().adopt(records);
            }
            Ok((lean, bytes))
        };
        match self.driver {
            Driver::Thread => tokio::task::spawn_blocking(write).await.map_err(|_| Error::Unavailable)?,
            Driver::Task => {
                let written = write();
                tokio::time::sleep(self.shared.disk.take_delay()).await;
                written
            }
        }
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
        let now = revision_of(&last);
        let before = self.revision.send_replace(now);
        self.wakes.tell(&self.state, before, now);
        Ok(replies)
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Image>, StorageError> {
        Ok(Box::default())
    }

    async fn install_snapshot(&mut self, _: &SnapshotMeta<u64, Peer>, image: Box<Image>) -> Result<(), StorageError> {
        let applied: Applied =
            rmp_serde::from_slice(&image.consensus).map_err(|error| StorageIOError::read_snapshot(None, &error))?;
        self.check_level(applied.level).map_err(|error| StorageIOError::read_snapshot(None, &error))?;
        self.log.saw(applied.membership.membership());
        let written = self.persist(*image).await.inspect_err(|_| {
            self.shared.persisted.send_modify(|state| state.failed = true);
        });
        let (image, _) = written.map_err(|error| StorageIOError::write_snapshot(None, &error))?;
        let new = Mvcc::from_image(&image);
        let revision = new.applied();
        let old = {
            // Together, as whoever makes an image reads them.
            let mut state = self.state.write();
            self.pins.keep(&state, revision);
            self.log.digests.restart();
            note_digest(&self.log, &applied);
            *self.applied.lock() = applied;
            Some(std::mem::replace(&mut *state, new))
        };
        // Millions of records: not while others wait for the state, nor on a thread that others need.
        match self.driver {
            Driver::Thread => drop(tokio::task::spawn_blocking(move || drop(old))),
            Driver::Task => drop(old),
        }
        if let Some(witness) = &self.witness.0 {
            witness.installed(revision.0);
        }
        self.revision.send_replace(revision);
        self.wakes.tell_all(revision);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<Types>>, StorageError> {
        let (image, applied) = self.image().map_err(|error| StorageIOError::read_state_machine(&error))?;
        Ok(applied.last.map(|_| snapshot(image, applied)))
    }
}

impl RaftSnapshotBuilder<Types> for StateMachine {
    async fn build_snapshot(&mut self) -> Result<Snapshot<Types>, StorageError> {
        if let Some(prepared) = self.prepared.lock().take() {
            return Ok(prepared);
        }
        let (image, applied) = self.image().map_err(|error| StorageIOError::read_state_machine(&error))?;
        let (image, _) = self.persist(image).await.map_err(|error| StorageIOError::write_snapshot(None, &error))?;
        Ok(snapshot(image, applied))
    }
}

fn snapshot(image: Image, applied: Applied) -> Snapshot<Types> {
    let meta = SnapshotMeta {
        last_log_id: applied.last,
        last_membership: applied.membership,
        snapshot_id: format!("at-{}", image.applied),
    };
    Snapshot { meta, snapshot: Box::new(image) }
}
