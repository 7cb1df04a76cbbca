//! The types and decisions of the encrypted pod network. `docs/internals/encryption.md` describes the design.

mod device;
mod record;
mod status;

pub use device::{DevicePeer, PeerChange, PeerUpdate, device_mtu, overhead, probe_address};
pub use record::{MalformedKey, TunnelKey, TunnelNode, TunnelRecord, TunnelStage};
pub use status::{TunnelPath, TunnelProblem, TunnelRoute, TunnelStatus};
