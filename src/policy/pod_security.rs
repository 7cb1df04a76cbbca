//! The Pod Security Standards, and the namespace labels that select them.
//!
//! Verdicts, messages and their order match `k8s.io/pod-security-admission` 1.37.
//!
//! - `standard`: levels and versions.
//! - `checks`: the checks of each standard, which `baseline` and `restricted` implement.
//! - `namespace`: the policy of a namespace, and the cluster's defaults and exemptions.
//! - `delegated`: the level of a namespace without a label in which users may write workloads.
//! - `workload`: the parts of pods and workloads that admission looks at.
//! - `existing`: the warnings about existing pods when a namespace gets a stricter policy.

mod baseline;
mod checks;
mod delegated;
mod existing;
mod message;
mod namespace;
mod restricted;
mod standard;
#[cfg(test)]
mod tests;
mod workload;

pub use checks::{PodViolations, check_pod};
pub use delegated::{DELEGATED_STANDARD, is_same_template, pod_fingerprint};
pub use existing::ExistingPods;
pub use namespace::{ENFORCE_LABEL, LABEL_PREFIX, NamespacePolicy, PodSecurityConfig};
pub use standard::{SecurityLevel, Standard, StandardVersion};
pub use workload::{has_pod_template, is_significant_update, pod_template};
