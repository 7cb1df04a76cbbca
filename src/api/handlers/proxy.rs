//! `proxy`: requests that are passed on to a pod, or to one that stands behind a service.
//!
//! A name may say more than which object is meant: `[http:|https:]NAME[:PORT]`, with a port's number or name.

mod links;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use http::header::{AUTHORIZATION, CONNECTION, HOST, HeaderMap, HeaderName, HeaderValue, LOCATION, UPGRADE};
use http::{Method, Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use hyper::client::conn::http1;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use super::streaming::StreamHold;
use crate::request::body::{self, Body};
use crate::request::route::RequestTarget;
use crate::server::service::{Incoming, Service};
use shoal_edge::passing::{HOP_BY_HOP, end_hop, joined};
use shoal_kube::address;
use shoal_kube::json::{at, is_true, list, number, text};
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_registry::admission;
use shoal_registry::{ResourceRef, parse};
use shoal_runtime::probe::net::unverified;

/// How long the other side may take to accept a connection.
const PATIENCE: Duration = Duration::from_secs(10);
/// Label of slices: the service that they belong to.
const SERVICE_NAME: &str = "kubernetes.io/service-name";
/// Passes a request on, and its answer back.
pub async fn serve(service: &Service, target: &RequestTarget, incoming: Incoming) -> Result<Response<Body>, Status> {
    let upgrades = incoming.headers.contains_key(UPGRADE);
    if target.below.is_none() && !upgrades && matches!(incoming.method, Method::GET | Method::HEAD) {
        return whole(&incoming);
    }
    let below = target.below.as_deref().unwrap_or_default();
    let Backend { address, is_tls } = find(service, target).await?;
    let hold = StreamHold::take(service, &incoming)?;
    let upgraded = upgrades.then(|| StreamHold::take(service, &incoming)).transpose()?;
    let unreachable = |why: &dyn std::fmt::Display| {
        Status::new(Reason::ServiceUnavailable, format!("error trying to reach service: {why}"))
    };
    let connected = tokio::time::timeout(PATIENCE, connect(address, is_tls)).await;
    let stream =
        connected.map_err(|_| unreachable(&"the connection timed out"))?.map_err(|error| unreachable(&error))?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(|error| unreachable(&error))?;
    hold.run(service, async move { drop(connection.with_upgrades().await) });
    let prefix = incoming.path.strip_suffix(below).unwrap_or(&incoming.path).trim_end_matches('/').to_owned();
    let (request, upgrade) = passed_on(incoming, below, address).map_err(|error| unreachable(&error))?;
    let mut answer = sender.send_request(request).await.map_err(|error| unreachable(&error))?;
    if answer.status() == StatusCode::SWITCHING_PROTOCOLS {
        let other = hyper::upgrade::on(&mut answer);
        if let (Some(own), Some(hold)) = (upgrade, upgraded) {
            hold.run(service, joined(own, other));
        }
        return Ok(answer.map(|_| body::empty()));
    }
    let (mut parts, inner) = answer.into_parts();
    end_hop(&mut parts.headers);
    redirected(&mut parts.headers, &prefix);
    Ok(links::rewritten(Response::from_parts(parts, inner.map_err(io::Error::other).boxed_unsync()), prefix))
}

/// Where a request is passed on to.
struct Backend {
    address: SocketAddr,
    is_tls: bool,
}

/// A connection to a pod.
trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}

impl<C: AsyncRead + AsyncWrite + Send + Unpin> Connection for C {}

async fn connect(address: SocketAddr, is_tls: bool) -> io::Result<Box<dyn Connection>> {
    let stream = TcpStream::connect(address).await?;
    if !is_tls {
        return Ok(Box::new(stream));
    }
    let connector = tokio_rustls::TlsConnector::from(unverified().map_err(io::Error::other)?);
    Ok(Box::new(connector.connect(ServerName::IpAddress(address.ip().into()), stream).await?))
}

/// Without a path below it relative links would lead elsewhere.
fn whole(incoming: &Incoming) -> Result<Response<Body>, Status> {
    let location =
        HeaderValue::from_str(&format!("{}/{}", incoming.path, query(incoming))).map_err(|_| Status::no_such_path())?;
    let mut response = Response::new(body::empty());
    *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
    response.headers_mut().insert(LOCATION, location);
    Ok(response)
}

fn query(incoming: &Incoming) -> String {
    if incoming.raw_query.is_empty() { String::new() } else { format!("?{}", incoming.raw_query) }
}

/// The request as the other side gets it: without the client's credentials.
fn passed_on(
    incoming: Incoming,
    below: &str,
    address: SocketAddr,
) -> Result<(Request<Body>, Option<OnUpgrade>), http::Error> {
    let query = query(&incoming);
    let path = if below.starts_with('/') { below } else { "/" };
    let mut request = Request::builder().method(incoming.method).uri(format!("{path}{query}"));
    let upgrades = incoming.headers.contains_key(UPGRADE);
    let is_kept = |name: &HeaderName| {
        let text = name.as_str();
        *name != AUTHORIZATION
            && *name != HOST
            && !HOP_BY_HOP.contains(&text)
            && !text.starts_with("impersonate-")
            && (upgrades || *name != CONNECTION)
    };
    for (name, value) in incoming.headers.iter().filter(|(name, _)| is_kept(name)) {
        request = request.header(name, value);
    }
    if let Some(client) = &incoming.peer.client {
        request = request.header("x-forwarded-for", client.address.ip().to_string());
    }
    request = request.header("x-forwarded-uri", &incoming.path).header("x-forwarded-proto", "https");
    let request = request.header(HOST, address.to_string()).body(incoming.body)?;
    Ok((request, incoming.upgrade.filter(|_| upgrades)))
}

/// A redirect to a path of the other side's leads back through the API.
fn redirected(headers: &mut HeaderMap, prefix: &str) {
    let location = headers.get(LOCATION).and_then(|value| value.to_str().ok());
    let own = location.filter(|location| location.starts_with('/') && !location.starts_with("//"));
    if let Some(value) = own.and_then(|location| HeaderValue::from_str(&format!("{prefix}{location}")).ok()) {
        headers.insert(LOCATION, value);
    }
}

/// Where the request goes.
async fn find(service: &Service, target: &RequestTarget) -> Result<Backend, Status> {
    let whole = target.name.as_deref().unwrap_or_default();
    let (name, port, is_tls) = match whole.split(':').collect::<Vec<_>>().as_slice() {
        [name] => (*name, "", false),
        [scheme @ ("http" | "https" | ""), name, port] => (*name, *port, *scheme == "https"),
        [name, port] => (*name, *port, false),
        _ => return Err(Status::bad_request(format!("invalid {} request {whole:?}", target.resource.singular))),
    };
    let place = ResourceRef::object(&target.resource, &target.namespace, name);
    let (record, _) = service.registry.get(&place, None).await?;
    let object = parse(&record.value)?;
    let (ip, port) = if target.resource.id == id::PODS {
        (text(&object, "/status/podIP").to_owned(), pod_port(&object, port)?)
    } else {
        endpoint(service, &object, port)?
    };
    let ip: IpAddr = ip.parse().map_err(|_| Status::new(Reason::ServiceUnavailable, "address not allowed"))?;
    // A node says what addresses its pods have: none of them leads to what this one has for itself.
    match address::unfit(ip) {
        None => Ok(Backend { address: SocketAddr::new(ip, port), is_tls }),
        Some(_) => Err(Status::new(Reason::ServiceUnavailable, "address not allowed")),
    }
}

/// The port that is asked for, else the first that a container has.
fn pod_port(pod: &Value, asked: &str) -> Result<u16, Status> {
    let all = list(pod, "/spec/containers").iter().flat_map(|container| list(container, "/ports"));
    let found = if asked.is_empty() {
        all.map(|port| number(port, "/containerPort")).next().unwrap_or(80)
    } else {
        let named = || all.clone().find(|port| text(port, "/name") == asked).map(|port| number(port, "/containerPort"));
        asked.parse().ok().or_else(named).unwrap_or_default()
    };
    u16::try_from(found).ok().filter(|port| *port > 0).ok_or_else(|| Status::bad_request(format!("no port {asked:?}")))
}

/// An endpoint of a service that is ready.
fn endpoint(service: &Service, object: &Value, asked: &str) -> Result<(String, u16), Status> {
    let (namespace, name) = (text(object, "/metadata/namespace"), text(object, "/metadata/name"));
    let unavailable = || {
        let why = format!("no endpoints available for service {name:?}");
        Status::new(Reason::ServiceUnavailable, why)
    };
    let ports = list(object, "/spec/ports");
    let is_asked = |port: &&Value| text(port, "/name") == asked || number(port, "/port").to_string() == asked;
    let port = if asked.is_empty() && ports.len() == 1 { ports.first() } else { ports.iter().find(is_asked) };
    let port = port.ok_or_else(unavailable)?;
    let mut found = Vec::new();
    for (_, slice) in admission::readable(service.registry.store(), id::ENDPOINT_SLICES, Some(namespace))? {
        if at(&slice, "/metadata/labels").get(SERVICE_NAME).is_none_or(|own| own != name) {
            continue;
        }
        let own = list(&slice, "/ports").iter().find(|own| text(own, "/name") == text(port, "/name"));
        let Some(number) = own.and_then(|own| u16::try_from(number(own, "/port")).ok()) else { continue };
        let ready = |one: &&Value| one.pointer("/conditions/ready").is_none() || is_true(one, "/conditions/ready");
        let all = list(&slice, "/endpoints").iter().filter(ready).filter_map(|one| list(one, "/addresses").first());
        found.extend(all.filter_map(|address| Some((address.as_str()?.to_owned(), number))));
    }
    let mut draw = [0u8; 8];
    service.registry.world().entropy.fill(&mut draw);
    let count = u64::try_from(found.len()).unwrap_or(1).max(1);
    let at = usize::try_from(u64::from_le_bytes(draw) % count).unwrap_or_default();
    if at < found.len() { Ok(found.swap_remove(at)) } else { Err(unavailable()) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::connect;
    use crate::credentials::oidc::tests::Provider;

    #[tokio::test]
    async fn a_pod_may_have_any_certificate() {
        let server = Provider::start(json!(["passed on"])).await;
        let address = server.url.strip_prefix("https://").and_then(|rest| rest.split('/').next()).unwrap();
        let mut stream = connect(address.parse().unwrap(), true).await.unwrap();
        stream.write_all(b"GET /realm/keys HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        assert!(answer.contains("passed on"), "{answer}");
    }
}
