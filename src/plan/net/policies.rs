//! Network policies as one node must obey them: who may reach its pods, and whom these may reach.
//!
//! Rooms: `rules` from a policy's rules to what lets a packet through, `peers` the pods that rules may name,
//! `proxy` the identity of the built-in proxy, `reach` checks for a single pod.

pub mod kept;
pub mod peers;
pub mod proxy;
pub mod reach;
mod rules;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::networking::v1::{NetworkPolicy, NetworkPolicySpec};

use self::peers::{PeerPod, PodDirectory, PodTraits};
use self::rules::{Direction, RuleReader};
use crate::Snapshot;
use crate::{backend, select};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::CollectTree as _;
pub use shoal_node::net::policies::{
    Allowed, EnforcedPolicies, Isolation, PROXY_MARK, PeerName, PolicyPeer, PolicyTable, Ports,
};

/// Where the table is for.
#[derive(Clone)]
pub struct PolicyScope<'a> {
    /// The node.
    pub node: &'a str,
    /// The address that pods know the cluster's DNS by.
    pub dns: Option<IpAddr>,
    /// Pods that have an address already and do not say so yet.
    pub starting: &'a [(Arc<Object>, Vec<IpAddr>)],
}

/// Makes the table.
pub fn table(snapshot: &Snapshot, scope: &PolicyScope<'_>) -> PolicyTable {
    let policies = policies(snapshot);
    if policies.is_empty() {
        return PolicyTable::default();
    }
    let known = snapshot.projection::<PodDirectory>();
    let mut reader = RuleReader::new(snapshot, [&known, snapshot.sent_pods()], scope.dns);
    let running = snapshot.pods_on(scope.node).filter_map(|object| Some((object, addresses(object)?)));
    let starting = scope.starting.iter().map(|(object, addresses)| (object, addresses.clone()));
    let mut pods = BTreeMap::new();
    for (object, addresses) in running.chain(starting) {
        let own = policies.get(&*object.key.namespace).into_iter().flatten();
        let own: Vec<&NetworkPolicySpec> = own.filter(|spec| selects(spec, object)).collect();
        if let Some(isolation) = isolation(&own, object, &mut reader) {
            pods.extend(addresses.into_iter().map(|address| (address, isolation.clone())));
        }
    }
    let is_proxy_selected = policies.iter().any(|(namespace, specs)| {
        let rules = specs.iter().flat_map(|spec| spec.ingress.iter().flatten());
        rules.flat_map(|rule| rule.from.iter().flatten()).any(|peer| proxy::is_selected(snapshot, namespace, peer))
    });
    let is_needed = is_proxy_selected || pods.values().any(|isolation| !isolation.proxy.is_empty());
    let nodes = snapshot.nodes().all().take_while(|_| is_needed);
    let proxy_sources = nodes.flat_map(|(_, node)| proxy::source_addresses(node)).collect_tree();
    let (peers, named) = reader.sets();
    PolicyTable { pods, peers, named, proxy_sources, is_proxy_selected }
}

/// By namespace. Objects that cannot be decoded are told of where they are read.
fn policies(snapshot: &Snapshot) -> BTreeMap<Arc<str>, Vec<NetworkPolicySpec>> {
    let mut all: BTreeMap<Arc<str>, Vec<NetworkPolicySpec>> = BTreeMap::new();
    for object in snapshot.list(id::NETWORK_POLICIES, None) {
        let Ok(policy) = object.view::<NetworkPolicy>() else { continue };
        all.entry(Arc::clone(&object.key.namespace)).or_default().extend(policy.spec.clone());
    }
    all
}

fn selects(spec: &NetworkPolicySpec, pod: &Object) -> bool {
    spec.pod_selector.as_ref().is_none_or(|selector| select::matches(&select::of_object(selector), pod))
}

/// Whether a policy has the type `Ingress` or `Egress`, explicitly or by default.
fn has_type(spec: &NetworkPolicySpec, policy_type: &str) -> bool {
    match spec.policy_types.as_deref().unwrap_or_default() {
        [] => policy_type == "Ingress" || spec.egress.is_some(),
        types => types.iter().any(|one| one == policy_type),
    }
}

/// Where a pod says that it is.
pub fn addresses_of(pod: &Object) -> Vec<IpAddr> {
    pod.view::<Pod>().map(|pod| backend::addresses(&pod)).unwrap_or_default()
}

/// Addresses of a pod that has a network of its own and has not ended.
fn addresses(object: &Object) -> Option<Vec<IpAddr>> {
    Some(PeerPod::of(&*object.view::<Pod>().ok()?)?.addresses().collect())
}

/// What all policies about a pod let through together; `None` where there is none.
fn isolation(own: &[&NetworkPolicySpec], object: &Object, reader: &mut RuleReader<'_>) -> Option<Isolation> {
    if own.is_empty() {
        return None;
    }
    let (namespace, pod) = (&*object.key.namespace, PodTraits::of(&*object.view::<Pod>().ok()?));
    let mut isolation = Isolation::default();
    for spec in own {
        if has_type(spec, "Ingress") {
            let allowed = isolation.ingress.get_or_insert_default();
            for rule in spec.ingress.iter().flatten() {
                let peers = rule.from.as_deref().unwrap_or_default();
                let ports = rule.ports.as_deref().unwrap_or_default();
                allowed.extend(reader.allowed(namespace, peers, ports, Direction::To(&pod)));
                isolation.proxy.extend(reader.proxy(namespace, peers, ports, &pod));
            }
        }
        if has_type(spec, "Egress") {
            let allowed = isolation.egress.get_or_insert_default();
            for rule in spec.egress.iter().flatten() {
                let peers = rule.to.as_deref().unwrap_or_default();
                let ports = rule.ports.as_deref().unwrap_or_default();
                allowed.extend(reader.allowed(namespace, peers, ports, Direction::From));
                isolation.dns.extend(reader.dns(namespace, peers, ports));
            }
        }
    }
    Some(isolation)
}

#[cfg(test)]
mod tests;
