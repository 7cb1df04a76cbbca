//! The supervised actors of a node: the only place where the parts below meet.
//!
//! Rooms: `supervisor` starts and restarts the node's children; `service` a long-lived task as such a child;
//! `executor` the door through which actors write, `refused` its no as it travels; `cluster` its part in the cluster, `reach` pods of other nodes, `passthrough` clients of the API on
//! their way to a voter, `liveness` who is declared dead; `network` where services lead; `control` the shell of each controller; `agent` this node as
//! a place to run pods.

mod acme;
mod address_handover;
mod aggregation;
pub mod autoscaling;
pub mod cluster;
pub mod control;
pub mod edge_probe;
pub mod edge_process;
pub mod executor;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod kubelet;
pub mod liveness;
pub mod network;
pub mod node;
pub mod passthrough;
pub mod pushed_images;
pub mod reach;
pub mod refused;

pub mod agent;
pub mod resizer;
pub mod service;
pub mod settings;
pub mod sleep;
pub mod stopping;
pub mod supervisor;
#[cfg(test)]
mod testing;
pub mod upgrade;

pub use self::acme::tls_uses;
