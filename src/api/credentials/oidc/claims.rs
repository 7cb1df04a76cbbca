//! Validation of the claims of a signed ID token. A claim of the wrong type is an error, never an absent claim.

use serde::Deserialize;
use serde_json::Value;

use super::rules::{CompiledRules, MappedClaims};
use super::settings::OidcSettings;
use shoal_model::Timestamp;
use shoal_registry::identity::Identity;

/// The prefix of user and group names that no issuer may supply.
const RESERVED: &str = "system:";
/// The tolerated difference between the clocks of the issuer and this node.
const SKEW_SECONDS: f64 = 10.0;

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a string or a list of strings")]
enum Strings<'a> {
    One(&'a str),
    #[serde(borrow)]
    Many(Vec<&'a str>),
}

/// Seconds since 1970. Like Kubernetes' OIDC library, this accepts a string that holds a number.
#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a number of seconds")]
enum NumericDate<'a> {
    Number(f64),
    Text(&'a str),
}

/// Returns the user of a token, or the reason to reject it.
pub(super) async fn validate(
    settings: &OidcSettings,
    rules: &CompiledRules,
    claims: &Value,
    now: Timestamp,
) -> Result<Identity, String> {
    let now = now.0 as f64 / 1e6;
    if seconds(claims, "exp")?.ok_or("the token has no expiration time")? <= now {
        return Err("the token has expired".to_owned());
    }
    if seconds(claims, "nbf")?.is_some_and(|not_before| not_before > now + SKEW_SECONDS) {
        return Err("the token is not valid yet".to_owned());
    }
    let audiences = strings(claims, "aud")?;
    if !audiences.contains(&settings.client_id.as_str()) {
        return Err(format!("the token has the wrong audience: {audiences:?}"));
    }
    for (name, required) in &settings.required_claims {
        if typed::<&str>(claims, name)? != Some(required.as_str()) {
            return Err(format!("the token's claim {name:?} is not {required:?}"));
        }
    }
    let identity = identity(settings, claims, rules.map_claims(claims).await?)?;
    rules.validate_user(&identity).await?;
    Ok(identity.authenticated())
}

fn identity(settings: &OidcSettings, claims: &Value, mapped: MappedClaims) -> Result<Identity, String> {
    let user = mapped.username.map_or_else(|| username(settings, claims), Ok)?;
    if user.starts_with(RESERVED) {
        return Err(format!("the user name {user:?} is reserved for the cluster"));
    }
    let groups = mapped.groups.map_or_else(|| groups(settings, claims), Ok)?;
    let groups: Vec<&str> = groups.iter().map(String::as_str).filter(|group| !group.starts_with(RESERVED)).collect();
    Ok(Identity::new(&user, &groups).known_as(&mapped.uid, mapped.extra))
}

fn username(settings: &OidcSettings, claims: &Value) -> Result<String, String> {
    let claim = &settings.username_claim;
    let name = typed::<&str>(claims, claim)?.filter(|name| !name.is_empty());
    let name = name.ok_or_else(|| format!("the token has no claim {claim:?}"))?;
    // As in Kubernetes, the claim may be absent. If it is present, even as null, it must be the boolean true.
    if claim == "email" && claims.get("email_verified").is_some_and(|verified| *verified != Value::Bool(true)) {
        return Err("the token's email address is not verified".to_owned());
    }
    Ok(format!("{}{name}", settings.username_prefix))
}

fn groups(settings: &OidcSettings, claims: &Value) -> Result<Vec<String>, String> {
    let groups = if settings.groups_claim.is_empty() { Vec::new() } else { strings(claims, &settings.groups_claim)? };
    Ok(groups.iter().map(|group| format!("{}{group}", settings.groups_prefix)).collect())
}

/// Decodes a claim. `None` if it is absent or null.
fn typed<'a, T: Deserialize<'a>>(claims: &'a Value, name: &str) -> Result<Option<T>, String> {
    let claim = claims.get(name).filter(|claim| !claim.is_null());
    claim.map(T::deserialize).transpose().map_err(|error| format!("the token's claim {name:?} is invalid: {error}"))
}

fn strings<'a>(claims: &'a Value, name: &str) -> Result<Vec<&'a str>, String> {
    Ok(match typed(claims, name)? {
        None => Vec::new(),
        Some(Strings::One(one)) => vec![one],
        Some(Strings::Many(many)) => many,
    })
}

fn seconds(claims: &Value, name: &str) -> Result<Option<f64>, String> {
    match typed(claims, name)? {
        None => Ok(None),
        Some(NumericDate::Number(seconds)) => Ok(Some(seconds)),
        Some(NumericDate::Text(text)) => {
            serde_json::from_str(text).map(Some).map_err(|_| format!("the token's claim {name:?} is not a number"))
        }
    }
}
