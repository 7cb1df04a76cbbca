//! Controllers of the group `rbac.authorization.k8s.io`.

pub mod aggregation;
pub mod defaults;
pub mod pod_security;
