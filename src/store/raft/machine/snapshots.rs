//! Checkpoints of the state machine, which are raft's snapshots: written to the table, sent from it, installed as another one.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use openraft::{RaftSnapshotBuilder, Snapshot, SnapshotMeta, StorageIOError};

use super::loaded::applied_of;
use super::{Applied, StateMachine, note_digest};
use crate::mvcc::{Checkpoint, Mvcc};
use crate::persisted::{IncomingState, StateFiles, StateHome, StateReader, StateTable};
use crate::raft::transfer::SnapshotState;
use crate::raft::{LogId, StorageError, Types};
use crate::{Driver, Error, level};
use shoal_fault::fault;
use shoal_model::Revision;
use shoal_world::task::spawn_blocking;

/// Versions that are left to the table at a time, while nobody else reads or writes the state.
const RELEASED: usize = 256;

impl StateMachine {
    /// What its tables share.
    pub fn home(&self) -> &Arc<StateHome> {
        &self.home
    }

    /// Why a value could not be read from the table.
    pub fn unreadable(&self) -> Option<Error> {
        self.home.failed.borrow().clone()
    }

    /// Does what waits for the disk.
    pub async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        match self.driver {
            Driver::Thread => spawn_blocking(work).await.unwrap_or_else(|error| {
                if error.is_panic() {
                    tracing::error!(%error, "a disk operation of the store panicked");
                }
                Err(Error::Unavailable)
            }),
            Driver::Task => {
                let done = work();
                tokio::time::sleep(self.shared.disk.take_delay()).await;
                done
            }
        }
    }

    /// Writes a checkpoint, so that the snapshot that raft asks for next needs no disk: a full disk must not end raft.
    /// Gives the last entry in it.
    ///
    /// # Errors
    /// [`Error::DiskFull`], [`Error::Disk`]; the log is still needed.
    pub async fn prepare(&self) -> Result<Option<LogId>, Error> {
        let applied = self.persist().await?;
        Ok(self.prepared.lock().insert(applied).last)
    }

    async fn persist(&self) -> Result<Applied, Error> {
        let this = self.clone();
        self.blocking(move || this.write_checkpoint()).await
    }

    fn write_checkpoint(&self) -> Result<Applied, Error> {
        let mut files = self.files.lock();
        let (checkpoint, applied) = {
            let mut state = self.state.write();
            let applied = self.applied.lock().clone();
            (checkpoint(&mut state, &applied)?, applied)
        };
        self.unreadable().map_or(Ok(()), Err)?;
        let table = files.write(&checkpoint)?;
        self.state.write().wrote(&checkpoint, table);
        self.note_table_size(&files);
        self.note_persisted(checkpoint.head.applied);
        // Readers and writers get their turns in between.
        for written in checkpoint.written.chunks(RELEASED) {
            self.state.write().release(written);
        }
        Ok(applied)
    }

    /// See [`crate::persisted::StateFiles::shrink`]. Checkpoints wait for the copy, so it is cancelled if the log grows
    /// beyond `max_backlog` bytes, or if this future is dropped. The log's cache is released too.
    pub async fn shrink(&self, max_backlog: u64) -> Result<(), Error> {
        self.log.release_applied(self.last().map_or(0, |last| last.index));
        let this = self.clone();
        let awaited = Arc::new(());
        let caller = Arc::downgrade(&awaited);
        self.blocking(move || {
            let mut files = this.files.lock();
            let is_cancelled = || caller.strong_count() == 0 || this.shared.backlog.bytes() > max_backlog;
            let Some(copy) = files.shrink(&is_cancelled)? else { return Ok(()) };
            let original = this.state.write().replace_table(copy);
            // This removes its files, which must not happen under the lock of the state.
            drop(original);
            this.note_table_size(&files);
            Ok(())
        })
        .await
    }

    fn note_table_size(&self, files: &StateFiles) {
        self.shared.table_bytes.store(files.file_bytes(), Ordering::Relaxed);
    }

    fn note_persisted(&self, revision: Revision) {
        self.shared.persisted.send_modify(|state| state.upto = state.upto.max(revision.0));
    }

    /// The log goes on from there: it is dropped only up to a checkpoint.
    pub(super) fn last_checkpoint(&self) -> Result<Option<Snapshot<Types>>, Error> {
        let Some(view) = self.state.read().table().map(StateTable::view) else { return Ok(None) };
        let reader = StateReader::new(view)?;
        Ok(Some(snapshot(applied_of(&reader.head.consensus)?, SnapshotState::Kept(reader))))
    }

    pub(super) async fn install(&self, state: SnapshotState) -> Result<(), Error> {
        let (SnapshotState::Received(incoming), this) = (state, self.clone()) else { return Err(Error::Invalid) };
        let revision = self.blocking(move || this.replace_state(&incoming)).await?;
        self.revision.send_replace(revision);
        self.wakes.tell_all(revision);
        Ok(())
    }

    fn replace_state(&self, incoming: &IncomingState) -> Result<Revision, Error> {
        let (new, consensus) = StateReader::new(incoming.table().view())?.load()?;
        let (applied, revision) = (applied_of(&consensus)?, new.applied());
        self.check_level(applied.level).or_else(|_| level::check(applied.level, self.able))?;
        self.log.saw(applied.membership.membership());
        let mut files = self.files.lock();
        // No checkpoint of the old state may follow into the new table.
        files
            .install(incoming.table())
            .inspect_err(|error| drop(self.home.failed.send_replace(Some(error.clone()))))?;
        self.note_table_size(&files);
        self.note_persisted(revision);
        let mut state = self.state.write();
        self.pins.keep(&state, revision);
        self.log.digests.restart();
        note_digest(&self.log, &applied);
        *self.applied.lock() = applied;
        let old = std::mem::replace(&mut *state, new);
        self.witness.0.iter().for_each(|witness| witness.installed(revision.0));
        // Millions of records: not while others wait for the state.
        drop(state);
        drop(old);
        Ok(revision)
    }

    /// See [`crate::persisted::StateFiles::encrypt_again`].
    pub async fn encrypt_again(&self) -> Result<(), Error> {
        let files = self.files.clone();
        self.blocking(move || files.lock().encrypt_again()).await
    }

    /// Lets go of the table's files, once a checkpoint that is under way has ended.
    pub async fn close(&self) {
        let files = self.files.clone();
        let close = move || {
            files.lock().close();
            Ok(())
        };
        let _ = self.blocking(close).await;
    }
}

impl RaftSnapshotBuilder<Types> for StateMachine {
    async fn build_snapshot(&mut self) -> Result<Snapshot<Types>, StorageError> {
        let prepared = self.prepared.lock().take();
        let applied = match prepared {
            Some(applied) => applied,
            None => self.persist().await.map_err(|error| StorageIOError::write_snapshot(None, &error))?,
        };
        Ok(snapshot(applied, SnapshotState::Absent))
    }
}

/// What the table lacks of `state` and the consensus layer's part of it.
#[fault("lose-fences-in-snapshot", before made.head.consensus => made.head.fences.clear())]
#[fault("lose-tickets-in-snapshot", before made.head.consensus => made.head.done.clear())]
#[fault("lose-members-in-snapshot",
    rmp_serde::to_vec(applied) => rmp_serde::to_vec(&Applied { membership: Default::default(), ..applied.clone() }))]
pub(super) fn checkpoint(state: &mut Mvcc, applied: &Applied) -> Result<Checkpoint, Error> {
    let mut made = state.checkpoint();
    made.head.consensus = rmp_serde::to_vec(applied).map_err(|_| Error::Unavailable)?;
    Ok(made)
}

fn snapshot(applied: Applied, state: SnapshotState) -> Snapshot<Types> {
    let snapshot_id = format!("at-{}", applied.last.map_or(0, |last| last.index));
    let meta = SnapshotMeta { last_log_id: applied.last, last_membership: applied.membership, snapshot_id };
    Snapshot { meta, snapshot: Box::new(state) }
}
