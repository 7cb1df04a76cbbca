//! Network policies as one node must obey them: who may reach its pods, and whom these may reach.
//!
//! Rooms: `rules` from a policy's rules to what lets a packet through, `peers` the pods that rules may name,
//! `proxy` the identity of the built-in proxy.

pub mod peers;
pub mod proxy;
mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::networking::v1::{NetworkPolicy, NetworkPolicySpec};

use self::peers::{PeerPod, PodDirectory, PodTraits};
use self::rules::{Direction, RuleReader};
use super::Protocol;
use crate::Snapshot;
use crate::{backend, select};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::Cidr;

/// The socket mark (`SO_MARK`) of the proxy's listeners, and of its connections and UDP flows to backends.
///
/// The bit is outside the masks of kube-proxy (`0xc000`), the CNI plugin portmap (`0x2000`) and
/// Tailscale (`0xff0000`), and is clear in the default mark of `wg-quick` (`0xca6c`).
pub const PROXY_MARK: u32 = 0x1000;

/// What a node lets through.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PolicyTable {
    /// Pods of this node that a policy is about, by address. All others are open.
    pub pods: BTreeMap<IpAddr, Isolation>,
    /// Addresses of pods that rules name.
    pub peers: BTreeMap<PeerName, BTreeSet<IpAddr>>,
    /// Ports by name, of pods that rules name.
    pub named: BTreeMap<PeerName, BTreeSet<(IpAddr, Protocol, u16)>>,
    /// The addresses from which the nodes' proxies connect; empty if no rule needs to recognize them.
    pub proxy_sources: BTreeSet<IpAddr>,
    /// Whether a policy anywhere in the cluster admits the proxy by a selector.
    pub is_proxy_selected: bool,
}

/// A set of pods, by the selectors that choose them, and the port's name where it is about ports.
pub type PeerName = Arc<str>;

/// What of a pod's traffic is let through; `None` for a direction in which no policy is about it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Isolation {
    /// To the pod.
    pub ingress: Option<BTreeSet<Allowed>>,
    /// From the pod.
    pub egress: Option<BTreeSet<Allowed>>,
    /// How the pod may ask the cluster's DNS, which its own node answers for; matters where `egress` is there.
    pub dns: BTreeSet<Protocol>,
    /// What the built-in proxy may send to the pod in addition to `ingress`. The peers are the proxy's source addresses.
    pub proxy: BTreeSet<Allowed>,
}

/// Packets that are let through.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Allowed {
    /// From or to whom.
    pub peer: PolicyPeer,
    /// At which ports.
    pub ports: Ports,
}

/// The other side.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum PolicyPeer {
    /// Everybody.
    Anybody,
    /// A range without parts of it.
    Block(Cidr, Vec<Cidr>),
    /// Pods.
    Pods(PeerName),
}

/// Ports of the side that is connected to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ports {
    /// All, of every protocol.
    All,
    /// All of a protocol.
    Of(Protocol),
    /// A range, both ends included.
    Range(Protocol, u16, u16),
    /// Those of [`PolicyTable::named`], which says the pods, too.
    Named(PeerName),
}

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

impl PolicyTable {
    /// Whether a pod may connect to a port elsewhere; `None` where no policy is about what it sends.
    pub fn egress(&self, pod: IpAddr, to: IpAddr, protocol: Protocol, port: u16) -> Option<bool> {
        let allowed = self.pods.get(&pod)?.egress.as_ref()?;
        Some(allowed.iter().any(|one| self.allows(one, to, (to, protocol, port))))
    }

    /// Whether a port of a pod may be connected to; `None` where no policy is about what it takes.
    pub fn ingress(&self, pod: IpAddr, from: IpAddr, protocol: Protocol, port: u16) -> Option<bool> {
        let allowed = self.pods.get(&pod)?.ingress.as_ref()?;
        Some(allowed.iter().any(|one| self.allows(one, from, (pod, protocol, port))))
    }

    /// Like [`Self::ingress`], for a connection of the built-in proxy.
    pub fn proxy_ingress(&self, pod: IpAddr, from: IpAddr, protocol: Protocol, port: u16) -> Option<bool> {
        let isolation = self.pods.get(&pod)?;
        let mut allowed = isolation.ingress.as_ref()?.iter().chain(&isolation.proxy);
        Some(allowed.any(|one| self.allows(one, from, (pod, protocol, port))))
    }

    fn allows(&self, allowed: &Allowed, peer: IpAddr, (at, protocol, port): (IpAddr, Protocol, u16)) -> bool {
        let is_peer = match &allowed.peer {
            PolicyPeer::Anybody => true,
            PolicyPeer::Block(range, except) => range.contains(peer) && !except.iter().any(|part| part.contains(peer)),
            PolicyPeer::Pods(name) => self.peers.get(name).is_some_and(|pods| pods.contains(&peer)),
        };
        is_peer
            && match &allowed.ports {
                Ports::All => true,
                Ports::Of(one) => *one == protocol,
                Ports::Range(one, first, last) => *one == protocol && (first..=last).contains(&&port),
                Ports::Named(name) => self.named.get(name).is_some_and(|ports| ports.contains(&(at, protocol, port))),
            }
    }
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
    let proxy_sources = nodes.flat_map(|(_, node)| proxy::source_addresses(node)).collect();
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
        let types = |name: &str| spec.policy_types.iter().flatten().any(|one| one == name);
        let unsaid = spec.policy_types.as_ref().is_none_or(Vec::is_empty);
        if types("Ingress") || unsaid {
            let allowed = isolation.ingress.get_or_insert_default();
            for rule in spec.ingress.iter().flatten() {
                let peers = rule.from.as_deref().unwrap_or_default();
                let ports = rule.ports.as_deref().unwrap_or_default();
                allowed.extend(reader.allowed(namespace, peers, ports, Direction::To(&pod)));
                isolation.proxy.extend(reader.proxy(namespace, peers, ports, &pod));
            }
        }
        if types("Egress") || (unsaid && spec.egress.is_some()) {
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
