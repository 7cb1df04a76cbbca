//! The decisions of the built-in load balancer controller, as it records them in a Service's status.
//!
//! Workers receive Services whole, but not the labels and annotations of other Nodes. The status
//! therefore carries everything that all nodes must agree on.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Service;

use crate::net::Protocol;
use crate::select;
use shoal_kube::object::Object;
use shoal_model::CollectTree as _;
pub use shoal_node::net::services::facts::{ProxyRelation, TransportPort};

/// The class of Services that get an address of a pool. Those without a class get one too, unless
/// a cloud serves them.
pub const POOL_CLASS: &str = "shoal.dev/l2";
/// The annotation of a Service whose pool address belongs to the built-in proxy.
pub const SERVED_BY_PROXY: &str = "shoal.dev/served-by-proxy";
/// The annotation of a Node whose proxy listens: the HTTP and HTTPS ports, as in `80,443`.
pub const INGRESS_PORTS: &str = "shoal.dev/ingress-ports";
/// The annotation of a Node with all ports of its proxy at the node's addresses, as in `tcp/80,udp/443`.
pub const PROXY_PORTS: &str = "shoal.dev/proxy-ports";

/// The type of the controller's condition. A Service that has addresses but not this condition got
/// them from a release before 0.2.0.
pub const CONDITION: &str = "shoal.dev/AddressAssigned";
/// The `error` of a port at a node's address, if the proxy has that port.
pub const PORT_ERROR: &str = "shoal.dev/PortUsedByProxy";

/// The reasons of [`CONDITION`].
pub mod reason {
    /// The addresses are from a pool.
    pub const POOL: &str = "PoolAddress";
    /// The addresses are from a pool, and differ from a request that predates the upgrade. The
    /// message starts with that request in quotes.
    pub const KEPT: &str = "AddressKept";
    /// The addresses are the proxy's. The message is the list of nodes that may hold them.
    pub const PROXY: &str = "HeldByProxyNodes";
    /// The addresses are those of the nodes. The message is a [`PortDivision`](super::PortDivision).
    pub const NODES: &str = "NodeAddresses";
    /// Like [`NODES`], and the proxy has some of the ports.
    pub const PORTS_LOST: &str = "PortsUsedByProxy";
}

/// The ports of a Service at the nodes' addresses, by their owner. As text: `service=tcp/22 proxy=tcp/80`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PortDivision {
    /// The ports that the Service has, even if the proxy listens on them.
    pub service: BTreeSet<TransportPort>,
    /// The ports that the proxy has on its nodes.
    pub proxy: BTreeSet<TransportPort>,
}

impl PortDivision {
    /// The division that a Service's condition records; `None` unless it has the nodes' addresses.
    pub fn of(service: &Service) -> Option<Self> {
        let (_, message) =
            condition(service).filter(|(found, _)| [reason::NODES, reason::PORTS_LOST].contains(found))?;
        let (service, proxy) = message.strip_prefix("service=")?.split_once(" proxy=")?;
        Some(Self { service: parse_ports(service), proxy: parse_ports(proxy) })
    }

    /// The message of the condition.
    pub fn message(&self) -> String {
        format!("service={} proxy={}", format_ports(&self.service), format_ports(&self.proxy))
    }
}

/// Reads the relation from a Service.
pub fn proxy_relation(service: &Service) -> ProxyRelation {
    let (reason, message) = condition(service).unwrap_or_default();
    if is_served_by_proxy(service) {
        let nodes = message.split_terminator(',').filter(|_| reason == reason::PROXY);
        return ProxyRelation::Served { nodes: nodes.map(Into::into).collect() };
    }
    let Some(division) = PortDivision::of(service) else { return ProxyRelation::None };
    let balancer = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    let points = balancer.and_then(|balancer| balancer.ingress.as_deref()).unwrap_or_default();
    let except = points.iter().flat_map(|point| {
        let lost = point.ports.iter().flatten().filter(|port| port.error.as_deref() == Some(PORT_ERROR));
        lost.filter_map(|port| {
            let address = point.ip.as_deref()?.parse().ok()?;
            Some((address, (Protocol::parse(&port.protocol)?, u16::try_from(port.port).ok()?)))
        })
    });
    ProxyRelation::Precedes { ports: division.service, except: except.collect() }
}

/// Whether a Service reserves a pool address for the built-in proxy.
pub fn is_served_by_proxy(service: &Service) -> bool {
    let annotation = service.metadata.annotations.as_ref().and_then(|all| all.get(SERVED_BY_PROXY));
    let class = service.spec.as_ref().and_then(|spec| spec.load_balancer_class.as_deref());
    annotation.is_some_and(|value| value == "true") && class == Some(POOL_CLASS)
}

/// The reason and the message of [`CONDITION`].
pub fn condition(service: &Service) -> Option<(&str, &str)> {
    let found = service.status.as_ref()?.conditions.as_ref()?.iter().find(|one| one.type_ == CONDITION)?;
    Some((&found.reason, &found.message))
}

/// The ports at which the proxy listens on a Node's own addresses.
pub fn proxy_ports(node: &Object) -> BTreeSet<TransportPort> {
    if let Some(ports) = select::annotation(node, PROXY_PORTS) {
        return parse_ports(ports);
    }
    // Nodes before 0.2.0 report only the ports of Ingresses.
    let ports = select::annotation(node, INGRESS_PORTS).and_then(|ports| ports.split_once(','));
    let ports = ports.and_then(|(http, https)| Some(ingress_ports(http.parse().ok()?, https.parse().ok()?)));
    ports.into_iter().flatten().collect_tree()
}

/// The ports that the proxy opens for Ingresses. The UDP port is for HTTP/3.
pub fn ingress_ports(plain: u16, encrypted: u16) -> [TransportPort; 3] {
    [(Protocol::Tcp, plain), (Protocol::Tcp, encrypted), (Protocol::Udp, encrypted)]
}

/// Parses a list such as `tcp/80,udp/443`, and skips malformed entries.
fn parse_ports(list: &str) -> BTreeSet<TransportPort> {
    let parse = |entry: &str| {
        let (protocol, number) = entry.split_once('/')?;
        Some((Protocol::parse(&protocol.to_ascii_uppercase())?, number.parse().ok()?))
    };
    list.split(',').filter_map(parse).collect_tree()
}

/// The inverse of [`parse_ports`].
fn format_ports(ports: &BTreeSet<TransportPort>) -> String {
    let entries: Vec<_> = ports.iter().map(|(protocol, number)| format!("{}/{number}", protocol.name())).collect();
    entries.join(",")
}
