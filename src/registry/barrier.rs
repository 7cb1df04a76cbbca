//! Read barriers for writes: a response that no commit produced must reflect every acknowledged write.
//!
//! A write is evaluated against the local replica, which may lag. A commit verifies that evaluation through its
//! compare-and-swap. A no-op, a dry run and a rejection commit nothing, so they need a barrier instead.

use crate::errors::store_failure;
use crate::target::ResourceRef;
use shoal_fault::fault;
use shoal_kube::resource::Resource;
use shoal_kube::status::{Reason, Status};
use shoal_model::Revision;
use shoal_store::Store;

/// The result of evaluating a write against the local replica.
pub(crate) enum Evaluated<T> {
    /// A commit decided the result, or it is the result of a dry run.
    Decided(T),
    /// The object at this revision already is as requested. Nothing was committed.
    Unchanged(T, Revision),
}

impl<T> Evaluated<T> {
    fn into_inner(self) -> T {
        match self {
            Self::Decided(result) | Self::Unchanged(result, _) => result,
        }
    }
}

/// Runs `write` so that its result is linearizable. It runs a second time only if the first run committed nothing and
/// the barrier shows that it may have read stale state.
pub(crate) async fn linearized<T, F>(
    store: &Store,
    target: &ResourceRef<'_>,
    dry_run: bool,
    write: impl Fn() -> F,
) -> Result<T, Status>
where
    F: Future<Output = Result<Evaluated<T>, Status>>,
{
    if dry_run {
        wait(store, target.resource).await?;
        return write().await.map(Evaluated::into_inner);
    }
    let before = revisions(store, target.resource);
    match write().await {
        Ok(Evaluated::Unchanged(result, revision)) => {
            if is_newest(store, target, revision).await? {
                return Ok(result);
            }
        }
        Err(status) if depends_on_state(&status) => {
            wait(store, target.resource).await?;
            if revisions(store, target.resource) == before {
                return Err(status);
            }
        }
        result => return result.map(Evaluated::into_inner),
    }
    write().await.map(Evaluated::into_inner)
}

/// Whether `revision` is still the newest version of `target` after a read barrier.
#[fault("noop-without-barrier", return Ok(true))]
async fn is_newest(store: &Store, target: &ResourceRef<'_>, revision: Revision) -> Result<bool, Status> {
    wait(store, target.resource).await?;
    Ok(target.stored(store).is_some_and(|record| record.modified == revision))
}

/// Waits until the local replica has every acknowledged write. Unlike a read, it fails without a quorum.
pub(crate) async fn wait(store: &Store, resource: &Resource) -> Result<(), Status> {
    store.of(resource.storage()).barrier().await.map(drop).map_err(|error| store_failure(&error))
}

/// Admission reads the main store even if the resource has a side store.
fn revisions(store: &Store, resource: &Resource) -> (Revision, Revision) {
    (store.revision(), store.of(resource.storage()).revision())
}

/// Whether newer state could change a rejection. An error that leaves the outcome of a commit open is never retried.
fn depends_on_state(status: &Status) -> bool {
    match status.reason {
        // Only a commit, or a dry run after its barrier, finds that a name is taken.
        Reason::AlreadyExists | Reason::TooManyRequests => false,
        Reason::StorageReadError => true,
        _ => (400..500).contains(&status.code),
    }
}

#[cfg(test)]
mod tests;
