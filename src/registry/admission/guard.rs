//! The interface of a commit guard.

use serde_json::Value;

use super::request::Operation;
use crate::identity::Identity;
use shoal_kube::resource::Resource;
use shoal_kube::status::Status;
use shoal_store::{Op, Store};
use shoal_world::entropy::Entropy;

/// A write to the store that is about to be committed.
#[derive(Clone, Copy)]
pub struct PendingCommit<'a> {
    /// The user whose request causes the write.
    pub identity: &'a Identity,
    /// The effect on the store. The removal of the last finalizer is a [`Operation::Delete`].
    pub operation: Operation,
    /// The resource in its stored version.
    pub resource: &'a Resource,
    /// Empty for cluster-scoped objects.
    pub namespace: &'a str,
    /// The object's final name.
    pub name: &'a str,
    /// The stored object that is replaced or removed.
    pub old: Option<&'a Value>,
    /// The local replica.
    pub store: &'a Store,
    /// The source of random addresses, ports and uids.
    pub entropy: &'a dyn Entropy,
}

impl PendingCommit<'_> {
    /// A 403 response for the object.
    pub fn forbidden(&self, reason: &str) -> Status {
        Status::forbidden(self.resource.id.group, self.resource.id.plural, self.name, reason)
    }
}

/// Maintains an invariant of the stored objects, through whichever request or subresource they are written.
pub trait CommitGuard: Send + Sync + 'static {
    /// Whether the guard is called for `commit`. Runs for every write, so it must be cheap.
    fn matches(&self, commit: &PendingCommit<'_>) -> bool;

    /// Sets the fields that the guard owns in a created or updated object, after the strategy and before validation.
    ///
    /// # Errors
    /// If the guard rejects the write.
    fn prepare(&self, _commit: &PendingCommit<'_>, _object: &mut Value) -> Result<(), Status> {
        Ok(())
    }

    /// Checks the final object, and returns operations for the same transaction. For a delete, only `commit.old` is set.
    ///
    /// # Errors
    /// If the guard rejects the write.
    fn check(&self, _commit: &PendingCommit<'_>, _object: &Value) -> Result<Vec<Op>, Status> {
        Ok(Vec::new())
    }
}
