//! The setting and the Node annotation through which nodes agree on the encryption of pod traffic.

use shoal_kube::object::Object;
use shoal_node::net::wireguard::TunnelRecord;

/// The key of the setting. Only its stored value counts, because nodes that disagree cannot exchange pod traffic.
pub const SETTING: &str = "network.encryption";
pub const WIREGUARD: &str = "wireguard";
pub const OFF: &str = "off";
/// The annotation of a Node that holds its [`TunnelRecord`]. Only the process of that node can write it.
pub const RECORD: &str = "shoal.dev/wireguard";

/// The record that a node has published. Admission rejects malformed records.
pub fn record_of(node: &Object) -> Option<TunnelRecord> {
    TunnelRecord::parse(node.meta.annotations.as_ref()?.get(RECORD)?)
}
