//! The boundary of the pod network: outside machines open no connections to pods and cluster IPs, and pods none to
//! link-local addresses. [`survey`] finds the outside sources that an upgraded cluster must keep admitting.

pub mod survey;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use super::services::Services;
use crate::cluster::defaults::{self, ClosedDefault};
use crate::cluster::settings::{self, StoredSettings};
use crate::{Snapshot, select};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{Cidr, CollectTree as _, ObjectKey};
pub use shoal_node::net::boundary::{AttachedPod, Boundary, BoundaryRestrictions, link_local_ranges};

/// The setting with the outside networks that are admitted.
pub const ROUTED_FROM: &str = "network.routed_from";
/// The label of a Namespace whose pods may connect to link-local addresses, if its value is `true`.
pub const ALLOW_LINK_LOCAL: &str = "shoal.dev/allow-link-local";
/// Maximum number of names in a line for the user.
const MAX_NAMED: usize = 10;

/// The boundary of a node with these pods. `is_routed_by_cloud` exempts it from the private ranges.
pub fn boundary(snapshot: &Snapshot, pods: &[AttachedPod], is_routed_by_cloud: bool) -> Boundary {
    let restrictions = BoundaryRestrictions {
        has_private_ranges: !is_routed_by_cloud && ClosedDefault::PrivateRanges.is_in_force(snapshot),
        routed_from: routed_from(snapshot),
        blocks_link_local: ClosedDefault::LinkLocal.is_in_force(snapshot),
    };
    let is_allowed = |pod: &&AttachedPod| {
        let namespace = pod.namespace.as_deref().or_else(|| Some(&*snapshot.by_uid(&pod.uid)?.key.namespace));
        namespace.is_some_and(|namespace| allows_link_local(snapshot, namespace))
    };
    let services = snapshot.projection::<Services>();
    Boundary {
        restrictions,
        members: member_addresses(snapshot),
        cluster_ips: services.all().flat_map(|(_, facts)| facts.addresses.iter().copied()).collect_tree(),
        link_local_clients: pods.iter().filter(is_allowed).flat_map(|pod| pod.addresses.clone()).collect_tree(),
    }
}

/// Whether the pods of a namespace are exempt from [`ClosedDefault::LinkLocal`].
pub fn allows_link_local(snapshot: &Snapshot, namespace: &str) -> bool {
    namespace == defaults::NAMESPACE
        || snapshot.get(&ObjectKey::new(id::NAMESPACES, "", namespace)).is_some_and(|object| has_label(object))
}

/// The addresses of the nodes that are part of the pod network.
pub fn member_addresses(snapshot: &Snapshot) -> BTreeSet<IpAddr> {
    let nodes = snapshot.nodes().all().map(|(_, node)| node).filter(|node| node.has_pod_range());
    nodes.flat_map(|node| node.addresses.iter().map(SocketAddr::ip).chain(node.internal.iter().copied())).collect_tree()
}

/// The value of [`ROUTED_FROM`] without overlaps: the one in force on a running node, and otherwise the stored one.
pub fn routed_from(snapshot: &Snapshot) -> Vec<Cidr> {
    match snapshot.live_values() {
        Some(values) => Cidr::apart(values.routed_from.iter().copied()),
        None => parse_ranges(stored_settings(snapshot).values.get(ROUTED_FROM).map_or("", String::as_str)),
    }
}

/// Whether the stored settings leave the routes to the cloud. Such a cluster has no private ranges.
pub fn is_routed_by_cloud(snapshot: &Snapshot) -> bool {
    stored_settings(snapshot).values.get("network.cloud_provider").is_some_and(|value| value == "external-routes")
}

/// Reads a list of ranges, addresses and `FIRST-LAST` pairs, as the settings write it. Skips malformed items.
pub fn parse_ranges(list: &str) -> Vec<Cidr> {
    let parse = |item: &str| {
        if item.contains('/') {
            return Some(vec![item.trim().parse().ok()?]);
        }
        let (first, last) = item.split_once('-').unwrap_or((item, item));
        Some(Cidr::between(first.trim().parse().ok()?, last.trim().parse().ok()?))
    };
    Cidr::apart(list.split(',').filter_map(parse).flatten())
}

/// The inverse of [`parse_ranges`].
pub fn format_ranges(ranges: &[Cidr]) -> String {
    ranges.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// What the restrictions change in a cluster that has not adopted them. Reads Namespaces, Services and the settings.
pub fn upgrade_effects(snapshot: &Snapshot) -> Vec<String> {
    let mut lines = Vec::new();
    if !ClosedDefault::PrivateRanges.is_in_force(snapshot) {
        if !is_routed_by_cloud(snapshot) {
            lines.push(format!(
                "outside machines can no longer connect to pod addresses and cluster IPs; those that the nodes see \
                 doing so until the finalization are added to {ROUTED_FROM}"
            ));
        }
        let services = snapshot.projection::<Services>();
        let guarded = services.all().filter(|(_, facts)| {
            !facts.node_port_sources(false).is_empty() && facts.ports.iter().any(|port| port.node_port.is_some())
        });
        let names = guarded.map(|(key, _)| format!("{}/{}", key.namespace, key.name)).collect();
        lines.extend(name_all("loadBalancerSourceRanges also cover the node ports of these Services", names));
    }
    if !ClosedDefault::LinkLocal.is_in_force(snapshot) {
        lines.push(format!(
            "pods of new namespaces cannot connect to link-local addresses, such as a cloud's metadata service; \
             existing namespaces get the label {ALLOW_LINK_LOCAL}=true"
        ));
    }
    lines
}

/// The exemptions from the restrictions that are in force. Reads Namespaces and the settings.
pub fn exemptions(snapshot: &Snapshot) -> Vec<String> {
    let mut lines = Vec::new();
    if ClosedDefault::PrivateRanges.is_in_force(snapshot) {
        let ranges = routed_from(snapshot).iter().map(ToString::to_string).collect();
        lines.extend(name_all(&format!("{ROUTED_FROM} admits to pod addresses and cluster IPs"), ranges));
    }
    if ClosedDefault::LinkLocal.is_in_force(snapshot) {
        let labelled = snapshot.list(id::NAMESPACES, None).filter(|namespace| has_label(namespace));
        let names = labelled.map(|namespace| namespace.key.name.to_string()).collect();
        lines.extend(name_all(&format!("{ALLOW_LINK_LOCAL} lets these namespaces reach link-local addresses"), names));
    }
    lines
}

/// The content of the settings' ConfigMap; empty if `snapshot` lacks it.
pub fn stored_settings(snapshot: &Snapshot) -> StoredSettings {
    let config_map = snapshot.get(&settings::key()).and_then(|object| object.value().ok());
    config_map.map_or_default(|config_map| StoredSettings::read(&config_map))
}

fn has_label(namespace: &Object) -> bool {
    select::label(namespace, ALLOW_LINK_LOCAL) == Some("true")
}

/// A line with the first names; `None` without names.
fn name_all(statement: &str, mut names: Vec<String>) -> Option<String> {
    let more = names.len().saturating_sub(MAX_NAMED);
    names.truncate(MAX_NAMED);
    let rest = if more > 0 { format!(" and {more} more") } else { String::new() };
    (!names.is_empty()).then(|| format!("{statement}: {}{rest}", names.join(", ")))
}

#[cfg(test)]
mod tests;
