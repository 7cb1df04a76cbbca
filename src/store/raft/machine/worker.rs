//! The state of a worker, which applies no entries: its copy, and who the replicas are.

use super::StateMachine;
use crate::mvcc::StateHead;
use crate::{Change, Error, Replica};
use shoal_model::Scope;

impl StateMachine {
    /// The replicas as the worker last heard of them.
    pub fn replicas(&self) -> Vec<Replica> {
        self.applied.lock().replicas.clone()
    }

    /// Replaces them.
    pub fn set_replicas(&self, replicas: Vec<Replica>) {
        self.applied.lock().replicas = replicas;
    }

    /// See [`crate::Store::persist_copy`]. Without history: what has left the worker's scope leaves its disk.
    pub async fn persist_copy(&self) -> Result<u64, Error> {
        let this = self.clone();
        self.blocking(move || {
            // First, so that an older copy never follows a newer one.
            let files = this.files.lock();
            let page = this.state.read().select(&Scope::ALL, None, None, 0)?.read()?;
            let consensus = rmp_serde::to_vec(&*this.applied.lock()).map_err(|_| Error::Unavailable)?;
            let head =
                StateHead { applied: page.revision, compacted: page.revision, consensus, ..StateHead::default() };
            files.write_copy(&head, page.records.into_iter().map(Change::existing))
        })
        .await
    }
}
