//! The `audit.k8s.io/v1` policy, which decides what is recorded of a request.
//!
//! - `rules` has the types and the matching.
//! - `read` parses and validates a policy file.
//! - `redact` names what is never recorded, whatever the policy selects.

mod read;
pub mod redact;
mod rules;
#[cfg(test)]
mod tests;

pub use self::read::{AuditPolicyError, DEFAULT_POLICY, read_policy};
pub use self::rules::{AuditAttributes, AuditLevel, AuditPolicy, AuditSelection, AuditStage, AuditTarget};
