//! The controllers of `resource.k8s.io`. The scheduler allocates devices.
//!
//! - `claim`: generates ResourceClaims from templates, and releases them after their pods.
//! - `taint_eviction`: evicts the pods of tainted devices when `evictions` says so, and writes the `rule_status`.
//! - `index`: the projection that both read.
//! - `quota`: the usage of ResourceClaims under quotas on extended resources.

pub mod claim;
mod evictions;
mod index;
pub(crate) mod quota;
mod rule_status;
pub mod taint_eviction;
#[cfg(test)]
mod tests;
