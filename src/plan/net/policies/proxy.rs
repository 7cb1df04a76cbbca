//! What the built-in proxy is to NetworkPolicies: a pod in `kube-system` that connects from its node.

use std::net::{IpAddr, SocketAddr};

use crate::cluster::directory::NodeEntry;

/// The namespace of the proxy's identity.
pub const NAMESPACE: &str = "kube-system";
/// The value of its label, and the pod name that `shoal net trace` accepts for it.
pub const NAME: &str = "shoal-ingress";
/// The key of its label.
pub const LABEL: &str = "app.kubernetes.io/name";

/// The addresses from which a node connects to pods: its own on a direct route, and the first two
/// of its pod range on the tunnel and the bridge. No pod has one of them.
pub fn source_addresses(node: &NodeEntry) -> impl Iterator<Item = IpAddr> {
    let own = node.addresses.iter().map(SocketAddr::ip).chain(node.internal.iter().copied());
    let ranges = node.pod_cidrs.into_iter().flatten();
    own.chain(ranges.flat_map(|range| [range.nth(0), range.nth(1)]).flatten())
}
