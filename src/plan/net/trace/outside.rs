//! Traces a connection from an address that belongs to no pod, as far as the boundary of the pod network.

use std::net::IpAddr;

use super::lookup;
use crate::Snapshot;
use crate::cluster::defaults::ClosedDefault;
use crate::net::boundary::{self, ROUTED_FROM};
use crate::net::names::zone_of;
use crate::net::services::Services;

/// The lines for a connection from `source` to `to`, an address or a name as the pods of `namespace` resolve it.
pub(super) fn trace(snapshot: &Snapshot, domain: &str, namespace: &str, source: IpAddr, to: &str) -> Vec<String> {
    let is_inside = is_pod_address(snapshot, source) || boundary::member_addresses(snapshot).contains(&source);
    let mut lines = vec![format!("{source} is {} the cluster", if is_inside { "inside" } else { "outside" })];
    let searches = [format!("{namespace}.svc.{domain}"), format!("svc.{domain}"), domain.to_owned()];
    let addresses = match to.trim_matches(['[', ']']).parse() {
        Ok(address) => vec![address],
        Err(_) => lookup::search_zone(&zone_of(snapshot), domain, &searches, to, &mut lines),
    };
    let is_routed = boundary::routed_from(snapshot).iter().any(|range| range.contains(source));
    for address in addresses {
        lines.push(if !is_private(snapshot, address) {
            format!("{address} is no pod address or cluster IP, so {ROUTED_FROM} does not apply")
        } else if is_inside {
            format!("{address} admits pods and members: allowed")
        } else if is_routed {
            format!("{address} is private, and {ROUTED_FROM} contains {source}: allowed")
        } else if !is_closed(snapshot) {
            format!("{address} admits every source, because this cluster does not enforce {ROUTED_FROM}: allowed")
        } else {
            format!("{address} is private, and {ROUTED_FROM} does not contain {source}: DROPPED")
        });
    }
    lines.push("note: NetworkPolicies are checked only for a source that is given as a pod".to_owned());
    lines
}

/// Whether outside machines are kept from the private addresses.
pub(super) fn is_closed(snapshot: &Snapshot) -> bool {
    ClosedDefault::PrivateRanges.is_in_force(snapshot) && !boundary::is_routed_by_cloud(snapshot)
}

/// Whether `address` is a cluster IP or lies in the pod range of a node.
pub(super) fn is_private(snapshot: &Snapshot, address: IpAddr) -> bool {
    snapshot.projection::<Services>().at(address).is_some() || is_pod_address(snapshot, address)
}

fn is_pod_address(snapshot: &Snapshot, address: IpAddr) -> bool {
    snapshot.nodes().all().flat_map(|(_, node)| node.pod_cidrs).flatten().any(|range| range.contains(address))
}
