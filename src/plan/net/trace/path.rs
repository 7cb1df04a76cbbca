//! Follows a packet to an address through NAT and NetworkPolicies, in the order of the nftables hooks.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ContainerPort, Pod};

use crate::net::policies::reach::{self, DNS_PORT};
use crate::net::policies::{PolicyScope, PolicyTable, addresses_of, proxy, table};
use crate::net::services::table::{Backends, Clients, Frontend, ProxyRole, ServiceTable, node_location};
use crate::net::services::{Services, balancer};
use crate::net::wireguard::TunnelStage;
use crate::net::{Protocol, dns_service, tunnels};
use crate::{Snapshot, backend, readiness};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

/// Maximum endpoints of one destination whose policies are evaluated.
pub(super) const MAX_ENDPOINTS: usize = 20;

/// The sender of a traced packet, with the tables of its node.
pub(super) struct TracedClient<'a> {
    pub snapshot: &'a Snapshot,
    pub node: &'a str,
    pub addresses: Vec<IpAddr>,
    /// `None` for the built-in proxy.
    pub pod: Option<&'a Arc<Object>>,
    /// The cluster IP of DNS.
    pub dns: IpAddr,
    /// The encryption stage of its node.
    pub stage: TunnelStage,
    is_on_host: bool,
    services: ServiceTable,
    policies: PolicyTable,
}

/// The path of a packet to one address.
#[derive(Default)]
pub(super) struct PacketPath<'a> {
    /// The Service or the pod with a host port that owns the address, and its action if that is not plain NAT.
    pub owner: Option<(ObjectKey, Option<&'static str>)>,
    /// The number of endpoints, of which `hops` has the first.
    pub endpoints: usize,
    pub hops: Vec<TracedHop<'a>>,
}

/// One endpoint and the verdicts on the way to it. A verdict is `None` if no policy applies.
pub(super) struct TracedHop<'a> {
    pub target: (IpAddr, u16),
    pub receiver: Option<&'a Arc<Object>>,
    pub egress: Option<bool>,
    pub ingress: Option<bool>,
    /// The source is a node, and `ingress` does not hold for all of its addresses.
    pub depends_on_route: bool,
    /// The node that the client's node sends the packet to; `None` if it is not routed to a node.
    pub next_node: Option<String>,
}

impl<'a> TracedClient<'a> {
    /// A scheduled pod. If no pod has the name of the proxy's identity, that name stands for the proxy of the first node
    /// on which it listens.
    pub fn find(snapshot: &'a Snapshot, key: &ObjectKey) -> Option<Self> {
        let pod = snapshot.get(key);
        let (node, addresses, is_on_host) = match pod {
            Some(object) => {
                let decoded = object.view::<Pod>().ok()?;
                // The address of a pod that has terminated may belong to another pod by now.
                let addresses = if readiness::is_ended(&decoded) { Vec::new() } else { addresses_of(object) };
                (object.pod_node()?, addresses, reach::uses_host_network(&decoded))
            }
            None if *key == ObjectKey::new(id::PODS, proxy::NAMESPACE, proxy::NAME) => {
                let node = snapshot.list(id::NODES, None).min_by_key(|node| balancer::proxy_ports(node).is_empty())?;
                (&*node.key.name, node_sources(snapshot, &node.key.name), true)
            }
            None => return None,
        };
        let dns = reach::dns_address(snapshot);
        let policies = table(snapshot, &PolicyScope { node, dns: Some(dns), starting: &[] });
        Some(Self {
            snapshot,
            node,
            addresses,
            pod,
            dns,
            stage: snapshot.nodes().get(node).map_or(TunnelStage::Off, |node| tunnels::stage_of(node)),
            is_on_host,
            services: service_table(snapshot, node),
            policies,
        })
    }

    /// Whether the client has a source address for `target`.
    pub fn can_send_to(&self, target: IpAddr) -> bool {
        self.is_on_host || target.is_loopback() || self.source(target).is_some()
    }

    pub fn follow(&self, front: (IpAddr, u16), protocol: Protocol) -> PacketPath<'a> {
        let (address, port) = front;
        let listener = reach::bridge_address(self.snapshot, self.node, self.dns);
        let direct = |receiver, egress| TracedHop {
            target: front,
            receiver,
            egress,
            ingress: None,
            depends_on_route: false,
            next_node: None,
        };
        if (address == self.dns || Some(address) == listener) && port == DNS_PORT && protocol != Protocol::Sctp {
            let egress =
                self.source(address).and_then(|own| reach::dns_egress(&self.policies, own, listener, protocol));
            let owner = Some((dns_service::key(), Some("is served by the node itself")));
            return PacketPath { owner, endpoints: 1, hops: vec![direct(None, egress)] };
        }
        // These packets never leave the pod. A packet that returns through a Service does, so policies apply to it.
        if !self.is_on_host && (address.is_loopback() || self.addresses.contains(&address)) {
            return PacketPath { owner: None, endpoints: 1, hops: vec![direct(self.pod, None)] };
        }
        let node = self.node_at(address);
        let relay = node.filter(|node| *node != self.node);
        let translated = self.translate(front, protocol, node == Some(self.node), None);
        translated.or_else(|| self.translate(front, protocol, true, Some(relay?))).unwrap_or_else(|| {
            match self.snapshot.projection::<Services>().at(address).cloned() {
                Some(service) => PacketPath::stopped(service, "does not have this port and protocol: refused"),
                None => PacketPath { owner: None, endpoints: 1, hops: vec![self.hop(front, front, protocol, None)] },
            }
        })
    }

    /// Applies the NAT rules of `relay`, or else of the client's node. `is_local` is set if that node has the address.
    ///
    /// A relay is another node that receives the packet at a node port or host port.
    fn translate(
        &self,
        front: (IpAddr, u16),
        protocol: Protocol,
        is_local: bool,
        relay: Option<&str>,
    ) -> Option<PacketPath<'a>> {
        let (address, port) = front;
        let node = relay.unwrap_or(self.node);
        let mut pods = self.snapshot.pods_on(node).take_while(|_| is_local);
        if let Some((pod, target)) = pods.find_map(|pod| Some((pod, host_port_target(pod, front, protocol)?))) {
            let owner = Some((pod.key.clone(), Some("has this host port")));
            return Some(PacketPath { owner, endpoints: 1, hops: vec![self.hop(front, target, protocol, relay)] });
        }
        let remote = relay.map(|relay| service_table(self.snapshot, relay));
        let services = remote.as_ref().unwrap_or(&self.services);
        let any: IpAddr = if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let addresses = [address, if is_local { any } else { address }];
        // The client's node masquerades the packet, so a relay sees an external client.
        let clients = [Clients::Cluster, Clients::Any].into_iter().skip(usize::from(relay.is_some()));
        let mut fronts =
            clients.flat_map(|clients| addresses.map(|address| Frontend { clients, address, protocol, port }));
        let (service, backends) = fronts.find_map(|front| Some((services.owner(&front)?, services.lead(&front)?)))?;
        let is_admitted = |own: IpAddr| backends.sources.iter().any(|range| range.contains(own));
        let is_client_admitted = match relay {
            Some(_) => node_sources(self.snapshot, self.node).into_iter().any(is_admitted),
            None => self.is_on_host || self.source(address).is_some_and(is_admitted),
        };
        if !(backends.sources.is_empty() || is_client_admitted) {
            return Some(PacketPath::stopped(service.clone(), "excludes the pod by loadBalancerSourceRanges: dropped"));
        }
        let targets = if backends.proxy == ProxyRole::Serves { vec![front] } else { backends.targets.clone() };
        let hops = targets.iter().take(MAX_ENDPOINTS).map(|target| self.hop(front, *target, protocol, relay)).collect();
        Some(PacketPath { owner: Some((service.clone(), action(backends))), endpoints: targets.len(), hops })
    }

    /// Evaluates the policies for a packet that was sent to `front` and translated to `target`.
    fn hop(
        &self,
        front: (IpAddr, u16),
        target: (IpAddr, u16),
        protocol: Protocol,
        relay: Option<&str>,
    ) -> TracedHop<'a> {
        let (address, port) = target;
        let sent = if relay.is_some() { front } else { target };
        let egress = self.source(address).and_then(|own| self.policies.egress(own, sent.0, protocol, sent.1));
        let receiver = self.snapshot.list(id::PODS, None).find(|pod| receives(pod, target, protocol));
        // The host's own packets for a node address do not take the tunnel.
        let is_tunnelled = !self.is_on_host || self.pod.is_none() || self.node_at(front.0).is_none();
        let next_node = relay.or_else(|| receiver?.pod_node()).or_else(|| self.node_at(address));
        let next_node = next_node.filter(|_| is_tunnelled).map(str::to_owned);
        let mut hop = TracedHop { target, receiver, egress, ingress: None, depends_on_route: false, next_node };
        let Some(node) = receiver.and_then(|pod| pod.pod_node()) else { return hop };
        let rules = table(self.snapshot, &PolicyScope { node, dns: None, starting: &[] });
        // In WireGuard, a node's packets have the address of its bridge.
        let sources_of = |sender: &str| -> Vec<IpAddr> {
            if self.stage >= TunnelStage::Prefer && sender != node {
                reach::bridge_address(self.snapshot, sender, address).into_iter().collect()
            } else {
                node_sources(self.snapshot, sender)
            }
        };
        let sources = match relay {
            Some(relay) if relay != node => sources_of(relay),
            None if !self.is_on_host => self.addresses.clone(),
            // The Service range is routed to the bridge, which so provides the source address.
            None if self.pod.is_some() && self.snapshot.projection::<Services>().at(front.0).is_some() => {
                reach::bridge_address(self.snapshot, self.node, address).into_iter().collect()
            }
            _ => sources_of(self.node),
        };
        let verdict = |source: IpAddr| match (relay, self.pod) {
            (None, None) => rules.proxy_ingress(address, source, protocol, port),
            // Except for the proxy, a node always reaches its own pods.
            (None, Some(_)) if self.is_on_host && node == self.node => None,
            _ => rules.ingress(address, source, protocol, port),
        };
        let mut verdicts = sources.into_iter().filter(|source| source.is_ipv4() == address.is_ipv4()).map(verdict);
        hop.ingress = verdicts.next().flatten();
        // A packet for a node's own address never takes the tunnel.
        hop.depends_on_route = relay.is_none_or(|relay| relay != node) && verdicts.any(|other| other != hop.ingress);
        hop
    }

    /// The node that has `address` on its host network. The client's own node comes first.
    fn node_at(&self, address: IpAddr) -> Option<&'a str> {
        let nodes = self.snapshot.nodes().all();
        let owners = nodes.filter(|(_, node)| {
            node.internal.contains(&address) || node.addresses.iter().any(|own| own.ip() == address)
        });
        owners.map(|(name, _)| &**name).min_by_key(|name| *name != self.node)
    }

    fn source(&self, target: IpAddr) -> Option<IpAddr> {
        self.addresses.iter().copied().find(|own| own.is_ipv4() == target.is_ipv4())
    }
}

impl PacketPath<'_> {
    fn stopped(service: ObjectKey, reason: &'static str) -> Self {
        Self { owner: Some((service, Some(reason))), ..Self::default() }
    }
}

/// The Service table of a node, computed from the objects.
pub fn service_table(snapshot: &Snapshot, node: &str) -> ServiceTable {
    let services = snapshot.projection::<Services>();
    let location = node_location(&node.into(), snapshot);
    let mut table = ServiceTable::default();
    for (key, _) in services.all() {
        table.update(key, &services, &location);
    }
    table
}

/// The ports of one protocol that the pod's containers and sidecars declare.
pub(super) fn declared_ports(pod: &Pod, protocol: Protocol) -> Vec<&ContainerPort> {
    let containers =
        pod.spec.iter().flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()));
    let ports = containers.flat_map(|container| container.ports.iter().flatten());
    ports.filter(|port| Protocol::parse(port.protocol.as_deref().unwrap_or("TCP")) == Some(protocol)).collect()
}

fn action(backends: &Backends) -> Option<&'static str> {
    if backends.proxy == ProxyRole::Serves {
        Some("is served by the built-in proxy on the node that holds the address")
    } else if backends.is_delegated {
        Some("is implemented by another service proxy")
    } else if backends.is_held() {
        Some("holds the connection until its workload wakes; policies are not checked without a pod")
    } else if backends.silent {
        Some("has endpoints on other nodes only, and its traffic policy is Local: dropped")
    } else {
        backends.targets.is_empty().then_some("has no ready endpoints: refused")
    }
}

/// Pods on the host network share an address, so only a declared port identifies one of them.
fn receives(object: &Object, (address, port): (IpAddr, u16), protocol: Protocol) -> bool {
    let Ok(pod) = object.view::<Pod>() else { return false };
    let is_declared = || declared_ports(&pod, protocol).iter().any(|one| one.container_port == i32::from(port));
    backend::addresses(&pod).contains(&address)
        && !readiness::is_ended(&pod)
        && (!reach::uses_host_network(&pod) || is_declared())
}

fn host_port_target(object: &Object, (address, port): (IpAddr, u16), protocol: Protocol) -> Option<(IpAddr, u16)> {
    let pod = object.view::<Pod>().ok().filter(|pod| !readiness::is_ended(pod) && !reach::uses_host_network(pod))?;
    let declared = declared_ports(&pod, protocol).into_iter().find(|one| {
        let host = one.host_ip.as_deref().and_then(|text| text.parse::<IpAddr>().ok());
        one.host_port == Some(i32::from(port)) && host.is_none_or(|host| host.is_unspecified() || host == address)
    })?;
    let own = backend::addresses(&pod).into_iter().find(|own| own.is_ipv4() == address.is_ipv4())?;
    Some((own, u16::try_from(declared.container_port).ok()?))
}

fn node_sources(snapshot: &Snapshot, node: &str) -> Vec<IpAddr> {
    snapshot.nodes().get(node).map_or_default(|node| proxy::source_addresses(node).collect())
}
