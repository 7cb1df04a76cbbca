//! Read barriers for writes: a response that no commit produced must reflect every acknowledged write.
//!
//! A write is evaluated against the local replica, which may lag. A commit verifies that evaluation through its
//! compare-and-swap. A no-op, a dry run and a rejection commit nothing, so they need a barrier instead.

use crate::caller::Caller;
use crate::errors::store_failure;
use crate::target::ResourceRef;
use shoal_fault::fault;
use shoal_kube::resource::{Resource, id};
use shoal_kube::status::{Reason, Status};
use shoal_model::{ObjectKey, Revision, Scope};
use shoal_store::{Store, Watch};

/// Maximum number of batches of changes that are searched for the inputs of a rejection.
const MAX_SEARCHED_BATCHES: usize = 256;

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
    caller: &Caller,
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
            // Unrelated writes commit during almost every webhook call. They are no reason to call the webhook again.
            let is_current = revisions(store, target.resource) == before
                || (caller.webhook_calls.has_called() && !have_inputs_changed(store, target, before));
            if is_current {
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

/// Whether the target, or an object that admission reads for it, has changed since the revisions `before`.
fn have_inputs_changed(store: &Store, target: &ResourceRef<'_>, before: (Revision, Revision)) -> bool {
    let key = target.key();
    let own_store = store.of(target.resource.storage());
    let own = Scope {
        resource: Some(key.resource.clone()),
        namespace: Some(key.namespace.clone()),
        name: Some(key.name.clone()),
    };
    has_change(own_store.watch(own, before.1).ok(), &|_| true)
        || has_change(store.watch(Scope::ALL, before.0).ok(), &|changed| is_admission_input(changed, &key))
}

/// If the history is compacted or too long to search, it may have such a change.
fn has_change(watch: Option<Watch>, is_relevant: &dyn Fn(&ObjectKey) -> bool) -> bool {
    let Some(mut watch) = watch else { return true };
    for _ in 0..MAX_SEARCHED_BATCHES {
        match watch.poll() {
            Ok(None) => return false,
            Ok(Some(batch)) if !batch.changes.iter().any(|change| is_relevant(&change.record.key)) => {}
            _ => return true,
        }
    }
    true
}

fn is_admission_input(changed: &ObjectKey, target: &ObjectKey) -> bool {
    let is_near = changed.namespace.is_empty() || changed.namespace == target.namespace;
    match changed.group_plural() {
        ("", "namespaces") => changed.name == target.namespace,
        ("", "resourcequotas" | "limitranges" | "serviceaccounts")
        | ("admissionregistration.k8s.io" | "apiextensions.k8s.io" | "rbac.authorization.k8s.io", _) => is_near,
        // The cluster settings and the admission bypass.
        ("", "configmaps") => &*changed.namespace == "kube-system" && changed.name.starts_with("shoal-"),
        // The allocated addresses and ports.
        ("", "services") => target.is(id::SERVICES),
        (_, plural) => matches!(plural, "ingressclasses" | "priorityclasses" | "runtimeclasses" | "storageclasses"),
    }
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
