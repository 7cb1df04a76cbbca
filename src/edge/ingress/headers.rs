//! The head of a request: which ones are refused, and the headers that an endpoint gets.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use http::header::{CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, COOKIE, HOST, TE, TRANSFER_ENCODING, UPGRADE};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Version};

use super::bound::BoundConnections;
use super::http1::fields;
use super::nginx;
use shoal_model::Cidr;
use shoal_route::rule::ForwardPolicy;
use shoal_route::table::ClientValidation;
use shoal_world::passing::HOP_BY_HOP;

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
/// The headers in which a proxy tells an authentication service the URL of a request.
pub const ORIGINAL_URL: [&str; 2] = ["x-original-url", "x-original-uri"];

/// Who asks, and how; made once for a connection.
#[derive(Debug, Clone)]
pub struct Client {
    /// The client's address, for limits.
    pub ip: IpAddr,
    /// The client's address.
    pub address: HeaderValue,
    /// The client's own port; unknown behind another proxy.
    pub source_port: Option<u16>,
    /// The port that was asked.
    pub port: HeaderValue,
    /// The destination of the connection.
    pub local: SocketAddr,
    /// `None` if the connection is not encrypted.
    pub tls: Option<Arc<TlsSession>>,
    /// Whether the client uses HTTPS, to this proxy or to a trusted one before it.
    pub is_https: bool,
    /// The backend connections that close with this connection.
    pub bound: Arc<BoundConnections>,
    /// The values of `X-Forwarded-For` and `X-Forwarded-Host` behind a trusted proxy.
    forwarded: [Option<HeaderValue>; 2],
}

/// The forwarding headers of one request.
#[derive(Clone, Copy)]
pub struct ForwardingHeaders<'a> {
    pub client: &'a Client,
    pub host: &'a HeaderValue,
}

/// The outcome of a TLS handshake.
#[derive(Debug, Default)]
pub struct TlsSession {
    /// The SNI name.
    pub server_name: Option<String>,
    /// `None` for QUIC, which always uses TLS 1.3.
    pub cipher: Option<rustls::SupportedCipherSuite>,
    /// How the client's certificate was requested.
    pub validation: Option<Arc<ClientValidation>>,
    /// The certificate that the client presented.
    pub peer: Option<PeerCertificate>,
    /// Whether the same host can be reached by HTTP/3.
    pub offers_http3: bool,
}

/// A certificate whose key the client has.
#[derive(Debug)]
pub struct PeerCertificate {
    /// Why it is not valid; `None` if it is.
    pub error: Option<String>,
    /// In the form of RFC 2253.
    pub subject: String,
    /// In the same form.
    pub issuer: String,
    /// The encoded certificate.
    pub der: Vec<u8>,
}

impl Client {
    /// The client of a connection to `local`.
    pub fn new(ip: IpAddr, local: SocketAddr, tls: Option<TlsSession>) -> Self {
        let ip = ip.to_canonical();
        let (is_https, tls) = (tls.is_some(), tls.map(Arc::new));
        Self {
            ip,
            address: address_value(ip),
            source_port: None,
            port: local.port().into(),
            local,
            tls,
            is_https,
            bound: Arc::default(),
            forwarded: [None, None],
        }
    }

    /// Records the port of the connection's `peer`, if that is the client.
    pub fn with_peer(self, peer: Option<SocketAddr>) -> Self {
        let source_port = peer.filter(|peer| peer.ip().to_canonical() == self.ip).map(|peer| peer.port());
        Self { source_port, ..self }
    }

    pub fn scheme(&self) -> &'static str {
        if self.is_https { "https" } else { "http" }
    }

    fn is_behind_trusted_proxy(&self) -> bool {
        matches!(self.forwarded, [Some(_), _])
    }

    /// The client that the forwarding headers name; `None` unless the peer is a trusted proxy.
    ///
    /// Each proxy appends its peer to `X-Forwarded-For`. The last entry that is no trusted proxy is the client, who may
    /// have invented those before it.
    pub fn behind_proxy(&self, headers: &HeaderMap, trusted: &[Cidr]) -> Option<Self> {
        let is_trusted = |ip: IpAddr| trusted.iter().any(|range| range.contains(ip));
        if !is_trusted(self.ip) {
            return None;
        }
        let values = |name| headers.get_all(name).iter().map(|value| value.to_str().unwrap_or("?"));
        let entries = |name| values(name).flat_map(|value| value.split(',')).map(str::trim);
        let mut chain = vec![self.ip];
        for entry in entries("x-forwarded-for").rev() {
            let ip = entry.parse().or_else(|_| entry.parse().map(|with_port: SocketAddr| with_port.ip()));
            match ip {
                Ok(ip) if chain.last().is_some_and(|last| is_trusted(*last)) => chain.push(IpAddr::to_canonical(&ip)),
                _ => break,
            }
        }
        let ip = chain.last().copied().unwrap_or(self.ip);
        let chain = chain.iter().rev().map(IpAddr::to_string).collect::<Vec<_>>().join(", ");
        let scheme = entries("x-forwarded-proto").next_back();
        let is_https = scheme.map_or(self.is_https, |scheme| scheme.eq_ignore_ascii_case("https"));
        let port = entries("x-forwarded-port").next_back().and_then(|port| port.parse::<u16>().ok());
        let port = port.or(scheme.map(|_| if is_https { 443 } else { 80 })).map_or(self.port.clone(), Into::into);
        let host =
            entries("x-forwarded-host").next_back().and_then(|host| HeaderValue::from_bytes(host.as_bytes()).ok());
        let forwarded = [chain.try_into().ok(), host.filter(|host| host_name(host).is_some())];
        Some(Self { ip, address: address_value(ip), source_port: None, port, is_https, forwarded, ..self.clone() })
    }
}

impl<'a> ForwardingHeaders<'a> {
    pub fn add_to(self, headers: &mut HeaderMap) {
        headers.reserve(FORWARDING.len() + 1);
        for (name, value) in FORWARDING.into_iter().zip(self.values()) {
            headers.insert(name, value.clone());
        }
        headers.append(LOOP, HeaderValue::from_static("shoal"));
    }

    /// Writes the same headers as lines of HTTP/1.1, which costs much less than adding them to a map.
    pub fn write(self, output: &mut Vec<u8>) {
        let [address, chain, host, proto, scheme, port] = self.values();
        let mut line = |start: &[u8], value: &HeaderValue| {
            output.extend_from_slice(start);
            output.extend_from_slice(value.as_bytes());
        };
        line(b"X-Real-IP: ", address);
        line(b"\r\nX-Forwarded-For: ", chain);
        line(b"\r\nX-Forwarded-Host: ", host);
        line(b"\r\nX-Forwarded-Proto: ", proto);
        line(b"\r\nX-Forwarded-Scheme: ", scheme);
        line(b"\r\nX-Forwarded-Port: ", port);
        output.extend_from_slice(b"\r\nCDN-Loop: shoal\r\n");
    }

    /// In the order of [`FORWARDING`].
    fn values(self) -> [&'a HeaderValue; 6] {
        static HTTP: HeaderValue = HeaderValue::from_static("http");
        static HTTPS: HeaderValue = HeaderValue::from_static("https");
        let Client { address, port, is_https, forwarded: [chain, public_host], .. } = self.client;
        let scheme = if *is_https { &HTTPS } else { &HTTP };
        [address, chain.as_ref().unwrap_or(address), public_host.as_ref().unwrap_or(self.host), scheme, scheme, port]
    }
}

fn address_value(ip: IpAddr) -> HeaderValue {
    ip.to_string().try_into().unwrap_or(HeaderValue::from_static("unknown"))
}

/// Refuses what an endpoint could read differently from the proxy, and loops.
pub fn check(head: &Parts) -> Result<(), StatusCode> {
    let has_repeats = has_repeated_name(&head.headers);
    let count = |name| head.headers.get_all(name).iter().count();
    let has_two_framings = head.headers.contains_key(TRANSFER_ENCODING) && head.headers.contains_key(CONTENT_LENGTH);
    // RFC 9112, section 3.2; RFC 9113, section 8.3.1.
    let lacks_host = match head.version {
        Version::HTTP_10 => false,
        Version::HTTP_11 => !head.headers.contains_key(HOST),
        _ => head.uri.authority().is_none() && !head.headers.contains_key(HOST),
    };
    if has_two_framings
        || lacks_host
        || has_repeats && [HOST, CONTENT_LENGTH, TRANSFER_ENCODING].into_iter().any(|name| count(name) > 1)
    {
        return Err(StatusCode::BAD_REQUEST);
    }
    if head.method == Method::CONNECT {
        return Err(StatusCode::METHOD_NOT_ALLOWED);
    }
    if has_repeats && count(LOOP) >= MAX_HOPS { Err(StatusCode::LOOP_DETECTED) } else { Ok(()) }
}

/// Whom a request is for: HTTP/2 and HTTP/3 say it in the address, HTTP/1.1 in a header.
pub fn host(head: &Parts) -> HeaderValue {
    let authority = head.uri.authority().and_then(|authority| authority.as_str().try_into().ok());
    authority.or_else(|| head.headers.get(HOST).cloned()).unwrap_or(HeaderValue::from_static(""))
}

pub fn is_grpc(head: &Parts) -> bool {
    head.version >= Version::HTTP_2 && has_grpc_type(&head.headers)
}

/// Whether the client may wait for a response before it ends the request: gRPC and upgrades.
pub fn is_bidirectional(headers: &HeaderMap) -> bool {
    has_grpc_type(headers) || upgrades(headers)
}

fn has_repeated_name(headers: &HeaderMap) -> bool {
    headers.len() > headers.keys_len()
}

fn has_grpc_type(headers: &HeaderMap) -> bool {
    let kind = headers.get(CONTENT_TYPE).and_then(|kind| kind.as_bytes().strip_prefix(b"application/grpc"));
    kind.is_some_and(|rest| !rest.starts_with(b"-web"))
}

/// Whether a header delimits a message. If a filter changed it, the receiver could read the body as a further message.
pub fn is_framing(name: &HeaderName) -> bool {
    [CONTENT_LENGTH, TRANSFER_ENCODING, CONNECTION, UPGRADE].contains(name)
}

/// Removes headers, also those that a backend would read as the same because only their punctuation differs.
pub fn remove_all_spellings(headers: &mut HeaderMap, names: &[&str]) {
    let is_named = |name: &&HeaderName| names.iter().any(|one| spelling(one).eq(spelling(name.as_str())));
    for name in headers.keys().filter(is_named).cloned().collect::<Vec<_>>() {
        headers.remove(name);
    }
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

/// Removes the forwarding headers, and those in `ingress.trusted_headers`, from the headers or trailers of a request.
pub fn remove_forwarding(headers: &mut HeaderMap, listed: &[String], is_kept: impl Fn(&str) -> bool) {
    let is_removed = |name: &&HeaderName| is_forwarding(name.as_str(), listed) && !is_kept(name.as_str());
    let names: Vec<HeaderName> = headers.keys().filter(is_removed).cloned().collect();
    for name in names {
        headers.remove(name);
    }
}

fn is_forwarding(name: &str, listed: &[String]) -> bool {
    let is_same = |other: &str| other.len() == name.len() && spelling(name).eq(spelling(other));
    TRUSTED_NAMES.into_iter().any(is_same)
        || TRUSTED_PREFIXES.iter().any(|prefix| spelling(name).take(prefix.len()).eq(prefix.bytes()))
        || listed.iter().map(String::as_str).any(is_same)
}

/// CGI, WSGI and PHP map `X_Real_IP` and `X.Real.IP` to the same variable as `X-Real-IP`, so all punctuation counts as `-`.
fn spelling(name: &str) -> impl Iterator<Item = u8> {
    name.bytes().map(|byte| if byte.is_ascii_alphanumeric() { byte } else { b'-' })
}

/// Whether the connection may become another protocol's. Never HTTP/2, whose further requests would bypass the routes.
pub fn upgrades(headers: &HeaderMap) -> bool {
    let is_other = |to: &HeaderValue| to.to_str().is_ok_and(|to| !to.to_ascii_lowercase().contains("h2"));
    headers.contains_key(UPGRADE) && headers.get_all(UPGRADE).iter().all(is_other)
}

/// Whether a 101 response switches only to protocols that the client has `offered` (RFC 9110, section 7.8).
pub fn accepts_switch(offered: &HeaderValue, response: &HeaderMap) -> bool {
    let is_offered = |protocol: &[u8]| fields::elements(offered).any(|one| one.eq_ignore_ascii_case(protocol));
    response.contains_key(UPGRADE) && response.get_all(UPGRADE).iter().flat_map(fields::elements).all(is_offered)
}

/// Turns the client's headers into those for the endpoint, still without the [`ForwardingHeaders`].
/// `listed` is `ingress.trusted_headers`.
pub fn forward(
    headers: &mut HeaderMap,
    host: &HeaderValue,
    client: &Client,
    policy: Option<&ForwardPolicy>,
    listed: &[String],
) {
    let has_nginx_defaults = policy.is_some_and(|policy| policy.has_nginx_defaults);
    // Most requests have nothing to remove, and a scan of the names costs less than the lookups.
    if headers.keys().any(|name| *name == CONNECTION || *name == UPGRADE || HOP_BY_HOP.contains(&name.as_str())) {
        end_client_hop(headers, has_nginx_defaults);
    }
    if headers.keys().any(|name| is_forwarding(name.as_str(), listed)) {
        let originals = has_nginx_defaults.then(|| nginx::original_forwarding(headers));
        // Only the listed spelling is kept: the trusted proxy overwrites that one, and forwards the others from its client.
        remove_forwarding(headers, listed, |name| {
            if listed.iter().any(|one| one == name) {
                return client.is_behind_trusted_proxy() && !FORWARDING.iter().any(|own| own == name);
            }
            ORIGINAL_URL.contains(&name) && policy.is_some_and(|policy| policy.keeps_original_url)
        });
        for (name, value) in originals.into_iter().flatten().flatten() {
            headers.entry(name).or_insert(value);
        }
    }
    if has_repeated_name(headers) {
        join_cookies(headers);
    }
    if headers.get(HOST) != Some(host) {
        headers.insert(HOST, host.clone());
    }
    if has_nginx_defaults {
        nginx::add_request_headers(headers, client.scheme());
    }
}

/// Removes the hop-by-hop headers. nginx forwards `Proxy-Authorization` and `Proxy-Authenticate`, which some
/// authentication services use to leave `Authorization` to the application.
pub fn end_hop(headers: &mut HeaderMap, has_nginx_defaults: bool) {
    remove_connection_options(headers, &[]);
    if headers.keys().any(|name| HOP_BY_HOP.contains(&name.as_str())) {
        for name in HOP_BY_HOP.into_iter().filter(|name| !(has_nginx_defaults && name.starts_with("proxy-auth"))) {
            headers.remove(name);
        }
    }
    headers.remove(CONNECTION);
}

/// Removes the headers that `Connection` names (RFC 9110, section 7.6.1), except for those in `kept`.
pub fn remove_connection_options(headers: &mut HeaderMap, kept: &[HeaderName]) {
    // `end_hop` removes `Keep-Alive` without allocating.
    let values = headers.get_all(CONNECTION).iter().filter(|all| !all.as_bytes().eq_ignore_ascii_case(b"keep-alive"));
    let named = values.flat_map(fields::elements).filter_map(|name| HeaderName::from_bytes(name).ok());
    for name in named.filter(|name| !kept.contains(name)).collect::<Vec<_>>() {
        headers.remove(name);
    }
}

/// Removes the headers that describe the client's connection, except for an upgrade and the offer of trailers.
fn end_client_hop(headers: &mut HeaderMap, has_nginx_defaults: bool) {
    let upgrade = headers.get(UPGRADE).filter(|_| upgrades(headers)).cloned();
    let trailers = headers.get(TE).filter(|te| *te == "trailers").cloned();
    headers.remove(UPGRADE);
    end_hop(headers, has_nginx_defaults);
    if let Some(upgrade) = upgrade {
        headers.insert(UPGRADE, upgrade);
        headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    }
    if let Some(trailers) = trailers {
        headers.insert(TE, trailers);
    }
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
