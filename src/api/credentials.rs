//! Credentials: client certificates, service account tokens and OpenID Connect.

mod authenticator;
pub mod authn;
pub mod front_proxy;
pub mod oidc;
pub mod sessions;
pub mod tokens;
