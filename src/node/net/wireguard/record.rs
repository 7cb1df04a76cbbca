//! The WireGuard state that each node publishes to the others.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

use shoal_model::{Cidr, json_text};

use super::ports::PortRanges;

/// A record has about 250 bytes, and up to 600 more for host ports.
const MAX_RECORD_BYTES: usize = 1024;

/// A Curve25519 public key. Its text form is Base64, as in the output of `wg`.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TunnelKey(pub [u8; 32]);

/// The text is not a public key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a WireGuard key must be 32 bytes in Base64")]
pub struct MalformedKey;

/// A node's progress between plain text and encryption.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TunnelStage {
    /// There is no device.
    #[default]
    Off,
    /// The node accepts both forms, and encrypts only for peers that require it.
    Accept,
    /// The node accepts both forms, and encrypts for each peer whose tunnel has replied.
    Prefer,
    /// The node neither sends nor accepts plain text.
    Require,
}

/// The value of a node's annotation `shoal.dev/wireguard`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TunnelRecord {
    pub key: TunnelKey,
    /// The key that replaces `key` at the end of a rotation.
    pub next_key: Option<TunnelKey>,
    /// The UDP port of the device.
    pub port: u16,
    /// The resolved value of `network.wireguard_endpoint`.
    pub endpoint: Option<SocketAddr>,
    pub stage: TunnelStage,
    /// Whether the node encrypts for every live peer, so that they may stop accepting plain text.
    #[serde(default)]
    pub encrypts_all: bool,
    /// Changes when the device is created again, and has therefore lost its sessions.
    pub instance: u64,
    /// The host ports of the node's pods, except those on a loopback address.
    #[serde(default, skip_serializing_if = "PortRanges::is_empty")]
    pub host_ports: PortRanges,
}

/// A node of the directory. Nodes write most of this themselves, so it is validated before use.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TunnelNode {
    pub name: String,
    /// `None` if encryption is off on that node.
    pub record: Option<TunnelRecord>,
    /// The addresses in its Node object, the preferred one first.
    pub addresses: Vec<IpAddr>,
    /// The remote address of this node's mesh connection to it. Behind NAT, this differs from `addresses`.
    pub mesh_address: Option<IpAddr>,
    /// One range for each family.
    pub pod_cidrs: Vec<Cidr>,
    pub is_voter: bool,
    /// Whether the leader has declared it dead.
    pub is_dead: bool,
}

impl TunnelStage {
    /// The name in annotations and reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Accept => "accept",
            Self::Prefer => "prefer",
            Self::Require => "require",
        }
    }

    /// The inverse of [`Self::name`].
    pub fn parse(name: &str) -> Option<Self> {
        [Self::Off, Self::Accept, Self::Prefer, Self::Require].into_iter().find(|stage| stage.name() == name)
    }
}

impl TunnelRecord {
    /// Decodes the annotation; `None` if it is malformed. Unknown fields are ignored.
    pub fn parse(text: &str) -> Option<Self> {
        if text.len() > MAX_RECORD_BYTES {
            return None;
        }
        json_text::read(text.as_bytes()).ok()
    }

    /// Encodes the annotation.
    pub fn to_annotation(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }
}

impl TunnelNode {
    /// The stage that the node has published.
    pub fn stage(&self) -> TunnelStage {
        self.record.as_ref().map_or(TunnelStage::Off, |record| record.stage)
    }
}

impl fmt::Display for TunnelKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&STANDARD.encode(self.0))
    }
}

impl fmt::Debug for TunnelKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for TunnelKey {
    type Err = MalformedKey;

    fn from_str(text: &str) -> Result<Self, MalformedKey> {
        STANDARD.decode(text).ok().and_then(|bytes| bytes.try_into().ok()).map(Self).ok_or(MalformedKey)
    }
}

impl TryFrom<String> for TunnelKey {
    type Error = MalformedKey;

    fn try_from(text: String) -> Result<Self, MalformedKey> {
        text.parse()
    }
}

impl From<TunnelKey> for String {
    fn from(key: TunnelKey) -> Self {
        key.to_string()
    }
}
