//! Dynamic resource allocation on the node.
//!
//! - `claims` prepares and unprepares the ResourceClaims of pods, and finds the devices of a container.
//! - `registration` registers drivers, and removes the ResourceSlices of those that have gone.
//! - `services` has the state that both share.

pub(super) mod claims;
pub(super) mod registration;
mod services;

pub use services::{DraServices, NodeClaims};
