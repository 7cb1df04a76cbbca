//! Authentication: from what a connection or a request shows to an identity. Authenticators are asked in turn, and the first
//! that has an opinion decides.

use std::sync::Arc;

use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::HeaderMap;
use http::header::{AUTHORIZATION, HeaderValue, SEC_WEBSOCKET_PROTOCOL};

pub use super::authenticator::{Authentication, Authenticator, bearer};
use super::oidc::{OidcTokens, OidcUsers};
use super::tokens::{AccountTokens, ServiceAccountTokens};
use crate::request::headers::{is_websocket, offered};
pub use crate::request::peer::{ConnectionOrigin, Peer};
use shoal_kube::status::Status;
use shoal_model::Timestamp;
pub use shoal_registry::authz::unauthorized;
use shoal_registry::identity::Identity;

/// What users are known by besides, in `TokenReview` and the like.
const CREDENTIAL: &str = "authentication.kubernetes.io/credential-id";

/// What a WebSocket subprotocol begins with that carries a token.
const TOKEN_PROTOCOL: &str = "base64url.bearer.authorization.k8s.io.";

/// Several, in the order in which they are asked; the first that has an opinion decides.
pub struct Authenticators(pub Vec<Box<dyn Authenticator>>);

impl Authenticators {
    /// Who sends a request; anonymous where no credentials are shown. Those that nobody knows are refused, not ignored.
    ///
    /// # Errors
    /// The reason to reject the credentials. It is for the log, not for the client.
    pub async fn authenticate(&self, peer: &Peer, headers: &HeaderMap) -> Result<Identity, String> {
        for authenticator in &self.0 {
            match authenticator.authenticate(peer, headers).await {
                Authentication::Known(identity) => return Ok(identity),
                Authentication::Refused(reason) => return Err(reason),
                Authentication::NoOpinion => {}
            }
        }
        if headers.contains_key(AUTHORIZATION) {
            return Err("the Authorization header has no bearer token".to_owned());
        }
        Ok(Identity::anonymous())
    }
}

/// Those that every cluster has. Tokens of `others` are asked about first: those of the cluster itself are no business of theirs.
pub fn standard(
    tokens: Arc<ServiceAccountTokens>,
    others: Arc<OidcUsers>,
    webhook: impl Authenticator,
) -> Authenticators {
    Authenticators(vec![
        Box::new(ClientCertificate),
        Box::new(OidcTokens(others)),
        Box::new(webhook),
        Box::new(AccountTokens(tokens)),
    ])
}

/// Browsers cannot set headers of a WebSocket and send their token as a subprotocol. Moves it to `Authorization`, so that it is
/// neither echoed nor passed on to a pod.
///
/// # Errors
/// 401 for several tokens, one that is not base64, or no other subprotocol.
pub fn take_protocol_token(headers: &mut HeaderMap) -> Result<(), Status> {
    if !is_websocket(headers) {
        return Ok(());
    }
    let offers = offered(headers, &SEC_WEBSOCKET_PROTOCOL).into_iter();
    let (tokens, others): (Vec<&str>, Vec<&str>) = offers.partition(|offer| offer.starts_with(TOKEN_PROTOCOL));
    let token = match tokens[..] {
        [] => return Ok(()),
        [one] if !others.is_empty() => URL_SAFE_NO_PAD.decode(one.trim_start_matches(TOKEN_PROTOCOL)).ok(),
        _ => None,
    };
    let bearer = token.and_then(|token| HeaderValue::from_bytes(&[b"Bearer ", &token[..]].concat()).ok());
    let (bearer, others) =
        bearer.zip(HeaderValue::from_bytes(others.join(", ").as_bytes()).ok()).ok_or_else(unauthorized)?;
    headers.entry(AUTHORIZATION).or_insert(bearer);
    headers.insert(SEC_WEBSOCKET_PROTOCOL, others);
    Ok(())
}

/// Users with a certificate of the cluster's authority, which the connection has checked.
pub struct ClientCertificate;

#[async_trait]
impl Authenticator for ClientCertificate {
    async fn authenticate(&self, peer: &Peer, _headers: &HeaderMap) -> Authentication {
        peer.certified.clone().map_or(Authentication::NoOpinion, Authentication::Known)
    }
}

/// Reads the user and its groups from a certificate: common name and organizations of the subject.
pub fn identity_of(certificate_der: &[u8]) -> Option<Identity> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate_der).ok()?;
    let subject = certificate.subject();
    let user = subject.iter_common_name().next()?.as_str().ok()?;
    let groups: Vec<&str> = subject.iter_organization().filter_map(|group| group.as_str().ok()).collect();
    // Which certificate it was, for whoever looks for what was done with it.
    let digest = ring::digest::digest(&ring::digest::SHA256, certificate_der);
    let id: String = digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    let extra = [(CREDENTIAL.to_owned(), vec![format!("X509SHA256={id}")])];
    Some(Identity::new(user, &groups).authenticated().known_as("", extra.into()))
}

/// When a certificate expires.
pub fn expiry_of(certificate_der: &[u8]) -> Option<Timestamp> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate_der).ok()?;
    certificate.validity().not_after.timestamp().checked_mul(1_000_000).map(Timestamp)
}
