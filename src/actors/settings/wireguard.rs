//! The settings of the encrypted pod network.

use std::time::Duration;

/// The encryption of pod traffic between nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WireGuardSettings {
    /// Whether `network.encryption` is `wireguard`. In the settings in force, this is always the cluster's value.
    pub is_enabled: bool,
    /// The UDP port of this node's device.
    pub port: u16,
    /// The age at which a node replaces its key.
    pub key_rotation: Duration,
    /// The `host:port` at which other nodes reach the device, if that is not the node's address.
    pub endpoint: Option<String>,
}
