//! The read-only API `history.shoal.dev/v1`. Its objects are computed from the nodes' answers and stored nowhere.
//!
//! - `resources`: the resources, their metrics and their API documents.
//! - `collect`: sends a query to all nodes.
//! - `objects`, `recommendations`: the objects and their table rows.

pub mod collect;
mod objects;
mod recommendations;
pub mod resources;
#[cfg(test)]
mod tests;

use futures::future::BoxFuture;
use http::header::ACCEPT;
use http::{HeaderMap, Response};
use serde_json::{Value, json};

use self::collect::HistorySource;
use self::resources::{API_VERSION, DISCOVERY, GROUP, HistoryResource, RESOURCES, VERSION};
use super::offered::not_allowed;
use crate::codec::answer;
use crate::codec::negotiate::{self, Shape};
use crate::gateway::NodeGateway;
use crate::request::body::Body;
use crate::request::headers::header;
use crate::request::request_info::{RequestInfo, ResourceInfo};
use shoal_kube::json::{at, set, text};
use shoal_kube::status::{Reason, Status};
use shoal_plan::history::query::{HistoryDetail, HistoryQuery};
use shoal_plan::history::{KEPT_HOURS, SLOTS_PER_HOUR};
use shoal_registry::query::Query;
use shoal_registry::{Registry, slow_calls};
use shoal_world::pool;

const JSON: &str = "application/json";
/// The number of nodes that a message names.
const MAX_NAMED_NODES: usize = 10;

/// Whether the request is for this API.
pub fn is_history(info: &RequestInfo) -> bool {
    DISCOVERY.version_of(info).is_some()
}

/// Serves an authorized request.
pub fn serve<'a>(
    registry: &'a Registry,
    gateway: &'a dyn NodeGateway,
    info: RequestInfo,
    query: Query,
    headers: HeaderMap,
) -> BoxFuture<'a, Result<Response<Body>, Status>> {
    Box::pin(async move {
        if !["get", "list"].contains(&info.verb) {
            return Err(not_allowed());
        }
        let Some(request) = &info.resource else {
            return Ok(answer::response(JSON, DISCOVERY.resource_list(VERSION).to_string()));
        };
        let resource = RESOURCES.iter().find(|resource| resource.serves(request)).ok_or_else(Status::no_such_path)?;
        let is_table = negotiate::accepted(header(&headers, &ACCEPT), false)?.shape == Shape::Table;
        let source = HistorySource { registry, gateway };
        let mut selection = selection(resource, request, &query)?;
        selection.not_before = source.first_slot(&selection.namespace);
        let read = pool::offload(async {
            match selection.detail {
                HistoryDetail::Demand => recommendations::read(&source, resource, &selection).await,
                _ => objects::read(&source, resource, &selection).await,
            }
        });
        // A request that waits for a node releases its seat.
        let (items, silent) = slow_calls::track(read).await?;
        let warning = (!silent.is_empty()).then(|| incomplete(&silent));
        if items.is_empty() && !request.name.is_empty() {
            let missing = || Status::not_found(GROUP, resource.plural, &request.name);
            return Err(warning.map_or_else(missing, |warning| Status::new(Reason::ServiceUnavailable, warning)));
        }
        let body = if is_table { table(resource, &items) } else { document(resource, request, items, silent) };
        let mut response = answer::response(JSON, pool::offload(async { body.to_string() }).await);
        answer::warn(response.headers_mut(), warning.as_slice());
        Ok(response)
    })
}

fn selection(resource: &HistoryResource, request: &ResourceInfo, query: &Query) -> Result<HistoryQuery, Status> {
    // RBAC may have allowed the request only for the name or the namespace in its field selector.
    let namespace = request.effective_namespace();
    let name = request.effective_name();
    let is_obeyed = request.fields.terms.iter().all(|term| {
        let field = (term.path.as_str(), term.value.as_str());
        term.equal
            && !term.value.is_empty()
            && [("metadata.name", name), ("metadata.namespace", namespace)].contains(&field)
    });
    if !is_obeyed || query.get("labelSelector").is_some() {
        return Err(Status::bad_request(format!("{} can be selected only by name and namespace", resource.plural)));
    }
    let demand = HistoryQuery::demand(namespace, name);
    let Some(kind) = resource.series else { return Ok(demand) };
    let slots = query.get("range").map_or(Some(SLOTS_PER_HOUR), range_slots);
    let slots = slots.ok_or_else(|| Status::bad_request("invalid range: must be from 1m to 7d, in m, h or d"))?;
    let detail = if request.name.is_empty() { HistoryDetail::Summary } else { HistoryDetail::Points };
    Ok(HistoryQuery { kind, slots, detail, ..demand })
}

fn range_slots(text: &str) -> Option<u32> {
    let units = [('m', SLOTS_PER_HOUR / 60), ('h', SLOTS_PER_HOUR), ('d', 24 * SLOTS_PER_HOUR)];
    let slots =
        units.into_iter().find_map(|(unit, slots)| text.strip_suffix(unit)?.parse::<u32>().ok()?.checked_mul(slots));
    slots.filter(|slots| (1..=KEPT_HOURS * SLOTS_PER_HOUR).contains(slots))
}

fn document(resource: &HistoryResource, request: &ResourceInfo, mut items: Vec<Value>, silent: Vec<String>) -> Value {
    let mut document = if request.name.is_empty() {
        let mut list = json!({ "apiVersion": API_VERSION, "kind": format!("{}List", resource.kind), "metadata": {} });
        set(&mut list, "items", items);
        list
    } else {
        items.pop().unwrap_or_default()
    };
    set(&mut document, "unavailableNodes", silent);
    document
}

fn table(resource: &HistoryResource, items: &[Value]) -> Value {
    let (names, cells): (Vec<&str>, fn(&HistoryResource, &Value) -> Vec<Vec<String>>) = match resource.series {
        Some(_) => (resource.metrics.iter().map(|metric| metric.heading).collect(), objects::cells),
        None => (recommendations::HEADINGS.to_vec(), |_, item| recommendations::cells(item)),
    };
    let column = |name: &str| {
        let format = if name == "Name" { "name" } else { "" };
        json!({ "name": name, "type": "string", "format": format, "description": "", "priority": 0 })
    };
    let columns: Value = std::iter::once("Name").chain(names).map(column).collect();
    let mut rows = Vec::new();
    for item in items {
        let metadata = at(item, "/metadata");
        let object = json!({ "apiVersion": "meta.k8s.io/v1", "kind": "PartialObjectMetadata", "metadata": metadata });
        for mut cells in cells(resource, item) {
            cells.insert(0, text(metadata, "/name").to_owned());
            rows.push(json!({ "cells": cells, "object": object }));
        }
    }
    json!({ "apiVersion": "meta.k8s.io/v1", "kind": "Table", "metadata": {}, "columnDefinitions": columns, "rows": rows })
}

fn incomplete(silent: &[String]) -> String {
    let named: Vec<&str> = silent.iter().take(MAX_NAMED_NODES).map(String::as_str).collect();
    let others = silent.len() - named.len();
    let others = if others == 0 { String::new() } else { format!(" and {others} more") };
    format!("the history is incomplete; these nodes did not answer: {}{others}", named.join(", "))
}
