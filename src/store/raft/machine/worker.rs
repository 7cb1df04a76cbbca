//! The state of a worker, which applies no entries: its copy, and who the replicas are.

use super::StateMachine;
use crate::mvcc::Image;
use crate::{Error, Replica};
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
        let page = self.state.read().list(&Scope::ALL, None, None, 0)?;
        let consensus = rmp_serde::to_vec(&*self.applied.lock()).map_err(|_| Error::Unavailable)?;
        let (applied, base) = (page.revision, page.records);
        let image = Image { applied, compacted: applied, base, consensus, ..Image::default() };
        Ok(self.persist(image).await?.1)
    }
}
