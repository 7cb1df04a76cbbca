//! The settings of the encrypted pod network.

use std::time::Duration;

use serde_json::Value;

use shoal_plan::cluster::encryption::{SETTING, WIREGUARD};
use shoal_store::level;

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

/// Removes an early `network.encryption = wireguard` from the settings' ConfigMap, and returns whether it had one.
///
/// An older release stores the value unchecked, and a node that obeyed it would be cut off from the older nodes.
pub(super) fn drop_early_encryption(config_map: &mut Value, cluster_level: u32) -> bool {
    let Some(values) = config_map.get_mut("data").and_then(Value::as_object_mut) else { return false };
    // A new cluster has level 0 until its first node has started.
    let is_early = (1..level::RETURNING_NODES).contains(&cluster_level);
    is_early && values.get(SETTING).and_then(Value::as_str) == Some(WIREGUARD) && values.remove(SETTING).is_some()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn encryption_stored_by_an_older_release_is_dropped() {
        for (cluster_level, is_dropped) in [(0, false), (level::PROCEDURES, true), (level::RETURNING_NODES, false)] {
            let mut config_map = json!({ "data": { SETTING: WIREGUARD } });
            assert_eq!(drop_early_encryption(&mut config_map, cluster_level), is_dropped);
            assert_eq!(config_map == json!({ "data": {} }), is_dropped);
        }
    }
}
