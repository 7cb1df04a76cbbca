//! `/ui/auth/oidc`: log-in with the authorization code flow.
//!
//! The state of a log-in is one cookie, so any node can finish it and an anonymous client causes no write. `state`,
//! `nonce` and the PKCE verifier derive from the secret in that cookie.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::header::{HeaderValue, LOCATION};
use http::request::Parts;
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri};

use super::origin::public_host;
use super::renewal::credential_of;
use super::session::{self, NewSession};
use crate::credentials::oidc::claims;
use crate::credentials::oidc::login::{LoginAttempt, encode_form};
use crate::credentials::sessions::CookieSecret;
use crate::request::body::{self, Body};
use crate::request::cookies::LOGIN_COOKIE;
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
const MAX_ERROR_CHARS: usize = 300;
const NO_ISSUER: &str = "the cluster has no such OIDC issuer; see the setting authn.oidc.issuers";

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
pub async fn start(service: &Service, request: Request<Body>) -> Result<Response<Body>, Status> {
    let (head, _) = request.into_parts();
    let query = read_query(&head)?;
    let Some(client) = service.oidc.login_client(query.get("issuer")) else { return failure(NO_ISSUER) };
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
        Err(error) => failure(&error.to_string()),
    }
}

/// Serves the browser's return from the issuer.
pub async fn finish(service: &Service, request: Request<Body>, peer: &Peer) -> Result<Response<Body>, Status> {
    let (head, _) = request.into_parts();
    let query = read_query(&head)?;
    let is_same_login = |pending: &PendingLogin| {
        // `iss` is optional (RFC 9207).
        query.get("state") == Some(pending.attempt(&head.headers).state.as_str())
            && query.get("iss").is_none_or(|issuer| issuer == pending.issuer)
    };
    let Some(pending) = PendingLogin::read(&head.headers).filter(is_same_login) else {
        return failure("the log-in has expired or was started in another browser; try again");
    };
    let mut response = match redeem(service, head, peer, &pending, &query).await {
        Ok(session) => {
            let mut response = redirect(own_page(&pending.next))?;
            session.set_cookie(response.headers_mut());
            response
        }
        Err(cause) => failure(&cause)?,
    };
    LOGIN_COOKIE.clear(response.headers_mut());
    Ok(response)
}

async fn redeem(
    service: &Service,
    mut head: Parts,
    peer: &Peer,
    pending: &PendingLogin,
    query: &Query,
) -> Result<NewSession, String> {
    let Some(code) = query.get("code") else {
        let cause = query.get("error_description").or(query.get("error")).unwrap_or("it returned no code");
        return Err(format!("the issuer refused the log-in: {cause}"));
    };
    let client = service.oidc.login_client(Some(&pending.issuer)).ok_or(NO_ISSUER)?;
    let attempt = pending.attempt(&head.headers);
    let now = service.registry.world().clock.now();
    let tokens = client.exchange_code(&attempt, code, now).await.map_err(|error| error.to_string())?;
    let token_claims = claims(&tokens.id_token)?;
    if text(&token_claims, "/iss") != pending.issuer || text(&token_claims, "/nonce") != attempt.nonce {
        return Err("the ID token does not belong to this log-in".to_owned());
    }
    // The filters would return only "Unauthorized". The user is known to the issuer, and needs the reason.
    service.oidc.judge(&tokens.id_token).await.ok_or(NO_ISSUER)??;
    // The code must not reach the audit log.
    head.uri = Uri::from_static(CALLBACK_PATH);
    session::create(service, head, peer, "oidc", credential_of(tokens, now)).await.map_err(|status| status.message)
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

fn failure(cause: &str) -> Result<Response<Body>, Status> {
    let cause: String = cause.chars().take(MAX_ERROR_CHARS).collect();
    redirect(&format!("/ui/?{}", encode_form(&[("login_error", &cause)])))
}

fn redirect(location: &str) -> Result<Response<Body>, Status> {
    let location = HeaderValue::from_str(location).map_err(|_| Status::internal("the redirect has an invalid URL"))?;
    let mut response = Response::new(body::empty());
    *response.status_mut() = StatusCode::FOUND;
    response.headers_mut().insert(LOCATION, location);
    Ok(response)
}
