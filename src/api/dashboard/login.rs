//! The credentials of a dashboard request, and the end of its streams when those credentials stop being valid.

use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;
use http::header::{AUTHORIZATION, COOKIE, HeaderValue, USER_AGENT};

use super::renewal;
use crate::auth_webhooks::WebhookTokens;
use crate::credentials::authn::{self, bearer, unauthorized};
use crate::credentials::sessions::{CookieSecret, SessionInfo};
use crate::request::cookies::SESSION_COOKIE;
use crate::request::headers::header;
use crate::request::peer::Peer;
use crate::server::service::Service;
use shoal_kube::status::Status;
use shoal_world::task::spawn_bounded;

/// How often the credentials of an open stream are checked.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The source of a request's credentials.
#[derive(Clone)]
pub enum Login {
    /// A client certificate or a bearer token, as `shoal dashboard` sends them.
    Direct,
    /// The session cookie.
    Cookie(CookieSecret),
}

impl Login {
    /// Ordinary credentials take precedence over the cookie; `handlers::isolation` depends on that.
    ///
    /// # Errors
    /// 401 without credentials. The dashboard never acts as the anonymous user.
    pub fn of(headers: &HeaderMap, peer: &Peer) -> Result<Self, Status> {
        if peer.certified.is_some() || bearer(headers).is_some() {
            return Ok(Self::Direct);
        }
        SESSION_COOKIE.get(headers).and_then(CookieSecret::decode).map(Self::Cookie).ok_or_else(unauthorized)
    }

    /// Replaces the cookie by the current token of its session, and returns that session.
    ///
    /// # Errors
    /// 401 if the session has ended.
    pub async fn apply(&self, service: &Arc<Service>, headers: &mut HeaderMap) -> Result<Option<SessionInfo>, Status> {
        headers.remove(COOKIE);
        let Self::Cookie(secret) = self else { return Ok(None) };
        let session = renewal::current_session(service, secret).await?;
        set_bearer(headers, &session.credential.token)?;
        Ok(Some(session.info))
    }

    /// Returns a peer whose streams end when these credentials stop being valid. The checks end with its last clone.
    pub fn monitor(&self, service: &Arc<Service>, headers: &HeaderMap, peer: &Peer) -> Peer {
        let until = peer.until.as_ref().unwrap_or(&service.stop).child_token();
        let monitored = Peer {
            until: Some(until.clone()),
            until_guard: Some(Arc::new(until.clone().drop_guard())),
            ..peer.clone()
        };
        // The listener already watches a client certificate.
        if peer.certified.is_none() {
            let invalidated = self.clone().wait_until_invalid(Arc::clone(service), headers.clone());
            spawn_bounded(async move {
                until.run_until_cancelled(invalidated).await;
                until.cancel();
            });
        }
        monitored
    }

    async fn wait_until_invalid(self, service: Arc<Service>, mut headers: HeaderMap) {
        let webhook = WebhookTokens(Arc::clone(&service.auth_webhooks));
        let authenticators = authn::standard(Arc::clone(&service.tokens), Arc::clone(&service.oidc), webhook);
        let peer = Peer::default();
        loop {
            tokio::time::sleep(RECHECK_INTERVAL).await;
            if self.apply(&service, &mut headers).await.is_err()
                || authenticators.authenticate(&peer, &headers).await.is_err()
            {
                return;
            }
        }
    }
}

/// Sets the `Authorization` header.
pub fn set_bearer(headers: &mut HeaderMap, token: &str) -> Result<(), Status> {
    let mut value = HeaderValue::from_bytes(format!("Bearer {token}").as_bytes()).map_err(|_| unauthorized())?;
    value.set_sensitive(true);
    headers.insert(AUTHORIZATION, value);
    Ok(())
}

/// Names the dashboard in the audit log and as the default field manager. The API would indent its JSON for a browser.
pub fn set_user_agent(headers: &mut HeaderMap) {
    let agent = format!("shoal-dashboard/{} {}", env!("CARGO_PKG_VERSION"), header(headers, &USER_AGENT));
    if let Ok(value) = HeaderValue::from_bytes(agent.trim_end().as_bytes()) {
        headers.insert(USER_AGENT, value);
    }
}
