//! The resource metrics API, `metrics.k8s.io`. It joins the stored Nodes and Pods with the nodes' usage reports.
//!
//! The stored object provides the name and the labels, and a pod's usage comes only from the node that it is bound to.
//!
//! - `objects`: `NodeMetrics` and `PodMetrics`, their schemas and their table.

mod objects;

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::BoxFuture;
use http::Response;
use http::header::ACCEPT;
use serde_json::{Value, json};

use self::objects::MetricsKind;
use super::computed::ComputedGroup;
use super::offered::not_allowed;
use crate::codec::answer;
use crate::codec::negotiate::{self, Accepted, Shape};
use crate::codec::shapes::TableOptions;
use crate::collector::UsageCollector;
use crate::request::body::Body;
use crate::request::headers::header;
use crate::request::incoming::Incoming;
use crate::request::request_info::{RequestInfo, ResourceInfo};
use shoal_kube::catalog::Catalog;
use shoal_kube::json::set;
use shoal_kube::object::Object;
use shoal_kube::print;
use shoal_kube::status::{Reason, Status};
use shoal_model::CollectTree as _;
use shoal_model::selector::FieldSelector;
use shoal_registry::options::ListOptions;
use shoal_registry::query::Query;
use shoal_registry::{Registry, slow_calls};
use shoal_view::Stored;
use shoal_world::pool;

pub const GROUP: ComputedGroup =
    ComputedGroup { name: "metrics.k8s.io", versions: &["v1", "v1beta1"], resources: objects::resources };

/// Clients that poll share one request to each node for this long.
const MAX_REPORT_AGE: Duration = Duration::from_secs(1);
/// The number of nodes that a warning names.
const MAX_NAMED_NODES: usize = 10;
/// The approximate size of an object, which decides whether a response is built on the CPU pool.
const OBJECT_BYTES: usize = 512;

/// Serves an authorized request for a version of [`GROUP`].
pub fn serve<'a>(
    registry: &'a Registry,
    collector: &'a UsageCollector,
    info: RequestInfo,
    incoming: Incoming,
) -> BoxFuture<'a, Result<Response<Body>, Status>> {
    let is_read = incoming.is_read();
    let Incoming { query, headers, .. } = incoming;
    Box::pin(async move {
        let Some(version) = GROUP.version_of(&info) else { return Ok(answer::no_page()) };
        if !is_read || info.verb == "watch" {
            return Err(not_allowed());
        }
        let Some(request) = &info.resource else {
            return Ok(answer::response("application/json", GROUP.resource_list(version).to_string()));
        };
        let Some(kind) = MetricsKind::of(request) else { return Ok(answer::no_page()) };
        let accepted = negotiate::accepted(header(&headers, &ACCEPT), false)?;
        let options = TableOptions::read(&query, accepted)?;
        let stored = select(registry, kind, request, &query).await?;
        let nodes: BTreeSet<String> =
            stored.iter().filter_map(|one| kind.node_of(one)).map(str::to_owned).collect_tree();
        // A request that waits for a node releases its seat.
        let reports = slow_calls::track(collector.reports(&nodes, MAX_REPORT_AGE)).await;
        let silent: Vec<&str> = reports.iter().filter(|(_, one)| one.is_err()).map(|(node, _)| node.as_str()).collect();
        let warning = (!silent.is_empty()).then(|| no_metrics_from(&silent));
        let api_version = format!("{}/{version}", GROUP.name);
        let now = registry.world().clock.now();
        let build = async {
            let metrics = |object: &Object| {
                let report = reports.get(kind.node_of(object)?)?.as_ref().ok()?;
                kind.metrics(object, report, &api_version, now)
            };
            let items: Vec<Value> = stored.iter().filter_map(metrics).collect();
            if items.is_empty() && !request.name.is_empty() {
                let unavailable = |warning| Status::new(Reason::ServiceUnavailable, warning);
                return Err(warning.clone().map_or_else(|| not_found(kind, request), unavailable));
            }
            let list = request.name.is_empty().then(|| (format!("{}List", kind.name()), api_version.as_str()));
            answer::encoded(document(items, list, accepted, options).to_string().into(), accepted.encoding)
        };
        let mut response = pool::run(stored.len() * OBJECT_BYTES, build).await?;
        answer::warn(response.headers_mut(), warning.as_slice());
        Ok(response)
    })
}

/// The Nodes or Pods that a request names. Like metrics-server, it ignores pagination and resource versions.
async fn select(
    registry: &Registry,
    kind: MetricsKind,
    request: &ResourceInfo,
    query: &Query,
) -> Result<Vec<Object>, Status> {
    let mut options = ListOptions::default();
    if request.name.is_empty() {
        options.selection = ListOptions::from_query(query)?.selection;
    } else {
        // No stored name has a character that needs escaping in a selector.
        let by_name = FieldSelector::parse(&format!("metadata.name={}", request.name)).ok();
        let by_name = by_name.filter(|fields| fields.required("metadata.name") == Some(request.name.as_str()));
        options.selection.fields = by_name.ok_or_else(|| not_found(kind, request))?;
    }
    // Other fields would reveal a pod's spec to a user who may only read metrics.
    for term in &options.selection.fields.terms {
        if !["metadata.name", "metadata.namespace"].contains(&term.path.as_str()) {
            let known = r#"only "metadata.name", "metadata.namespace""#;
            return Err(Status::bad_request(format!("{:?} is not a known field selector: {known}", term.path)));
        }
    }
    let resource = Catalog::built_in().by_id(kind.stored()).ok_or_else(Status::no_such_path)?;
    let records = registry.list_stored(resource, &request.namespace, &options).await?.records;
    let decode = async { records.iter().map(Stored::object).collect() };
    Ok(pool::run(records.len() * OBJECT_BYTES, decode).await)
}

/// Gives `items` the shape that the client accepts. `list` is the kind and API version of a list; `None` for one object.
fn document(
    mut items: Vec<Value>,
    mut list: Option<(String, &str)>,
    accepted: Accepted,
    options: TableOptions,
) -> Value {
    match accepted.shape {
        Shape::Table => return objects::table(items, options),
        Shape::Metadata => {
            for item in &mut items {
                *item = print::partial(item);
                set(item, "apiVersion", options.api_version);
            }
            list = list.map(|_| ("PartialObjectMetadataList".to_owned(), options.api_version));
        }
        Shape::Object => {}
    }
    let Some((kind, api_version)) = list else { return items.pop().unwrap_or_default() };
    let mut list = json!({ "kind": kind, "apiVersion": api_version, "metadata": {} });
    set(&mut list, "items", items);
    list
}

/// The resource and the name are those in metrics-server's error.
fn not_found(kind: MetricsKind, request: &ResourceInfo) -> Status {
    let name = match kind {
        MetricsKind::Node => request.name.clone(),
        MetricsKind::Pod => format!("{}/{}", request.namespace, request.name),
    };
    Status::not_found(GROUP.name, &kind.name().to_lowercase(), &name)
}

fn no_metrics_from(nodes: &[&str]) -> String {
    let named = nodes.get(..MAX_NAMED_NODES).unwrap_or(nodes).join(", ");
    let more = nodes.len().saturating_sub(MAX_NAMED_NODES);
    let more = if more == 0 { String::new() } else { format!(" and {more} more") };
    format!("no metrics from nodes that are unreachable, failing or not yet upgraded: {named}{more}")
}
