//! The types and decisions of the encrypted pod network. `docs/internals/encryption.md` describes the design.

mod claims;
mod device;
mod engine;
mod liveness;
mod peer;
mod ports;
mod record;
mod stages;
mod status;
mod table;

pub use device::{DevicePeer, PeerChange, PeerUpdate, device_mtu, overhead, probe_address};
pub use engine::{TunnelActions, TunnelEngine, TunnelLocal, TunnelProbe, is_rotation_due};
pub use peer::TunnelMessage;
pub use ports::PortRanges;
pub use record::{MalformedKey, TunnelKey, TunnelNode, TunnelRecord, TunnelStage};
pub use status::{TunnelPath, TunnelProblem, TunnelRoute, TunnelStatus};

#[cfg(test)]
mod tests;
