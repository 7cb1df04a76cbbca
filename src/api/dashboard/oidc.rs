//! `/ui/auth/oidc`: log-in with the authorization code flow.
//!
//! The state of a log-in is one cookie, so any node can finish it and an anonymous client causes no write. `state`,
//! `nonce` and the PKCE verifier derive from the secret in that cookie.

use std::net::IpAddr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::header::{HeaderName, HeaderValue, LOCATION};
use http::request::Parts;
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri};

use super::origin::public_host;
use super::renewal::credential_of;
use super::session::{self, NewSession};
use crate::credentials::oidc::claims;
use crate::credentials::oidc::login::{LoginAttempt, TokenExchangeError};
use crate::credentials::sessions::CookieSecret;
use crate::request::body::{self, Body};
use crate::request::cookies::LOGIN_COOKIE;
use crate::request::headers::header;
use crate::request::peer::Peer;
use crate::server::service::Service;
use shoal_kube::json::text;
use shoal_kube::status::{Reason, Status};
use shoal_registry::query::Query;

/// The redirect URI that the issuer must allow, after `https://HOST`.
pub const CALLBACK_PATH: &str = "/ui/auth/oidc/callback";
/// How long the user may take at the issuer.
const LOGIN_LIFETIME: Duration = Duration::from_mins(15);
/// A cookie holds at most 4 KiB.
const MAX_NEXT_BYTES: usize = 2048;
/// The maximum length of a logged cause, which can quote the query.
const MAX_ERROR_CHARS: usize = 300;
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// Why a log-in failed. The browser receives only the code, so that a link cannot put its own text on the log-in page.
#[derive(Debug, thiserror::Error)]
enum LoginFailure {
    /// The callback does not match the log-in cookie.
    #[error("the log-in has expired or was started in another browser")]
    Expired,
    /// The issuer or the cluster rejected the user.
    #[error("{0}")]
    Denied(String),
    /// The issuer is unknown, rejected the code, or returned an unusable token.
    #[error("{0}")]
    Issuer(String),
    /// A later attempt may succeed.
    #[error("{0}")]
    Unavailable(String),
}

impl LoginFailure {
    /// The value of `login_error`.
    fn code(&self) -> &'static str {
        match self {
            Self::Expired => "expired",
            Self::Denied(_) => "denied",
            Self::Issuer(_) => "issuer",
            Self::Unavailable(_) => "unavailable",
        }
    }

    fn unknown_issuer() -> Self {
        Self::Issuer("the cluster has no such OIDC issuer; see the setting authn.oidc.issuers".to_owned())
    }
}

impl From<TokenExchangeError> for LoginFailure {
    fn from(error: TokenExchangeError) -> Self {
        match error {
            TokenExchangeError::Rejected(cause) => Self::Issuer(cause),
            TokenExchangeError::Unavailable(cause) => Self::Unavailable(cause),
        }
    }
}

impl From<Status> for LoginFailure {
    fn from(status: Status) -> Self {
        if matches!(status.code, 400 | 401 | 403) {
            Self::Denied(status.message)
        } else {
            Self::Unavailable(status.message)
        }
    }
}

/// The content of the log-in cookie.
struct PendingLogin {
    secret: CookieSecret,
    issuer: String,
    /// The page to open afterwards.
    next: String,
}

impl PendingLogin {
    fn read(headers: &HeaderMap) -> Option<Self> {
        let mut parts = LOGIN_COOKIE.get(headers)?.split('.');
        let secret = CookieSecret::decode(parts.next()?)?;
        let mut next_text = || String::from_utf8(URL_SAFE_NO_PAD.decode(parts.next()?).ok()?).ok();
        Some(Self { secret, issuer: next_text()?, next: next_text()? })
    }

    fn encode(&self) -> String {
        [self.secret.encode(), URL_SAFE_NO_PAD.encode(&self.issuer), URL_SAFE_NO_PAD.encode(&self.next)].join(".")
    }

    fn attempt(&self, headers: &HeaderMap) -> LoginAttempt {
        let derive = |purpose| URL_SAFE_NO_PAD.encode(self.secret.derive(purpose));
        LoginAttempt {
            redirect_uri: format!("https://{}{CALLBACK_PATH}", public_host(headers)),
            state: derive("state"),
            nonce: derive("nonce"),
            verifier: derive("verifier"),
        }
    }
}

/// Redirects to the issuer that `?issuer=` names, or else to the first one.
pub async fn start(service: &Service, request: Request<Body>, peer: &Peer) -> Result<Response<Body>, Status> {
    let (head, _) = request.into_parts();
    let query = read_query(&head)?;
    let address = client_address(service, &head.headers, peer);
    let Some(client) = service.oidc.login_client(query.get("issuer")) else {
        return report(service, address, &LoginFailure::unknown_issuer());
    };
    let world = service.registry.world();
    let pending = PendingLogin {
        secret: CookieSecret::generate(&*world.entropy),
        issuer: client.issuer.clone(),
        next: own_page(query.get("next").unwrap_or_default()).to_owned(),
    };
    match client.authorization_url(&pending.attempt(&head.headers), world.clock.now()).await {
        Ok(url) => {
            let mut response = redirect(&url)?;
            LOGIN_COOKIE.set(response.headers_mut(), &pending.encode(), LOGIN_LIFETIME);
            Ok(response)
        }
        Err(error) => report(service, address, &LoginFailure::from(error)),
    }
}

/// Serves the browser's return from the issuer.
pub async fn finish(service: &Service, request: Request<Body>, peer: &Peer) -> Result<Response<Body>, Status> {
    let (head, _) = request.into_parts();
    let query = read_query(&head)?;
    let address = client_address(service, &head.headers, peer);
    let is_same_login = |pending: &PendingLogin| {
        // `iss` is optional (RFC 9207).
        query.get("state") == Some(pending.attempt(&head.headers).state.as_str())
            && query.get("iss").is_none_or(|issuer| issuer == pending.issuer)
    };
    let Some(pending) = PendingLogin::read(&head.headers).filter(is_same_login) else {
        return report(service, address, &LoginFailure::Expired);
    };
    let mut response = match redeem(service, head, peer, address, &pending, &query).await {
        Ok(session) => {
            let mut response = redirect(own_page(&pending.next))?;
            session.set_cookie(response.headers_mut());
            response
        }
        Err(failure) => report(service, address, &failure)?,
    };
    LOGIN_COOKIE.clear(response.headers_mut());
    Ok(response)
}

async fn redeem(
    service: &Service,
    mut head: Parts,
    peer: &Peer,
    address: Option<IpAddr>,
    pending: &PendingLogin,
    query: &Query,
) -> Result<NewSession, LoginFailure> {
    let Some(code) = query.get("code") else {
        let cause = query.get("error_description").or(query.get("error")).unwrap_or("it returned no code");
        return Err(LoginFailure::Denied(format!("the issuer refused the log-in: {cause}")));
    };
    let client = service.oidc.login_client(Some(&pending.issuer)).ok_or_else(LoginFailure::unknown_issuer)?;
    let attempt = pending.attempt(&head.headers);
    let now = service.registry.world().clock.now();
    // An anonymous client can choose its own log-in cookie, so a matching `state` proves nothing about the code.
    if address.is_some_and(|address| !service.login_limits.admit_address(address, now)) {
        return Err(LoginFailure::Unavailable("too many log-ins from this address".to_owned()));
    }
    let tokens = client.exchange_code(&attempt, code, now).await?;
    let token_claims = claims(&tokens.id_token).map_err(LoginFailure::Issuer)?;
    if text(&token_claims, "/iss") != pending.issuer || text(&token_claims, "/nonce") != attempt.nonce {
        return Err(LoginFailure::Issuer("the ID token does not belong to this log-in".to_owned()));
    }
    // The filters would return only "Unauthorized". The log needs the reason.
    let verdict = service.oidc.judge(&tokens.id_token).await.ok_or_else(LoginFailure::unknown_issuer)?;
    verdict.map_err(LoginFailure::Denied)?;
    // The code must not reach the audit log.
    head.uri = Uri::from_static(CALLBACK_PATH);
    session::create(service, head, peer, "oidc", credential_of(tokens, now)).await.map_err(LoginFailure::from)
}

fn read_query(head: &Parts) -> Result<Query, Status> {
    if head.method != Method::GET {
        return Err(Status::new(Reason::MethodNotAllowed, "the OIDC log-in supports only GET"));
    }
    Ok(Query::parse(head.uri.query().unwrap_or_default()))
}

/// Returns `next` if it is a page of the dashboard, and the first page otherwise.
fn own_page(next: &str) -> &str {
    let path = next.split(['?', '#']).next().unwrap_or_default().to_ascii_lowercase();
    // A browser resolves these before it sends the request.
    let leaves_prefix = path.contains('\\') || path.replace("%2e", ".").split('/').any(|segment| segment == "..");
    let is_valid = next.len() <= MAX_NEXT_BYTES && next.bytes().all(|byte| byte.is_ascii_graphic());
    if is_valid && next.starts_with("/ui/") && !path.starts_with("/ui/auth/") && !leaves_prefix { next } else { "/ui/" }
}

/// Returns the browser's address, or `None` inside the process. Only a node, which runs the Ingress proxy, may name another.
fn client_address(service: &Service, headers: &HeaderMap, peer: &Peer) -> Option<IpAddr> {
    let sender = peer.client.as_ref()?.address.ip().to_canonical();
    let is_node =
        || sender.is_loopback() || service.cluster.get().is_some_and(|cluster| cluster.is_node_address(sender));
    let named = header(headers, &REAL_IP).parse::<IpAddr>().ok();
    Some(named.filter(|_| is_node()).unwrap_or(sender))
}

/// Logs the cause of a failure, and redirects to the log-in page.
fn report(service: &Service, client: Option<IpAddr>, failure: &LoginFailure) -> Result<Response<Body>, Status> {
    let code = failure.code();
    if service.refusals.is_news(client, code, service.registry.world().clock.now()) {
        let reason: String = failure.to_string().chars().take(MAX_ERROR_CHARS).collect();
        tracing::info!(?client, code, reason, "OIDC log-in failed; repeated failures of this client are not logged");
    }
    redirect(&format!("/ui/?login_error={code}"))
}

fn redirect(location: &str) -> Result<Response<Body>, Status> {
    let location = HeaderValue::from_bytes(location.as_bytes())
        .map_err(|_| Status::internal("the redirect has an invalid URL"))?;
    let mut response = Response::new(body::empty());
    *response.status_mut() = StatusCode::FOUND;
    response.headers_mut().insert(LOCATION, location);
    Ok(response)
}
