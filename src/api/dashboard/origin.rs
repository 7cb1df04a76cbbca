//! Protection against cross-site request forgery and WebSocket hijacking.
//!
//! `SameSite` alone is not enough, because every port and subdomain of the dashboard's domain is the same site.

use http::header::{HOST, HeaderName, ORIGIN};
use http::{HeaderMap, Method};

use crate::request::cookies::SESSION_COOKIE;
use crate::request::headers::{header, is_websocket};
use shoal_kube::status::{Reason, Status};

/// Another origin can add this header only after a CORS preflight, which never succeeds.
const DASHBOARD_HEADER: HeaderName = HeaderName::from_static("x-shoal-dashboard");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");

/// Rejects a request from another origin.
///
/// A browser sends `Origin` with every write and WebSocket. Other clients may omit it, unless they use the cookie.
pub fn check_origin(method: &Method, headers: &HeaderMap) -> Result<(), Status> {
    if !headers.contains_key(ORIGIN) {
        let is_read = matches!(*method, Method::GET | Method::HEAD) && !is_websocket(headers);
        let is_allowed = is_read || SESSION_COOKIE.get(headers).is_none();
        return if is_allowed { Ok(()) } else { Err(forbidden("the request has no Origin header")) };
    }
    let origin = header(headers, &ORIGIN);
    match origin.split_once("://").filter(|(_, host)| host.eq_ignore_ascii_case(public_host(headers))) {
        Some(("https", _)) => Ok(()),
        Some(("http", host)) if is_loopback(host) => Ok(()),
        Some(_) => Err(forbidden("the dashboard needs HTTPS; add a TLS certificate to its Ingress")),
        None => Err(forbidden("the Origin header does not match the Host header")),
    }
}

/// Rejects a request that a link, an image or a form could have caused.
pub fn check_dashboard_header(headers: &HeaderMap) -> Result<(), Status> {
    if header(headers, &DASHBOARD_HEADER) == "1" {
        return Ok(());
    }
    Err(forbidden("the request has no X-Shoal-Dashboard header"))
}

/// The host and port in the browser's address bar. A proxy that replaces `Host` must set `X-Forwarded-Host`.
pub fn public_host(headers: &HeaderMap) -> &str {
    let name = if headers.contains_key(FORWARDED_HOST) { FORWARDED_HOST } else { HOST };
    let host = header(headers, &name);
    let first = host.split(',').next().unwrap_or(host).trim();
    first.strip_suffix(":443").unwrap_or(first)
}

fn is_loopback(host: &str) -> bool {
    let name = host.rsplit_once(':').map_or(host, |(name, _port)| name);
    matches!(name, "localhost" | "127.0.0.1" | "[::1]")
}

fn forbidden(cause: &str) -> Status {
    Status::new(Reason::Forbidden, format!("forbidden: {cause}"))
}
