//! The node's state of dynamic resource allocation, and its dependencies.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::agent::parts::{NodeSettings, Quorum};
use crate::executor::Executor;
use shoal_plan::dra::prepared::{ClaimRecord, PreparedClaims};
use shoal_runtime::Error;
use shoal_runtime::dra::{ClaimCheckpoint, DraDrivers};
use shoal_runtime::volume::NamedLocks;
use shoal_view::Objects;

/// The drivers of a node and the claims that they have prepared.
#[derive(Default)]
pub struct NodeClaims {
    pub(super) drivers: DraDrivers,
    /// Loaded from the checkpoint at its first use.
    pub(super) prepared: OnceCell<Mutex<PreparedClaims>>,
    /// By the uid of the claim. A record changes only under its lock.
    pub(super) locks: NamedLocks,
}

/// The dependencies of claim operations and of driver registration.
#[derive(Clone)]
pub struct DraServices {
    pub node: Arc<NodeSettings>,
    pub objects: Arc<dyn Objects>,
    pub executor: Arc<dyn Executor>,
    pub quorum: Arc<dyn Quorum>,
    pub claims: Arc<NodeClaims>,
    /// `None` on a simulated node, where no driver can register.
    pub checkpoint: Option<ClaimCheckpoint>,
}

impl DraServices {
    pub(super) async fn prepared(&self) -> Result<&Mutex<PreparedClaims>, Error> {
        let load = || async {
            let mut prepared = PreparedClaims::default();
            if let Some(checkpoint) = &self.checkpoint {
                checkpoint.records().await?.into_iter().for_each(|record| prepared.put(record));
            }
            Ok::<_, Error>(Mutex::new(prepared))
        };
        self.claims.prepared.get_or_try_init(load).await
    }

    /// Writes a record to the checkpoint, and then to memory.
    pub(super) async fn store(&self, record: &ClaimRecord) -> Result<(), Error> {
        if let Some(checkpoint) = &self.checkpoint {
            checkpoint.save(record).await?;
        }
        self.prepared().await?.lock().put(record.clone());
        Ok(())
    }
}
