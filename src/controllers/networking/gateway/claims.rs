//! Decides which listener gets a port and a host name. Listeners claim in the order of precedence, and the first wins.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::listener::{Listener, ListenerProtocol, Port};
use shoal_kube::json::text;
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey};
use shoal_plan::Snapshot;
use shoal_plan::cluster::settings;
use shoal_plan::net::ingress;
use shoal_plan::net::services::facts::read_slice;
use shoal_route::hosts::HostMap;
use shoal_route::table::RouterName;

const NODE_PORTS: RangeInclusive<u16> = 30_000..=32_767;
const KUBELET_PORT: u16 = 10_250;
const DEFAULT_VXLAN_PORT: u16 = 4789;

/// The ports and host names that no Gateway can have.
#[derive(Default)]
pub struct Reserved {
    /// The API uses TCP, and the mesh UDP with the same number.
    api_ports: BTreeSet<u16>,
    vxlan_port: u16,
    /// The ports of Ingresses, if they share the Gateways' addresses.
    ingress_ports: BTreeMap<Port, ListenerProtocol>,
    /// The namespaces that own the host names of these Ingresses.
    ingress_hosts: BTreeMap<String, Arc<str>>,
}

/// The listeners of one set of addresses.
#[derive(Default)]
pub struct Claims(BTreeMap<Port, (ListenerProtocol, HostMap<RouterName>)>);

impl Reserved {
    pub fn new(snapshot: &Snapshot, is_shared: bool) -> Self {
        let api = snapshot.get(&ObjectKey::new(id::ENDPOINT_SLICES, "default", "kubernetes"));
        let api_ports = api.and_then(|slice| read_slice(slice)).unwrap_or_default().ports;
        let mut reserved = Self { api_ports: api_ports.iter().map(|port| port.port).collect_tree(), ..Self::default() };
        let stored = snapshot.get(&settings::key()).and_then(|object| object.value().ok()).unwrap_or_default();
        reserved.vxlan_port = text(&stored, "/data/network.vxlan_port").trim().parse().unwrap_or(DEFAULT_VXLAN_PORT);
        if is_shared && ingress::ingresses(snapshot).next().is_some() {
            let settings = snapshot.ingress_settings();
            let ports = [
                ((false, settings.http_port), ListenerProtocol::Http),
                ((false, settings.https_port), ListenerProtocol::Https),
            ];
            reserved.ingress_ports = ports.into();
            reserved.ingress_hosts = ingress::host_owners(snapshot);
        }
        reserved
    }

    /// Whether an Ingress takes precedence for `pattern` on the port of `listener`, for an object in `namespace`.
    pub fn has_host(&self, pattern: &str, listener: &Listener<'_>, namespace: &str) -> bool {
        if pattern.is_empty() || self.ingress_hosts.is_empty() {
            return false;
        }
        let is_served = self.ingress_ports.contains_key(&listener.port()) && self.ingress_hosts.contains_key(pattern);
        is_served || is_foreign(&self.ingress_hosts, pattern, namespace)
    }

    fn is_node_port(&self, (is_udp, number): Port) -> bool {
        number == 0
            || self.api_ports.contains(&number)
            || NODE_PORTS.contains(&number)
            || number == if is_udp { self.vxlan_port } else { KUBELET_PORT }
    }
}

/// Whether `owners` gives `pattern`, or else the wildcard that covers it, to another namespace.
pub fn is_foreign(owners: &BTreeMap<String, Arc<str>>, pattern: &str, namespace: &str) -> bool {
    let wildcard = || owners.get(&format!("*.{}", pattern.split_once('.')?.1));
    owners.get(pattern).or_else(wildcard).is_some_and(|owner| **owner != *namespace)
}

impl Claims {
    /// Gives the listener its port and host name, or rejects it. An invalid listener keeps its claim, so that its
    /// requests do not reach another listener.
    pub fn claim(&mut self, listener: &mut Listener<'_>, reserved: &Reserved) {
        let Some(protocol) = listener.protocol else { return };
        let port = listener.port();
        if reserved.is_node_port(port) {
            return listener.reject("PortUnavailable", format!("port {} is reserved for the nodes", port.1));
        }
        if reserved.ingress_ports.get(&port).is_some_and(|other| !other.is_compatible(protocol)) {
            return listener.reject("ProtocolConflict", format!("Ingresses use port {} with another protocol", port.1));
        }
        if reserved.has_host(&listener.pattern, listener, listener.namespace) {
            return listener.reject("HostnameConflict", "an Ingress owns this host name");
        }
        let (first, hosts) = self.0.entry(port).or_insert_with(|| (protocol, HostMap::default()));
        if !first.is_compatible(protocol) {
            return listener
                .reject("ProtocolConflict", format!("a listener uses port {} with another protocol", port.1));
        }
        if let Some(winner) = hosts.0.get(&listener.pattern) {
            return listener.reject("HostnameConflict", format!("{winner} has this port and host name"));
        }
        hosts.0.insert(listener.pattern.clone(), Arc::clone(&listener.id));
        listener.has_claim = true;
    }

    /// Gives the listener the host names of its routes, except those that a more specific listener matches.
    pub fn claim_route_hosts(&mut self, listener: &mut Listener<'_>) {
        let Some((_, hosts)) = self.0.get_mut(&listener.port()).filter(|_| listener.has_claim) else { return };
        for pattern in listener.routes.keys().filter(|pattern| **pattern != listener.pattern) {
            if hosts.get(pattern) == Some(&listener.id) {
                hosts.0.insert(pattern.clone(), Arc::clone(&listener.id));
                listener.claimed_hosts.push(pattern.clone());
            }
        }
    }
}

/// Rejects all listeners of one Gateway that conflict with each other. The specification forbids choosing a winner.
pub fn reject_indistinct(listeners: &mut [Listener<'_>]) {
    let conflict = |one: &Listener<'_>, other: &Listener<'_>| {
        let (own, theirs) =
            one.protocol.zip(other.protocol).filter(|_| one.port() == other.port() && one.id != other.id)?;
        let reason = if own.is_compatible(theirs) { "HostnameConflict" } else { "ProtocolConflict" };
        (!own.is_compatible(theirs) || one.pattern == other.pattern)
            .then(|| (reason, format!("conflicts with the listener {}", other.spec.name)))
    };
    let found: Vec<_> = listeners.iter().map(|one| listeners.iter().find_map(|other| conflict(one, other))).collect();
    for (listener, found) in listeners.iter_mut().zip(found) {
        if let Some((reason, message)) = found {
            listener.reject(reason, message);
        }
    }
}
