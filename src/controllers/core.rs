//! Controllers of the core group, and garbage collection, which is for all groups.

pub mod dns_service;
pub mod endpoints;
pub mod event_ttl;
pub mod garbage;
pub mod kubernetes_service;
pub mod load_balancer;
pub mod namespace;
pub mod node;
pub mod pod_failure_policy;
pub mod pod_gc;
pub mod resource_quota;
pub mod service_account;
pub mod taint_eviction;
pub mod unreadable;
