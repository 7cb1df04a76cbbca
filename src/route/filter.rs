//! The steps between matching a request and forwarding it. They run in order, and one that responds ends the request.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::header_edit::{BackendHeaders, HeaderEdit};
use crate::pattern::Pattern;
use crate::rewrite::PathRewrite;
use crate::substitution::Substitutions;
use crate::target::{BackendTarget, BackendTls};
use crate::template::Template;
use shoal_model::{Cidr, ObjectKey};

/// One step. If a Secret that it needs is missing or invalid, the request gets 503.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RouteFilter {
    /// Redirects a request that arrived without TLS to the same URL with `https`.
    RedirectToHttps {
        /// The HTTP status.
        status: u16,
    },
    /// Redirects plain requests while the host has a valid certificate, and responses that ask for a password.
    PreferHttps(HttpsPreference),
    /// Responds with 403 unless the client's address is permitted.
    SourceRanges {
        /// `None`: every address.
        allow: Option<Vec<Cidr>>,
        /// Takes precedence over `allow`.
        deny: Vec<Cidr>,
    },
    /// Limits each client address.
    RateLimit(Arc<RateLimit>),
    /// Checks the certificate that the TLS listener requested.
    ClientCertificate(Arc<ClientCertificate>),
    /// Answers preflight requests, and adds headers to other responses.
    Cors(Arc<Cors>),
    /// Responds with 401 unless the request has a valid password.
    BasicAuth(Arc<BasicAuth>),
    /// Lets another server decide.
    ExternalAuth(Arc<ExternalAuth>),
    /// Redirects to the request's URL with some parts replaced.
    Redirect(Arc<Redirect>),
    /// Redirects to a fixed URL or path.
    RedirectTo(Arc<RedirectTo>),
    /// Changes the headers that the backend receives, after the forwarding headers are set.
    RequestHeaders(Arc<HeaderChanges>),
    /// Changes the headers of the response.
    ResponseHeaders(Arc<HeaderChanges>),
    /// Replaces the `Host` that the backend receives.
    RewriteHost(Template),
    /// Replaces the path that the backend receives.
    RewritePath(Arc<PathRewrite>),
    /// Sends a copy of the request to another backend, and ignores the response.
    Mirror(Arc<ShadowBackend>),
    /// Admits a request that one of these source ranges and authentications admits, like `satisfy any` of nginx.
    AnyOf(Arc<Vec<RouteFilter>>),
    /// Retains the values of scoped variables for the later filters.
    Variables(Arc<RouteVariables>),
    /// Like `RequestHeaders`, with variables and conditions.
    EditRequest(Arc<Vec<HeaderEdit>>),
    /// Like `EditRequest`, but variables also see the changes.
    EditInput(Arc<Vec<HeaderEdit>>),
    /// Like `ResponseHeaders`, with variables and conditions.
    EditResponse(Arc<Vec<HeaderEdit>>),
    /// Hides and rewrites the backend's response headers.
    BackendHeaders(Arc<BackendHeaders>),
    /// Replaces texts in the backend's response body.
    Substitute(Arc<Substitutions>),
}

/// The default redirect to HTTPS. It spares HTTP-01 challenges, and requests that a CDN has received by HTTPS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpsPreference {
    /// The requests that are redirected before they reach the backend.
    pub requests: RedirectedRequests,
    /// The port of the host's TLS listener.
    pub port: u16,
    /// Whether a request for a password becomes a redirect even without a valid certificate.
    pub always_protects_passwords: bool,
}

/// The scope of an [`HttpsPreference`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RedirectedRequests {
    /// Every request.
    All,
    /// GET and HEAD, except for upgrades.
    Reads,
    /// No request.
    None,
}

/// The values of the variables that describe a rule, besides those of its owner.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteVariables {
    /// The name or number of the Service port.
    pub service_port: String,
    /// The path as the Ingress has it.
    pub path: String,
}

/// The limits of one client address on one node. A request above a limit gets `status`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RateLimit {
    /// Rules with the same zone share their counters.
    pub zone: Arc<str>,
    /// The sustained rate; 0 for no limit.
    pub requests_per_minute: u32,
    /// Requests that may exceed the rate at once.
    pub burst: u32,
    /// Requests in progress; 0 for no limit.
    pub concurrent: u32,
    /// Clients without limits.
    pub exempt: Vec<Cidr>,
    /// The HTTP status.
    pub status: u16,
}

/// Requirements on the client's certificate. The backend gets the result in the `ssl-client-*` headers of ingress-nginx.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientCertificate {
    /// The Secret whose `ca.crt` must have verified it. The host's TLS listener must name the same one.
    pub ca: ObjectKey,
    /// Whether a request without a verified certificate gets 400.
    pub is_required: bool,
    /// If false, an invalid certificate gets 400 even if none is required.
    pub accepts_unverified: bool,
    /// If the subject does not match, the request gets 403.
    pub subject: Option<Pattern>,
    /// Whether the backend gets the certificate in `ssl-client-cert`.
    pub is_forwarded: bool,
    /// Replaces the 400 with a redirect.
    pub error_page: Option<Template>,
}

/// Cross-origin resource sharing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cors {
    /// `*`, or origins whose host may start with a wildcard, such as `https://*.example.com`.
    pub origins: Vec<String>,
    /// Methods, or `*`.
    pub methods: Vec<String>,
    /// Request headers, or `*`.
    pub headers: Vec<String>,
    /// Response headers that scripts may read.
    pub expose_headers: Vec<String>,
    /// Whether requests may have cookies.
    pub allows_credentials: bool,
    /// How long browsers may cache a preflight response.
    pub max_age_seconds: u32,
    /// Follows ingress-nginx: the origin `*` is sent literally, a wildcard covers one label, and every `OPTIONS` request
    /// is a preflight request. Otherwise it follows Gateway API, and echoes the request for `*`.
    pub is_nginx: bool,
}

/// HTTP basic authentication.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BasicAuth {
    /// The Secret with the password hashes.
    pub secret: ObjectKey,
    /// Whether each key of the Secret is a user. Otherwise the key `auth` is an htpasswd file.
    pub is_map: bool,
    /// Shown by browsers.
    pub realm: String,
}

/// A request to an authentication service, with the client's headers and no body. 2xx admits the request, 401 and 403
/// are returned to the client, and any other outcome gives 500.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExternalAuth {
    /// An `http` or `https` URL. Its host is resolved like that of an ExternalName Service.
    pub url: Template,
    /// `None`: `GET`.
    pub method: Option<String>,
    /// Replaces a 401 with a redirect to this URL.
    pub sign_in: Option<Template>,
    /// The parameter of `sign_in` that gets the request's URL, unless `sign_in` already has it. nginx uses `rd`.
    pub redirect_parameter: String,
    /// Headers of the service's response that replace those of the client's request.
    pub response_headers: Vec<String>,
    /// Replaces the request's URI in `X-Auth-Request-Redirect`.
    pub request_redirect: Option<Template>,
    /// Whether the service's `Set-Cookie` headers also reach the client if the backend responds with an error.
    pub always_sets_cookie: bool,
    /// Changes of the headers that the service receives.
    #[serde(default)]
    pub request_edits: Vec<HeaderEdit>,
}

/// The parts of a URL that a redirect replaces.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redirect {
    /// `http` or `https`.
    pub scheme: Option<String>,
    /// The host name.
    pub host: Option<String>,
    /// `None`: the default port of `scheme` if that is set, and otherwise the listener's port.
    pub port: Option<u16>,
    /// The path.
    pub path: Option<PathRewrite>,
    /// The HTTP status.
    pub status: u16,
}

/// A redirect to a fixed location.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RedirectTo {
    /// A URL or a path.
    pub location: Template,
    /// Supplies the groups in `location` from the path.
    pub groups: Option<Pattern>,
    /// Whether the client's query is appended.
    pub keeps_query: bool,
    /// The HTTP status.
    pub status: u16,
}

/// Changes of headers, applied in the order of the fields. Invalid entries and framing headers are skipped.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeaderChanges {
    /// Names whose values are removed.
    pub remove: Vec<String>,
    /// Names with the value that replaces all others.
    pub set: Vec<(String, String)>,
    /// Names with a further value.
    pub add: Vec<(String, String)>,
}

/// A backend that gets copies of requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShadowBackend {
    /// The receiver.
    pub target: BackendTarget,
    /// How to connect if it uses TLS.
    pub tls: Option<Arc<BackendTls>>,
    /// This many of `denominator` requests are copied.
    pub numerator: u32,
    /// See `numerator`.
    pub denominator: u32,
}

impl RouteFilter {
    /// The alternatives of `AnyOf`, or else the filter itself.
    pub fn members(&self) -> &[Self] {
        if let Self::AnyOf(checks) = self { checks.as_slice() } else { std::slice::from_ref(self) }
    }
}

impl Cors {
    /// Whether `origin`, the value of a request's header, is permitted.
    pub fn allows(&self, origin: &str) -> bool {
        let origin = origin.to_ascii_lowercase();
        self.origins.iter().any(|allowed| {
            let allowed = allowed.to_ascii_lowercase();
            let Some((scheme, suffix)) = without_default_port(&allowed).split_once('*') else {
                return without_default_port(&allowed) == without_default_port(&origin);
            };
            let labels = without_default_port(&origin).strip_prefix(scheme).and_then(|rest| rest.strip_suffix(suffix));
            let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'.' && !self.is_nginx;
            allowed == "*" || labels.is_some_and(|labels| !labels.is_empty() && labels.bytes().all(is_valid))
        })
    }
}

fn without_default_port(origin: &str) -> &str {
    origin.strip_suffix(if origin.starts_with("https:") { ":443" } else { ":80" }).unwrap_or(origin)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cors_origins_match_by_scheme_host_and_port() {
        for (allowed, is_nginx, origin, expected) in [
            ("*", false, "http://a.test:8080", true),
            ("https://a.test:443", false, "https://A.test", true),
            ("https://a.test", false, "http://a.test", false),
            ("https://a.test", false, "https://a.test:8443", false),
            ("https://*.a.test", false, "https://x.y.a.test", true),
            ("https://*.a.test", true, "https://x.y.a.test", false),
            ("https://*.a.test", true, "https://x.a.test", true),
            ("https://*.a.test", false, "https://evil.test/.a.test", false),
            ("https://*.a.test", false, "https://a.test", false),
        ] {
            let cors = Cors { origins: vec![allowed.into()], is_nginx, ..Cors::default() };
            assert_eq!(cors.allows(origin), expected, "{allowed} {origin}");
        }
    }
}
