//! The node's side of dynamic resource allocation.
//!
//! - `plugin` calls one instance of a driver; `messages` are those of the protocol.
//! - `drivers` holds the registered instances and the health of their devices.
//! - `checkpoint` stores what the node has prepared.

mod checkpoint;
mod drivers;
mod messages;
mod plugin;

pub use checkpoint::ClaimCheckpoint;
pub use drivers::DraDrivers;
pub use plugin::DraPlugin;
