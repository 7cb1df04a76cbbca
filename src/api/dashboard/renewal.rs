//! Renewal of the ID token of an OIDC session. Requests drive it, so an unused session costs nothing.
//!
//! Many issuers accept a refresh token only once, and end the session if it is reused. A node therefore postpones the
//! renewal with a compare-and-swap before it calls the issuer, and only the node that wins makes the call.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::time::Instant;

use crate::credentials::authn::unauthorized;
use crate::credentials::oidc::claims;
use crate::credentials::oidc::login::{IssuedTokens, TokenExchangeError};
use crate::credentials::sessions::{CookieSecret, DashboardSession, SessionCredential, TokenRenewal};
use crate::server::service::Service;
use shoal_kube::json::text;
use shoal_kube::status::{Reason, Status};
use shoal_model::Timestamp;
use shoal_world::task::spawn_bounded;

/// A token is renewed this long before it expires, or after half of its lifetime if that is later.
const RENEW_BEFORE: Duration = Duration::from_secs(90);
/// Limits the writes that short-lived tokens cause.
const MIN_RENEWAL_INTERVAL: Duration = Duration::from_secs(5);
/// The time between two attempts. It exceeds the timeouts of one attempt.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// A request does not use a token that expires within this time.
const EXPIRY_MARGIN: Duration = Duration::from_secs(1);
/// How long a request with an expired token waits for the renewal, and how often it reads the session.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);
const WAIT_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the session of a cookie. Starts a renewal if one is due, and waits for it if the token has expired.
///
/// # Errors
/// 401 if the session has ended, and 503 if the issuer or the quorum is unavailable.
pub async fn current_session(service: &Arc<Service>, secret: &CookieSecret) -> Result<DashboardSession, Status> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let mut has_started = false;
    loop {
        let session = service.dashboard_sessions.find(secret).await?.ok_or_else(unauthorized)?;
        let Some(renewal) = &session.credential.renewal else { return Ok(session) };
        let now = service.registry.world().clock.now();
        if renewal.due <= now && !has_started {
            has_started = true;
            // In its own task, so that a cancelled request does not lose the new refresh token.
            let (service, session) = (Arc::clone(service), session.clone());
            spawn_bounded(async move {
                if let Err(status) = renew(&service, session).await {
                    tracing::debug!(error = status.message, "failed to store the renewal of a dashboard session");
                }
            });
        }
        if now + EXPIRY_MARGIN < renewal.expires {
            return Ok(session);
        }
        if Instant::now() >= deadline {
            let message = "failed to renew the ID token: the OIDC issuer or the cluster's quorum is unavailable";
            return Err(Status::new(Reason::ServiceUnavailable, message));
        }
        tokio::time::sleep(WAIT_INTERVAL).await;
    }
}

/// Builds the credential of a session from an issuer's response.
pub fn credential_of(tokens: IssuedTokens, now: Timestamp) -> SessionCredential {
    let renewal = tokens.refresh_token.zip(expiry_of(&tokens.id_token)).map(|(refresh_token, expires)| {
        let lifetime = expires.since(now);
        let delay = lifetime.saturating_sub(RENEW_BEFORE).max(lifetime / 2).max(MIN_RENEWAL_INTERVAL);
        TokenRenewal { refresh_token, expires, due: now + delay }
    });
    SessionCredential { token: tokens.id_token, renewal }
}

/// When a token expires. `None` if it is not a JSON Web Token with a numeric `exp`.
pub fn expiry_of(token: &str) -> Option<Timestamp> {
    let seconds = claims(token).ok()?.get("exp").and_then(Value::as_f64)?;
    Some(Timestamp(0) + Duration::try_from_secs_f64(seconds).ok()?)
}

async fn renew(service: &Service, mut session: DashboardSession) -> Result<(), Status> {
    let store = &service.dashboard_sessions;
    let clock = &service.registry.world().clock;
    let Some(renewal) = &mut session.credential.renewal else { return Ok(()) };
    renewal.due = clock.now() + RETRY_INTERVAL;
    let refresh_token = renewal.refresh_token.clone();
    store.update(&mut session).await?;
    match refresh(service, &session.credential.token, refresh_token).await {
        Ok(tokens) => {
            session.credential = credential_of(tokens, clock.now());
            store.update(&mut session).await
        }
        Err(TokenExchangeError::Rejected(cause)) => {
            tracing::info!(user = session.info.user, cause, "ending a dashboard session that cannot be renewed");
            store.revoke(&[&session.info.id]).await
        }
        Err(TokenExchangeError::Unavailable(cause)) => {
            tracing::warn!(user = session.info.user, cause, "failed to renew the ID token of a dashboard session");
            Ok(())
        }
    }
}

async fn refresh(service: &Service, id_token: &str, refresh_token: String) -> Result<IssuedTokens, TokenExchangeError> {
    let old = claims(id_token).map_err(TokenExchangeError::Rejected)?;
    let removed = || TokenExchangeError::Rejected("its issuer is not in authn.oidc.issuers".to_owned());
    let client = service.oidc.login_client(Some(text(&old, "/iss"))).ok_or_else(removed)?;
    let mut tokens = client.refresh(&refresh_token, service.registry.world().clock.now()).await?;
    let new = claims(&tokens.id_token).map_err(TokenExchangeError::Rejected)?;
    // OpenID Connect Core 1.0, 12.2.
    if ["iss", "sub"].iter().any(|claim| old.get(claim) != new.get(claim)) {
        return Err(TokenExchangeError::Rejected("the issuer returned the token of another user".to_owned()));
    }
    tokens.refresh_token.get_or_insert(refresh_token);
    Ok(tokens)
}
