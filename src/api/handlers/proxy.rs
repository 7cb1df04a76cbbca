//! `proxy`: requests that are passed on to a pod, or to one that stands behind a service.
//!
//! A name may say more than which object is meant: `[http:|https:]NAME[:PORT]`, with a port's number or name.

mod links;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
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

use super::streams::OpenStreams;
use crate::client::{
    EndpointResolver, ReadyEndpoint, ResolveError, ServerTrust, ServicePort, TlsSettings, connect_endpoint,
};
use crate::request::body::{self, Body};
use crate::request::incoming::Incoming;
use crate::request::route::RequestTarget;
use shoal_kube::address;
use shoal_kube::json::{list, number, text};
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_model::ObjectKey;
use shoal_registry::{Registry, ResourceRef, parse};
use shoal_world::passing::{HOP_BY_HOP, end_hop, joined};

/// How long the other side may take to accept a connection.
const PATIENCE: Duration = Duration::from_secs(10);

/// Passes a request on, and its answer back.
pub async fn serve(
    registry: &Registry,
    streams: &OpenStreams,
    endpoints: &EndpointResolver,
    target: &RequestTarget,
    incoming: Incoming,
) -> Result<Response<Body>, Status> {
    let upgrades = incoming.headers.contains_key(UPGRADE);
    if target.below.is_none() && !upgrades && matches!(incoming.method, Method::GET | Method::HEAD) {
        return whole(&incoming);
    }
    let below = target.below.as_deref().unwrap_or_default();
    let Backend { address, is_tls } = find(registry, endpoints, target).await?;
    let hold = streams.hold_finite(&incoming)?;
    let upgraded = upgrades.then(|| streams.hold(&incoming)).transpose()?;
    let unreachable = |why: &dyn std::fmt::Display| {
        Status::new(Reason::ServiceUnavailable, format!("error trying to reach service: {why}"))
    };
    let connected = tokio::time::timeout(PATIENCE, connect(address, is_tls)).await;
    let stream =
        connected.map_err(|_| unreachable(&"the connection timed out"))?.map_err(|error| unreachable(&error))?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(|error| unreachable(&error))?;
    hold.run(async move { drop(connection.with_upgrades().await) });
    let prefix = incoming.path.strip_suffix(below).unwrap_or(&incoming.path).trim_end_matches('/').to_owned();
    let (request, upgrade) = passed_on(incoming, below, address).map_err(|error| unreachable(&error))?;
    let mut answer = sender.send_request(request).await.map_err(|error| unreachable(&error))?;
    if answer.status() == StatusCode::SWITCHING_PROTOCOLS {
        let other = hyper::upgrade::on(&mut answer);
        if let (Some(own), Some(hold)) = (upgrade, upgraded) {
            hold.run(joined(own, other));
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
    let stream = connect_endpoint(address).await?;
    if !is_tls {
        return Ok(Box::new(stream));
    }
    // As in Kubernetes, a pod's certificate is not verified.
    let tls = TlsSettings { trust: ServerTrust::Insecure, key_pair: None }.to_config().map_err(io::Error::other)?;
    let connector = tokio_rustls::TlsConnector::from(Arc::new(tls));
    Ok(Box::new(connector.connect(ServerName::IpAddress(address.ip().into()), stream).await?))
}

/// Without a path below it relative links would lead elsewhere.
fn whole(incoming: &Incoming) -> Result<Response<Body>, Status> {
    let location = HeaderValue::from_bytes(format!("{}/{}", incoming.path, query(incoming)).as_bytes())
        .map_err(|_| Status::no_such_path())?;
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
    if let Some(value) = own.and_then(|location| HeaderValue::from_bytes(format!("{prefix}{location}").as_bytes()).ok())
    {
        headers.insert(LOCATION, value);
    }
}

/// Where the request goes.
async fn find(registry: &Registry, endpoints: &EndpointResolver, target: &RequestTarget) -> Result<Backend, Status> {
    let whole = target.name.as_deref().unwrap_or_default();
    let (name, port, is_tls) = match whole.split(':').collect::<Vec<_>>().as_slice() {
        [name] => (*name, "", false),
        [scheme @ ("http" | "https" | ""), name, port] => (*name, *port, *scheme == "https"),
        [name, port] => (*name, *port, false),
        _ => return Err(Status::bad_request(format!("invalid {} request {whole:?}", target.resource.singular))),
    };
    let place = ResourceRef::object(&target.resource, &target.namespace, name);
    let (record, _) = registry.get(&place, None).await?;
    let not_allowed = || Status::new(Reason::ServiceUnavailable, "address not allowed");
    let address = if target.resource.id == id::PODS {
        let pod = parse(&record.value)?;
        let port = pod_port(&pod, port)?;
        SocketAddr::new(text(&pod, "/status/podIP").parse().map_err(|_| not_allowed())?, port)
    } else {
        pick_endpoint(registry, endpoints, &record.key, port)?
    };
    // A node says what addresses its pods have: none of them leads to what this one has for itself.
    match address::unfit(address.ip()) {
        None => Ok(Backend { address, is_tls }),
        Some(_) => Err(not_allowed()),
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

/// A random ready endpoint of a Service, among those that are pods.
fn pick_endpoint(
    registry: &Registry,
    resolver: &EndpointResolver,
    service: &ObjectKey,
    port: &str,
) -> Result<SocketAddr, Status> {
    let port = port.parse().map_or(ServicePort::Name(port), ServicePort::Number);
    let mut endpoints = match resolver.resolve(&service.namespace, &service.name, port) {
        Ok(endpoints) => endpoints,
        Err(error @ (ResolveError::Decode(..) | ResolveError::Store(_))) => {
            return Err(Status::internal(error.to_string()));
        }
        Err(_) => Vec::new(),
    };
    let mut random = [0; size_of::<usize>()];
    registry.world().entropy.fill(&mut random);
    let first = usize::from_le_bytes(random) % endpoints.len().max(1);
    endpoints.rotate_left(first);
    let endpoint = endpoints.iter().find(|endpoint| is_pod(registry, &service.namespace, endpoint));
    endpoint.map(|endpoint| endpoint.address).ok_or_else(|| {
        Status::new(Reason::ServiceUnavailable, format!("no endpoints available for service {:?}", service.name))
    })
}

/// Whether the endpoint names a pod of `namespace` that has its address. Without this check, a hand-written endpoint would
/// reach any address from this node's network (Kubernetes: `pkg/registry/core/service/storage/storage.go`).
fn is_pod(registry: &Registry, namespace: &str, endpoint: &ReadyEndpoint) -> bool {
    let record =
        endpoint.pod.as_ref().and_then(|name| registry.store().get(&ObjectKey::new(id::PODS, namespace, name)));
    let Some(pod) = record.and_then(|record| parse(&record.value).ok()) else { return false };
    let listed = list(&pod, "/status/podIPs").iter().map(|entry| text(entry, "/ip"));
    listed.chain([text(&pod, "/status/podIP")]).any(|ip| ip.parse::<IpAddr>() == Ok(endpoint.address.ip()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::credentials::oidc::tests::Provider;
    use crate::server::service::tests::{TestApi, pod};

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

    #[tokio::test]
    async fn service_proxy_picks_only_pods_of_the_namespace_that_have_the_address() {
        let api = TestApi::start().await;
        let core = "/api/v1/namespaces/default";
        api.ok("POST", &format!("{core}/pods"), pod("web")).await;
        let status = json!({ "status": { "podIP": "192.0.2.1", "podIPs": [{ "ip": "192.0.2.1" }] } });
        assert_eq!(api.patch(&format!("{core}/pods/web/status"), "merge-patch", status).await.code, 200);
        let service = json!({ "metadata": { "name": "web" }, "spec": { "ports": [{ "name": "http", "port": 80 }] } });
        api.ok("POST", &format!("{core}/services"), service).await;
        let slices = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
        let slice = json!({
            "metadata": { "name": "web", "labels": { "kubernetes.io/service-name": "web" } },
            "addressType": "IPv4", "ports": [{ "name": "http", "port": 8080 }], "endpoints": [],
        });
        api.ok("POST", slices, slice).await;
        let registry = &api.service.registry;
        let resolver = EndpointResolver::new(registry.store().clone());
        let pick = async |endpoints: Value, port: &str| {
            let patch = json!({ "endpoints": endpoints });
            assert_eq!(api.patch(&format!("{slices}/web"), "merge-patch", patch).await.code, 200);
            let picked = pick_endpoint(registry, &resolver, &ObjectKey::new(id::SERVICES, "default", "web"), port);
            picked.map(|address| address.to_string()).map_err(|status| status.code)
        };
        let endpoint = |ip: &str, namespace: &str, name: &str| json!({ "addresses": [ip], "targetRef": { "kind": "Pod", "namespace": namespace, "name": name } });
        let mut all = vec![
            json!({ "addresses": ["192.0.2.1"] }),
            endpoint("192.0.2.2", "default", "web"),
            endpoint("192.0.2.1", "other", "web"),
            endpoint("192.0.2.1", "default", "missing"),
        ];
        assert_eq!(pick(json!(all), "").await, Err(503));
        all.push(endpoint("192.0.2.1", "default", "web"));
        for port in ["", "80", "http"] {
            assert_eq!(pick(json!(all), port).await.as_deref(), Ok("192.0.2.1:8080"), "{port}");
        }
        assert_eq!(pick(json!(all), "81").await, Err(503));
    }
}
