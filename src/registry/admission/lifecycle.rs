//! `NamespaceLifecycle`: nothing is created in a namespace that is missing or going; what the system needs stays.

use std::sync::Arc;

use async_trait::async_trait;
use serde_json::Value;

use super::{Admission, Attempt, Matcher, Operation};
use shoal_kube::resource::id;
use shoal_kube::status::{Cause, Status};
use shoal_model::ObjectKey;
use shoal_store::{Expect, Op, OpAction, Record, Store, level};

const IMMORTAL: [&str; 3] = ["default", "kube-system", "kube-public"];

/// See the module.
pub struct NamespaceLifecycle;

#[async_trait]
impl Admission for NamespaceLifecycle {
    fn name(&self) -> &'static str {
        "NamespaceLifecycle"
    }

    fn matcher(&self) -> Matcher {
        Matcher { operations: &[Operation::Create, Operation::Delete], resources: &[] }
    }

    async fn admit(&self, attempt: &Attempt<'_>, object: &mut Value) -> Result<(), Status> {
        match attempt.operation {
            Operation::Delete => keep_immortal(attempt, object),
            _ => namespace_of(attempt, object).map(drop),
        }
    }

    async fn validate(&self, attempt: &Attempt<'_>, object: &Value) -> Result<Vec<Op>, Status> {
        let home = if attempt.operation == Operation::Create { namespace_of(attempt, object)? } else { None };
        Ok(home.map(|namespace| stays(attempt.store, &namespace)).into_iter().collect())
    }
}

fn keep_immortal(attempt: &Attempt<'_>, object: &Value) -> Result<(), Status> {
    let name = object.pointer("/metadata/name").and_then(Value::as_str).unwrap_or_default();
    if attempt.resource.id == id::NAMESPACES && IMMORTAL.contains(&name) {
        return Err(Status::forbidden("", "namespaces", name, "this namespace may not be deleted"));
    }
    Ok(())
}

/// The namespace that a new object comes into; `None` for what is in none.
fn namespace_of(attempt: &Attempt<'_>, object: &Value) -> Result<Option<Arc<Record>>, Status> {
    if !attempt.resource.namespaced || attempt.subresource.is_some() {
        return Ok(None);
    }
    let key = ObjectKey::new(id::NAMESPACES, "", attempt.namespace);
    let namespace = attempt.store.get(&key).ok_or_else(|| Status::not_found("", "namespaces", attempt.namespace))?;
    if namespace.is_terminating() { Err(terminating(attempt, object)) } else { Ok(Some(namespace)) }
}

/// Lets a write be made only while the namespace is there to stay. Others may write to it as they like, once every replica can
/// judge that.
fn stays(store: &Store, namespace: &Record) -> Op {
    let judged = store.level() >= level::NOT_TERMINATING;
    let expect = if judged { Expect::NotTerminating } else { Expect::Revision(namespace.modified) };
    Op { key: namespace.key.clone(), expect, action: OpAction::Check }
}

fn terminating(attempt: &Attempt<'_>, object: &Value) -> Status {
    let name = object.pointer("/metadata/name").and_then(Value::as_str).unwrap_or_default();
    let (group, plural) = (attempt.resource.id.group, attempt.resource.id.plural);
    let why = format!("unable to create new content in namespace {} because it is being terminated", attempt.namespace);
    let mut status = Status::forbidden(group, plural, name, &why);
    status.causes.push(Cause {
        reason: "NamespaceTerminating",
        message: format!("namespace {} is being terminated", attempt.namespace),
        field: "metadata.namespace".into(),
    });
    status
}
