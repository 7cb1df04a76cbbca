//! Users whom others vouch for: ID tokens of OpenID Connect, of the issuers that the settings name.
//!
//! Rooms: `issuer` what an issuer says of itself, and its keys; `keys` how they sign.

mod issuer;
mod keys;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::HeaderMap;
use serde_json::Value;

pub use self::issuer::Issuer;
use crate::credentials::authn::{Authentication, Authenticator, Peer, bearer};
use shoal_kube::json::text;
use shoal_model::Timestamp;
use shoal_registry::identity::Identity;
use shoal_world::clock::Clock;

/// Longest token that is looked at, in bytes: some issuers put hundreds of groups into one.
const BYTES_MAX: usize = 64 << 10;
/// What no issuer but the cluster itself can make anybody.
const RESERVED: &str = "system:";

/// An issuer that is believed, and what its tokens mean here.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OidcSettings {
    /// Its URL, as tokens say it; `https` only.
    pub issuer: String,
    /// Whom its tokens must be for.
    pub client_id: String,
    /// The claim that names the user.
    pub username_claim: String,
    /// What is put before a user's name.
    pub username_prefix: String,
    /// The claim with the user's groups; empty for none.
    pub groups_claim: String,
    /// What is put before a group's name.
    pub groups_prefix: String,
    /// Claims that a token must have, with these values.
    pub required_claims: BTreeMap<String, String>,
    /// Authorities that its certificate may be of, in PEM; `None`: those that the machine believes.
    pub ca_file: Option<PathBuf>,
}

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

    /// Whose a token is. `None` where none of the issuers is said to have made it.
    pub async fn judge(&self, token: &str) -> Option<Result<Identity, String>> {
        let trusted = self.trusted.read().clone()?;
        let (issuers, clock) = &*trusted;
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
    serde_json::from_slice(&body).map_err(|error| error.to_string())
}

async fn judge(issuer: &Issuer, token: &str, said: &Value, now: Timestamp) -> Result<Identity, String> {
    issuer.check_signature(token, now).await?;
    let settings = &issuer.settings;
    let seconds = |claim: &str| said.get(claim).and_then(Value::as_f64).map(|seconds| (seconds * 1e6) as i64);
    let expires = seconds("exp").ok_or("the token has no expiration time")?;
    if expires <= now.0 {
        return Err("the token has expired".to_owned());
    }
    if seconds("nbf").is_some_and(|begins| begins > now.0 + SKEW_MICROS) {
        return Err("the token is not valid yet".to_owned());
    }
    if !texts(&said["aud"]).contains(&settings.client_id.as_str()) {
        return Err(format!("the token has the wrong audience: {}", said["aud"]));
    }
    for (claim, value) in &settings.required_claims {
        if said.get(claim).and_then(Value::as_str) != Some(value) {
            return Err(format!("the token's claim {claim:?} is not {value:?}"));
        }
    }
    identity(settings, said)
}

/// How far clocks may be apart.
const SKEW_MICROS: i64 = 10_000_000;

fn identity(settings: &OidcSettings, said: &Value) -> Result<Identity, String> {
    let claim = &settings.username_claim;
    let name = said.get(claim).and_then(Value::as_str).filter(|name| !name.is_empty());
    let name = name.ok_or_else(|| format!("the token has no claim {claim:?}"))?;
    if claim == "email" && said.get("email_verified") == Some(&Value::Bool(false)) {
        return Err("the token's email address is not verified".to_owned());
    }
    let user = format!("{}{name}", settings.username_prefix);
    if user.starts_with(RESERVED) {
        return Err(format!("the user name {user:?} is reserved for the cluster"));
    }
    let groups = said.get(&settings.groups_claim).map(texts).unwrap_or_default();
    let groups = groups.iter().map(|group| format!("{}{group}", settings.groups_prefix));
    let groups: Vec<String> = groups.filter(|group| !group.starts_with(RESERVED)).collect();
    Ok(Identity::new(&user, &groups.iter().map(String::as_str).collect::<Vec<_>>()))
}

/// A text, or a list of them.
fn texts(value: &Value) -> Vec<&str> {
    match value {
        Value::Array(items) => items.iter().filter_map(Value::as_str).collect(),
        one => one.as_str().into_iter().collect(),
    }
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
