//! Users whom others vouch for: ID tokens of OpenID Connect, of the issuers that the settings name.
//!
//! Rooms: `issuer` what an issuer says of itself, and its keys; `keys` how they sign.

mod claims;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod issuer;
mod keys;
pub mod login;
mod rules;
mod settings;
#[cfg(test)]
pub(crate) mod tests;

use std::sync::Arc;

use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::HeaderMap;
use serde_json::Value;

pub use self::issuer::Issuer;
pub use self::rules::ClaimRules;
pub use self::settings::OidcSettings;
use super::authenticator::{Authentication, Authenticator, bearer};
use crate::request::peer::Peer;
pub(crate) use rules::is_extra_key;
use shoal_kube::json::text;
use shoal_model::Timestamp;
use shoal_registry::identity::Identity;
use shoal_world::clock::Clock;

/// Longest token that is looked at, in bytes: some issuers put hundreds of groups into one.
const BYTES_MAX: usize = 64 << 10;

/// The issuers. Nobody is believed until they are set.
#[derive(Default)]
pub struct OidcUsers {
    trusted: parking_lot::RwLock<Option<Arc<TrustedIssuers>>>,
}

type TrustedIssuers = (Vec<Issuer>, Arc<dyn Clock>);

impl OidcUsers {
    /// Believes these from now on.
    pub fn trust(&self, issuers: Vec<Issuer>, clock: Arc<dyn Clock>) {
        *self.trusted.write() = Some(Arc::new((issuers, clock)));
    }

    /// Returns the client for logging in at the issuer with this URL, or else at the first issuer.
    pub fn login_client(&self, url: Option<&str>) -> Option<Arc<login::LoginClient>> {
        let trusted = self.trusted.read().clone()?;
        let issuer = trusted.0.iter().find(|issuer| url.is_none_or(|url| url == issuer.settings.issuer))?;
        Some(Arc::clone(&issuer.login))
    }

    /// Whose a token is. `None` where none of the issuers is said to have made it.
    pub async fn judge(&self, token: &str) -> Option<Result<Identity, String>> {
        let trusted = self.trusted.read().clone()?;
        let (issuers, clock) = &*trusted;
        if issuers.is_empty() {
            return None;
        }
        let said = claims(token).ok()?;
        let issuer = issuers.iter().find(|issuer| issuer.settings.issuer == text(&said, "/iss"))?;
        Some(judge(issuer, token, &said, clock.now()).await)
    }
}

/// What a token says, believed or not.
pub(crate) fn claims(token: &str) -> Result<Value, String> {
    if token.len() > BYTES_MAX {
        return Err("the token is too long".to_owned());
    }
    let body = token.split('.').nth(1).ok_or("the token is not a JSON Web Token")?;
    let body = URL_SAFE_NO_PAD.decode(body).map_err(|error| error.to_string())?;
    shoal_model::json_text::read(&body).map_err(|error| error.to_string())
}

async fn judge(issuer: &Issuer, token: &str, said: &Value, now: Timestamp) -> Result<Identity, String> {
    issuer.check_signature(token, now).await?;
    claims::validate(&issuer.settings, &issuer.rules, said, now).await
}

/// Knows users by the tokens of others.
pub struct OidcTokens(pub Arc<OidcUsers>);

#[async_trait]
impl Authenticator for OidcTokens {
    async fn authenticate(&self, _peer: &Peer, headers: &HeaderMap) -> Authentication {
        let Some(token) = bearer(headers) else { return Authentication::NoOpinion };
        match self.0.judge(token).await {
            None => Authentication::NoOpinion,
            Some(Ok(identity)) => Authentication::Known(identity),
            Some(Err(reason)) => Authentication::Refused(reason),
        }
    }
}
