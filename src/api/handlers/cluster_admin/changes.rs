//! `GET /shoal/v1/explain/changes`: the change logs of all replicas, merged, for a user who may read the objects.

use std::cmp::Reverse;

use async_trait::async_trait;
use http::{Method, Response};
use serde_json::json;
use tokio::sync::Semaphore;

use crate::codec::answer;
use crate::filters::user_shares::UserShares;
use crate::request::body::Body;
use crate::request::incoming::Incoming;
use shoal_kube::catalog::Catalog;
use shoal_kube::resource::{Resource, id};
use shoal_kube::status::{Reason, Status};
use shoal_model::{ObjectKey, Revision, SharedSort as _};
use shoal_registry::authz::{Authorizer, Named, RequestAttributes};
use shoal_registry::change_log::{ChangeQuery, ChangeReport, ObjectChange, RECORDED_RESOURCES};
use shoal_registry::identity::Identity;
use shoal_registry::query::Query;
use shoal_registry::{Registry, slow_calls};

/// The path. Every authenticated user reaches it.
pub(super) const PATH: &str = "/shoal/v1/explain/changes";
/// `kubectl --request-timeout` adds `timeout` to every request.
const PARAMETERS: [&str; 5] = ["resource", "namespace", "name", "namePrefix", "timeout"];
/// Maximum length of a parameter: that of an object's name.
const MAX_PARAMETER_BYTES: usize = 253;
/// Queries to the other replicas that run at a time. Each replica responds to one with up to 128 KiB.
const MAX_FAN_OUTS: usize = 8;
/// Queries that run or wait. A fan-out ends within a second, so this also limits the wait.
const MAX_QUERIES: usize = 64;

/// The change logs of the other nodes.
#[async_trait]
pub trait PeerChangeLogs: Send + Sync {
    /// Queries every other replica. The report of a node is `None` if it does not respond or runs an earlier release.
    async fn query(&self, query: &ChangeQuery) -> Vec<(String, Option<ChangeReport>)>;
}

/// Limits the load that one node's queries put on the mesh.
pub(crate) struct FanOutLimit {
    queries: UserShares,
    running: Semaphore,
}

impl Default for FanOutLimit {
    fn default() -> Self {
        Self { queries: UserShares::new(MAX_QUERIES), running: Semaphore::new(MAX_FAN_OUTS) }
    }
}

impl FanOutLimit {
    /// Runs `fan_out` when it is its turn. Returns 429 if `user` has too many queries.
    async fn run<T>(&self, user: &Identity, fan_out: impl Future<Output = T>) -> Result<T, Status> {
        let _share = self.queries.take(user, 1)?;
        // The semaphore is never closed.
        let _permit = self.running.acquire().await;
        Ok(fan_out.await)
    }
}

pub(super) async fn serve(
    registry: &Registry,
    authorizer: &dyn Authorizer,
    peers: Option<&dyn PeerChangeLogs>,
    limit: &FanOutLimit,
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
        Some(peers) => slow_calls::track(limit.run(&incoming.caller.identity, peers.query(&query))).await?,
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
    items.shared_sort_by_key(|change| Reverse(change.revision));
    // A replica applies a purge only after a moment, or never if it runs an earlier release.
    let purged = registry.purge_marks(Revision(0));
    items.retain(|change| !purged.covers(&query.key, change));
    // As in the undo history, earlier objects of a name need `list`.
    let created = registry.store().get(&query.key).map_or(0, |record| record.created.0);
    let newest_uid = items.first().map(|change| change.uid.clone());
    let is_current = |change: &ObjectChange| change.revision >= created && Some(&change.uid) == newest_uid.as_ref();
    if verb == "get" && !items.iter().all(is_current) {
        let object = Some(Named::of(resource, "", &query.key.namespace, ""));
        let list = RequestAttributes { identity: &incoming.caller.identity, verb: "list", path: "", object };
        if webhook.decide(authorizer.decide(&list), &list, resource.version).await.enforce(&list).is_err() {
            items.retain(is_current);
        }
    }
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::future::join_all;
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn change_log_fan_outs_take_turns_and_leave_capacity_for_other_users() {
        let limit = FanOutLimit::default();
        let jane = Identity::new("jane", &[]);
        let john = Identity::new("john", &[]);
        let start = Instant::now();
        let fan_out = || async move {
            let second = start.elapsed().as_secs();
            sleep(Duration::from_secs(1)).await;
            second
        };
        let of_jane = join_all((0..MAX_QUERIES).map(|_| limit.run(&jane, fan_out())));
        let of_john = async {
            sleep(Duration::from_millis(500)).await;
            limit.run(&john, fan_out()).await
        };
        let (of_jane, of_john) = tokio::join!(of_jane, of_john);
        let started_at_once = of_jane.iter().filter(|result| matches!(result, Ok(0))).count();
        let rejected = of_jane.iter().filter(|result| matches!(result, Err(status) if status.code == 429)).count();
        assert_eq!((started_at_once, rejected), (MAX_FAN_OUTS, MAX_QUERIES / 2));
        assert!(of_john.is_ok());
    }
}
