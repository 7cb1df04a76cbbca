//! Whole nodes on the machines of `sim::cluster`: what a node's process runs above its store, with the shipped tree of
//! actors, and pods that are only pretended.
//!
//! Rooms: `body` what of a machine pods need; `boot` a node's tree on it; `users` who deploy; `census` what runs on all
//! machines, and how things stand at the end; `workers` the copies of nodes without a replica; `events` those of a replica.
//! `pod_audit` detects harm to workloads, using `reachability`; `toggles` writes repeating values through the API;
//! `edge` simulates the edge processes, and `autoscalers` the load during outages.
//! Machines, faults, time and network are the cluster's.

pub mod autoscalers;
pub mod boot;
pub mod census;
pub mod edge;
pub mod events;
pub mod pod_audit;
pub mod pod_host;
mod reachability;
pub mod toggles;
pub mod users;
pub mod workers;
