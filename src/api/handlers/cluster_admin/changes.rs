//! `GET /shoal/v1/explain/changes`: the change logs of all replicas, merged, for a user who may read the objects.

use std::cmp::Reverse;

use async_trait::async_trait;
use http::{Method, Response};
use serde_json::json;

use crate::codec::answer;
use crate::request::body::Body;
use crate::request::incoming::Incoming;
use shoal_kube::catalog::Catalog;
use shoal_kube::resource::{Resource, id};
use shoal_kube::status::{Reason, Status};
use shoal_model::ObjectKey;
use shoal_registry::authz::{Authorizer, Named, RequestAttributes};
use shoal_registry::change_log::{ChangeQuery, ChangeReport, RECORDED_RESOURCES};
use shoal_registry::query::Query;
use shoal_registry::{Registry, slow_calls};

/// The path. Every authenticated user reaches it.
pub(super) const PATH: &str = "/shoal/v1/explain/changes";
/// `kubectl --request-timeout` adds `timeout` to every request.
const PARAMETERS: [&str; 5] = ["resource", "namespace", "name", "namePrefix", "timeout"];
/// Maximum length of a parameter: that of an object's name.
const MAX_PARAMETER_BYTES: usize = 253;

/// The change logs of the other nodes.
#[async_trait]
pub trait PeerChangeLogs: Send + Sync {
    /// Queries every other replica. The report of a node is `None` if it does not respond or runs an earlier release.
    async fn query(&self, query: &ChangeQuery) -> Vec<(String, Option<ChangeReport>)>;
}

pub(super) async fn serve(
    registry: &Registry,
    authorizer: &dyn Authorizer,
    peers: Option<&dyn PeerChangeLogs>,
    incoming: Incoming,
) -> Result<Response<Body>, Status> {
    if incoming.method != Method::GET {
        return Err(Status::new(Reason::MethodNotAllowed, "this path only accepts GET"));
    }
    let (resource, mut query) = parse(&incoming.query)?;
    let verb = if query.key.name.is_empty() { "list" } else { "get" };
    let object = Some(Named::of(resource, "", &query.key.namespace, &query.key.name));
    let action = RequestAttributes { identity: &incoming.caller.identity, verb, path: "", object };
    let webhook = registry.authorization_webhook();
    webhook.decide(authorizer.decide(&action), &action, resource.version).await.enforce(&action)?;

    if resource.namespaced {
        // An earlier namespace of this name may have belonged to other users.
        let namespace = registry.store().get(&ObjectKey::new(id::NAMESPACES, "", &query.key.namespace));
        query.first_revision = namespace.map_or(u64::MAX, |namespace| namespace.created.0);
    }
    let reports = match peers {
        // A request that waits for a node releases its seat.
        Some(peers) => slow_calls::track(peers.query(&query)).await,
        None => Vec::new(),
    };
    let ChangeReport { mut items, mut since } = registry.change_log().report(&query);
    let mut unavailable = Vec::new();
    for (node, report) in reports {
        match report {
            Some(report) => {
                items.extend(report.items);
                since = since.max(report.since);
            }
            None => unavailable.push(node),
        }
    }
    items.sort_by_key(|change| Reverse(change.revision));
    let document = json!({ "items": items, "since": since, "unavailableNodes": unavailable });
    Ok(answer::response("application/json", document.to_string()))
}

fn parse(query: &Query) -> Result<(&'static Resource, ChangeQuery), Status> {
    if let Some(name) = query.names().find(|name| !PARAMETERS.contains(name)) {
        return Err(Status::bad_request(format!("unknown query parameter {name:?}")));
    }
    let values = PARAMETERS.map(|name| query.get(name).unwrap_or_default());
    if values.iter().any(|value| value.len() > MAX_PARAMETER_BYTES) {
        return Err(Status::bad_request(format!("a query parameter must have at most {MAX_PARAMETER_BYTES} bytes")));
    }
    let [resource, namespace, name, name_prefix, _] = values;
    let recorded = RECORDED_RESOURCES.into_iter().find(|recorded| recorded.to_string() == resource);
    let Some(resource) = recorded.and_then(|recorded| Catalog::built_in().by_id(recorded)) else {
        let names = RECORDED_RESOURCES.map(|recorded| recorded.to_string()).join(", ");
        return Err(Status::bad_request(format!("resource must be one of {names}")));
    };
    if resource.namespaced == namespace.is_empty() {
        let rule = if resource.namespaced { "require a" } else { "have no" };
        return Err(Status::bad_request(format!("{} {rule} namespace", resource.id)));
    }
    if !name.is_empty() && !name_prefix.is_empty() {
        return Err(Status::bad_request("name and namePrefix cannot be combined"));
    }
    let key = ObjectKey::new(resource.id, namespace, name);
    Ok((&**resource, ChangeQuery { key, name_prefix: name_prefix.to_owned(), first_revision: 0 }))
}
