//! The interface of an authenticator.

use async_trait::async_trait;
use http::HeaderMap;
use http::header::AUTHORIZATION;

use crate::request::peer::Peer;
use shoal_registry::identity::Identity;

/// What an authenticator says of who sends a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Authentication {
    /// It is this user.
    Known(Identity),
    /// It shows what only somebody else should have, or nobody any more, for this reason: for the log, not for the client.
    Refused(String),
    /// It shows nothing that this authenticator could judge.
    NoOpinion,
}

/// Knows users by one kind of credentials.
#[async_trait]
pub trait Authenticator: Send + Sync + 'static {
    /// Who sends a request with these headers from there.
    async fn authenticate(&self, peer: &Peer, headers: &HeaderMap) -> Authentication;
}

/// The token that a request shows.
pub fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}
