//! Credentials: client certificates, service account tokens and OpenID Connect.

pub mod authn;
pub mod oidc;
pub mod tokens;
