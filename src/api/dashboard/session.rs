//! `/ui/auth/session`: the current user, log-in with a token, and log-out.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::request::Parts;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use serde_json::{Value, json};

use super::login::{Login, set_bearer, set_user_agent};
use super::origin::check_origin;
use super::renewal::expiry_of;
use crate::codec::answer;
use crate::credentials::authn::bearer;
use crate::credentials::sessions::{CookieSecret, SESSION_LIFETIME, SessionCredential, SessionInfo};
use crate::request::body::{self, Body};
use crate::request::cookies::SESSION_COOKIE;
use crate::request::deadline;
use crate::request::incoming::Incoming;
use crate::request::peer::Peer;
use crate::server::service::Service;
use shoal_kube::json::{list, number, set, text};
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_model::json_text;
use shoal_model::{ObjectKey, Timestamp};
use shoal_registry::identity::Identity;
use shoal_registry::parse;

/// Limits of a log-in, whose sender is not yet known. Some issuers put hundreds of groups into a token.
const MAX_LOGIN_BYTES: usize = 64 << 10;
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a write of the session may take.
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);

/// A session that has just been stored.
pub struct NewSession {
    secret: CookieSecret,
    info: SessionInfo,
    user: Identity,
}

impl NewSession {
    /// Adds the session cookie to a response.
    pub fn set_cookie(&self, headers: &mut HeaderMap) {
        SESSION_COOKIE.set(headers, &self.secret.encode(), self.info.expires.since(self.info.created));
    }
}

/// Serves GET, POST and DELETE. A response with status 401 lists the log-in methods.
pub async fn serve(service: &Arc<Service>, request: Request<Body>, peer: &Peer) -> Result<Response<Body>, Status> {
    check_origin(request.method(), request.headers())?;
    let (head, body) = request.into_parts();
    let result = match head.method {
        Method::GET | Method::HEAD => show(service, head, peer).await,
        Method::POST => log_in(service, head, body, peer).await,
        Method::DELETE => log_out(service, head, peer).await,
        _ => Err(Status::new(Reason::MethodNotAllowed, "the session supports only GET, POST and DELETE")),
    };
    match result {
        Err(status) if status.reason == Reason::Unauthorized => {
            let mut failure = status.to_value();
            set(&mut failure, "methods", methods(service));
            let mut response = json_response(&failure);
            *response.status_mut() = StatusCode::UNAUTHORIZED;
            Ok(response)
        }
        result => result,
    }
}

/// Verifies a token, and stores a session for it. The audit log records `head` as a request of the token's user.
pub async fn create(
    service: &Service,
    mut head: Parts,
    peer: &Peer,
    via: &str,
    credential: SessionCredential,
) -> Result<NewSession, Status> {
    if peer.certified.is_some() || bearer(&head.headers).is_some() {
        return Err(Status::bad_request(
            "failed to log in: the request already has credentials, which take precedence",
        ));
    }
    let previous = SESSION_COOKIE.get(&head.headers).and_then(CookieSecret::decode);
    set_bearer(&mut head.headers, &credential.token)?;
    // The session belongs to the token's own user.
    if head.headers.keys().any(|name| name.as_str().starts_with("impersonate-")) {
        return Err(Status::bad_request("failed to log in: impersonation is not supported"));
    }
    let Incoming { caller, audit, .. } = identify(service, head, peer).await?;
    let world = service.registry.world();
    let created = world.clock.now();
    let latest = created + SESSION_LIFETIME;
    let token_expiry = expiry_of(&credential.token).filter(|_| credential.renewal.is_none());
    let secret = CookieSecret::generate(&*world.entropy);
    let info = SessionInfo {
        id: secret.session_id(),
        user: caller.identity.user.to_string(),
        via: via.to_owned(),
        created,
        expires: token_expiry.map_or(latest, |expiry| expiry.min(latest)),
    };
    let store = &service.dashboard_sessions;
    let write = async {
        let _pending = service.login_limits.admit_user(&caller.identity, created)?;
        // The new cookie replaces the old one, so the user could never log out of that session.
        if let Some(previous) = &previous {
            store.revoke(&[&previous.session_id()]).await?;
        }
        store.create(&secret, &info, &credential).await
    };
    let result = deadline::within(WRITE_TIMEOUT, Box::pin(write)).await;
    audit.set_result(200, &result);
    result?;
    Ok(NewSession { secret, info, user: caller.identity })
}

async fn show(service: &Arc<Service>, mut head: Parts, peer: &Peer) -> Result<Response<Body>, Status> {
    let session = Login::of(&head.headers, peer)?.apply(service, &mut head.headers).await?;
    let Incoming { caller, .. } = identify(service, head, peer).await?;
    Ok(describe(service, &caller.identity, session.as_ref(), peer))
}

async fn log_in(service: &Service, head: Parts, body: Body, peer: &Peer) -> Result<Response<Body>, Status> {
    let credential = SessionCredential { token: read_token(body).await?, renewal: None };
    let session = create(service, head, peer, "token", credential).await.map_err(|status| match status.reason {
        Reason::Unauthorized => Status::new(Reason::Unauthorized, "the token is invalid or has expired"),
        _ => status,
    })?;
    let mut response = describe(service, &session.user, Some(&session.info), peer);
    session.set_cookie(response.headers_mut());
    Ok(response)
}

async fn log_out(service: &Service, mut head: Parts, peer: &Peer) -> Result<Response<Body>, Status> {
    let store = &service.dashboard_sessions;
    if let Some(secret) = SESSION_COOKIE.get(&head.headers).and_then(CookieSecret::decode)
        && let Some(session) = store.find(&secret).await?
    {
        // Only for the audit log: a session whose token has expired must end too.
        set_bearer(&mut head.headers, &session.credential.token)?;
        let audit = identify(service, head, peer).await.map_or_default(|incoming| incoming.audit);
        let result = deadline::within(WRITE_TIMEOUT, Box::pin(store.log_out(&session))).await;
        audit.set_result(200, &result);
        result?;
    }
    let mut response = json_response(&json!({ "methods": methods(service) }));
    SESSION_COOKIE.clear(response.headers_mut());
    Ok(response)
}

async fn identify(service: &Service, mut head: Parts, peer: &Peer) -> Result<Incoming, Status> {
    set_user_agent(&mut head.headers);
    service.identify(Request::from_parts(head, body::empty()), peer).await
}

async fn read_token(body: Body) -> Result<String, Status> {
    let read = tokio::time::timeout(READ_TIMEOUT, Limited::new(body, MAX_LOGIN_BYTES).collect()).await;
    let read = read.map_err(|_| Status::new(Reason::RequestTimeout, "timed out reading the request body"))?;
    let bytes = read.map_err(|error| Status::bad_request(format!("failed to read the token: {error}")))?.to_bytes();
    let login: Value = json_text::read(&bytes).unwrap_or_default();
    match text(&login, "/token").trim() {
        "" if login.get("code").is_some() => {
            Err(Status::new(Reason::Unauthorized, "a code works only at the address that `shoal dashboard` prints"))
        }
        "" => Err(Status::bad_request("the body must be a JSON object with a token")),
        token => Ok(token.to_owned()),
    }
}

fn describe(service: &Service, user: &Identity, session: Option<&SessionInfo>, peer: &Peer) -> Response<Body> {
    let expires = session.map(|session| session.expires).or(peer.expires);
    let mut description = json!({
        "user": { "username": &*user.user, "groups": user.all_groups() },
        "expires": expires.map(Timestamp::rfc3339),
        "node": service.node_name.get().map_or("", String::as_str),
        "via": session.map_or("proxy", |session| &session.via),
        "methods": methods(service),
    });
    if let Some(namespace) = user.account_namespace() {
        set(&mut description, "namespace", namespace);
    }
    if session.is_none() {
        set(&mut description, "servers", api_addresses(service));
    }
    json_response(&description)
}

/// The addresses to which `shoal dashboard` can fail over. Its user may lack the permission to read Endpoints.
fn api_addresses(service: &Service) -> Vec<String> {
    let record = service.registry.store().get(&ObjectKey::new(id::ENDPOINTS, "default", "kubernetes"));
    let Some(endpoints) = record.and_then(|record| parse(&record.value).ok()) else { return Vec::new() };
    let mut addresses = Vec::new();
    for subset in list(&endpoints, "/subsets") {
        let Ok(port) = u16::try_from(number(subset, "/ports/0/port")) else { continue };
        let ips = list(subset, "/addresses").iter().filter_map(|address| text(address, "/ip").parse().ok());
        addresses.extend(ips.map(|ip| SocketAddr::new(ip, port).to_string()));
    }
    addresses
}

fn methods(service: &Service) -> Value {
    if service.oidc.login_client(None).is_some() { json!(["token", "oidc"]) } else { json!(["token"]) }
}

fn json_response(value: &Value) -> Response<Body> {
    answer::response("application/json", value.to_string())
}
