//! `proxy` of nodes, and `/logs`: what can be read of a node itself. Nothing is ever run there, or written.

use std::sync::Arc;

use futures::StreamExt as _;
use http::{Method, Response};
use tokio_util::sync::CancellationToken;

use crate::codec::answer;
use crate::filters::shares::Share;
use crate::request::body::{self, Body};
use crate::request::route::{self, RequestTarget, Route};
use crate::server::service::{Incoming, Service};
use shoal_kube::status::{Reason, Status};
use shoal_registry::ResourceRef;
use shoal_registry::query::{Query, percent_decode};

const PLAIN: &str = "text/plain; charset=utf-8";
/// The only port that a request may name: a kubelet's.
const PORT: &str = "10250";

/// Reads a path of a node: its pods from here, the rest from the node.
pub async fn serve(service: &Service, target: &RequestTarget, incoming: Incoming) -> Result<Response<Body>, Status> {
    if !matches!(incoming.method, Method::GET | Method::HEAD) {
        let why = "the node proxy supports only read requests";
        return Err(Status::new(Reason::MethodNotAllowed, why));
    }
    let node = node_name(target.name.as_deref().unwrap_or_default())?;
    let object = ResourceRef::object(&target.resource, "", node);
    drop(service.registry.get(&object, None).await?);
    let path = percent_decode(target.below.as_deref().unwrap_or_default(), false);
    match path.trim_matches('/') {
        "pods" => pods(service, node, incoming).await,
        path => {
            let reader = Reader::of(service, &incoming)?;
            drop(incoming);
            reader.page(service, node, path).await
        }
    }
}

/// `/logs/...`: those of the machine that answers.
pub async fn own_logs(service: &Service, path: &str, incoming: Incoming) -> Result<Response<Body>, Status> {
    if !matches!(incoming.method, Method::GET | Method::HEAD) {
        return Err(Status::new(Reason::MethodNotAllowed, "logs support only read requests"));
    }
    let reader = Reader::of(service, &incoming)?;
    drop(incoming);
    reader.page(service, "", percent_decode(path, false).trim_matches('/')).await
}

/// Who reads, for as long as it takes.
struct Reader {
    share: Share<Arc<str>>,
    stop: CancellationToken,
}

impl Reader {
    fn of(service: &Service, incoming: &Incoming) -> Result<Self, Status> {
        Ok(Self { share: service.hold_stream(&incoming.caller)?, stop: service.stop_of(&incoming.peer) })
    }

    async fn page(self, service: &Service, node: &str, path: &str) -> Result<Response<Body>, Status> {
        let bytes = service.gateway.read(node, path).await?;
        let held = (self.share, service.metrics.hold_stream());
        let bytes = bytes.map(move |bytes| {
            let _while_it_lasts = &held;
            bytes
        });
        Ok(answer::typed(PLAIN, body::stream(bytes.take_until(self.stop.cancelled_owned()))))
    }
}

/// The pods that are bound to the node, as a list of them all reads.
async fn pods(service: &Service, node: &str, incoming: Incoming) -> Result<Response<Body>, Status> {
    let (path, raw_query) = ("/api/v1/pods", format!("fieldSelector=spec.nodeName%3D{node}"));
    let Route::Resource(target) = route::parse(&service.registry.catalog_for(path), path) else {
        return Err(Status::no_such_path());
    };
    let query = Query::parse(&raw_query);
    let _share = service.hold_stream(&incoming.caller)?;
    service.boxed_answer(target, "list", Incoming { path: path.to_owned(), raw_query, query, ..incoming }).await
}

/// `[http:|https:]NAME[:PORT]`.
fn node_name(whole: &str) -> Result<&str, Status> {
    match whole.split(':').collect::<Vec<_>>().as_slice() {
        [name] | [name, "" | PORT] | ["http" | "https" | "", name, "" | PORT] => Ok(name),
        _ => Err(Status::bad_request(format!("invalid node request {whole:?}: only port {PORT} can be read"))),
    }
}
