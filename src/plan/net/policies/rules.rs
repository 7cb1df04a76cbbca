//! From the rules of policies to what lets a packet through.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use k8s_openapi::api::networking::v1::{IPBlock, NetworkPolicyPeer, NetworkPolicyPort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::peers::{PeerPod, PodDirectory, PodTraits};
use super::proxy;
use super::{Allowed, PeerName, PolicyPeer, Ports};
use crate::Snapshot;
use crate::net::Protocol;
use crate::select;
use shoal_kube::resource::id;
use shoal_model::{Cidr, CollectTree as _};

/// What the cluster's DNS is to policies: a pod in this namespace, with this label, at this port.
const DNS_NAMESPACE: &str = "kube-system";
const DNS_LABEL: (&str, &str) = ("k8s-app", "kube-dns");
const DNS_PORT: u16 = 53;
const DNS_PORTS: [(Protocol, &str); 2] = [(Protocol::Udp, "dns"), (Protocol::Tcp, "dns-tcp")];

/// Reads rules, and gathers the pods that they name.
pub struct RuleReader<'a> {
    snapshot: &'a Snapshot,
    /// Those that are objects here, and those that a worker has in place of the others.
    pods: [&'a PodDirectory; 2],
    dns: Option<IpAddr>,
    peers: BTreeMap<PeerName, BTreeSet<IpAddr>>,
    named: BTreeMap<PeerName, BTreeSet<(IpAddr, Protocol, u16)>>,
    /// The result of [`Self::source_block`] for each block.
    source_blocks: BTreeMap<(Cidr, Vec<Cidr>), Vec<PolicyPeer>>,
}

/// Whose ports a rule is about.
#[derive(Clone, Copy)]
pub enum Direction<'a> {
    /// Those of this pod.
    To(&'a PodTraits),
    /// Those of the peers.
    From,
}

impl<'a> RuleReader<'a> {
    /// Reads rules as of a snapshot.
    pub fn new(snapshot: &'a Snapshot, pods: [&'a PodDirectory; 2], dns: Option<IpAddr>) -> Self {
        Self { snapshot, pods, dns, peers: BTreeMap::new(), named: BTreeMap::new(), source_blocks: BTreeMap::new() }
    }

    /// The pods that rules have named so far.
    pub fn sets(self) -> (BTreeMap<PeerName, BTreeSet<IpAddr>>, BTreeMap<PeerName, BTreeSet<(IpAddr, Protocol, u16)>>) {
        (self.peers, self.named)
    }

    /// What one rule lets through.
    pub fn allowed(
        &mut self,
        namespace: &str,
        peers: &[NetworkPolicyPeer],
        ports: &[NetworkPolicyPort],
        direction: Direction<'_>,
    ) -> Vec<Allowed> {
        let mut allowed = Vec::new();
        let everybody = [NetworkPolicyPeer::default()];
        let mut sides = Vec::new();
        for peer in if peers.is_empty() { &everybody[..] } else { peers } {
            match (self.peer(namespace, peer), direction) {
                (Some(PolicyPeer::Block(range, except)), Direction::To(_)) => {
                    sides.extend(self.source_block(range, except));
                }
                (side, _) => sides.extend(side),
            }
        }
        for side in sides {
            if ports.is_empty() {
                allowed.push(Allowed { peer: side, ports: Ports::All });
                continue;
            }
            for port in ports {
                let protocol = protocol(port);
                match (&port.port, direction) {
                    (Some(IntOrString::String(name)), Direction::To(pod)) => {
                        let numbers = pod.ports(name, protocol);
                        let ranges = numbers.map(|number| Ports::Range(protocol, number, number));
                        allowed.extend(ranges.map(|ports| Allowed { peer: side.clone(), ports }));
                    }
                    (Some(IntOrString::String(name)), Direction::From) => {
                        let ports = Ports::Named(self.name_ports(&side, name, protocol));
                        allowed.push(Allowed { peer: PolicyPeer::Anybody, ports });
                    }
                    _ => allowed.extend(range(port).map(|ports| Allowed { peer: side.clone(), ports })),
                }
            }
        }
        allowed
    }

    /// How a rule lets a pod ask the cluster's DNS.
    pub fn dns(&self, namespace: &str, peers: &[NetworkPolicyPeer], ports: &[NetworkPolicyPort]) -> BTreeSet<Protocol> {
        let is_peer = peers.is_empty() || peers.iter().any(|peer| self.is_dns(namespace, peer));
        let fits = |(of, name): (Protocol, &str)| {
            let at = |port: &NetworkPolicyPort| {
                match &port.port {
                None => protocol(port) == of,
                Some(IntOrString::String(wanted)) => protocol(port) == of && wanted == name,
                Some(IntOrString::Int(_)) => range(port).is_some_and(|range| {
                    matches!(range, Ports::Range(range, first, last) if range == of && (first..=last).contains(&DNS_PORT))
                }),
            }
            };
            (is_peer && (ports.is_empty() || ports.iter().any(at))).then_some(of)
        };
        DNS_PORTS.into_iter().filter_map(fits).collect_tree()
    }

    /// What an ingress rule allows the built-in proxy, beyond what it allows by source address.
    pub fn proxy(
        &mut self,
        namespace: &str,
        peers: &[NetworkPolicyPeer],
        ports: &[NetworkPolicyPort],
        pod: &PodTraits,
    ) -> Vec<Allowed> {
        let mut allowed = Vec::new();
        for peer in peers {
            let side = match &peer.ip_block {
                Some(block) => self.proxies_in(block),
                None => proxy::is_selected(self.snapshot, namespace, peer).then_some(PolicyPeer::Anybody),
            };
            let Some(side) = side else { continue };
            let at_ports = self.allowed(namespace, &[], ports, Direction::To(pod));
            allowed.extend(at_ports.into_iter().map(|one| Allowed { peer: side.clone(), ..one }));
        }
        allowed
    }

    /// In the encrypted tunnel, a node's packets come from the address of its bridge. A block of an ingress rule
    /// therefore matches that address if it contains the node, and does not if it excepts the node.
    fn source_block(&mut self, range: Cidr, except: Vec<Cidr>) -> Vec<PolicyPeer> {
        let block = (range, except);
        if let Some(sides) = self.source_blocks.get(&block) {
            return sides.clone();
        }
        let NodeBridges { added, removed } = NodeBridges::of(self.snapshot, range, &block.1);
        let except = block.1.iter().copied().chain(removed.into_iter().map(Cidr::single)).collect();
        let mut sides = vec![PolicyPeer::Block(range, except)];
        if !added.is_empty() {
            let name: PeerName = format!("bridges of nodes in {block:?}").into();
            self.peers.insert(name.clone(), added);
            sides.push(PolicyPeer::Pods(name));
        }
        self.source_blocks.insert(block, sides.clone());
        sides
    }

    /// A node's source address depends on the route to the pod. A block that contains one of them
    /// therefore admits that node's proxy from the others of the same family too.
    fn proxies_in(&mut self, block: &IPBlock) -> Option<PolicyPeer> {
        let (range, except) = block_of(block)?;
        let contains = |address: IpAddr| range.contains(address) && !except.iter().any(|part| part.contains(address));
        let name: PeerName = format!("proxies in {range} except {except:?}").into();
        let snapshot = self.snapshot;
        let others = self.peers.entry(name.clone()).or_insert_with(|| {
            let nodes = snapshot.nodes().all().filter(|(_, node)| proxy::source_addresses(node).any(contains));
            let addresses = nodes.flat_map(|(_, node)| proxy::source_addresses(node));
            let others = addresses.filter(|address| range.family().has(*address) && !contains(*address));
            others.chain(NodeBridges::of(snapshot, range, &except).removed).collect_tree()
        });
        (!others.is_empty()).then_some(PolicyPeer::Pods(name))
    }

    fn is_dns(&self, namespace: &str, peer: &NetworkPolicyPeer) -> bool {
        if let Some(block) = &peer.ip_block {
            let within = |(range, except): (Cidr, Vec<Cidr>), address| {
                range.contains(address) && !except.iter().any(|part| part.contains(address))
            };
            return self.dns.zip(block_of(block)).is_some_and(|(address, block)| within(block, address));
        }
        let labelled = peer.pod_selector.as_ref().is_none_or(|selector| {
            let label = |key: &str| (key == DNS_LABEL.0).then_some(DNS_LABEL.1);
            select::of_object(selector).matches_with(label)
        });
        labelled && self.namespaces(namespace, peer).iter().any(|one| one == DNS_NAMESPACE)
    }

    /// `None` where the peer is written so that nobody can be meant.
    fn peer(&mut self, namespace: &str, peer: &NetworkPolicyPeer) -> Option<PolicyPeer> {
        if let Some(block) = &peer.ip_block {
            let (range, except) = block_of(block)?;
            return Some(PolicyPeer::Block(range, except));
        }
        if peer.namespace_selector.is_none() && peer.pod_selector.is_none() {
            return Some(PolicyPeer::Anybody);
        }
        let own = if peer.namespace_selector.is_none() { namespace } else { "" };
        let name: PeerName = format!("{own} {}", serde_json::to_string(peer).ok()?).into();
        if !self.peers.contains_key(&name) {
            let pods = self.pods(namespace, peer).flat_map(PeerPod::addresses).collect_tree();
            self.peers.insert(name.clone(), pods);
        }
        Some(PolicyPeer::Pods(name))
    }

    fn pods(&self, namespace: &str, peer: &NetworkPolicyPeer) -> impl Iterator<Item = &'a PeerPod> {
        let (selector, directories) = (peer.pod_selector.as_ref().map(select::of_object), self.pods);
        let namespaces = self.namespaces(namespace, peer).into_iter();
        let all = namespaces.flat_map(move |namespace| directories.map(|directory| directory.within(&namespace)));
        all.flatten()
            .filter(move |pod| selector.as_ref().is_none_or(|one| one.matches_with(|key| pod.traits().label(key))))
    }

    fn namespaces(&self, own: &str, peer: &NetworkPolicyPeer) -> Vec<String> {
        let Some(selector) = &peer.namespace_selector else { return vec![own.to_owned()] };
        let selector = select::of_object(selector);
        let all = self.snapshot.list(id::NAMESPACES, None).filter(|one| select::matches(&selector, one));
        all.map(|one| one.key.name.to_string()).collect()
    }

    /// Ports of this name, of all pods that the peer is.
    fn name_ports(&mut self, peer: &PolicyPeer, port: &str, protocol: Protocol) -> PeerName {
        let name: PeerName = format!("{port}/{} {peer:?}", protocol.name()).into();
        if self.named.contains_key(&name) {
            return name;
        }
        let is_meant = |address: &IpAddr| match peer {
            PolicyPeer::Anybody => true,
            PolicyPeer::Block(range, except) => {
                range.contains(*address) && !except.iter().any(|part| part.contains(*address))
            }
            PolicyPeer::Pods(name) => self.peers.get(name).is_some_and(|pods| pods.contains(address)),
        };
        let mut found = BTreeSet::new();
        for (_, _, pod) in self.pods.iter().flat_map(|directory| directory.all()) {
            let at =
                |address: IpAddr| pod.traits().ports(port, protocol).map(move |number| (address, protocol, number));
            found.extend(pod.addresses().filter(is_meant).flat_map(at));
        }
        self.named.insert(name.clone(), found);
        name
    }
}

/// The bridge addresses for which a block's verdict differs from that for their nodes.
#[derive(Default)]
struct NodeBridges {
    /// The block contains the node, but not the bridge.
    added: BTreeSet<IpAddr>,
    /// The block contains the bridge, but excepts the node.
    removed: BTreeSet<IpAddr>,
}

impl NodeBridges {
    fn of(snapshot: &Snapshot, range: Cidr, except: &[Cidr]) -> Self {
        let is_excepted = |address: IpAddr| except.iter().any(|part| part.contains(address));
        let contains = |address: IpAddr| range.contains(address) && !is_excepted(address);
        let mut bridges = Self::default();
        for (_, node) in snapshot.nodes().all() {
            let pods = node.pod_cidrs.into_iter().flatten().find(|pods| pods.family() == range.family());
            let Some(bridge) = pods.and_then(|pods| pods.nth(1)) else { continue };
            let mut own = node.addresses.iter().map(SocketAddr::ip).chain(node.internal.iter().copied());
            if own.clone().any(contains) {
                bridges.added.extend(Some(bridge).filter(|bridge| !contains(*bridge)));
            } else if own.any(is_excepted) {
                bridges.removed.extend(Some(bridge).filter(|bridge| contains(*bridge)));
            }
        }
        bridges
    }
}

fn block_of(block: &IPBlock) -> Option<(Cidr, Vec<Cidr>)> {
    let except = block.except.iter().flatten().filter_map(|part| part.parse().ok());
    Some((block.cidr.parse().ok()?, except.collect()))
}

fn protocol(port: &NetworkPolicyPort) -> Protocol {
    port.protocol.as_deref().and_then(Protocol::parse).unwrap_or(Protocol::Tcp)
}

fn range(port: &NetworkPolicyPort) -> Option<Ports> {
    let protocol = protocol(port);
    let number = |number: i32| u16::try_from(number).ok();
    match port.port {
        Some(IntOrString::Int(first)) => {
            let (first, last) = (number(first)?, number(port.end_port.unwrap_or(first))?);
            (first <= last).then_some(Ports::Range(protocol, first, last))
        }
        _ => Some(Ports::Of(protocol)),
    }
}
