//! The service table of a node: every address and port that it answers for, and where it leads.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use super::balancer::ProxyRelation;
use super::facts::{PortFacts, ServiceFacts};
use super::topology::{self, Choice};
use super::{Reached, Services};
use crate::Snapshot;
use crate::net::Protocol;
use crate::net::hold::HeldPort;
use crate::net::labels::ZONE;
use crate::select;
use shoal_kube::resource::id;
use shoal_model::{Cidr, CollectTree as _, ObjectKey};
pub use shoal_node::net::frontends::{Backends, Changed, Clients, Frontend, ProxyRole};
pub use shoal_node::net::services::NodeLocation;

/// Most endpoints that one address leads to; further ones (by address) get no connections.
const MAX_TARGETS: usize = 10_000;
/// Most endpoints of all addresses and ports of one service together, so that it delays the others by a second at most.
const MAX_SERVICE_TARGETS: usize = 50_000;

/// What every node answers for, as far as it was told.
#[derive(Debug, Default)]
pub struct ServiceTable {
    /// What the node answers for itself, whatever the objects say.
    own: BTreeMap<Frontend, Arc<Backends>>,
    fronts: BTreeMap<Frontend, BTreeMap<Claim, Arc<Backends>>>,
    services: BTreeMap<ObjectKey, Vec<(Frontend, Claim)>>,
    /// Whether Shoal is the load balancer of the Services without a class.
    is_default_balancer: bool,
}

/// Of several services at one address that has it whose cluster address it is, else the oldest: whether it is an address from outside,
/// when the service was made, and which one it is.
type Claim = (bool, i64, ObjectKey);

/// How the backends of one port can differ: whether they are IPv4, local and open to all sources, and the proxy's role.
type Variant = (bool, bool, bool, ProxyRole);

impl ServiceTable {
    /// A table with nothing but what the node answers for itself.
    pub fn new(own: BTreeMap<Frontend, Arc<Backends>>) -> Self {
        Self { own, ..Self::default() }
    }

    /// Sets whether Shoal is the load balancer of the Services without a class. Their source ranges then cover their
    /// node ports even before they have an address.
    #[must_use]
    pub fn with_default_balancer(self, is_default_balancer: bool) -> Self {
        Self { is_default_balancer, ..self }
    }

    /// Takes over what a service is now, and gives what that changes.
    pub fn update(&mut self, key: &ObjectKey, services: &Services, place: &NodeLocation) -> Changed {
        let facts = services.get(key);
        let wanted = facts.map(|facts| fronts(key, facts, services, place, self.is_default_balancer));
        let wanted = wanted.unwrap_or_default();
        let old = self.services.remove(key).unwrap_or_default();
        let touched: BTreeSet<Frontend> =
            old.iter().map(|(front, _)| *front).chain(wanted.keys().copied()).collect_tree();
        let before: Vec<_> = touched.iter().map(|front| self.lead(front).cloned()).collect();
        for (front, claim) in &old {
            self.release(front, claim);
        }
        let mut has = Vec::with_capacity(wanted.len());
        for (front, lead) in wanted {
            let is_own = facts.is_some_and(|facts| facts.addresses.contains(&front.address));
            let claim: Claim = (!is_own, facts.map_or(0, |facts| facts.created), key.clone());
            self.fronts.entry(front).or_default().insert(claim.clone(), lead);
            has.push((front, claim));
        }
        if !has.is_empty() {
            self.services.insert(key.clone(), has);
        }
        let after = touched.into_iter().map(|front| (front, self.lead(&front).cloned()));
        after.zip(before).filter(|((_, now), before)| now != before).map(|(now, _)| now).collect_tree()
    }

    /// Services that were taken in.
    pub fn services(&self) -> impl Iterator<Item = &ObjectKey> {
        self.services.keys()
    }

    /// Everything that the node answers for.
    pub fn all(&self) -> impl Iterator<Item = (&Frontend, &Arc<Backends>)> {
        let others = self.fronts.keys().filter(|front| !self.own.contains_key(front));
        self.own.iter().chain(others.filter_map(|front| Some((front, self.lead(front)?))))
    }

    /// Where a front leads.
    pub fn lead(&self, front: &Frontend) -> Option<&Arc<Backends>> {
        self.own.get(front).or_else(|| self.fronts.get(front)?.values().next())
    }

    /// Whose a front is.
    pub fn owner(&self, front: &Frontend) -> Option<&ObjectKey> {
        self.fronts.get(front)?.keys().next().map(|(_, _, key)| key)
    }

    fn release(&mut self, front: &Frontend, claim: &Claim) {
        let Some(claims) = self.fronts.get_mut(front) else { return };
        claims.remove(claim);
        if claims.is_empty() {
            self.fronts.remove(front);
        }
    }
}

/// The location of a node.
pub fn node_location(node: &Arc<str>, snapshot: &Snapshot) -> NodeLocation {
    let own = snapshot.get(&ObjectKey::new(id::NODES, "", node));
    let zone = own.and_then(|own| select::label(own, ZONE)).map(Into::into);
    let doubted = Arc::clone(snapshot.doubted_nodes());
    NodeLocation { node: Arc::clone(node), zone, doubted, reserved: snapshot.nodes().addresses().clone() }
}

/// Most endpoints that each address and port of a service leads to.
pub fn max_targets(facts: &ServiceFacts) -> usize {
    let addresses = facts.addresses.len() + facts.external.len();
    let fronts: usize = facts.ports.iter().map(|port| addresses + assigned_addresses(facts, port).len()).sum();
    (MAX_SERVICE_TARGETS / fronts.max(1)).clamp(1, MAX_TARGETS)
}

/// Where one service answers on a node.
fn fronts(
    key: &ObjectKey,
    facts: &ServiceFacts,
    services: &Services,
    place: &NodeLocation,
    is_default_balancer: bool,
) -> BTreeMap<Frontend, Arc<Backends>> {
    if facts.is_delegated {
        return delegated_fronts(facts);
    }
    let (mut fronts, most) = (BTreeMap::new(), max_targets(facts));
    for port in &facts.ports {
        let admitted = services.proxied(key, &port.name).filter(|one| facts.admits(one.endpoint));
        let choice = topology::choose_among(admitted, place);
        let hold = facts.hold.as_ref().filter(|_| port.protocol == Protocol::Tcp);
        let hold =
            hold.map(|hold| HeldPort { service: key.clone(), name: Arc::clone(&port.name), closure: hold.closure() });
        // The addresses of a port share a few variants, so endpoints and source ranges are not copied for each.
        let mut variants: Vec<(Variant, Arc<Backends>)> = Vec::new();
        let mut add = |clients, address: IpAddr, port_number, local: bool, sources: &[Cidr]| {
            let front = Frontend { clients, address, protocol: port.protocol, port: port_number };
            let role = proxy_role(facts, &front);
            let variant = (address.is_ipv4(), local, sources.is_empty(), role);
            if let Some((_, backends)) = variants.iter().find(|(known, _)| variant == *known) {
                fronts.insert(front, Arc::clone(backends));
                return;
            }
            let backends = lead(&choice, address, local, facts.sticky, sources, most);
            let backends = Arc::new(match role {
                proxy @ ProxyRole::Serves => Backends { proxy, sources: backends.sources, ..Backends::default() },
                proxy => Backends { proxy, hold: hold.clone(), ..backends },
            });
            variants.push((variant, Arc::clone(&backends)));
            fronts.insert(front, backends);
        };
        for address in &facts.addresses {
            add(Clients::Any, *address, port.port, facts.inside_local, &[]);
        }
        // Clients in the cluster have no reason to care by which node they come.
        let outside = outside(facts, port);
        // Whoever may make a service could else have what others send to a node's API.
        // No node is dialled at the unspecified address, whatever it says.
        let is_free = |(address, port, _): &&(IpAddr, u16, &[Cidr])| {
            address.is_unspecified() || !place.reserved.contains(&SocketAddr::new(*address, *port))
        };
        for (address, number, sources) in outside.iter().filter(is_free) {
            let sources = if address.is_unspecified() { facts.node_port_sources(is_default_balancer) } else { sources };
            add(Clients::Any, *address, *number, facts.outside_local, sources);
            if facts.outside_local {
                add(Clients::Cluster, *address, *number, false, sources);
            }
        }
    }
    fronts
}

fn proxy_role(facts: &ServiceFacts, front: &Frontend) -> ProxyRole {
    match &facts.proxy {
        _ if !facts.balancer.contains(&front.address) => ProxyRole::None,
        ProxyRelation::Served { .. } => ProxyRole::Serves,
        ProxyRelation::Precedes { ports, .. } if ports.contains(&(front.protocol, front.port)) => ProxyRole::Yields,
        _ => ProxyRole::None,
    }
}

/// Exempts the cluster IPs of a Service from the rule that rejects unused addresses of the Service range.
fn delegated_fronts(facts: &ServiceFacts) -> BTreeMap<Frontend, Arc<Backends>> {
    let fronts = facts.addresses.iter().flat_map(|&address| {
        let front = move |port: &PortFacts| Frontend {
            clients: Clients::Any,
            address,
            protocol: port.protocol,
            port: port.port,
        };
        facts.ports.iter().map(front)
    });
    fronts.map(|front| (front, Arc::new(Backends { is_delegated: true, ..Backends::default() }))).collect_tree()
}

/// Addresses and ports by which a port is reached from outside, and who may come there.
pub fn outside<'a>(facts: &'a ServiceFacts, port: &PortFacts) -> Vec<(IpAddr, u16, &'a [Cidr])> {
    let mut all: Vec<_> = facts.external.iter().map(|address| (*address, port.port, &[][..])).collect();
    all.extend(assigned_addresses(facts, port));
    all
}

/// The load balancer addresses and node ports among [`outside`].
fn assigned_addresses<'a>(facts: &'a ServiceFacts, port: &PortFacts) -> Vec<(IpAddr, u16, &'a [Cidr])> {
    let balancer = facts.balancer.iter().filter(|address| !facts.proxy.has_lost(**address, (port.protocol, port.port)));
    let mut all: Vec<_> = balancer.map(|address| (*address, port.port, &*facts.sources)).collect();
    if let Some(number) = port.node_port {
        let is_v6 = |address: &IpAddr| address.is_ipv6();
        let v4 = facts.addresses.is_empty() || !facts.addresses.iter().all(is_v6);
        all.extend(v4.then_some((IpAddr::V4(Ipv4Addr::UNSPECIFIED), number, &[][..])));
        let v6 = facts.addresses.iter().any(is_v6);
        all.extend(v6.then_some((IpAddr::V6(Ipv6Addr::UNSPECIFIED), number, &[][..])));
    }
    all
}

fn lead(
    choice: &Choice<'_>,
    front: IpAddr,
    local: bool,
    sticky: Option<u32>,
    sources: &[Cidr],
    most: usize,
) -> Backends {
    let is_open = sources.iter().any(|range| range.prefix() == 0 && range.contains(front));
    let same_family = |one: &&Reached<'_>| one.endpoint.address.is_ipv4() == front.is_ipv4();
    let chosen = if local { &choice.local } else { &choice.cluster };
    let targets: BTreeSet<(IpAddr, u16)> =
        chosen.iter().filter(same_family).map(|one| (one.endpoint.address, one.port)).collect_tree();
    let elsewhere = choice.cluster.iter().any(|one| same_family(&one));
    Backends {
        silent: targets.is_empty() && elsewhere,
        targets: targets.into_iter().take(most).collect(),
        is_delegated: false,
        hold: None,
        proxy: ProxyRole::None,
        sticky,
        sources: if is_open { Vec::new() } else { sources.to_vec() },
    }
}
