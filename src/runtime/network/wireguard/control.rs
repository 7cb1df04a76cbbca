//! The requests and responses that both implementations of WireGuard share.

use std::fmt;

use shoal_model::Timestamp;
use shoal_node::net::wireguard::{DevicePeer, PeerChange};

/// The code that encrypts a device's packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Implementation {
    Kernel,
    Userspace,
}

/// The configuration that a device reports. It has no `Debug`, because it includes the private key.
#[derive(Default)]
pub(super) struct DeviceDump {
    pub secret: [u8; 32],
    /// 0 if the device has no socket.
    pub port: u16,
    pub peers: Vec<DevicePeer>,
}

/// A change to a device.
#[derive(Clone, Copy)]
pub(super) enum DeviceUpdate<'a> {
    /// Ends all sessions, and keeps the peers.
    Secret([u8; 32]),
    Port(u16),
    Peers(&'a [PeerChange]),
}

impl Implementation {
    /// The name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Kernel => "kernel",
            Self::Userspace => "wireguard-go",
        }
    }
}

impl fmt::Display for Implementation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Devices report the Unix epoch for a peer that has had no handshake.
pub(super) fn handshake_time(seconds: i64) -> Option<Timestamp> {
    (seconds != 0).then_some(Timestamp(seconds.saturating_mul(1_000_000)))
}
