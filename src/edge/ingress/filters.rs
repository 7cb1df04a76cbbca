//! Runs the filters of a rule on a request and on its response.

mod access;
mod cors;
mod edits;
mod external_auth;
pub(super) mod https;
mod shadow;
mod urls;
mod variables;

use std::sync::Arc;

use http::header::{AUTHORIZATION, HOST, SET_COOKIE};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};

use super::exchange::Exchange;
use super::response::{self, Reply, refusal};
use super::scope::VariableScope;
use super::{IngressProxy, headers};
use shoal_route::filter::{HeaderChanges, RouteFilter, RouteVariables};
use shoal_route::rule::RouteRule;

/// The filters of a rule, and those of its chosen backend.
pub(super) type Filters<'a> = [&'a [RouteFilter]; 2];

impl IngressProxy {
    /// Returns a response if a filter ends the request.
    pub(super) async fn filter(
        self: &Arc<Self>,
        rule: &RouteRule,
        filters: Filters<'_>,
        exchange: &mut Exchange,
    ) -> Option<Reply> {
        let mut mirrors = Vec::new();
        for filter in filters.into_iter().flatten() {
            let answer = match filter {
                RouteFilter::RedirectToHttps { status } => urls::redirect_to_https(*status, exchange),
                RouteFilter::PreferHttps(preference) => self.prefer_https(*preference, exchange),
                RouteFilter::SourceRanges { allow, deny } => access::check_source(allow.as_deref(), deny, exchange),
                RouteFilter::RateLimit(limit) => match self.rate_limits.admit(limit, exchange.client.ip) {
                    Some(permit) => {
                        exchange.permits.push(Box::new(permit));
                        None
                    }
                    None => Some(refusal(response::status(limit.status))),
                },
                RouteFilter::ClientCertificate(required) => access::check_certificate(required, exchange),
                RouteFilter::Cors(cors) => cors::preflight(cors, &exchange.head),
                RouteFilter::BasicAuth(auth) => access::check_password(auth, exchange).await,
                RouteFilter::ExternalAuth(auth) => self.authenticate(auth, &rule.owner, exchange).await,
                RouteFilter::Redirect(redirect) => Some(urls::redirect(redirect, exchange)),
                RouteFilter::RedirectTo(redirect) => Some(urls::redirect_to(redirect, exchange)),
                RouteFilter::RewritePath(rewrite) => urls::rewrite_path(rewrite, exchange).err().map(refusal),
                RouteFilter::RewriteHost(host) => match HeaderValue::from_bytes(exchange.expand(host).as_bytes()) {
                    Ok(host) => exchange.head.headers.insert(HOST, host).and(None),
                    Err(_) => Some(refusal(StatusCode::BAD_REQUEST)),
                },
                RouteFilter::RequestHeaders(changes) => {
                    change_headers(changes, &mut exchange.head.headers);
                    None
                }
                RouteFilter::Mirror(mirror) => {
                    mirrors.push(mirror);
                    None
                }
                RouteFilter::AnyOf(checks) => Box::pin(self.satisfy_any(checks, rule, exchange)).await,
                RouteFilter::Variables(route) => {
                    open_scope(rule, route, exchange);
                    None
                }
                RouteFilter::EditInput(list) | RouteFilter::EditRequest(list) => {
                    edits::apply_to_request(list, matches!(filter, RouteFilter::EditInput(_)), exchange);
                    None
                }
                RouteFilter::ResponseHeaders(_)
                | RouteFilter::EditResponse(_)
                | RouteFilter::BackendHeaders(_)
                | RouteFilter::Substitute(_) => None,
            };
            if answer.is_some() {
                return answer;
            }
        }
        // Last, so that a mirror gets only admitted requests, as the backend gets them.
        self.mirror(&mirrors, &rule.owner, exchange).await.err().map(refusal)
    }

    /// As in nginx, a request for credentials takes precedence over 403, and a failure ends the request at once.
    async fn satisfy_any(&self, checks: &[RouteFilter], rule: &RouteRule, exchange: &mut Exchange) -> Option<Reply> {
        let mut denial = Some(refusal(StatusCode::FORBIDDEN));
        let credentials = exchange.head.headers.get(AUTHORIZATION).cloned();
        for check in checks {
            let answer = match check {
                RouteFilter::ExternalAuth(auth) if denial.is_none() => {
                    // The backend trusts these headers to come from the service.
                    external_auth::copy_headers(auth, &HeaderMap::new(), &mut exchange.head.headers);
                    continue;
                }
                _ if denial.is_none() => continue,
                // Without an allow list, an address admits no request.
                RouteFilter::SourceRanges { allow: Some(allow), deny } => {
                    access::check_source(Some(allow.as_slice()), deny, exchange)
                }
                RouteFilter::BasicAuth(auth) => {
                    let answer = access::check_password(auth, exchange).await;
                    // The authentication service may accept the same header.
                    exchange.head.headers.extend(credentials.clone().map(|value| (AUTHORIZATION, value)));
                    answer
                }
                RouteFilter::ExternalAuth(auth) => self.authenticate(auth, &rule.owner, exchange).await,
                _ => continue,
            };
            match answer.as_ref().map(Reply::status) {
                Some(StatusCode::FORBIDDEN) => {}
                Some(status) if status.is_server_error() => return answer,
                _ => denial = answer,
            }
        }
        let has_password = checks.iter().any(|check| matches!(check, RouteFilter::BasicAuth(_)));
        if has_password && exchange.head.headers.get(AUTHORIZATION) == credentials.as_ref() {
            exchange.head.headers.remove(AUTHORIZATION);
        }
        denial
    }
}

/// Applies the filters to a response, also if one of them has ended the request.
pub(super) fn finish_response(
    filters: Filters<'_>,
    origin: Option<&HeaderValue>,
    exchange: &mut Exchange,
    answer: &mut Reply,
) {
    let status = Some(answer.status());
    let is_from_backend = !answer.body().is_local();
    if let Some(scope) = &mut exchange.scope {
        scope.status = status;
        if is_from_backend {
            scope.backend.clone_from(answer.headers());
        }
    }
    for filter in filters.into_iter().flatten() {
        match filter {
            RouteFilter::ResponseHeaders(changes) => change_headers(changes, answer.headers_mut()),
            RouteFilter::EditResponse(list) => edits::apply(list, exchange, status, answer.headers_mut()),
            RouteFilter::BackendHeaders(changes) if is_from_backend => {
                edits::apply_to_backend(changes, exchange, answer.headers_mut());
            }
            RouteFilter::Substitute(rules) if is_from_backend => edits::substitute(rules, answer),
            RouteFilter::Cors(cors) => cors::add_headers(cors, origin, answer.headers_mut()),
            _ => {}
        }
    }
    for (cookie, is_always_sent) in std::mem::take(&mut exchange.cookies) {
        if is_always_sent || answer.status().as_u16() < 400 {
            answer.headers_mut().append(SET_COOKIE, cookie);
        }
    }
}

fn open_scope(rule: &RouteRule, route: &Arc<RouteVariables>, exchange: &mut Exchange) {
    exchange.scope = Some(Box::new(VariableScope {
        owner: Arc::clone(&rule.owner),
        route: Arc::clone(route),
        request: exchange.head.headers.clone(),
        ..VariableScope::default()
    }));
}

fn change_headers(changes: &HeaderChanges, headers: &mut HeaderMap) {
    let name = |name: &String| HeaderName::try_from(name).ok().filter(|name| !headers::is_framing(name));
    let pair = |(key, value): &(String, String)| name(key).zip(HeaderValue::from_bytes(value.as_bytes()).ok());
    for name in changes.remove.iter().filter_map(name) {
        headers.remove(name);
    }
    for (name, value) in changes.set.iter().filter_map(pair) {
        headers.insert(name, value);
    }
    for (name, value) in changes.add.iter().filter_map(pair) {
        headers.append(name, value);
    }
}
