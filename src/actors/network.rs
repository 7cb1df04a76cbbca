//! The node's part of the cluster's network, kept as the objects say.
//!
//! Rooms: `services` where services lead, `policies` who may reach whom, `drain` how
//! pods leave services, `ingress` the state of the Ingress proxy, `applied` who waits for rules, `host` faults of the machine.

pub mod api_address;
pub mod applied;
pub mod boundary;
pub mod drain;
pub mod encryption;
pub mod hold;
pub mod host;
pub mod ingress;
pub mod outside_sources;
pub mod policies;
pub mod services;
pub mod tunnel_reports;

use std::time::Duration;

use tokio::time::Interval;

/// How often it is looked whether somebody else has changed the node's rules.
const REPAIR_EVERY: Duration = Duration::from_secs(2);

/// Ticks for that. Those that are made together stay together, and wake an idle node once.
fn repairs() -> Interval {
    shoal_world::tick::interval(REPAIR_EVERY)
}
