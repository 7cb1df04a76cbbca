//! Runs the filters of a rule on a request and on its response.

mod access;
mod cors;
mod external_auth;
mod shadow;
mod urls;

use std::sync::Arc;

use http::header::{HOST, SET_COOKIE};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};

use super::exchange::Exchange;
use super::response::{self, Reply, refusal};
use super::{IngressProxy, headers};
use shoal_route::filter::{HeaderChanges, RouteFilter};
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
                RouteFilter::RewriteHost(host) => match HeaderValue::try_from(exchange.expand(host)) {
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
                RouteFilter::ResponseHeaders(_) => None,
            };
            if answer.is_some() {
                return answer;
            }
        }
        // Last, so that a mirror gets only admitted requests, as the backend gets them.
        self.mirror(&mirrors, exchange).await.err().map(refusal)
    }
}

/// Applies the filters to a response, also if one of them has ended the request.
pub(super) fn finish_response(
    filters: Filters<'_>,
    origin: Option<&HeaderValue>,
    cookies: Vec<(HeaderValue, bool)>,
    answer: &mut Reply,
) {
    for filter in filters.into_iter().flatten() {
        match filter {
            RouteFilter::ResponseHeaders(changes) => change_headers(changes, answer.headers_mut()),
            RouteFilter::Cors(cors) => cors::add_headers(cors, origin, answer.headers_mut()),
            _ => {}
        }
    }
    for (cookie, is_always_sent) in cookies {
        if is_always_sent || answer.status().as_u16() < 400 {
            answer.headers_mut().append(SET_COOKIE, cookie);
        }
    }
}

fn change_headers(changes: &HeaderChanges, headers: &mut HeaderMap) {
    let name = |name: &String| HeaderName::try_from(name).ok().filter(|name| !headers::is_framing(name));
    let pair = |(key, value): &(String, String)| name(key).zip(HeaderValue::try_from(value).ok());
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
