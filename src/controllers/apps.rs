//! Controllers of `apps`: deployments, replica sets (and replication controllers, which are the same), stateful sets and
//! daemon sets with their `history`; and those of Shoal's annotations on workloads.

pub mod daemon_set;
pub mod deployment;
mod history;
pub mod replicaset;
pub mod restart_on_change;
pub mod start_order;
pub mod stateful_set;
