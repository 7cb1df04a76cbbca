//! Policies for the pods that run on a node but are not in its store, which may be older than they are.
//!
//! The labels of such a pod are unknown, so it keeps the rules that it last had.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::{EnforcedPolicies, Isolation, PolicyPeer, PolicyScope, PolicyTable, Ports, addresses_of, table};
use crate::Snapshot;
use crate::net::boundary::AttachedPod;
use crate::pod::static_pod::is_static_uid;
use shoal_model::CollectTree as _;

/// The policies of `node`, whose network has the pods `attached`, and which enforced `last` until now.
pub fn enforced(
    snapshot: &Snapshot,
    node: &str,
    dns: Option<IpAddr>,
    attached: &[AttachedPod],
    last: &EnforcedPolicies,
) -> EnforcedPolicies {
    let mut starting = Vec::new();
    let mut kept = BTreeSet::new();
    // A static pod is listed under the UID of its mirror pod.
    for pod in attached.iter().filter(|pod| !is_static_uid(&pod.uid)) {
        match snapshot.by_uid(&pod.uid) {
            Some(object) => {
                let reported = addresses_of(object);
                let is_reported = pod.addresses.iter().all(|address| reported.contains(address));
                starting.extend((!is_reported).then(|| (object.clone(), pod.addresses.clone())));
            }
            None if last.pods.contains(&pod.uid) => kept.extend(pod.addresses.iter().copied()),
            None => {}
        }
    }
    let mut table = table(snapshot, &PolicyScope { node, dns, starting: &starting });
    for (name, peers) in table.peers.iter_mut().filter(|_| !kept.is_empty()) {
        peers.extend(last.table.peers.get(name).into_iter().flat_map(|before| before.intersection(&kept)));
    }
    for (address, isolation) in last.table.pods.iter().filter(|(address, _)| kept.contains(*address)) {
        retain_sets(&mut table, isolation, &last.table);
        table.pods.insert(*address, isolation.clone());
    }
    let pods = attached.iter().map(|pod| pod.uid.clone()).filter(|_| table != PolicyTable::default()).collect_tree();
    EnforcedPolicies { table, pods }
}

/// Copies the sets that `isolation` refers to from `last`, unless a current policy defines them.
fn retain_sets(table: &mut PolicyTable, isolation: &Isolation, last: &PolicyTable) {
    for allowed in isolation.ingress.iter().chain(&isolation.egress).flatten().chain(&isolation.proxy) {
        if let PolicyPeer::Pods(name) = &allowed.peer {
            table.peers.entry(name.clone()).or_insert_with(|| last.peers.get(name).cloned().unwrap_or_default());
        }
        if let Ports::Named(name) = &allowed.ports {
            table.named.entry(name.clone()).or_insert_with(|| last.named.get(name).cloned().unwrap_or_default());
        }
    }
    if !isolation.proxy.is_empty() && table.proxy_sources.is_empty() {
        table.proxy_sources.clone_from(&last.proxy_sources);
    }
}
