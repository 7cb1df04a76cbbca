//! The state of each peer, for the data path and for reports.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use super::ports::PortRanges;
use shoal_model::{Cidr, Timestamp};

/// The path between two nodes. Both must use the same one, because allowed IPs also filter received packets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum TunnelPath {
    #[default]
    Direct,
    /// Through the named node.
    Relay(String),
}

/// The addresses of a peer that the tunnel can carry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TunnelRoute {
    pub node: String,
    pub pod_cidrs: Vec<Cidr>,
    /// Its node addresses, except those that this node has too. Each address is in only one route.
    pub addresses: Vec<IpAddr>,
    /// The ports at `addresses` that lead to its pods.
    pub host_ports: PortRanges,
    /// Whether to send through the tunnel. Always true at the stage `Require`.
    pub is_encrypted: bool,
    /// Whether the path is direct, its endpoint is one of `addresses`, and neither end shares an address with a node.
    pub is_at_own_address: bool,
}

/// The state of the path to one peer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TunnelStatus {
    pub node: String,
    pub path: TunnelPath,
    /// Whether the path replies to probes.
    pub is_up: bool,
    /// Whether this node sends to the peer through the tunnel.
    pub is_encrypted: bool,
    /// The endpoint of the first hop: the peer or its relay.
    pub endpoint: Option<SocketAddr>,
    /// The last handshake with the first hop.
    pub last_handshake: Option<Timestamp>,
    pub problem: Option<TunnelProblem>,
}

/// A fault of the path to a peer. The message includes the remedy, and "it" is the peer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TunnelProblem {
    #[error("it has not published a WireGuard key; run `shoal doctor` on it")]
    NoKey,
    #[error("its WireGuard key is also that of {0}; give each node a data directory of its own")]
    DuplicateKey(String),
    #[error("its pod CIDR is missing or outside the cluster CIDR; check `spec.podCIDRs` of its Node")]
    InvalidRange,
    #[error("its pod CIDR overlaps that of {0}; check `spec.podCIDRs` of both Nodes")]
    OverlappingRange(String),
    /// The path between pods is not affected.
    #[error("its address {address} is also that of {node}, so pods cannot reach it there; change either address")]
    SharedAddress { address: IpAddr, node: String },
    /// The path between pods is not affected.
    #[error("it sends from another public address, so pods cannot reach {0}; advertise the address that it sends from")]
    UnverifiedAddress(IpAddr),
    #[error("its node process responds, but WireGuard does not; allow UDP port {port} on both nodes and the voters")]
    Blocked { port: u16 },
    #[error("neither WireGuard nor its node process responds; check that it is running and UDP port {port} is open")]
    Unreachable { port: u16 },
}

impl TunnelProblem {
    /// A stable name for JSON output and metrics.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::NoKey => "NoKey",
            Self::DuplicateKey(_) => "DuplicateKey",
            Self::InvalidRange => "InvalidRange",
            Self::OverlappingRange(_) => "OverlappingRange",
            Self::SharedAddress { .. } => "SharedAddress",
            Self::UnverifiedAddress(_) => "UnverifiedAddress",
            Self::Blocked { .. } => "Blocked",
            Self::Unreachable { .. } => "Unreachable",
        }
    }
}
