//! The state of a store that is not open, for [`crate::recovery`].

use super::snapshots::checkpoint;
use super::{Applied, Entry, applied_of, apply_one};
use crate::Error;
use crate::lineage::Lineage;
use crate::mvcc::{Checkpoint, Mvcc};
use crate::persisted::StateFiles;
use crate::raft::log_store::lineage_of;
use crate::raft::{LogId, Peer, revision_of};

/// The state of a store that is not open: what its table has, and the entries behind it.
pub struct Replay {
    state: Mvcc,
    applied: Applied,
}

impl Replay {
    /// Starts with the last checkpoint.
    ///
    /// # Errors
    /// [`Error::Damaged`] where that cannot be read.
    pub fn new(files: &StateFiles) -> Result<Self, Error> {
        let (state, consensus) = files.load()?;
        Ok(Self { state, applied: applied_of(&consensus)? })
    }

    /// The last entry so far.
    pub fn last(&self) -> Option<LogId> {
        self.applied.last
    }

    /// The last membership so far.
    pub fn members(&self) -> &openraft::Membership<u64, Peer> {
        self.applied.membership.membership()
    }

    /// The cluster, as that says.
    pub fn lineage(&self) -> Lineage {
        lineage_of(self.members())
    }

    /// Applies the next entry.
    pub fn apply(&mut self, entry: &Entry) {
        let _ = apply_one(&mut self.state, &mut self.applied, entry);
    }

    /// The same state as of entry `at`, which nothing has come before as far as anybody can ask.
    ///
    /// # Errors
    /// [`Error::Unavailable`] where it cannot be encoded.
    pub fn jump(mut self, at: LogId) -> Result<Checkpoint, Error> {
        self.state.jump(revision_of(&at));
        self.applied.last = Some(at);
        checkpoint(&mut self.state, &self.applied)
    }
}
