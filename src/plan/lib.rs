//! Pure decisions, and the types that they are made of. A plan is a function of a snapshot, a time and a random source.
//! Actors carry it out. The controllers and the scheduler are in the `controllers` crate, above this one.
//!
//! - `snapshot`, `projection`, `index`: the state that planners read.
//! - `command`, `write`: the writes that planners request.
//! - `controller`, `follows`, `queue`, `pace`, `fight`: the controller trait, its work queue and its rate limits.
//! - `pod`, `cluster`, `net`, `storage`: pod lifecycle, membership, networking and volumes.
//! - `rights`, `flow`, `quota`, `disruption_budget`, `replacement`: RBAC, API Priority and Fairness, quotas, evictions.
//! - `explain`: the interface through which the API server runs the scheduler and the controllers on a copy.
//! - `select`, `owner`, `backend`, `node_match`, `readiness`, `references`: queries on objects.
//!
//! The values that `runtime` and `edge` need are defined in the `node` crate, and re-exported beside their planners.

pub mod aggregation;
pub mod assumed_pods;
pub mod backend;
pub mod cluster;
pub mod command;
pub mod controller;
pub mod devices;
pub mod disruption_budget;
pub mod dra;
pub mod explain;
pub mod fight;
pub mod flow;
mod follows;
pub mod history;
pub mod index;
pub mod net;
pub mod node_match;
pub mod owner;
pub mod pace;
pub mod pending_allocations;
pub mod pending_status;
pub mod pod;
pub mod pods_by_label;
pub mod projection;
pub mod queue;
pub mod quota;
pub mod readiness;
pub mod references;
pub mod replacement;
pub mod rights;
pub mod select;
pub mod snapshot;
pub mod storage;
pub mod usage;
pub mod wake;
pub mod write;

pub use command::Command;
pub use controller::{Controller, Plan};
pub use follows::{Follows, Selection};
pub use projection::Projection;
pub use snapshot::{Directories, Snapshot};
pub use write::event;
