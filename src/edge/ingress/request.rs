//! How a request is passed on, and its answer back.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ALT_SVC, CONNECTION, CONTENT_TYPE, HeaderValue};
use http::request::Parts;
use http::uri::{PathAndQuery, Scheme};
use http::{Request, Response, StatusCode, Uri, Version};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Body, Incoming};
use hyper::upgrade::OnUpgrade;
use hyper_util::client::legacy::{Error as ClientError, ResponseFuture};
use tokio::time::{Instant, timeout};

use super::IngressProxy;
use super::body::{BodyError, ForwardedBody};
use super::dashboard::{self, DashboardClient};
use super::failover;
use super::headers::{self, Client};
use super::traffic::{MeteredBody, MeteredRequest};
use crate::drain::Drain;
use crate::passing::{end_hop, joined};
use shoal_plan::net::ingress::path::RequestPath;
use shoal_plan::net::ingress::{RouteTarget, ServicePort};

/// How long an endpoint may take for the head of its answer, while nothing of the request comes.
const ANSWER: Duration = Duration::from_mins(1);
/// Target of the access log, at level `debug`.
const ACCESS_LOG: &str = "shoal::ingress";

/// The body of an answer.
pub type AnswerBody = UnsyncBoxBody<Bytes, hyper::Error>;

impl IngressProxy {
    /// Answers a request: with what an endpoint says, or with why there is none.
    pub(super) async fn serve<B>(
        self: Arc<Self>,
        request: Request<B>,
        client: Client,
    ) -> Result<Response<AnswerBody>, Infallible>
    where
        B: Body<Data = Bytes, Error: Into<BodyError>> + Send + 'static,
    {
        self.counts.requests.inc();
        let line = tracing::enabled!(target: ACCESS_LOG, tracing::Level::DEBUG).then(|| {
            format!("{:?} {} {:?} {}", client.address, request.method(), headers::host(&request), request.uri().path())
        });
        let (is_tls, is_http1) = (client.is_tls, request.version() < Version::HTTP_2);
        // A stream of gRPC has no size.
        let limit = if is_grpc(&request) { u64::MAX } else { self.max_body };
        let request = request.map(|body| ForwardedBody::new(body, limit));
        let mut metered = None;
        let mut answer = self.pass_on(request, client, &mut metered).await.unwrap_or_else(|status| {
            if let Some(metered) = &mut metered {
                metered.respond(status);
            }
            let count = if status == StatusCode::NOT_FOUND { &self.counts.unrouted } else { &self.counts.failed };
            count.inc();
            refusal(status)
        });
        if is_tls && let Some(http3) = self.alt_svc.read().clone() {
            answer.headers_mut().insert(ALT_SVC, http3);
        }
        // The client's next request then goes to the successor, without racing the close of an idle connection.
        if is_http1 && self.drain.has_started() && answer.status() != StatusCode::SWITCHING_PROTOCOLS {
            answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        if let Some(line) = line {
            tracing::debug!(target: ACCESS_LOG, status = answer.status().as_u16(), "{line}");
        }
        Ok(answer)
    }

    async fn pass_on(
        &self,
        mut request: Request<ForwardedBody>,
        client: Client,
        metered: &mut Option<MeteredRequest>,
    ) -> Result<Response<AnswerBody>, StatusCode> {
        headers::check(&request)?;
        let host = headers::host(&request);
        let config = self.config();
        let (backend, is_h2c, to_dashboard) = {
            let name = headers::host_name(&host).ok_or(StatusCode::BAD_REQUEST)?;
            let path = RequestPath::parse(request.uri().path()).map_err(|_| StatusCode::BAD_REQUEST)?;
            let (route, owner) = config.routes.route_with_owner(name, &path).ok_or(StatusCode::NOT_FOUND)?;
            if let Some(meter) = config.meters.get(owner) {
                request.body().count_in(meter);
                *metered = Some(meter.begin());
            }
            match route {
                RouteTarget::Service(to) => (to, to.is_h2c || is_grpc(&request), None),
                RouteTarget::Dashboard(to) => {
                    let host = host.to_str().unwrap_or(name);
                    if let Some(redirect) = dashboard::screen(client.is_tls, host, request.uri().path())? {
                        metered.iter_mut().for_each(|metered| metered.respond(redirect.status()));
                        return Ok(redirect.map(|()| nothing()));
                    }
                    let tls = self.dashboard.read().clone().ok_or(StatusCode::SERVICE_UNAVAILABLE)?;
                    let permit = self.dashboard_limit.acquire(client.ip).ok_or(StatusCode::TOO_MANY_REQUESTS)?;
                    // Boxed, so that the future of every other request stays small.
                    (to, false, Some(Box::new((tls, permit))))
                }
                RouteTarget::Unavailable => return Err(StatusCode::SERVICE_UNAVAILABLE),
            }
        };
        let upgrade = headers::upgrades(request.headers()).then(|| hyper::upgrade::on(&mut request));
        let (mut head, mut body) = request.into_parts();
        head.version = if is_h2c { Version::HTTP_2 } else { Version::HTTP_11 };
        headers::forward(&mut head.headers, host, client);
        let endpoints = (self.endpoints)(backend);
        let tls = to_dashboard.as_deref().map(|(tls, _)| tls);
        let answer = match self.ask(backend, &endpoints, &head, &mut body, tls).await {
            Err(StatusCode::SERVICE_UNAVAILABLE) if tls.is_none() => {
                Box::pin(self.ask_when_awake(backend, &head, &mut body)).await?
            }
            outcome => outcome?,
        };
        let response = answered(answer, upgrade, &self.drain, metered.take());
        let Some((_, permit)) = to_dashboard.map(|boxed| *boxed) else { return Ok(response) };
        Ok(response.map(|body| permit.attach(body)))
    }

    /// Holds a request that no endpoint has accepted, if the backend's workload may be asleep.
    async fn ask_when_awake(
        &self,
        backend: &ServicePort,
        head: &Parts,
        body: &mut ForwardedBody,
    ) -> Result<Response<Incoming>, StatusCode> {
        let held = self.holder.hold(backend).ok_or(StatusCode::SERVICE_UNAVAILABLE)?;
        while body.is_whole() {
            let Some(endpoints) = held.endpoints().await else { break };
            match self.ask(backend, &endpoints, head, body, None).await {
                Err(StatusCode::SERVICE_UNAVAILABLE) => {}
                outcome => return outcome,
            }
        }
        Err(StatusCode::SERVICE_UNAVAILABLE)
    }

    /// Tries endpoints in turn, for as long as repeating the request can do no harm.
    async fn ask(
        &self,
        backend: &ServicePort,
        endpoints: &[SocketAddr],
        head: &Parts,
        body: &mut ForwardedBody,
        tls: Option<&DashboardClient>,
    ) -> Result<Response<Incoming>, StatusCode> {
        if body.is_too_large() {
            return Err(StatusCode::PAYLOAD_TOO_LARGE);
        }
        let client = if head.version == Version::HTTP_2 { &self.http2 } else { &self.http1 };
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let mut status = StatusCode::SERVICE_UNAVAILABLE;
        let mut tried = Vec::new();
        let mut next = failover::choose(endpoints, turn, &tried);
        while let Some(endpoint) = next {
            let mut request = Request::from_parts(head.clone(), body.again());
            let scheme = if tls.is_some() { Scheme::HTTPS } else { Scheme::HTTP };
            *request.uri_mut() = target(scheme, &head.uri, endpoint).ok_or(StatusCode::BAD_REQUEST)?;
            let response = match tls {
                Some(tls) => tls.request(request),
                None => client.request(request),
            };
            let current = head.method.is_safe().then_some(|| (self.endpoints)(backend));
            let is_connect = match patiently(response, body.again(), endpoint, current, &self.probes).await? {
                Some(Ok(answer)) => return Ok(answer),
                Some(Err(_)) if body.is_too_large() => return Err(StatusCode::PAYLOAD_TOO_LARGE),
                Some(Err(error)) => {
                    tell(endpoint, &error);
                    error.is_connect()
                }
                None => false,
            };
            if !is_connect {
                status = StatusCode::BAD_GATEWAY;
            }
            if !(body.is_whole() && (is_connect || head.method.is_safe())) {
                break;
            }
            tried.push(endpoint);
            next = failover::choose(&(self.endpoints)(backend), turn, &tried);
        }
        Err(status)
    }
}

/// Waits for an answer; an upload may take any time as long as it goes on.
///
/// The wait ends after a whole period of [`ANSWER`] without progress, so a request with a body gets at least two periods.
///
/// `current` lists the backend's endpoints if the request may be repeated. The result is then `None` if `endpoint` is lost.
async fn patiently(
    mut answer: ResponseFuture,
    body: ForwardedBody,
    endpoint: SocketAddr,
    current: Option<impl Fn() -> Vec<SocketAddr>>,
    probes: &failover::Probes,
) -> Result<Option<Result<Response<Incoming>, ClientError>>, StatusCode> {
    let (mut received, mut deadline) = (body.received(), Instant::now() + ANSWER);
    loop {
        if let Ok(outcome) = timeout(failover::CHECK_EVERY, &mut answer).await {
            return Ok(Some(outcome));
        }
        if Instant::now() >= deadline {
            if body.received() == received {
                return Err(StatusCode::GATEWAY_TIMEOUT);
            }
            (received, deadline) = (body.received(), Instant::now() + ANSWER);
        }
        if body.is_whole() && current.as_ref().is_some_and(|current| failover::is_replaced(endpoint, &current())) {
            tokio::select! {
                biased;
                outcome = &mut answer => return Ok(Some(outcome)),
                is_lost = Box::pin(probes.is_unreachable(endpoint)) => if is_lost { return Ok(None) },
            }
        }
    }
}

fn is_grpc<B>(request: &Request<B>) -> bool {
    let kind = request.headers().get(CONTENT_TYPE).and_then(|kind| kind.as_bytes().strip_prefix(b"application/grpc"));
    request.version() >= Version::HTTP_2 && kind.is_some_and(|rest| !rest.starts_with(b"-web"))
}

fn tell(endpoint: SocketAddr, error: &ClientError) {
    tracing::debug!(%endpoint, %error, "request to an Ingress backend failed");
}

fn target(scheme: Scheme, uri: &Uri, endpoint: SocketAddr) -> Option<Uri> {
    let path = uri.path_and_query().filter(|path| path.as_str().starts_with('/')).cloned();
    let path = path.unwrap_or_else(|| PathAndQuery::from_static("/"));
    Uri::builder().scheme(scheme).authority(endpoint.to_string()).path_and_query(path).build().ok()
}

fn answered(
    mut answer: Response<Incoming>,
    upgrade: Option<OnUpgrade>,
    drain: &Drain,
    mut metered: Option<MeteredRequest>,
) -> Response<AnswerBody> {
    if let Some(metered) = &mut metered {
        metered.respond(answer.status());
    }
    if answer.status() == StatusCode::SWITCHING_PROTOCOLS
        && let Some(own) = upgrade
    {
        let other = hyper::upgrade::on(&mut answer);
        // Ends with either of the two connections.
        shoal_world::task::spawn_bounded(drain.track(async move {
            joined(own, other).await;
            drop(metered);
        }));
        return answer.map(|_| nothing());
    }
    let (mut head, body) = answer.into_parts();
    end_hop(&mut head.headers);
    head.version = Version::HTTP_11;
    Response::from_parts(head, MeteredBody { body, request: metered }.boxed_unsync())
}

fn nothing() -> AnswerBody {
    Full::new(Bytes::new()).map_err(|never| match never {}).boxed_unsync()
}

fn refusal(status: StatusCode) -> Response<AnswerBody> {
    let text = format!("{} {}\n", status.as_u16(), status.canonical_reason().unwrap_or_default());
    let body = Full::new(Bytes::from(text)).map_err(|never| match never {}).boxed_unsync();
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}
