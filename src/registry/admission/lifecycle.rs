//! `NamespaceLifecycle`: rejects creates in a missing or terminating namespace, and the deletion of the system namespaces.

use std::sync::Arc;

use async_trait::async_trait;
use serde_json::Value;

use super::guard::{CommitGuard, PendingCommit};
use super::plugin::{Admission, Reinvocation};
use super::request::{AdmissionRequest, Operation};
use shoal_kube::resource::id;
use shoal_kube::status::{Cause, Status};
use shoal_model::ObjectKey;
use shoal_store::{Expect, Op, OpAction, Record, Store, level};

const IMMORTAL: [&str; 3] = ["default", "kube-system", "kube-public"];

/// As a plugin, it rejects a request before other plugins report a less helpful error. As a guard, it makes the transaction
/// verify the namespace.
pub struct NamespaceLifecycle;

#[async_trait]
impl Admission for NamespaceLifecycle {
    fn name(&self) -> &'static str {
        "NamespaceLifecycle"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        match request.operation {
            Operation::Delete => request.resource.id == id::NAMESPACES,
            // Subresources, Bindings and reviews add no object to the namespace.
            Operation::Create => {
                let is_stored =
                    request.subresource.is_none() && request.resource.id != id::BINDINGS && !request.is_review();
                request.resource.namespaced && is_stored
            }
            Operation::Update | Operation::Connect => false,
        }
    }

    async fn mutate(
        &self,
        request: &AdmissionRequest<'_>,
        object: &mut Value,
        _: &mut Reinvocation,
    ) -> Result<(), Status> {
        if request.operation == Operation::Create {
            return active_namespace(request.store, request.namespace, |reason| request.forbidden(object, reason))
                .map(drop);
        }
        if IMMORTAL.contains(&request.name) {
            return Err(request.forbidden(object, "this namespace may not be deleted"));
        }
        Ok(())
    }
}

impl CommitGuard for NamespaceLifecycle {
    fn matches(&self, commit: &PendingCommit<'_>) -> bool {
        commit.operation == Operation::Create && commit.resource.namespaced
    }

    fn check(&self, commit: &PendingCommit<'_>, _: &Value) -> Result<Vec<Op>, Status> {
        let namespace = active_namespace(commit.store, commit.namespace, |reason| commit.forbidden(reason))?;
        // Older replicas can only compare revisions, so any concurrent update of the namespace conflicts.
        let is_supported = commit.store.level() >= level::NOT_TERMINATING;
        let expect = if is_supported { Expect::NotTerminating } else { Expect::Revision(namespace.modified) };
        Ok(vec![Op { key: namespace.key.clone(), expect, action: OpAction::Check }])
    }
}

/// Returns the namespace if it exists and is not terminating.
fn active_namespace(store: &Store, name: &str, forbidden: impl FnOnce(&str) -> Status) -> Result<Arc<Record>, Status> {
    let namespace = store.get(&ObjectKey::new(id::NAMESPACES, "", name));
    let namespace = namespace.ok_or_else(|| Status::not_found("", "namespaces", name))?;
    if !namespace.is_terminating() {
        return Ok(namespace);
    }
    let mut status =
        forbidden(&format!("unable to create new content in namespace {name} because it is being terminated"));
    status.causes.push(Cause {
        reason: "NamespaceTerminating",
        message: format!("namespace {name} is being terminated"),
        field: "metadata.namespace".into(),
    });
    Err(status)
}
