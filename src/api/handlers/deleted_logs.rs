//! `GET .../pods/NAME/log?deleted=`: the logs that nodes retain of deleted pods, authorized as `pods/log`.
//!
//! `deleted=list` returns the retained pods of that name in JSON, and `deleted=true` the log of the newest one. The
//! parameters `uid`, `node` and `labelSelector` narrow both.

use std::cmp::Reverse;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use http::Response;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};

use super::streams::StreamHold;
use crate::codec::answer;
use crate::collector::{PageLimits, read_page};
use crate::gateway::{LogOptions, NodeGateway};
use crate::request::body::{self, Body};
use crate::request::route::RequestTarget;
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_model::selector::LabelSelector;
use shoal_model::{ObjectKey, Scope, SharedSort as _};
use shoal_plan::pod::deleted_logs::{ALL_PODS, DeletedLogRead, DeletedLogRequest, DeletedPod, PAGE_PREFIX};
use shoal_registry::Registry;
use shoal_registry::query::Query;
use shoal_view::Stored as _;

const MAX_CONCURRENT_NODES: usize = 64;
const NODE_LIMITS: PageLimits = PageLimits { timeout: Duration::from_secs(3), max_bytes: 2 << 20 };
const SEARCH_TIMEOUT: Duration = Duration::from_secs(20);
/// A list has at most this many pods, the newest.
const MAX_LISTED: usize = 5_000;
/// Maximum length of each parameter that is passed on to the nodes.
const MAX_PARAMETER_BYTES: usize = 512;

/// The result of searching the nodes.
#[derive(Default)]
struct SearchResult {
    /// Each pod with its node, newest first.
    pods: Vec<(String, DeletedPod)>,
    unreachable: Vec<String>,
}

/// Whether a log request is about deleted pods.
pub fn is_requested(query: &Query) -> bool {
    query.get("deleted") == Some("list") || query.flag("deleted")
}

/// Lists the retained pods, or streams the log of one.
pub async fn serve(
    registry: &Registry,
    gateway: &dyn NodeGateway,
    hold: StreamHold,
    target: &RequestTarget,
    query: &Query,
    options: LogOptions,
) -> Result<Response<Body>, Status> {
    let mut request = parse_request(registry, target, query).await?;
    let nodes = nodes(registry, query.get("node"))?;
    if query.get("deleted") == Some("list") {
        let found = search(gateway, nodes, &request).await;
        return Ok(answer::typed("application/json", body::full(found.to_json().to_string())));
    }
    if request.name == ALL_PODS {
        return Err(Status::bad_request("the name of a pod is required; deleted=list lists the deleted pods"));
    }
    let found = search(gateway, nodes, &request).await;
    let Some((node, pod)) = found.pods.first() else { return Err(found.not_found(&request.name)) };
    request.uid.clone_from(&pod.uid);
    request.read = Some(DeletedLogRead {
        container: parameter(query, "container")?,
        previous: options.previous,
        timestamps: options.timestamps,
        tail_lines: options.tail_lines,
        since: options.since,
        limit_bytes: options.limit_bytes,
    });
    let lines = gateway.read(node, &page(&request)).await?;
    Ok(answer::typed("text/plain", body::stream(hold.attach(lines))))
}

async fn parse_request(
    registry: &Registry,
    target: &RequestTarget,
    query: &Query,
) -> Result<DeletedLogRequest, Status> {
    let label_selector = parameter(query, "labelSelector")?.unwrap_or_default();
    LabelSelector::parse(&label_selector).map_err(|error| Status::bad_request(error.to_string()))?;
    // An outdated replica could still have an earlier namespace of this name.
    let unavailable = |error: shoal_store::Error| Status::new(Reason::ServiceUnavailable, error.to_string());
    registry.store().barrier().await.map_err(unavailable)?;
    let namespace = registry.store().get(&ObjectKey::new(id::NAMESPACES, "", &target.namespace));
    let namespace = namespace.ok_or_else(|| Status::not_found("", "namespaces", &target.namespace))?;
    Ok(DeletedLogRequest {
        namespace_uid: namespace.object().uid().to_owned(),
        name: target.name.clone().unwrap_or_default(),
        uid: parameter(query, "uid")?.unwrap_or_default(),
        label_selector,
        read: None,
    })
}

fn parameter(query: &Query, name: &str) -> Result<Option<String>, Status> {
    match query.get(name).filter(|value| !value.is_empty()) {
        Some(value) if value.len() > MAX_PARAMETER_BYTES => {
            Err(Status::bad_request(format!("{name} may not be longer than {MAX_PARAMETER_BYTES} bytes")))
        }
        value => Ok(value.map(str::to_owned)),
    }
}

/// The names of all Nodes, or only `only` if it is one of them.
fn nodes(registry: &Registry, only: Option<&str>) -> Result<Vec<String>, Status> {
    let nodes = registry.store().list(&Scope::resource(id::NODES, None), None, None, 0);
    let nodes = nodes.map_err(|error| Status::internal(error.to_string()))?;
    let names = nodes.records.iter().map(|node| node.key.name.to_string());
    Ok(names.filter(|name| only.is_none_or(|only| only == name)).collect())
}

fn search<'a>(
    gateway: &'a dyn NodeGateway,
    nodes: Vec<String>,
    request: &DeletedLogRequest,
) -> BoxFuture<'a, SearchResult> {
    let page = page(request);
    Box::pin(async move {
        let (page, deadline) = (&page, Instant::now() + SEARCH_TIMEOUT);
        let list = |node: String| async move {
            let pods = timeout_at(deadline, list_node(gateway, &node, page)).await.ok().flatten();
            (node, pods)
        };
        let mut responses = futures::stream::iter(nodes).map(list).buffer_unordered(MAX_CONCURRENT_NODES);
        let mut found = SearchResult::default();
        while let Some((node, pods)) = responses.next().await {
            match pods {
                Some(pods) => found.pods.extend(pods.into_iter().map(|pod| (node.clone(), pod))),
                None => found.unreachable.push(node),
            }
            if found.pods.len() > 2 * MAX_LISTED {
                found.keep_newest();
            }
        }
        found.keep_newest();
        found.unreachable.sort();
        found
    })
}

/// The node's matching pods; `None` if it does not respond properly.
async fn list_node(gateway: &dyn NodeGateway, node: &str, page: &str) -> Option<Vec<DeletedPod>> {
    match read_page(gateway, node, page, NODE_LIMITS).await {
        Ok(json) => serde_json::from_slice(&json).ok(),
        // The node runs an earlier release, or simulates its containers.
        Err(status) if status.reason == Reason::NotFound => Some(Vec::new()),
        Err(_) => None,
    }
}

fn page(request: &DeletedLogRequest) -> String {
    format!("{PAGE_PREFIX}{}", json!(request))
}

impl SearchResult {
    fn keep_newest(&mut self) {
        self.pods.shared_sort_by_key(|(_, pod)| Reverse(pod.deleted_at));
        self.pods.truncate(MAX_LISTED);
    }

    fn to_json(&self) -> Value {
        let item = |(node, pod): &(String, DeletedPod)| {
            let containers: Vec<&String> = pod.attempts.keys().collect();
            json!({
                "name": pod.name, "uid": pod.uid, "node": node, "containers": containers,
                "deletionTimestamp": pod.deleted_at.rfc3339(), "bytes": pod.bytes,
            })
        };
        let items: Value = self.pods.iter().map(item).collect();
        json!({ "kind": "DeletedPodList", "items": items, "unreachableNodes": self.unreachable })
    }

    fn not_found(&self, pod: &str) -> Status {
        let message = format!("no logs of a deleted pod {pod:?} are retained");
        let nodes = match self.unreachable.as_slice() {
            [] => return Status::new(Reason::NotFound, message),
            [only] => only.clone(),
            [first, others @ ..] => format!("{first} and {} more", others.len()),
        };
        Status::new(Reason::ServiceUnavailable, format!("{message} on the reachable nodes; {nodes} did not respond"))
    }
}
