//! `proxy` of nodes, and `/logs`: what can be read of a node itself. Nothing is ever run there, or written.

use http::{Method, Response};

use super::streams::{OpenStreams, StreamHold};
use crate::codec::answer;
use crate::gateway::NodeGateway;
use crate::request::body::{self, Body};
use crate::request::incoming::Incoming;
use crate::request::request_info::RequestInfo;
use crate::request::route::RequestTarget;
use shoal_kube::catalog::Catalog;
use shoal_kube::status::{Reason, Status};
use shoal_registry::query::{Query, percent_decode};
use shoal_registry::{Registry, ResourceRef};

const PLAIN: &str = "text/plain; charset=utf-8";
/// The only port that a request may name: a kubelet's.
const PORT: &str = "10250";

/// Checks a proxy request, and returns the node's name and the decoded path on it.
pub async fn resolve<'a>(
    registry: &Registry,
    target: &'a RequestTarget,
    method: &Method,
) -> Result<(&'a str, String), Status> {
    if !matches!(*method, Method::GET | Method::HEAD) {
        let why = "the node proxy supports only read requests";
        return Err(Status::new(Reason::MethodNotAllowed, why));
    }
    let node = node_name(target.name.as_deref().unwrap_or_default())?;
    drop(registry.get(&ResourceRef::object(&target.resource, "", node), None).await?);
    let path = percent_decode(target.below.as_deref().unwrap_or_default(), false);
    Ok((node, path.trim_matches('/').to_owned()))
}

/// `/logs/...`: those of the machine that answers.
pub async fn own_logs(
    gateway: &dyn NodeGateway,
    streams: &OpenStreams,
    incoming: Incoming,
) -> Result<Response<Body>, Status> {
    if !incoming.is_read() {
        return Err(Status::new(Reason::MethodNotAllowed, "logs support only read requests"));
    }
    let hold = streams.hold_finite(&incoming)?;
    read(gateway, hold, "", incoming.path.trim_matches('/')).await
}

/// Streams `path` from `node`, or from this node if `node` is empty.
pub async fn read(
    gateway: &dyn NodeGateway,
    hold: StreamHold,
    node: &str,
    path: &str,
) -> Result<Response<Body>, Status> {
    let bytes = gateway.read(node, path).await?;
    Ok(answer::typed(content_type(path), body::stream(hold.attach(bytes))))
}

/// The media type of a node's page. client-go selects its decoder by it.
pub fn content_type(path: &str) -> &'static str {
    match path.split('/').next() {
        Some("metrics") => "text/plain; version=0.0.4; charset=utf-8",
        Some("stats" | "pods" | "runningpods" | "configz") => "application/json",
        _ => PLAIN,
    }
}

/// Returns the target and the query that list the pods bound to `node`.
pub fn pod_list(node: &str) -> Result<(RequestTarget, Query), Status> {
    let query = Query::parse(&format!("fieldSelector=spec.nodeName%3D{node}"));
    let info = RequestInfo::parse(&Method::GET, "/api/v1/pods", &query);
    let target = RequestTarget::resolve(Catalog::built_in(), &info).ok_or_else(Status::no_such_path)?;
    Ok((target, query))
}

/// `[http:|https:]NAME[:PORT]`.
fn node_name(whole: &str) -> Result<&str, Status> {
    match whole.split(':').collect::<Vec<_>>().as_slice() {
        [name] | [name, "" | PORT] | ["http" | "https" | "", name, "" | PORT] => Ok(name),
        _ => Err(Status::bad_request(format!("invalid node request {whole:?}: only port {PORT} can be read"))),
    }
}
