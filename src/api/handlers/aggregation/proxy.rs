//! Forwards an authorized request to an extension API server. Bodies are streamed in both directions.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, StreamExt as _, TryStreamExt as _};
use http::header::{HOST, HeaderValue, LOCATION};
use http::{Request, Response, StatusCode};
use http_body_util::BodyDataStream;
use tokio::time::{Instant, timeout_at};

use super::aggregator::Aggregator;
use super::headers;
use crate::filters::user_shares::UserShare;
use crate::handlers::isolation::Isolation;
use crate::handlers::streams::OpenStreams;
use crate::request::body::{self, Body};
use crate::request::deadline;
use crate::request::incoming::Incoming;
use shoal_kube::json::text;
use shoal_kube::status::{Reason, Status};
use shoal_plan::aggregation::RemoteApi;
use shoal_registry::query::percent_decode;
use shoal_world::passing::{end_hop, joined};

/// Proxies a request. The request's deadline covers the whole response, or only its head if the request is long-running.
///
/// # Errors
/// 503 if the server is unavailable, 504 if it is too slow, 502 if it redirects, 429 if it has too many requests.
pub async fn forward(
    aggregator: &Aggregator,
    streams: &OpenStreams,
    api: Arc<RemoteApi>,
    is_long_running: bool,
    is_dashboard_enabled: bool,
    mut incoming: Incoming,
) -> Result<Response<Body>, Status> {
    // As in Kubernetes, only the stored condition counts: a client that has been served can then read it.
    if text(&api.condition, "/status") != "True" {
        return Err(unavailable(&api, text(&api.condition, "/message")));
    }
    let backend = aggregator.backend(&api);
    let client = aggregator.client(&backend).map_err(|cause| unavailable(&api, &cause))?;
    let timeout = deadline::of(&incoming.query)?;
    let expiry = Instant::now() + timeout;
    let upgrade = incoming.upgrade.take().filter(|_| headers::requests_upgrade(&incoming.headers));
    let share = backend.requests.take(&incoming.caller.identity, 1)?;
    let hold = (is_long_running || upgrade.is_some()).then(|| streams.hold(&incoming)).transpose()?;
    let isolation = Isolation::prepare(&mut incoming, is_dashboard_enabled);
    let request = outgoing(incoming, upgrade.is_some())?;
    let exchange = async { client.stream(request).await.map_err(|error| unavailable(&api, &error.to_string())) };
    let mut response = deadline::within(timeout, exchange).await?;

    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let Some((upgrade, hold)) = upgrade.zip(hold) else {
            return Err(bad_gateway("the backend switched protocols without being asked to"));
        };
        hold.run(joined(upgrade, hyper::upgrade::on(&mut response)));
        return Ok(isolation.apply(response.map(|_| body::empty())));
    }
    // A client that followed the redirect would send its credentials to an address of the backend's choice.
    if response.status().is_redirection() && response.headers().contains_key(LOCATION) {
        return Err(bad_gateway("the backend attempted to redirect this request, which is not permitted"));
    }
    end_hop(response.headers_mut());
    Ok(isolation.apply(response.map(|inner| {
        let chunks = BodyDataStream::new(inner).map_err(io::Error::other);
        match hold.filter(|_| is_long_running) {
            Some(hold) => body::stream(hold.attach(chunks)),
            None => body::stream(until(expiry, chunks, share)),
        }
    })))
}

fn outgoing(incoming: Incoming, is_upgrade: bool) -> Result<Request<Body>, Status> {
    let Incoming { method, path, raw_query, headers: sent, body, caller, peer, .. } = incoming;
    // The path after a subresource is not part of the authorized attributes, so it must not lead to another object.
    if percent_decode(&path, false).split('/').any(|segment| segment == "..") {
        return Err(Status::no_such_path());
    }
    let mut forwarded = headers::forwarded(&sent, is_upgrade);
    let client = peer.client.map(|client| client.address.ip().to_string());
    let audit_id = (!sent.contains_key("audit-id")).then(|| format!("{:016x}", caller.cause));
    let own = [
        ("x-forwarded-for", client.as_deref()),
        ("x-forwarded-host", sent.get(HOST).and_then(|host| host.to_str().ok())),
        ("x-forwarded-proto", Some("https")),
        ("x-forwarded-uri", Some(path.as_str())),
        ("audit-id", audit_id.as_deref()),
    ];
    for (name, value) in own {
        if let Some(value) = value.and_then(|value| HeaderValue::from_bytes(value.as_bytes()).ok()) {
            forwarded.insert(name, value);
        }
    }
    headers::set_user(&mut forwarded, &caller.identity).ok_or_else(|| {
        Status::new(Reason::Forbidden, "the user's name, groups or extra fields cannot be sent in an HTTP header")
    })?;
    let target = if raw_query.is_empty() { path } else { format!("{path}?{raw_query}") };
    let request = Request::builder().method(method).uri(target).body(body);
    let mut request = request.map_err(|error| Status::bad_request(error.to_string()))?;
    *request.headers_mut() = forwarded;
    Ok(request)
}

/// Fails a body at `expiry`, and keeps `share` until the body ends.
fn until<S>(expiry: Instant, chunks: S, share: UserShare) -> impl Stream<Item = io::Result<Bytes>>
where
    S: Stream<Item = io::Result<Bytes>> + Unpin,
{
    futures::stream::try_unfold((chunks, share), move |(mut chunks, share)| async move {
        let chunk = timeout_at(expiry, chunks.next()).await?.transpose()?;
        Ok::<_, io::Error>(chunk.map(|chunk| (chunk, (chunks, share))))
    })
}

/// The message begins with the one that Kubernetes' clients print in this case.
fn unavailable(api: &RemoteApi, cause: &str) -> Status {
    let cause = if cause.is_empty() { "it has not passed an availability check yet" } else { cause };
    let message = format!("the server is currently unable to handle the request: APIService {}: {cause}", api.name);
    Status::new(Reason::ServiceUnavailable, message)
}

fn bad_gateway(message: &str) -> Status {
    Status { code: StatusCode::BAD_GATEWAY.as_u16(), ..Status::new(Reason::InternalError, message) }
}
