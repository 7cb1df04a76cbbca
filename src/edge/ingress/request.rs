//! Routes a request, applies its filters, and returns the response.

use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use http::header::{ALT_SVC, CONTENT_LENGTH, EXPECT, HeaderValue, ORIGIN, UPGRADE};
use http::request::Parts;
use http::{HeaderMap, Method, Request, StatusCode, Version};
use hyper::body::Body;

use super::IngressProxy;
use super::body::{BodyError, ForwardedBody};
use super::config::ActiveConfig;
use super::exchange::{Exchange, HeadView};
use super::filters::finish_response;
use super::filters::https::{CHALLENGE_PATH, claims_https};
use super::headers::{self, Client};
use super::http1::target::RawTarget;
use super::materials::Materials;
use super::nginx;
use super::response::{self, Reply, refusal};
use super::traffic::{MeteredRequest, RouteMeter};
use shoal_route::backend;
use shoal_route::filter::RouteFilter;
use shoal_route::path::RequestPath;
use shoal_route::rule::{ForwardPolicy, RouteRule};
use shoal_route::table::{PortMode, RouterName, TlsListener, Unrouted};

/// Target of the access log, at level `debug`.
const ACCESS_LOG: &str = "shoal::ingress";

/// What a request needs of the configuration. A slow request thus keeps no old route table in memory.
struct Selection {
    /// The rules of the host, and the position of the one that matched.
    rules: (Arc<[RouteRule]>, usize),
    /// The position of the backend in that rule.
    backend: Option<usize>,
    host: HeaderValue,
    client: Arc<Client>,
    meter: Option<Arc<RouteMeter>>,
    materials: Arc<Materials>,
    /// `None` if `ingress.trusted_headers` is empty.
    trusted_headers: Option<Arc<[String]>>,
}

/// A request that is ready for the filters of its rule.
struct RoutedRequest {
    exchange: Exchange,
    rules: (Arc<[RouteRule]>, usize),
    backend: Option<usize>,
    metered: Option<MeteredRequest>,
    /// The protocols to which the connection may switch.
    offered: Option<HeaderValue>,
}

/// A backend's response with `X-Accel-Redirect`.
struct InternalRedirect {
    target: HeaderValue,
    headers: HeaderMap,
}

impl IngressProxy {
    /// Answers a request: with what an endpoint says, or with why there is none.
    pub(super) async fn serve<B>(self: Arc<Self>, request: Request<B>, client: Arc<Client>) -> Result<Reply, Infallible>
    where
        B: Body<Data = Bytes, Error: Into<BodyError>> + Send + 'static,
    {
        self.counts.requests.inc();
        let (mut head, body) = request.into_parts();
        let selection = self.select(&head, &client);
        if let Ok(selection) = &selection {
            self.admit_fragment(&mut head, selection);
        }
        let line = tracing::enabled!(target: ACCESS_LOG, tracing::Level::DEBUG).then(|| {
            let address = &selection.as_ref().map_or(&client, |selection| &selection.client).address;
            format!("{address:?} {} {:?} {}", head.method, headers::host(&head), head.uri.path())
        });
        let mut answer = match selection {
            Ok(selection) => self.respond(&mut self.prepare(head, body, selection)).await,
            Err(answer) => *answer,
        };
        match answer.status() {
            _ if !answer.body().is_local() => {}
            StatusCode::NOT_FOUND => drop(self.counts.unrouted.inc()),
            status if status.as_u16() >= 400 => drop(self.counts.failed.inc()),
            _ => {}
        }
        if client.tls.as_ref().is_some_and(|tls| tls.offers_http3)
            && let Some((_, http3)) = self.alt_svc.read().as_ref().filter(|(port, _)| *port == client.local.port())
        {
            answer.headers_mut().insert(ALT_SVC, http3.clone());
        }
        if let Some(line) = line {
            tracing::debug!(target: ACCESS_LOG, status = answer.status().as_u16(), "{line}");
        }
        Ok(answer)
    }

    /// Selects the rule and the backend. The error is the response.
    fn select(&self, head: &Parts, client: &Arc<Client>) -> Result<Selection, Box<Reply>> {
        let refuse = |status| Box::new(refusal(status));
        headers::check(head).map_err(refuse)?;
        let host = headers::host(head);
        let name = headers::host_name(&host).ok_or_else(|| refuse(StatusCode::BAD_REQUEST))?;
        let path = RequestPath::parse(head.uri.path()).map_err(|_| refuse(StatusCode::BAD_REQUEST))?;
        let config = self.config.read();
        let token = path.normalized().strip_prefix(CHALLENGE_PATH);
        if let Some(proof) = token.and_then(|token| config.routes.challenges.http.get(token)) {
            return Err(Box::new(response::text(StatusCode::OK, proof.clone())));
        }
        let router = config.routes.routers.get(router_of(&config, client, name).map_err(refuse)?);
        let selected = router.map_or(Err(Unrouted::NotFound), |router| router.select(name, &path, &HeadView(head)));
        let (rules, index, rule) = selected.map_err(|why| match why {
            Unrouted::NotFound => refuse(StatusCode::NOT_FOUND),
            Unrouted::TooCostly => refuse(StatusCode::URI_TOO_LONG),
            Unrouted::Ambiguous => refuse(StatusCode::BAD_REQUEST),
        })?;
        let forwarded = client.behind_proxy(&head.headers, &config.peers.trusted_proxies);
        let backend = self.choose_backend(rule, head, forwarded.as_ref().unwrap_or(client));
        let owner = backend.and_then(|at| rule.backends.get(at)).map_or(&rule.owner, |backend| &backend.owner);
        let listed = &config.peers.trusted_headers;
        Ok(Selection {
            rules: (Arc::clone(rules), index),
            backend,
            host,
            client: forwarded.map_or_else(|| Arc::clone(client), Arc::new),
            meter: config.meter(owner).cloned(),
            materials: Arc::clone(&config.materials),
            trusted_headers: (!listed.is_empty()).then(|| Arc::clone(listed)),
        })
    }

    /// Some backends read a `#` as part of the path. A fragment is forwarded only if that reading has the same rule, and
    /// no access filter, which sees the target without it, is involved.
    fn admit_fragment(&self, head: &mut Parts, selection: &Selection) -> Option<()> {
        let literal = head.extensions.get_mut::<RawTarget>()?.literal.take()?;
        let routed = std::mem::replace(&mut head.uri, literal);
        let other = self.select(head, &selection.client);
        head.uri = routed;
        let ((rules, index), (other_rules, other_index)) = (&selection.rules, other.ok()?.rules);
        let is_same = Arc::ptr_eq(rules, &other_rules) && *index == other_index;
        head.extensions.get_mut::<RawTarget>()?.keeps_fragment = is_same && !rules.get(*index)?.is_restricted();
        Some(())
    }

    /// The backend that has the endpoint of a bound connection or of the affinity cookie, or else one by weight.
    fn choose_backend(&self, rule: &RouteRule, head: &Parts, client: &Client) -> Option<usize> {
        if let [only] = rule.backends.as_slice() {
            return (only.weight > 0).then_some(0);
        }
        let bound = rule.backends.iter().position(|backend| self.has_bound_endpoint(backend, client));
        let pinned = || rule.backends.iter().position(|backend| self.has_pinned_endpoint(rule, backend, head));
        bound.or_else(pinned).or_else(|| {
            let chosen = backend::choose(&rule.backends, self.next_turn())?;
            rule.backends.iter().position(|backend| std::ptr::eq(backend, chosen))
        })
    }

    fn prepare<B>(&self, mut head: Parts, body: B, selection: Selection) -> RoutedRequest
    where
        B: Body<Data = Bytes, Error: Into<BodyError>> + Send + 'static,
    {
        let Selection { rules: (rules, index), backend, host, client, meter, materials, trusted_headers } = selection;
        let policy = rules.get(index).and_then(|rule| rule.policy.as_deref());
        let body = ForwardedBody::new(body, self.body_limit(policy, &head));
        let metered = meter.map(|meter| {
            body.count_in(&meter);
            meter.begin()
        });
        let may_upgrade = head.version == Version::HTTP_11 && headers::upgrades(&head.headers);
        let offered = may_upgrade.then(|| head.headers.get(UPGRADE).cloned()).flatten();
        let is_plain = !client.is_https && !claims_https(&head.headers);
        let listed = trusted_headers.as_deref().unwrap_or_default();
        body.hide_trailers(listed);
        headers::forward(&mut head.headers, &host, &client, policy, listed);
        let (original, permits, cookies) = (head.uri.clone(), Vec::new(), Vec::new());
        let id = OnceLock::new();
        let exchange = Exchange {
            head,
            has_forwarding: false,
            body,
            client,
            is_plain,
            host,
            original,
            materials,
            permits,
            cookies,
            id,
            scope: None,
        };
        RoutedRequest { exchange, rules: (rules, index), backend, metered, offered }
    }

    /// Takes a reference, because a future with large arguments is copied as a whole when it is awaited.
    async fn respond(self: &Arc<Self>, request: &mut RoutedRequest) -> Reply {
        let RoutedRequest { exchange, rules: (rules, index), backend, metered, offered } = request;
        let Some(rule) = rules.get(*index) else {
            return refusal(StatusCode::INTERNAL_SERVER_ERROR);
        };
        let mut answer = match self.apply_rule(rule, *backend, exchange).await {
            Ok(answer) => answer,
            Err(redirect) => Box::pin(self.follow_redirects(*redirect, exchange)).await.unwrap_or_else(refusal),
        };
        if answer.status() == StatusCode::SWITCHING_PROTOCOLS
            && !offered.as_ref().is_some_and(|offered| headers::accepts_switch(offered, answer.headers()))
        {
            answer = refusal(StatusCode::BAD_GATEWAY);
        }
        metered.iter_mut().for_each(|metered| metered.respond(answer.status()));
        answer.body_mut().metered = metered.take();
        answer.body_mut().permits = std::mem::take(&mut exchange.permits);
        answer
    }

    /// Runs the filters of a rule, and forwards the request to the backend at this position.
    async fn apply_rule(
        self: &Arc<Self>,
        rule: &RouteRule,
        backend: Option<usize>,
        exchange: &mut Exchange,
    ) -> Result<Reply, Box<InternalRedirect>> {
        let backend = backend.and_then(|at| rule.backends.get(at));
        let filters = [rule.filters.as_slice(), backend.map_or(&[], |backend| &backend.filters)];
        let has_filters = filters.iter().any(|filters| !filters.is_empty());
        let has_nginx_defaults = rule.policy.as_ref().is_some_and(|policy| policy.has_nginx_defaults);
        if has_nginx_defaults && let Some(status) = nginx::refusal_status(&exchange.head) {
            return Ok(refusal(status));
        }
        if !filters.into_iter().flatten().all(ignores_request_headers) {
            exchange.add_forwarding();
        }
        // The target of an internal redirect must check the client's headers, not those that this rule sets.
        let needs_copy = has_nginx_defaults && !filters.into_iter().flatten().all(keeps_request_headers);
        let unfiltered = needs_copy.then(|| exchange.head.headers.clone());
        let origin = has_filters.then(|| exchange.head.headers.get(ORIGIN).cloned()).flatten();
        // Boxed, so that the future of a request without filters stays small.
        let early = if has_filters { Box::pin(self.filter(rule, filters, exchange)).await } else { None };
        let mut answer = match (early, backend) {
            (Some(answer), _) => answer,
            (None, Some(backend)) => {
                self.forward(rule.policy.as_deref(), backend, exchange).await.unwrap_or_else(refusal)
            }
            (None, None) => refusal(StatusCode::INTERNAL_SERVER_ERROR),
        };
        if has_nginx_defaults && let Some(target) = nginx::hide_response_headers(answer.headers_mut()) {
            if let Some(headers) = unfiltered {
                exchange.head.headers = headers;
            }
            return Err(Box::new(InternalRedirect { target, headers: answer.into_parts().0.headers }));
        }
        for filter in &rule.filters {
            if let RouteFilter::PreferHttps(preference) = filter {
                self.protect_password(*preference, exchange, &mut answer);
            }
        }
        finish_response(filters, origin.as_ref(), exchange, &mut answer);
        Ok(answer)
    }

    /// Routes the request again within its host. It passes the filters of each target as if the client had requested it.
    async fn follow_redirects(
        self: &Arc<Self>,
        mut redirect: InternalRedirect,
        exchange: &mut Exchange,
    ) -> Result<Reply, StatusCode> {
        if exchange.head.method != Method::HEAD {
            exchange.head.method = Method::GET;
        }
        exchange.add_forwarding();
        exchange.body = ForwardedBody::buffered(Bytes::new());
        exchange.head.headers.remove(CONTENT_LENGTH);
        exchange.head.headers.remove(EXPECT);
        for _ in 0..nginx::MAX_REDIRECTS {
            exchange.original = nginx::redirect_target(&redirect.target)?;
            exchange.head.uri = exchange.original.clone();
            let Selection { rules: (rules, index), backend, materials, .. } =
                match self.select(&exchange.head, &exchange.client) {
                    Ok(selection) => selection,
                    Err(answer) => return Ok(*answer),
                };
            let rule = rules.get(index).ok_or(StatusCode::INTERNAL_SERVER_ERROR)?;
            if !rule.policy.as_ref().is_some_and(|policy| policy.keeps_original_url) {
                headers::remove_all_spellings(&mut exchange.head.headers, &headers::ORIGINAL_URL);
            }
            exchange.materials = materials;
            exchange.scope = None;
            // Otherwise the request would count twice toward a limit on connections.
            exchange.permits.clear();
            match self.apply_rule(rule, backend, exchange).await {
                Ok(mut answer) => {
                    nginx::inherit_headers(&redirect.headers, answer.status(), answer.headers_mut());
                    return Ok(answer);
                }
                Err(mut next) => {
                    nginx::inherit_headers(&redirect.headers, StatusCode::OK, &mut next.headers);
                    redirect = *next;
                }
            }
        }
        Err(StatusCode::INTERNAL_SERVER_ERROR)
    }

    fn body_limit(&self, policy: Option<&ForwardPolicy>, head: &Parts) -> u64 {
        // A stream of gRPC has no size.
        let limit = policy.and_then(|policy| policy.max_body).unwrap_or(self.max_body);
        if limit == 0 || headers::is_grpc(head) { u64::MAX } else { limit }
    }

    /// A number for a choice by weight. One counter serves all rules, so it is hashed against regular patterns of traffic.
    pub(super) fn next_turn(&self) -> u64 {
        let turn = (self.turn.fetch_add(1, Ordering::Relaxed) as u64).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        turn ^ (turn >> 31)
    }
}

fn ignores_request_headers(filter: &RouteFilter) -> bool {
    matches!(
        filter,
        RouteFilter::RedirectToHttps { .. }
            | RouteFilter::PreferHttps(_)
            | RouteFilter::SourceRanges { .. }
            | RouteFilter::RateLimit(_)
            | RouteFilter::ResponseHeaders(_)
    )
}

fn keeps_request_headers(filter: &RouteFilter) -> bool {
    matches!(
        filter,
        RouteFilter::RedirectToHttps { .. }
            | RouteFilter::PreferHttps(_)
            | RouteFilter::SourceRanges { .. }
            | RouteFilter::RateLimit(_)
            | RouteFilter::Cors(_)
            | RouteFilter::RewritePath(_)
            | RouteFilter::ResponseHeaders(_)
            | RouteFilter::EditResponse(_)
            | RouteFilter::BackendHeaders(_)
            | RouteFilter::Variables(_)
    )
}

/// The router for a request to `host` on the client's connection.
fn router_of<'a>(config: &'a ActiveConfig, client: &Client, host: &str) -> Result<&'a RouterName, StatusCode> {
    match (config.routes.port(false, client.local.port(), client.local.ip()), &client.tls) {
        (Some(PortMode::Http(routers)), None) => routers.get(host).ok_or(StatusCode::NOT_FOUND),
        (Some(PortMode::Tls(listeners)), Some(session)) => {
            let TlsListener::Https(termination, router) = listeners.get(host).ok_or(StatusCode::NOT_FOUND)? else {
                return Err(StatusCode::MISDIRECTED_REQUEST);
            };
            let of_handshake =
                session.server_name.as_deref().filter(|name| *name != host).and_then(|name| listeners.get(name));
            let has_other_router = matches!(of_handshake, Some(TlsListener::Https(_, other)) if other != router);
            let required = &termination.client_validation;
            if has_other_router || required.is_some() && *required != session.validation {
                return Err(StatusCode::MISDIRECTED_REQUEST);
            }
            Ok(router)
        }
        // The port was removed or has changed its protocol since the connection was opened.
        _ => Err(StatusCode::NOT_FOUND),
    }
}
