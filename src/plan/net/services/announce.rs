//! Which node answers for an address that a load balancer would have: one that lives, chosen by all in the same way.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::Services;
use super::balancer::ProxyRelation;
use super::facts::ServiceFacts;
use crate::cluster::directory::NodeEntry;
use crate::cluster::roles::labels::CONTROL_PLANE;
use crate::{Snapshot, select};
use shoal_kube::resource::id;
use shoal_model::{Cidr, CollectTree as _, ObjectKey};

/// Addresses of services that `node` has to answer for. Only those of the pools count, whatever a service says.
pub fn announced(snapshot: &Snapshot, services: &Services, pools: &[Cidr], node: &str) -> BTreeSet<IpAddr> {
    if pools.is_empty() {
        return BTreeSet::new();
    }
    let live = snapshot.nodes().all().filter(|(name, node)| node.ready && !snapshot.doubted(name));
    let live: Vec<&str> = live.map(|(name, _)| &**name).collect();
    // For each address, how many of its Services each node can serve.
    let mut candidates: BTreeMap<IpAddr, BTreeMap<&str, usize>> = BTreeMap::new();
    for (key, facts) in services.all().filter(|(_, facts)| !facts.balancer.is_empty()) {
        let able = able_nodes(key, facts, services, &live);
        for address in facts.balancer.iter().filter(|address| pools.iter().any(|pool| pool.contains(**address))) {
            let counts = candidates.entry(*address).or_default();
            able.iter().for_each(|node| *counts.entry(*node).or_default() += 1);
        }
    }
    candidates.retain(|address, counts| {
        let holder = counts.iter().max_by_key(|(name, count)| (**count, weight(*address, name)));
        holder.is_some_and(|(name, _)| *name == node)
    });
    candidates.into_keys().collect_tree()
}

/// The nodes of `live` that can serve a Service's addresses.
fn able_nodes<'a>(key: &ObjectKey, facts: &ServiceFacts, services: &Services, live: &[&'a str]) -> Vec<&'a str> {
    let among = |names: BTreeSet<&str>| live.iter().copied().filter(|node| names.contains(node)).collect::<Vec<_>>();
    match &facts.proxy {
        ProxyRelation::Served { nodes } => {
            let listed = among(nodes.iter().map(|node| &**node).collect_tree());
            if listed.is_empty() { live.to_vec() } else { listed }
        }
        _ if facts.outside_local => {
            let endpoints = services.slices(key).flat_map(|slice| &slice.endpoints);
            among(endpoints.filter(|one| one.ready).filter_map(|one| one.node.as_deref()).collect_tree())
        }
        _ => live.to_vec(),
    }
}

/// The node that holds the floating API address. `candidates` are the live nodes that can serve the API there.
///
/// The leader is preferred: it is unique and has a quorum, and the address does not move back when a node returns.
/// No node holds an address that is a replica's own. A worker can report any address, so its addresses do not count;
/// `shoal config set` rejects them.
pub fn api_address_holder<'a>(
    snapshot: &Snapshot,
    address: IpAddr,
    leader: Option<&str>,
    candidates: &[&'a str],
) -> Option<&'a str> {
    let holder = candidates.iter().copied().max_by_key(|node| (leader == Some(*node), weight(address, node)))?;
    let is_own =
        |node: &NodeEntry| node.internal.contains(&address) || node.addresses.iter().any(|at| at.ip() == address);
    let is_replica = |name: &str| {
        let node = snapshot.get(&ObjectKey::new(id::NODES, "", name));
        candidates.contains(&name) || node.is_some_and(|node| select::label(node, CONTROL_PLANE).is_some())
    };
    (!snapshot.nodes().all().any(|(name, node)| is_own(node) && is_replica(name))).then_some(holder)
}

/// A number that only the two decide (FNV-1a): when a node dies, only its own addresses move.
fn weight(address: IpAddr, node: &str) -> u64 {
    let text = format!("{address} {node}");
    let mixed = text
        .bytes()
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3));
    mixed ^ (mixed >> 32)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use shoal_kube::object::Object;
    use shoal_model::Revision;

    #[test]
    fn api_address_yields_only_to_the_address_of_a_replica() {
        for (name, label, expected) in [("a", "x", None), ("b", CONTROL_PLANE, None), ("b", "x", Some("a"))] {
            let node = json!({
                "metadata": { "name": name, "uid": "u", "labels": { label: "true" } },
                "status": { "addresses": [{ "type": "InternalIP", "address": "192.0.2.9" }] },
            });
            let key = ObjectKey::new(id::NODES, "", name);
            let mut snapshot = Snapshot::default();
            snapshot.put(Object::new(key, Revision(1), node.to_string().into()).unwrap().into());
            assert_eq!(api_address_holder(&snapshot, IpAddr::from([192, 0, 2, 9]), Some("a"), &["a"]), expected);
        }
    }
}
