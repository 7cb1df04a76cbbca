//! Planned commands as requests: those of nodes are authorized like anybody's.

use super::{Named, RequestAttributes};
use crate::identity::Identity;
use shoal_kube::catalog::Catalog;
use shoal_kube::resource::{Resource, id};
use shoal_kube::status::Status;
use shoal_model::{ObjectKey, ResourceId};
use shoal_plan::Command;

/// What `command` asks to do.
///
/// # Errors
/// Where it names a resource that there is not.
pub fn action_of<'a>(identity: &'a Identity, command: &'a Command) -> Result<RequestAttributes<'a>, Status> {
    let of_key = |verb, key: &'a ObjectKey, subresource| {
        let row = Catalog::built_in().of_key(key).ok_or_else(|| unknown(&key.resource))?;
        Ok(action(identity, verb, Named::of(row, subresource, &key.namespace, &key.name)))
    };
    match command {
        Command::Create { resource, namespace, .. } => {
            Ok(action(identity, "create", Named::of(row(*resource)?, "", namespace, "")))
        }
        Command::Update { key, subresource, .. } => of_key("update", key, subresource.unwrap_or_default()),
        Command::Patch { key, subresource, .. } | Command::Apply { key, subresource, .. } => {
            of_key("patch", key, subresource.unwrap_or_default())
        }
        Command::Bind { key, .. } => of_key("create", key, "binding"),
        Command::Delete { key, .. } => of_key("delete", key, ""),
        Command::Event { regarding, .. } => {
            Ok(action(identity, "create", Named::of(row(id::EVENTS)?, "", &regarding.key.namespace, "")))
        }
    }
}

fn action<'a>(identity: &'a Identity, verb: &'static str, object: Named<'a>) -> RequestAttributes<'a> {
    RequestAttributes { identity, verb, path: "", object: Some(object) }
}

fn row(resource: ResourceId) -> Result<&'static Resource, Status> {
    Catalog::built_in().by_id(resource).map(|row| &**row).ok_or_else(|| unknown(resource.plural))
}

fn unknown(what: &str) -> Status {
    Status::internal(format!("no such resource: {what}"))
}
