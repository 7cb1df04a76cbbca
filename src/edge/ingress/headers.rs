//! The head of a request: which ones are refused, and the headers that an endpoint gets.

use std::net::{IpAddr, Ipv6Addr};

use http::header::{CONNECTION, CONTENT_LENGTH, COOKIE, HOST, TE, TRANSFER_ENCODING, UPGRADE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode};

use crate::passing::end_hop;

/// Counts the proxies that a request has passed (RFC 8586).
const LOOP: HeaderName = HeaderName::from_static("cdn-loop");
/// Most of them: a request beyond that goes in circles.
const MAX_HOPS: usize = 8;
/// The forwarding headers that the proxy sets.
const FORWARDING: [HeaderName; 6] = [
    HeaderName::from_static("x-real-ip"),
    HeaderName::from_static("x-forwarded-for"),
    HeaderName::from_static("x-forwarded-host"),
    HeaderName::from_static("x-forwarded-proto"),
    HeaderName::from_static("x-forwarded-scheme"),
    HeaderName::from_static("x-forwarded-port"),
];
/// Backends trust headers with these prefixes to come from the proxy.
const TRUSTED_PREFIXES: [&str; 2] = ["x-forwarded-", "x-original-forwarded-"];
/// Other headers that backends trust. CGI turns `Proxy` into `HTTP_PROXY`, and some frameworks let the last three replace the path.
const TRUSTED_NAMES: [&str; 10] = [
    "forwarded",
    "forwarded-for",
    "proxy",
    "x-client-ip",
    "x-forwarded",
    "x-real-ip",
    "x-scheme",
    "x-original-uri",
    "x-original-url",
    "x-rewrite-url",
];

/// Who asks, and how; made once for a connection.
#[derive(Debug, Clone)]
pub struct Client {
    /// The client's address, for limits.
    pub ip: IpAddr,
    /// The client's address.
    pub address: HeaderValue,
    /// The port that was asked.
    pub port: HeaderValue,
    /// Whether the connection is encrypted.
    pub is_tls: bool,
}

impl Client {
    /// The client of a connection to `port`.
    pub fn new(ip: IpAddr, port: u16, is_tls: bool) -> Self {
        let address = ip.to_canonical().to_string().try_into().unwrap_or(HeaderValue::from_static("unknown"));
        Self { ip, address, port: port.into(), is_tls }
    }
}

/// Refuses what an endpoint could read differently from the proxy, and loops.
pub fn check<B>(request: &Request<B>) -> Result<(), StatusCode> {
    let count = |name| request.headers().get_all(name).iter().count();
    if count(HOST) > 1 || count(CONTENT_LENGTH) + count(TRANSFER_ENCODING) > 1 {
        return Err(StatusCode::BAD_REQUEST);
    }
    if request.method() == Method::CONNECT {
        return Err(StatusCode::METHOD_NOT_ALLOWED);
    }
    if count(LOOP) >= MAX_HOPS { Err(StatusCode::LOOP_DETECTED) } else { Ok(()) }
}

/// Whom a request is for: HTTP/2 and HTTP/3 say it in the address, HTTP/1.1 in a header.
pub fn host<B>(request: &Request<B>) -> HeaderValue {
    let authority = request.uri().authority().and_then(|authority| authority.as_str().try_into().ok());
    authority.or_else(|| request.headers().get(HOST).cloned()).unwrap_or(HeaderValue::from_static(""))
}

/// The host without its port; `None` if it is malformed. A backend could read a malformed host as that of another route.
pub fn host_name(host: &HeaderValue) -> Option<&str> {
    let host = host.to_str().ok()?;
    let with_port = host.rsplit_once(':').filter(|(_, port)| port.bytes().all(|byte| byte.is_ascii_digit()));
    let name = with_port.map_or(host, |(name, _)| name);
    let is_valid = match name.strip_prefix('[').and_then(|name| name.strip_suffix(']')) {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte)),
    };
    is_valid.then_some(name)
}

/// Removes the client's forwarding headers from the headers or trailers of a request.
pub fn remove_forwarding(headers: &mut HeaderMap) {
    let names: Vec<HeaderName> = headers.keys().filter(|name| is_forwarding(name.as_str())).cloned().collect();
    for name in names {
        headers.remove(name);
    }
}

/// CGI, WSGI and PHP map `X_Real_IP` and `X.Real.IP` to the same variable as `X-Real-IP`, so all punctuation counts as `-`.
fn is_forwarding(name: &str) -> bool {
    let spelling = || name.bytes().map(|byte| if byte.is_ascii_alphanumeric() { byte } else { b'-' });
    TRUSTED_NAMES.iter().any(|trusted| trusted.len() == name.len() && spelling().eq(trusted.bytes()))
        || TRUSTED_PREFIXES.iter().any(|prefix| spelling().take(prefix.len()).eq(prefix.bytes()))
}

/// Whether the connection may become another protocol's. Never HTTP/2, whose further requests would bypass the routes.
pub fn upgrades(headers: &HeaderMap) -> bool {
    let is_other = |to: &HeaderValue| to.to_str().is_ok_and(|to| !to.to_ascii_lowercase().contains("h2"));
    headers.contains_key(UPGRADE) && headers.get_all(UPGRADE).iter().all(is_other)
}

/// Headers as the endpoint gets them. What a client says of others before it is not believed.
pub fn forward(headers: &mut HeaderMap, host: HeaderValue, client: Client) {
    let upgrade = headers.get(UPGRADE).filter(|_| upgrades(headers)).cloned();
    let trailers = headers.get(TE).filter(|te| *te == "trailers").cloned();
    // Headers that `Connection` names are about this connection, too.
    let named = headers.get_all(CONNECTION).iter().filter_map(|value| value.to_str().ok());
    let named: Vec<HeaderName> =
        named.flat_map(|all| all.split(',')).filter_map(|name| name.trim().parse().ok()).collect();
    named.into_iter().chain([UPGRADE]).for_each(|name| drop(headers.remove(name)));
    remove_forwarding(headers);
    end_hop(headers);
    join_cookies(headers);
    if let Some(upgrade) = upgrade {
        headers.insert(UPGRADE, upgrade);
        headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    }
    if let Some(trailers) = trailers {
        headers.insert(TE, trailers);
    }
    let scheme = HeaderValue::from_static(if client.is_tls { "https" } else { "http" });
    let values = [client.address.clone(), client.address, host.clone(), scheme.clone(), scheme, client.port];
    for (name, value) in FORWARDING.into_iter().zip(values) {
        headers.insert(name, value);
    }
    headers.insert(HOST, host);
    headers.append(LOOP, HeaderValue::from_static("shoal"));
}

/// HTTP/2 and HTTP/3 send cookies one by one; HTTP/1.1 allows one header (RFC 9113, 8.2.3).
fn join_cookies(headers: &mut HeaderMap) {
    let cookies: Vec<&[u8]> = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
    if cookies.len() > 1
        && let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..]))
    {
        headers.insert(COOKIE, joined);
    }
}
