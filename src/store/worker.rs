//! The store of a worker: no member of raft, and a copy of what a replica sends it. Reads and watches are those of any
//! store; the read index is asked of the leader as a learner asks it.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::watch;

use super::{Error, Record, Replica, Store};
use shoal_model::{ObjectKey, Revision};

/// What a worker has in place of a replica's number.
pub const WORKER: u64 = 0;

/// What brings a copy to a revision.
#[derive(Debug, Clone, Default)]
pub struct CopyUpdate {
    /// The copy is exact at this revision afterwards.
    pub revision: Revision,
    /// Whether `objects` are all there are, and not those that have changed.
    pub whole: bool,
    /// Their versions then; `None` for one that is gone, or no longer this worker's to see.
    pub objects: BTreeMap<ObjectKey, Option<Arc<Record>>>,
}

impl Store {
    /// Whether this node holds a copy of what it needs, and no replica.
    pub fn is_worker(&self) -> bool {
        self.inner.raft_id == WORKER
    }

    /// An object at a retained revision.
    ///
    /// # Errors
    /// [`Error::Compacted`], [`Error::Future`].
    pub fn get_at(&self, key: &ObjectKey, at: Revision) -> Result<Option<Arc<Record>>, Error> {
        self.inner.state.read().get_at(key, at)
    }

    /// Brings a worker's copy forward, at once for all readers.
    ///
    /// # Errors
    /// [`Error::Invalid`] on a replica, and where the update is older than the copy; nothing was changed.
    pub fn update_copy(&self, update: CopyUpdate) -> Result<(), Error> {
        let (before, now, whole) = (self.revision(), update.revision, update.whole);
        if !self.is_worker() || now < before {
            return Err(Error::Invalid);
        }
        self.inner.state.write().update(update);
        if now > before || whole {
            self.inner.applied.send_replace(now);
        }
        if whole {
            self.inner.wakes.tell_all(now);
        } else if now > before {
            self.inner.wakes.tell(&self.inner.state, before, now);
        }
        self.inner.caught_up.send_replace(true);
        Ok(())
    }

    /// Tells a worker who the replicas are: [`Store::members`] and [`Store::leader`] answer so from now on.
    pub fn set_replicas(&self, replicas: Vec<Replica>) {
        self.inner.consensus.machine().set_replicas(replicas);
    }

    /// The newest revision that somebody on this worker has waited for. A replica says nothing of revisions that change
    /// nothing here, unless it is asked.
    pub fn awaited(&self) -> watch::Receiver<Revision> {
        self.inner.awaited.subscribe()
    }

    /// Writes a worker's copy to its disk, for a start at which no replica answers. Gives its bytes.
    ///
    /// # Errors
    /// [`Error::DiskFull`], [`Error::Disk`]; the last one is still there.
    pub async fn persist_copy(&self) -> Result<u64, Error> {
        self.inner.consensus.machine().persist_copy().await
    }

    /// This store is of no use any more, as `by` says: see [`Store::removed`].
    pub fn give_up(&self, by: &str) {
        self.inner.contact.remove(by);
    }
}
