//! Adds the protecting finalizer to a ResourceClaim in the transaction in which the scheduler allocates it.
//!
//! kube-scheduler needs a separate write for the finalizer. With one write, the allocation can be conditional on the
//! revision that the scheduler read, and an interruption leaves no intermediate state.

use serde_json::Value;

use super::guard::{CommitGuard, PendingCommit};
use super::request::Operation;
use shoal_kube::json::{at, list};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_plan::dra::FINALIZER;
use shoal_plan::write;

/// The commit guard. Clients that allocate claims add the finalizer themselves, as in Kubernetes.
pub struct AllocationFinalizer;

impl CommitGuard for AllocationFinalizer {
    fn matches(&self, commit: &PendingCommit<'_>) -> bool {
        commit.operation == Operation::Update
            && commit.resource.storage() == id::RESOURCE_CLAIMS
            && commit.identity.is_controller()
    }

    fn prepare(&self, commit: &PendingCommit<'_>, claim: &mut Value) -> Result<(), Status> {
        let is_allocated = |claim: &Value| !at(claim, "/status/allocation").is_null();
        let finalizers = list(claim, "/metadata/finalizers");
        if is_allocated(claim)
            && !commit.old.is_some_and(is_allocated)
            && !finalizers.iter().any(|one| one == FINALIZER)
        {
            let all: Vec<Value> = finalizers.iter().cloned().chain([FINALIZER.into()]).collect();
            write::set_at(claim, &["metadata", "finalizers"], all);
        }
        Ok(())
    }
}
