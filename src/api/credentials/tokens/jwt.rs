//! The form of tokens: JSON Web Tokens (RFC 7519), signed with ECDSA on P-256 (`ES256`) and nothing else.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::keys::TokenKey;
use shoal_model::{CollectTree as _, Timestamp};

/// Who tokens are of, as they say it, and whom they are for where nothing else is asked.
pub const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";
const ALGORITHM: &str = "ES256";
/// Longest token that is looked at, in bytes; one of ours has about a thousand.
const BYTES_MAX: usize = 8 << 10;

/// What a token says.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claims {
    /// Who made it.
    #[serde(rename = "iss")]
    pub issuer: String,
    /// The user.
    #[serde(rename = "sub")]
    pub subject: String,
    /// Whom it is for.
    #[serde(rename = "aud")]
    pub audiences: Vec<String>,
    /// Until when it is valid, in seconds since 1970, as the next two.
    #[serde(rename = "exp")]
    pub expires: i64,
    /// When it was made.
    #[serde(rename = "iat")]
    pub issued: i64,
    /// From when on it is valid.
    #[serde(rename = "nbf")]
    pub not_before: i64,
    /// Its own name.
    #[serde(rename = "jti")]
    pub id: String,
    /// What the cluster knows it by.
    #[serde(rename = "kubernetes.io")]
    pub cluster: Bound,
}

/// The objects that a token is good for as long as they exist.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bound {
    /// Of all of them.
    pub namespace: String,
    /// The account.
    #[serde(rename = "serviceaccount")]
    pub service_account: Incarnation,
    /// The pod that it was made for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod: Option<Incarnation>,
    /// The secret that it was made for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret: Option<Incarnation>,
    /// The node of the pod, which may be gone before the pod is; without a pod, the node that it was made for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<Incarnation>,
}

/// An object, and none that comes after it by the same name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incarnation {
    /// Its name.
    pub name: String,
    /// Its uid.
    pub uid: String,
}

impl Claims {
    /// When it ends.
    pub fn expires_at(&self) -> Timestamp {
        Timestamp(self.expires.saturating_mul(1_000_000))
    }

    /// When it begins.
    pub fn valid_from(&self) -> Timestamp {
        Timestamp(self.not_before.saturating_mul(1_000_000))
    }

    /// What a `TokenReview` says beside user and groups.
    pub fn extra(&self) -> BTreeMap<String, Vec<String>> {
        let named = |what: &str, object: &Option<Incarnation>| {
            let object = object.clone().into_iter();
            let entry = |part: &str, value| (format!("authentication.kubernetes.io/{what}-{part}"), vec![value]);
            object.flat_map(move |object| [entry("name", object.name), entry("uid", object.uid)]).collect::<Vec<_>>()
        };
        let own = ("authentication.kubernetes.io/credential-id".to_owned(), vec![format!("JTI={}", self.id)]);
        let (pod, node) = (named("pod", &self.cluster.pod), named("node", &self.cluster.node));
        pod.into_iter().chain(node).chain([own]).collect_tree()
    }
}

/// Writes and signs a token.
pub fn write(claims: &Claims, key: &TokenKey) -> Result<String, String> {
    let encoded = |value: Value| URL_SAFE_NO_PAD.encode(value.to_string());
    let head = encoded(json!({ "alg": ALGORITHM, "kid": key.id }));
    let body = encoded(serde_json::to_value(claims).map_err(|error| error.to_string())?);
    let signed = format!("{head}.{body}");
    let signature = URL_SAFE_NO_PAD.encode(key.sign(signed.as_bytes())?);
    Ok(format!("{signed}.{signature}"))
}

#[derive(Deserialize)]
struct Head {
    alg: String,
    kid: String,
}

/// Reads a token. Nothing of its body is looked at before its signature was found to be that of one of `keys`.
///
/// # Errors
/// Why it is not believed.
pub fn read(token: &str, keys: &[TokenKey]) -> Result<Claims, String> {
    if token.len() > BYTES_MAX {
        return Err("it is too long".to_owned());
    }
    let (signed, signature) = token.rsplit_once('.').ok_or("it is not a JSON Web Token")?;
    let (head, body) = signed.split_once('.').ok_or("the token is not a JSON Web Token")?;
    let decoded = |text: &str| URL_SAFE_NO_PAD.decode(text).map_err(|error| format!("it is not valid base64: {error}"));
    let head: Head =
        serde_json::from_slice(&decoded(head)?).map_err(|error| format!("its header is invalid: {error}"))?;
    if head.alg != ALGORITHM {
        return Err(format!("it was signed with {:?}, not {ALGORITHM}", head.alg));
    }
    let key = keys.iter().find(|key| key.id == head.kid).ok_or("it is not signed by any key of this cluster")?;
    if !key.has_signed(signed.as_bytes(), &decoded(signature)?) {
        return Err("its signature is invalid".to_owned());
    }
    let claims: Claims = serde_json::from_slice(&decoded(body)?)
        .map_err(|error| format!("its claims are not those of a ServiceAccount token: {error}"))?;
    if claims.issuer == ISSUER { Ok(claims) } else { Err(format!("it has the wrong issuer: {:?}", claims.issuer)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claims() -> Claims {
        let one = |name: &str| Incarnation { name: name.to_owned(), uid: "1".to_owned() };
        Claims {
            issuer: ISSUER.to_owned(),
            subject: "system:serviceaccount:shop:bot".to_owned(),
            audiences: vec!["a".to_owned()],
            expires: 2_000_000_000,
            issued: 1,
            not_before: 1,
            id: "x".to_owned(),
            cluster: Bound {
                namespace: "shop".to_owned(),
                service_account: one("bot"),
                pod: Some(one("p")),
                secret: None,
                node: None,
            },
        }
    }

    #[test]
    fn a_token_is_believed_only_as_it_was_signed() {
        let (key, other) = (TokenKey::generate(Timestamp(1)).unwrap(), TokenKey::generate(Timestamp(1)).unwrap());
        let token = write(&claims(), &key).unwrap();
        assert_eq!(read(&token, &[other.clone(), key.clone()]), Ok(claims()));
        assert!(read(&token, &[other.clone()]).is_err(), "signed by nobody who is known");
        let parts: Vec<&str> = token.split('.').collect();
        let [head, body, signature] = parts[..] else { panic!("{token}") };
        let encoded = |value: Value| URL_SAFE_NO_PAD.encode(value.to_string());
        let foreign = write(&claims(), &other).unwrap();
        let foreign = foreign.rsplit('.').next().unwrap();
        let mut changed = serde_json::to_value(claims()).unwrap();
        changed["sub"] = "system:admin".into();
        for (bad, why) in [
            (format!("{}.{body}.", encoded(json!({ "alg": "none", "kid": key.id }))), "no signature"),
            (format!("{}.{body}.{signature}", encoded(json!({ "alg": "HS256", "kid": key.id }))), "another algorithm"),
            (format!("{head}.{}.{signature}", encoded(changed)), "another body"),
            (format!("{head}.{body}.{foreign}"), "another signature"),
            (format!("{head}.{body}"), "none at all"),
            (format!("{head}.{body}.{signature}.x"), "too many parts"),
            ("x".repeat(BYTES_MAX + 1), "too long"),
            (String::new(), "empty"),
            ("..".to_owned(), "of empty parts"),
        ] {
            assert!(read(&bad, std::slice::from_ref(&key)).is_err(), "{why}");
        }
    }
}
