//! Reads the zone of cluster DNS from a snapshot. `node::net::names` answers queries from it.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::ConfigMap;

use super::services::Services;
use crate::{Selection, Snapshot};
use shoal_kube::dns_config;
use shoal_kube::resource::id;
pub use shoal_model::dns_config::{DnsConfig, InvalidEntry};
use shoal_model::{CollectTree as _, ObjectKey};
pub use shoal_node::net::names::{DnsZone, Known, NameRecord, RecordKind, is_within};

/// The ConfigMap that holds the [`DnsConfig`].
pub const CONFIG_MAP: Selection = Selection::of(id::CONFIG_MAPS).within(dns_config::NAMESPACE).named(dns_config::NAME);

/// The zone of the objects in a snapshot.
pub fn zone_of(snapshot: &Snapshot) -> DnsZone {
    let mut zone = DnsZone::default();
    zone.replace_services(snapshot.projection::<Services>());
    zone.set_namespaces(namespaces(snapshot));
    zone.set_config(read_config(snapshot).unwrap_or_default().0);
    zone
}

/// The names of all namespaces.
pub fn namespaces(snapshot: &Snapshot) -> BTreeSet<Arc<str>> {
    snapshot.list(id::NAMESPACES, None).map(|namespace| Arc::clone(&namespace.key.name)).collect_tree()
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
