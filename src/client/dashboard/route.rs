//! Decides what the loopback proxy does with a request.
//!
//! Every forwarded request carries the kubeconfig's credentials, and every local user and every web page can send
//! requests to the port. Paths and headers are therefore allowed by list.

use http::header::{COOKIE, HOST, ORIGIN, SEC_WEBSOCKET_PROTOCOL, UPGRADE};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, StatusCode};

use shoal_route::path::RequestPath;

pub(super) const SESSION_PATH: &str = "/ui/auth/session";
/// A page of another origin cannot add this header without a CORS preflight, which the proxy rejects. Between the
/// browser and the proxy, its value is the page secret. A node expects `1`.
pub(super) const DASHBOARD_HEADER: &str = "x-shoal-dashboard";
/// A browser cannot add a header to a WebSocket, so it offers the page secret as a subprotocol with this prefix.
const SECRET_PROTOCOL_PREFIX: &str = "shoal-secret.";
/// Any other name could belong to a site that points its DNS record at loopback (DNS rebinding).
const LOOPBACK_HOSTS: [&str; 3] = ["127.0.0.1", "localhost", "[::1]"];
const PAGE_HEADERS: &[&str] = &["accept", "accept-encoding", "if-none-match", "user-agent"];
const API_HEADERS: &[&str] = &["content-type", "upgrade", "sec-websocket-key", "sec-websocket-version"];

/// What an accepted request is for.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ProxyRoute {
    /// A redirect to `/ui/`.
    Home,
    /// A file of the bundle, at this path of the node. It needs no session.
    File(String),
    ReadSession,
    LogIn,
    LogOut,
    /// A request to forward, if it has a session.
    Api,
}

/// The status and message of a rejected request.
pub(super) type Rejection = (StatusCode, &'static str);

pub(super) fn route(request: &Parts) -> Result<ProxyRoute, Rejection> {
    let headers = &request.headers;
    let (host, _) = loopback_host(headers).ok_or((StatusCode::FORBIDDEN, "the Host must be 127.0.0.1 or localhost"))?;
    let is_read = matches!(request.method, Method::GET | Method::HEAD);
    // The origin includes the port, unlike a cookie's scope: this rejects pages of `kubectl proxy` and `port-forward`.
    let has_valid_origin = match headers.get(ORIGIN) {
        Some(origin) => origin.as_bytes().strip_prefix(b"http://") == Some(host.as_bytes()),
        None => is_read && !headers.contains_key(UPGRADE),
    };
    if !has_valid_origin {
        return Err((StatusCode::FORBIDDEN, "the Origin is not that of the dashboard"));
    }
    let path = request.uri.path();
    let not_found = Err((StatusCode::NOT_FOUND, "`shoal dashboard` does not serve this path"));
    if path == SESSION_PATH {
        return match request.method {
            Method::GET => Ok(ProxyRoute::ReadSession),
            Method::POST => Ok(ProxyRoute::LogIn),
            Method::DELETE => Ok(ProxyRoute::LogOut),
            _ => not_found,
        };
    }
    if path.starts_with("/ui/api/") || path == "/ui/stream" {
        if RequestPath::parse(path).is_err() {
            return Err((StatusCode::BAD_REQUEST, "the path has a parent segment or invalid percent-encoding"));
        }
        if !is_websocket(request) && !headers.contains_key(DASHBOARD_HEADER) {
            return Err((StatusCode::FORBIDDEN, "the X-Shoal-Dashboard header is missing"));
        }
        return Ok(ProxyRoute::Api);
    }
    match path.strip_prefix("/ui/assets/") {
        _ if !is_read || path.starts_with("/ui/auth/") => not_found,
        Some(name) if is_file_name(name) => Ok(ProxyRoute::File(path.to_owned())),
        // Every page is index.html. The fixed path keeps a request without a session away from the API.
        None if path.starts_with("/ui/") => Ok(ProxyRoute::File("/ui/".to_owned())),
        None if path == "/" || path == "/ui" => Ok(ProxyRoute::Home),
        _ => not_found,
    }
}

/// Returns the headers that the node gets. Cookies, the page secret, `Origin`, credentials and impersonation are not
/// among them.
pub(super) fn upstream_headers(request: &Parts, route: &ProxyRoute) -> HeaderMap {
    let is_allowed =
        |name: &str| PAGE_HEADERS.contains(&name) || (*route == ProxyRoute::Api && API_HEADERS.contains(&name));
    let allowed = request.headers.iter().filter(|(name, _)| is_allowed(name.as_str()));
    let mut headers: HeaderMap = allowed.map(|(name, value)| (name.clone(), value.clone())).collect();
    if *route == ProxyRoute::Api && request.headers.contains_key(DASHBOARD_HEADER) {
        headers.insert(DASHBOARD_HEADER, HeaderValue::from_static("1"));
    }
    if *route == ProxyRoute::Api && is_websocket(request) {
        headers.insert(http::header::CONNECTION, HeaderValue::from_static("upgrade"));
        let others: Vec<&str> = protocols(request).filter(|name| !name.starts_with(SECRET_PROTOCOL_PREFIX)).collect();
        if !others.is_empty()
            && let Ok(others) = HeaderValue::from_bytes(others.join(", ").as_bytes())
        {
            headers.insert(SEC_WEBSOCKET_PROTOCOL, others);
        }
    } else {
        headers.remove(UPGRADE);
    }
    headers
}

/// Returns the page secret that the request presents.
pub(super) fn page_secret(request: &Parts) -> Option<&str> {
    if is_websocket(request) {
        return secret_protocol(request)?.strip_prefix(SECRET_PROTOCOL_PREFIX);
    }
    request.headers.get(DASHBOARD_HEADER)?.to_str().ok()
}

/// Selects the secret's subprotocol if the node has selected none. A browser fails a handshake that ignores all offers.
pub(super) fn select_protocol(request: &Parts, response: &mut HeaderMap) {
    if let Some(name) = secret_protocol(request).and_then(|name| HeaderValue::from_bytes(name.as_bytes()).ok()) {
        response.entry(SEC_WEBSOCKET_PROTOCOL).or_insert(name);
    }
}

/// Cookies ignore ports, so the name has the port that the browser uses. Several proxies can then run at once.
pub(super) fn cookie_name(headers: &HeaderMap) -> String {
    format!("shoal-dashboard-{}", loopback_host(headers).map_or(0, |(_, port)| port))
}

/// Returns all values of the session cookie. A page on another port can add one, which must not hide the real one.
pub(super) fn cookie_values(headers: &HeaderMap) -> Vec<String> {
    let prefix = cookie_name(headers) + "=";
    let cookies = headers.get_all(COOKIE).iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    let values = cookies.filter_map(|cookie| cookie.trim_ascii().strip_prefix(prefix.as_bytes()));
    values.map(|value| String::from_utf8_lossy(value).into_owned()).collect()
}

/// Returns the `Host` header and its port, if it names loopback. An SSH tunnel can have any port.
fn loopback_host(headers: &HeaderMap) -> Option<(&str, u16)> {
    let host = headers.get(HOST)?.to_str().ok()?;
    let port = match LOOPBACK_HOSTS.iter().find_map(|name| host.strip_prefix(name))? {
        "" => 80,
        rest => rest.strip_prefix(':')?.parse().ok()?,
    };
    Some((host, port))
}

fn secret_protocol(request: &Parts) -> Option<&str> {
    protocols(request).find(|name| name.starts_with(SECRET_PROTOCOL_PREFIX))
}

fn protocols(request: &Parts) -> impl Iterator<Item = &str> {
    let lines = request.headers.get_all(SEC_WEBSOCKET_PROTOCOL).into_iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).map(str::trim)
}

fn is_websocket(request: &Parts) -> bool {
    let protocol = request.headers.get(UPGRADE);
    request.method == Method::GET && protocol.is_some_and(|name| name.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

fn is_file_name(name: &str) -> bool {
    name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN_ORIGIN: (&str, &str) = ("origin", "http://127.0.0.1:9780");
    const MARKER: (&str, &str) = (DASHBOARD_HEADER, "1");
    const WEBSOCKET: (&str, &str) = ("upgrade", "websocket");

    fn request(line: &str, headers: &[(&'static str, &str)]) -> Parts {
        let (method, path) = line.split_once(' ').unwrap();
        let builder = http::Request::builder().method(method).uri(path).header(HOST, "127.0.0.1:9780");
        let (mut parts, ()) = builder.body(()).unwrap().into_parts();
        for (name, value) in headers {
            parts.headers.insert(*name, HeaderValue::from_bytes(value.as_bytes()).unwrap());
        }
        parts
    }

    #[test]
    fn dashboard_proxy_routes_only_its_own_pages() {
        let index = || Ok(ProxyRoute::File("/ui/".to_owned()));
        let cases: [(&str, &[(&str, &str)], Result<ProxyRoute, u16>); 23] = [
            ("GET /", &[], Ok(ProxyRoute::Home)),
            ("GET /ui/pods?x=1", &[("host", "localhost:1234")], index()),
            ("GET /ui/", &[("host", "[::1]")], index()),
            ("GET /ui//api/api/v1/secrets", &[MARKER], index()),
            ("GET /ui/%61pi/api/v1/secrets", &[MARKER], index()),
            ("GET /ui/assets/main-A1.js", &[OWN_ORIGIN], Ok(ProxyRoute::File("/ui/assets/main-A1.js".to_owned()))),
            ("GET /ui/assets/../api/api", &[], Err(404)),
            ("GET /ui/", &[("host", "example.test:9780")], Err(403)),
            ("GET /ui/", &[("host", "127.0.0.1.example.test")], Err(403)),
            ("POST /ui/", &[OWN_ORIGIN], Err(404)),
            ("GET /api/v1/secrets", &[MARKER], Err(404)),
            ("GET /ui/auth/oidc", &[], Err(404)),
            ("POST /ui/auth/session", &[OWN_ORIGIN], Ok(ProxyRoute::LogIn)),
            ("DELETE /ui/auth/session", &[], Err(403)),
            ("GET /ui/api/api", &[MARKER], Ok(ProxyRoute::Api)),
            ("GET /ui/api/api", &[], Err(403)),
            ("GET /ui/api/%2e%2e/%2e%2e/api", &[MARKER], Err(400)),
            ("POST /ui/api/api", &[MARKER, OWN_ORIGIN], Ok(ProxyRoute::Api)),
            ("POST /ui/api/api", &[MARKER], Err(403)),
            ("POST /ui/api/api", &[MARKER, ("origin", "http://127.0.0.1:8001")], Err(403)),
            ("GET /ui/stream", &[WEBSOCKET, OWN_ORIGIN], Ok(ProxyRoute::Api)),
            ("GET /ui/stream", &[WEBSOCKET], Err(403)),
            ("GET /ui/stream", &[WEBSOCKET, ("origin", "null")], Err(403)),
        ];
        for (line, headers, expected) in cases {
            let outcome = route(&request(line, headers)).map_err(|(status, _)| status.as_u16());
            assert_eq!(outcome, expected, "{line} {headers:?}");
        }
    }

    #[test]
    fn dashboard_proxy_forwards_no_identity_of_the_browser() {
        let identity = [("cookie", "a=b"), ("authorization", "Bearer x"), ("impersonate-user", "root"), OWN_ORIGIN];
        let request = request("GET /ui/stream", &[&identity[..], &[("accept", "*/*"), WEBSOCKET]].concat());
        let names = |route| {
            let mut names: Vec<_> = upstream_headers(&request, &route).keys().map(ToString::to_string).collect();
            names.sort();
            names
        };
        assert_eq!(names(ProxyRoute::Api), ["accept", "connection", "upgrade"]);
        assert_eq!(names(ProxyRoute::File("/ui/".to_owned())), ["accept"]);
    }

    #[test]
    fn dashboard_proxy_replaces_the_secret_in_the_header() {
        let request = request("GET /ui/api/api", &[(DASHBOARD_HEADER, "abc")]);
        assert_eq!(page_secret(&request), Some("abc"));
        assert_eq!(upstream_headers(&request, &ProxyRoute::Api)[DASHBOARD_HEADER], "1");
    }

    #[test]
    fn dashboard_proxy_removes_the_secret_from_the_subprotocols() {
        for (offered, forwarded, selected) in [
            ("shoal-secret.abc", None, "shoal-secret.abc"),
            ("v4.channel.k8s.io, shoal-secret.abc", Some("v4.channel.k8s.io"), "v4.channel.k8s.io"),
        ] {
            let request = request("GET /ui/stream", &[WEBSOCKET, ("sec-websocket-protocol", offered)]);
            assert_eq!(page_secret(&request), Some("abc"));
            let mut headers = upstream_headers(&request, &ProxyRoute::Api);
            assert_eq!(headers.get(SEC_WEBSOCKET_PROTOCOL).map(|name| name.to_str().unwrap()), forwarded);
            // The node's response repeats the subprotocol that it was offered.
            select_protocol(&request, &mut headers);
            assert_eq!(headers[SEC_WEBSOCKET_PROTOCOL], selected);
        }
    }

    #[test]
    fn dashboard_cookie_is_selected_by_port() {
        let cookies = "shoal-dashboard-9780=a; shoal-dashboard-97801=b; größe=1; shoal-dashboard-9780=c";
        assert_eq!(cookie_values(&request("GET /", &[("cookie", cookies)]).headers), ["a", "c"]);
    }
}
