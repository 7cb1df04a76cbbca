//! Tokens of service accounts: who a pod is to the API, and to others that believe the cluster.
//!
//! - `keys` has the signing keys, and `jwt` the format.
//! - `bound` decides whether an object still keeps its tokens valid.
//! - `authenticate` verifies tokens, `request` issues them, and `secret` writes them into Secrets.
//! - `audience` limits the tokens that nodes get.

mod audience;
mod authenticate;
mod bound;
pub(crate) mod jwt;
pub(crate) mod keys;
mod request;
mod secret;
#[cfg(test)]
mod tests;

pub use self::authenticate::{AccountTokens, Believed, ServiceAccountTokens};
pub use self::jwt::ISSUER;
