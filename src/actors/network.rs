//! The node's part of the cluster's network, kept as the objects say.
//!
//! Rooms: `services` where services lead, `dns` the names of services, `policies` who may reach whom, `drain` how
//! pods leave services, `ingress` requests from outside, `applied` who waits for rules, `host` faults of the machine.

pub mod applied;
pub mod dns;
pub mod drain;
pub mod host;
pub mod ingress;
pub mod policies;
pub mod services;
