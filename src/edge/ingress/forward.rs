//! Sends a request to the endpoints of a backend, with the timeouts, retries and affinity of its rule.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};

use http::header::{CONNECTION, CONTENT_LENGTH, UPGRADE};
use http::request::Parts;
use http::{HeaderValue, Response, StatusCode, Version};
use hyper::body::Body as _;
use tokio::time::{Instant, sleep, timeout_at};

use super::body::ForwardedBody;
use super::destination::Destination;
use super::exchange::Exchange;
use super::failures::FailedAttempt;
use super::forward_policy::{DEFAULT_POLICY, MAX_RETRIES, cookie_value, deadline_after, pinned, silence_limit};
use super::headers::{Client, ForwardingHeaders};
use super::http1::call::ExchangeFault;
use super::materials::Materials;
use super::pool::{Connector, SendError, UpstreamBody};
use super::reach::NamespaceReach;
use super::response::{self, Reply, ResponseBody};
use super::{IngressProxy, dashboard, failover, headers, workers};
use shoal_node::net::Protocol;
use shoal_route::backend::{BackendTarget, BackendTls, ExternalHost, RouteBackend};
use shoal_route::failure::BackendFault;
use shoal_route::rule::{ForwardPolicy, RouteRule};

/// What all attempts of one request share.
struct Attempts<'a> {
    backend: &'a RouteBackend,
    to: Destination<'a>,
    policy: &'a ForwardPolicy,
    client: &'a Client,
    head: &'a mut Parts,
    forwarding: Option<ForwardingHeaders<'a>>,
    body: &'a mut ForwardedBody,
    deadline: Option<Instant>,
}

/// A response, its endpoint, and the deadline of its body.
type Answered = (Response<UpstreamBody>, SocketAddr, Option<Instant>);

/// Why an attempt has no response.
enum Failure {
    Send(SendError),
    /// The endpoint has left the Service and is unreachable.
    Lost,
    TimedOut,
    /// The client has stopped sending the request body.
    UploadStalled,
}

impl IngressProxy {
    /// Returns the backend's response, or the status that explains why there is none.
    pub(super) async fn forward(
        &self,
        policy: Option<&ForwardPolicy>,
        backend: &RouteBackend,
        exchange: &mut Exchange,
    ) -> Result<Reply, StatusCode> {
        let policy = policy.unwrap_or(&DEFAULT_POLICY);
        let deadline = deadline_after(policy.request_timeout);
        if let BackendTarget::Dashboard(_) = backend.target
            && let Some(redirect) = self.admit_to_dashboard(exchange)?
        {
            return Ok(redirect);
        }
        let mut to = self.destination(backend, &exchange.materials, Protocol::Tcp).await?;
        to.is_http2 |= headers::is_grpc(&exchange.head) && !matches!(backend.target, BackendTarget::Dashboard(_));
        if exchange.body.is_too_large() {
            return Err(StatusCode::PAYLOAD_TOO_LARGE);
        }
        // ingress-nginx uses HTTP/2 only for gRPC backends, whose requests it never buffers.
        if policy.buffers_request == Some(true) && !to.is_http2 && needs_length(exchange) {
            let length = Box::pin(self.buffers.receive(&mut exchange.body)).await?;
            // HTTP/3 shows only now that a GET has no body.
            if length > 0 || exchange.head.version != Version::HTTP_3 || !exchange.head.method.is_safe() {
                exchange.head.headers.insert(CONTENT_LENGTH, length.into());
            }
            to.refresh();
        }
        let pinned = policy.affinity.as_ref().and_then(|affinity| pinned(affinity, &exchange.head, &to.endpoints));
        let forwarding =
            (!exchange.has_forwarding).then_some(ForwardingHeaders { client: &exchange.client, host: &exchange.host });
        let client = &*exchange.client;
        let first = client.bound.endpoint(client.ip, &to.endpoints).or(pinned);
        let is_http1 = exchange.head.version < Version::HTTP_2;
        let (head, body) = (&mut exchange.head, &mut exchange.body);
        let mut attempts = Attempts { backend, to, policy, client, head, forwarding, body, deadline };
        let (answer, endpoint, deadline) = match self.try_endpoints(&mut attempts, first).await {
            Err(StatusCode::SERVICE_UNAVAILABLE) => Box::pin(self.try_when_awake(&mut attempts)).await?,
            outcome => outcome?,
        };
        self.failing.count_success(backend);
        let usage = attempts.to.into_use();
        if let Some(affinity) = policy.affinity.as_ref().filter(|_| pinned != Some(endpoint)) {
            let secure =
                if exchange.client.is_https && !affinity.attributes.contains("; Secure") { "; Secure" } else { "" };
            let value = format!("{}={}{}{secure}", affinity.name, cookie_value(endpoint), affinity.attributes);
            exchange.cookies.extend(HeaderValue::from_bytes(value.as_bytes()).ok().map(|value| (value, true)));
        }
        let (mut head, body) = answer.into_parts();
        if head.status == StatusCode::SWITCHING_PROTOCOLS {
            headers::remove_connection_options(&mut head.headers, &[CONNECTION, UPGRADE]);
        } else {
            headers::end_hop(&mut head.headers, policy.has_nginx_defaults);
            if is_http1 && body.ends_binding() {
                head.headers.insert(CONNECTION, HeaderValue::from_static("close"));
            }
        }
        head.version = Version::HTTP_11;
        Ok(Response::from_parts(head, ResponseBody::upstream(body, usage, deadline, policy.read_timeout)))
    }

    /// Resolves a backend. A missing certificate or CA bundle gives 503, and an address that is not permitted 403.
    pub(super) async fn destination<'a>(
        &'a self,
        backend: &'a RouteBackend,
        materials: &Materials,
        protocol: Protocol,
    ) -> Result<Destination<'a>, StatusCode> {
        let client = |tls: &BackendTls| materials.backend(tls).ok_or(StatusCode::SERVICE_UNAVAILABLE);
        let (tls, is_http2, mut to) = match &backend.target {
            BackendTarget::Unavailable(code) => return Err(response::status(*code)),
            BackendTarget::Service(port) => {
                let tls = backend.tls.as_deref().map(client).transpose()?;
                (tls, port.is_h2c, self.destinations.service(Cow::Borrowed(port)))
            }
            BackendTarget::Dashboard(port) => {
                let tls = self.dashboard.read().clone().ok_or(StatusCode::SERVICE_UNAVAILABLE)?;
                (Some(tls), false, self.destinations.service(Cow::Borrowed(port)))
            }
            BackendTarget::External(host) => {
                let resolve = self.resolver.get().ok_or(StatusCode::SERVICE_UNAVAILABLE)?;
                let addresses = resolve(host).await;
                if addresses.is_empty() {
                    let attempt =
                        FailedAttempt { cause: BackendFault::NameNotFound, endpoint: None, detail: String::new() };
                    self.failing.count_failure(backend, attempt);
                }
                let endpoints = addresses.into_iter().map(|ip| SocketAddr::new(ip, host.port)).collect();
                let named = |tls: &BackendTls| {
                    let server_name = tls.server_name.clone().or_else(|| Some(host.name.to_string()));
                    client(&BackendTls { server_name, ..tls.clone() })
                };
                let tls = backend.tls.as_deref().map(named).transpose()?;
                (tls, host.is_h2c, self.restrict(self.destinations.external(endpoints), backend, host, protocol)?)
            }
        };
        (to.tls, to.is_http2) = (tls, is_http2);
        Ok(to)
    }

    /// Limits `to` to the addresses that the namespace of the route may reach.
    fn restrict<'a>(
        &'a self,
        mut to: Destination<'a>,
        backend: &'a RouteBackend,
        host: &ExternalHost,
        protocol: Protocol,
    ) -> Result<Destination<'a>, StatusCode> {
        let namespace = &*backend.owner.namespace;
        if self.config.read().access.is_exempt(namespace, host) {
            return Ok(to);
        }
        let services = self.services.get().ok_or(StatusCode::SERVICE_UNAVAILABLE)?;
        let has_addresses = !to.endpoints.is_empty();
        // The tables are read for each check, because a workload that wakes has new pods.
        to.restrict(Box::new(move |endpoint| {
            let config = self.config();
            NamespaceReach {
                access: &config.access,
                routes: &config.routes,
                services: &services(),
                namespace,
                protocol,
            }
            .permits(endpoint)
        }));
        if has_addresses && to.endpoints.is_empty() {
            self.failing.count_failure(backend, FailedAttempt::not_permitted(&host.name, host.port));
            return Err(StatusCode::FORBIDDEN);
        }
        Ok(to)
    }

    /// Whether the client has a bound connection to an endpoint of `backend`.
    pub(super) fn has_bound_endpoint(&self, backend: &RouteBackend, client: &Client) -> bool {
        let BackendTarget::Service(port) = &backend.target else { return false };
        backend.weight > 0
            && !client.bound.is_empty()
            && self.destinations.test(port, |endpoints| client.bound.endpoint(client.ip, endpoints).is_some())
    }

    /// Whether the request's affinity cookie names an endpoint of `backend`.
    pub(super) fn has_pinned_endpoint(&self, rule: &RouteRule, backend: &RouteBackend, head: &Parts) -> bool {
        let affinity = rule.policy.as_ref().and_then(|policy| policy.affinity.as_ref());
        let Some((affinity, BackendTarget::Service(port))) = affinity.zip(Some(&backend.target)) else {
            return false;
        };
        backend.weight > 0 && self.destinations.test(port, |endpoints| pinned(affinity, head, endpoints).is_some())
    }

    /// Returns a redirect, or `None` if the request may go to an API server.
    fn admit_to_dashboard(&self, exchange: &mut Exchange) -> Result<Option<Reply>, StatusCode> {
        let host = exchange.host.to_str().unwrap_or_default();
        if let Some(redirect) = dashboard::screen(exchange.client.is_https, host, exchange.head.uri.path())? {
            return Ok(Some(redirect.map(|()| ResponseBody::default())));
        }
        let permit = self.dashboard_limit.acquire(exchange.client.ip).ok_or(StatusCode::TOO_MANY_REQUESTS)?;
        exchange.permits.push(Box::new(permit));
        Ok(None)
    }

    /// Holds a request that no endpoint has accepted, if the backend's workload may be asleep.
    async fn try_when_awake(&self, attempts: &mut Attempts<'_>) -> Result<Answered, StatusCode> {
        let held = attempts.to.hold().ok_or(StatusCode::SERVICE_UNAVAILABLE)?;
        while attempts.body.handle().is_whole() {
            let endpoints = match attempts.deadline {
                Some(at) => timeout_at(at, held.endpoints()).await.map_err(|_| StatusCode::GATEWAY_TIMEOUT)?,
                None => held.endpoints().await,
            };
            let Some(endpoints) = endpoints else {
                // No pod has listened for as long as a request is held, which no wake-up explains.
                attempts.to.refresh();
                if let Some(&endpoint) = attempts.to.endpoints.first().filter(|_| attempts.to.may_sleep()) {
                    let attempt =
                        FailedAttempt { cause: BackendFault::Refused, endpoint: Some(endpoint), detail: String::new() };
                    self.failing.count_failure(attempts.backend, attempt);
                }
                break;
            };
            attempts.to.set_endpoints(endpoints.into());
            if attempts.to.endpoints.is_empty() {
                return Err(StatusCode::FORBIDDEN);
            }
            match self.try_endpoints(attempts, None).await {
                Err(StatusCode::SERVICE_UNAVAILABLE) => {}
                outcome => return outcome,
            }
        }
        Err(StatusCode::SERVICE_UNAVAILABLE)
    }

    /// Tries endpoints in turn, for as long as repeating the request can do no harm or the rule requests it.
    async fn try_endpoints(
        &self,
        attempts: &mut Attempts<'_>,
        first: Option<SocketAddr>,
    ) -> Result<Answered, StatusCode> {
        let retry = attempts.policy.retry.as_ref();
        let mut retries_left = retry.map_or(0, |retry| retry.attempts.min(MAX_RETRIES));
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let mut status = StatusCode::SERVICE_UNAVAILABLE;
        let mut tried = Vec::new();
        let mut next = first.or_else(|| failover::choose(&attempts.to.endpoints, turn, &tried));
        while let Some(endpoint) = next {
            let deadline = attempts.deadline.into_iter().chain(deadline_after(attempts.policy.attempt_timeout)).min();
            let outcome = self.attempt(attempts, endpoint, deadline).await;
            let may_retry = retries_left > 0 && attempts.body.handle().is_whole();
            let is_harmless = match outcome {
                Ok(answer)
                    if may_retry && retry.is_some_and(|retry| retry.statuses.contains(&answer.status().as_u16())) =>
                {
                    status = answer.status();
                    false
                }
                Ok(answer) => return Ok((answer, endpoint, deadline)),
                Err(_) if attempts.body.is_too_large() => {
                    return Err(StatusCode::PAYLOAD_TOO_LARGE);
                }
                Err(failure) => {
                    self.count_failure(attempts, endpoint, &failure);
                    failure.record(endpoint, attempts.head, &mut status)
                }
            };
            tried.push(endpoint);
            attempts.to.refresh();
            next = failover::choose(&attempts.to.endpoints, turn, &tried);
            if let Some(retry) = retry.filter(|_| may_retry) {
                retries_left -= 1;
                if attempts.deadline.is_some_and(|deadline| deadline <= Instant::now() + retry.backoff) {
                    return Err(StatusCode::GATEWAY_TIMEOUT);
                }
                Box::pin(sleep(retry.backoff)).await;
                next = next.or_else(|| failover::choose(&attempts.to.endpoints, turn.wrapping_add(tried.len()), &[]));
            } else if !(is_harmless && attempts.body.handle().is_whole()) {
                break;
            }
        }
        Err(status)
    }

    fn count_failure(&self, attempts: &Attempts<'_>, endpoint: SocketAddr, failure: &Failure) {
        let Failure::Send(error) = failure else { return };
        let Some(attempt) = FailedAttempt::of_request(endpoint, error) else { return };
        let is_excused = match attempt.cause {
            BackendFault::Refused | BackendFault::Unreachable => attempts.to.may_sleep(),
            // The client may have aborted its upload.
            BackendFault::Closed => !attempts.body.handle().is_complete(),
            _ => false,
        };
        if !is_excused {
            self.failing.count_failure(attempts.backend, attempt);
        }
    }

    async fn attempt(
        &self,
        attempts: &mut Attempts<'_>,
        endpoint: SocketAddr,
        deadline: Option<Instant>,
    ) -> Result<Response<UpstreamBody>, Failure> {
        let Attempts { to, policy, client, head, forwarding, body, .. } = attempts;
        let timeout = policy.connect_timeout.unwrap_or(failover::CONNECT);
        let connector = Connector { endpoint, tls: to.tls.as_deref(), is_http2: to.is_http2, timeout, client };
        let (head, upload) = (&**head, body.handle());
        let is_connected = AtomicBool::new(false);
        let take_body = || {
            is_connected.store(true, Ordering::Relaxed);
            upload.body()
        };
        let may_repeat = || head.method.is_safe() && upload.is_whole();
        let mut answer = pin!(self.pool.send(connector, head, *forwarding, take_body, may_repeat));
        let (mut received, mut progressed_at) = (upload.received(), Instant::now());
        let mut now = progressed_at;
        loop {
            let limit = silence_limit(policy, received, upload.is_complete())
                .and_then(|limit| progressed_at.checked_add(limit));
            let limit = deadline.into_iter().chain(limit).min();
            if limit.is_some_and(|limit| limit <= now) {
                let is_stalled =
                    limit != deadline && upload.awaits_client() && !headers::is_bidirectional(&head.headers);
                return Err(if is_stalled { Failure::UploadStalled } else { Failure::TimedOut });
            }
            let check_at = limit.into_iter().fold(now + failover::CHECK_EVERY, Instant::min);
            if let Some(outcome) = workers::run_until(check_at, answer.as_mut()).await {
                return outcome.map_err(Failure::Send);
            }
            if to.is_replaced(endpoint)
                && may_repeat()
                && let Some(outcome) = Box::pin(self.unless_lost(endpoint, answer.as_mut())).await
            {
                return outcome;
            }
            now = Instant::now();
            // Connecting has its own timeout, after which another endpoint is tried.
            if upload.received() != received || !is_connected.load(Ordering::Relaxed) {
                (received, progressed_at) = (upload.received(), now);
            }
        }
    }

    /// Waits for the response during one probe of the endpoint. `None` if the endpoint is still reachable.
    async fn unless_lost(
        &self,
        endpoint: SocketAddr,
        answer: Pin<&mut impl Future<Output = Result<Response<UpstreamBody>, SendError>>>,
    ) -> Option<Result<Response<UpstreamBody>, Failure>> {
        tokio::select! {
            biased;
            outcome = answer => Some(outcome.map_err(Failure::Send)),
            is_lost = self.probes.is_unreachable(endpoint) => is_lost.then_some(Err(Failure::Lost)),
        }
    }
}

impl Failure {
    /// Sets the status for the client, and returns whether repeating the request can do no harm.
    fn record(self, endpoint: SocketAddr, head: &Parts, status: &mut StatusCode) -> bool {
        if let Self::Send(error) = &self {
            tracing::debug!(%endpoint, %error, "request to an Ingress backend failed");
        }
        let (new_status, is_harmless) = match self {
            Self::Send(SendError::Connect(_)) => (*status, true),
            Self::Send(SendError::Handshake(_)) => (StatusCode::BAD_GATEWAY, true),
            Self::Send(SendError::Exchange(ExchangeFault::Upload(_))) => (StatusCode::BAD_REQUEST, false),
            Self::Send(SendError::Exchange(_)) | Self::Lost => (StatusCode::BAD_GATEWAY, head.method.is_safe()),
            Self::TimedOut => (StatusCode::GATEWAY_TIMEOUT, false),
            Self::UploadStalled => (StatusCode::REQUEST_TIMEOUT, false),
        };
        *status = new_status;
        is_harmless
    }
}

/// Whether the request has a body of unknown length that can be received before the response starts.
fn needs_length(exchange: &Exchange) -> bool {
    let Exchange { head, body, .. } = exchange;
    !body.is_end_stream() && body.size_hint().exact().is_none() && !headers::is_bidirectional(&head.headers)
}
