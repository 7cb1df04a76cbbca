//! The peer table of a WireGuard device, changes to it, and the device's MTU.

use std::net::{IpAddr, SocketAddr};

use shoal_model::{Cidr, IpFamily, Timestamp};

use super::record::TunnelKey;

/// One entry of a device's peer table.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DevicePeer {
    pub key: TunnelKey,
    /// The configured endpoint, or the source of the last authenticated packet.
    pub endpoint: Option<SocketAddr>,
    pub allowed_ips: Vec<Cidr>,
    /// The persistent keepalive interval; 0 disables it.
    pub keepalive_seconds: u16,
    pub last_handshake: Option<Timestamp>,
    pub received_bytes: u64,
    pub sent_bytes: u64,
}

/// A change to the peer table. Changes must be applied in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerChange {
    /// Removes the entry with its sessions, if it exists.
    Remove(TunnelKey),
    /// Creates or updates an entry.
    Set(PeerUpdate),
}

/// New values for an entry.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PeerUpdate {
    pub key: TunnelKey,
    /// `None` keeps the endpoint.
    pub endpoint: Option<SocketAddr>,
    /// The persistent keepalive interval; 0 disables it.
    pub keepalive_seconds: u16,
    /// Whether to remove the entry's other allowed IPs first.
    pub replaces_allowed_ips: bool,
    /// Ranges to add. WireGuard takes each one from the entry that has it.
    pub allowed_ips: Vec<Cidr>,
}

/// The bytes that WireGuard adds to a packet: the outer IP header, 8 for UDP, 16 for its header and 16 for the tag.
pub fn overhead(outer: IpFamily) -> u32 {
    if outer == IpFamily::V4 { 60 } else { 80 }
}

/// The MTU of the device over a link with the MTU `link`. Each family is IPv6 if any packet of that layer may be.
///
/// Linux disables IPv6 on a device below 1,280 bytes, so the outer packets are fragmented on smaller links.
pub fn device_mtu(link: u32, outer: IpFamily, inner: IpFamily) -> u32 {
    link.saturating_sub(overhead(outer)).max(if inner == IpFamily::V4 { 576 } else { 1280 })
}

/// The address in a node's pod range that is never relayed, and that no pod gets. Probes of the direct path use it.
pub fn probe_address(pods: Cidr) -> IpAddr {
    // The first address of an IPv6 subnet is the routers' anycast address (RFC 4291).
    if pods.family() == IpFamily::V4 { pods.network() } else { pods.last() }
}
