//! Reads the zone of cluster DNS from a snapshot. `node::net::names` answers queries from it.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use k8s_openapi::api::core::v1::ConfigMap;

use super::services::Services;
use crate::cluster::directory::NodeDirectory;
use crate::{Selection, Snapshot};
use shoal_kube::dns_config;
use shoal_kube::resource::id;
pub use shoal_model::dns_config::{DnsConfig, InvalidEntry};
use shoal_model::{CollectTree as _, ObjectKey};
pub use shoal_node::net::names::{DnsZone, Known, NameRecord, NodeHosts, RecordKind, is_within};

/// The ConfigMap that holds the [`DnsConfig`].
pub const CONFIG_MAP: Selection = Selection::of(id::CONFIG_MAPS).within(dns_config::NAMESPACE).named(dns_config::NAME);

/// The zone of the objects in a snapshot.
pub fn zone_of(snapshot: &Snapshot) -> DnsZone {
    let mut zone = DnsZone::default();
    zone.replace_services(snapshot.projection::<Services>());
    zone.set_namespaces(namespaces(snapshot));
    zone.set_nodes(node_hosts(snapshot.nodes()));
    zone.set_config(read_config(snapshot).unwrap_or_default().0);
    zone
}

/// The names of all namespaces.
pub fn namespaces(snapshot: &Snapshot) -> BTreeSet<Arc<str>> {
    snapshot.list(id::NAMESPACES, None).map(|namespace| Arc::clone(&namespace.key.name)).collect_tree()
}

/// The first address of each family of every node. Loopback addresses and the name `localhost` mean the pod itself to a
/// client, and are left out.
pub fn node_hosts(nodes: &NodeDirectory) -> NodeHosts {
    let mut hosts = NodeHosts::new();
    for (name, node) in nodes.all() {
        let mut addresses: Vec<IpAddr> = Vec::new();
        for address in node.addresses.iter().map(SocketAddr::ip).chain(node.internal.iter().copied()) {
            let is_first = addresses.iter().all(|other| other.is_ipv4() != address.is_ipv4());
            if is_first && !address.is_loopback() && !address.is_unspecified() {
                addresses.push(address);
            }
        }
        if !addresses.is_empty() && name.split('.').next() != Some("localhost") {
            hosts.insert(Arc::clone(name), addresses);
        }
    }
    hosts
}

/// Whether `key` is that of the [`CONFIG_MAP`].
pub fn is_config_map(key: &ObjectKey) -> bool {
    key.is(id::CONFIG_MAPS) && &*key.namespace == dns_config::NAMESPACE && &*key.name == dns_config::NAME
}

/// The configuration in a snapshot and its invalid entries; `None` if the ConfigMap exists and cannot be decoded.
pub fn read_config(snapshot: &Snapshot) -> Option<(DnsConfig, Vec<InvalidEntry>)> {
    let key = ObjectKey::new(id::CONFIG_MAPS, dns_config::NAMESPACE, dns_config::NAME);
    let Some(object) = snapshot.get(&key) else { return Some(Default::default()) };
    let data = object.typed::<ConfigMap>().ok()?.data.unwrap_or_default();
    Some(DnsConfig::parse(data.iter().map(|(key, text)| (key.as_str(), text.as_str()))))
}

#[cfg(test)]
mod tests;
