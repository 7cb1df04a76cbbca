//! What the network needs to know of a Service and of an EndpointSlice.

use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde::{Deserialize, Serialize};

use super::balancer::ProxyRelation;
use crate::net::Protocol;
use crate::net::hold::ServiceHold;
use crate::select;
use shoal_kube::address;
use shoal_kube::object::Object;
use shoal_model::Cidr;

/// Seconds for which a client stays with an endpoint where the service does not say, as Kubernetes has it.
const STICKY_SECONDS: u32 = 10_800;
/// The annotation that stands in for an empty `loadBalancerSourceRanges`.
const SOURCE_RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";
/// The label that hands a Service to another service proxy.
const PROXY_NAME: &str = "service.kubernetes.io/service-proxy-name";
/// The label of EndpointSlices that service proxies ignore.
const HEADLESS: &str = "service.kubernetes.io/headless";

/// A service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceFacts {
    /// When it was made, in seconds since 1970: where two claim the same address, the older one has it.
    pub created: i64,
    /// Its addresses in the cluster; none where it is headless or stands for a name.
    pub addresses: Vec<IpAddr>,
    /// It has no address and never will: its names lead to its endpoints.
    pub headless: bool,
    /// The name elsewhere that it stands for.
    pub external_name: Option<Arc<str>>,
    /// The ports of an `ExternalName` Service, each with its target port. Only the built-in proxy uses them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub external_ports: Vec<(PortFacts, u16)>,
    /// Addresses outside of the cluster that it is reached at.
    pub external: Vec<IpAddr>,
    /// Addresses that a load balancer leads to nodes as they are.
    pub balancer: Vec<IpAddr>,
    /// Its ports.
    pub ports: Vec<PortFacts>,
    /// Seconds for which a client stays with an endpoint.
    pub sticky: Option<u32>,
    /// Clients in the cluster are led to endpoints of their own node only.
    pub inside_local: bool,
    /// Clients outside are led to endpoints of the node that they ask only, which see who they are.
    pub outside_local: bool,
    /// Where a load balancer asks a node whether it has endpoints.
    pub health_port: Option<u16>,
    /// Who may come by a load balancer's address; everybody where it is empty.
    pub sources: Vec<Cidr>,
    /// Another service proxy implements it. DNS and Ingress still serve it.
    pub is_delegated: bool,
    /// Set if its workload may scale to zero.
    pub hold: Option<Box<ServiceHold>>,
    /// How `balancer` relates to the built-in proxy. The edge process does not need it.
    #[serde(skip)]
    pub proxy: ProxyRelation,
}

/// A port of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortFacts {
    /// Its name; may be empty.
    pub name: Arc<str>,
    /// Its transport.
    pub protocol: Protocol,
    /// At the service's addresses.
    pub port: u16,
    /// At every node.
    pub node_port: Option<u16>,
    /// Its endpoints speak HTTP/2 without TLS (`appProtocol` is `kubernetes.io/h2c`, `h2c` or `grpc`).
    pub is_h2c: bool,
    /// Its endpoints speak TLS (`appProtocol` is `https` or `kubernetes.io/wss`).
    #[serde(default)]
    pub is_tls: bool,
}

/// Endpoints that share ports.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SliceFacts {
    /// Their ports.
    pub ports: Vec<SlicePort>,
    /// The endpoints.
    pub endpoints: Vec<EndpointFacts>,
    /// It is labelled as headless: DNS and Ingress use it, Service rules do not.
    pub is_headless: bool,
}

/// A port of endpoints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlicePort {
    /// That of the service's port.
    pub name: Arc<str>,
    /// Its transport.
    pub protocol: Protocol,
    /// The number.
    pub port: u16,
}

/// An endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointFacts {
    /// Where it is. Kubernetes says that the others of a list are the same endpoint.
    pub address: IpAddr,
    /// It serves and stays.
    pub ready: bool,
    /// It serves, and may be going.
    pub serving: bool,
    /// It is going.
    pub terminating: bool,
    /// Its node.
    pub node: Option<Arc<str>>,
    /// Its own name under the service.
    pub hostname: Option<Arc<str>>,
    /// Zones whose clients should be led to it; empty for no hint.
    pub for_zones: Vec<Arc<str>>,
    /// Nodes whose clients should be led to it; empty for no hint.
    pub for_nodes: Vec<Arc<str>>,
}

impl ServiceFacts {
    /// Whether an endpoint may get new connections. If they can be held, that is better than a pod that is stopping.
    pub fn admits(&self, endpoint: &EndpointFacts) -> bool {
        self.hold.as_ref().is_none_or(|hold| !hold.closed && !endpoint.terminating)
    }

    /// Whether an endpoint is of the primary family: a dual-stack pod is an endpoint in each.
    pub fn is_primary(&self, endpoint: &EndpointFacts) -> bool {
        self.addresses.first().is_none_or(|first| first.is_ipv4() == endpoint.address.is_ipv4())
    }

    /// `None` where the object cannot be decoded.
    pub fn read(object: &Object) -> Option<Self> {
        let service: Service = object.typed().ok()?;
        let proxy = ProxyRelation::of(&service);
        let spec = service.spec.unwrap_or_default();
        let kind = spec.type_.as_deref().unwrap_or("ClusterIP");
        let created = object.meta.creation_timestamp.as_ref().map_or(0, |time| time.0.as_second());
        if kind == "ExternalName" {
            let external_name = spec.external_name.map(Into::into);
            let external_ports = spec.ports.iter().flatten().filter_map(external_port).collect();
            return Some(Self { created, external_name, external_ports, ..Self::default() });
        }
        let balancer = service.status.and_then(|status| status.load_balancer).and_then(|balancer| balancer.ingress);
        // One in mode `Proxy` ends connections itself: its address must not be answered for by nodes.
        let led = balancer.iter().flatten().filter(|one| one.ip_mode.as_deref() != Some("Proxy"));
        let led = led.filter(|_| kind == "LoadBalancer").filter_map(|one| one.ip.as_deref());
        let sources = if kind == "LoadBalancer" { source_ranges(object, &spec) } else { Vec::new() };
        let is_local = |policy: &Option<String>| policy.as_deref() == Some("Local");
        Some(Self {
            created,
            addresses: cluster_addresses(&spec),
            headless: spec.cluster_ip.as_deref() == Some("None"),
            external_name: None,
            external_ports: Vec::new(),
            external: spec.external_ips.iter().flatten().filter_map(|ip| outside(ip)).collect(),
            balancer: led.filter_map(outside).collect(),
            sticky: sticky(&spec),
            inside_local: is_local(&spec.internal_traffic_policy),
            outside_local: is_local(&spec.external_traffic_policy),
            health_port: spec.health_check_node_port.and_then(number),
            sources,
            is_delegated: select::label(object, PROXY_NAME).is_some(),
            hold: ServiceHold::of(object).map(Box::new),
            proxy,
            ports: spec.ports.iter().flatten().filter_map(port).collect(),
        })
    }
}

fn source_ranges(object: &Object, spec: &ServiceSpec) -> Vec<Cidr> {
    let mut ranges: Vec<&str> = spec.load_balancer_source_ranges.iter().flatten().map(String::as_str).collect();
    if ranges.is_empty() {
        ranges.extend(select::annotation(object, SOURCE_RANGES).unwrap_or_default().split(','));
    }
    Cidr::apart(ranges.into_iter().filter_map(|range| range.trim().parse().ok()))
}

/// An address that more than one machine can know.
fn outside(ip: &str) -> Option<IpAddr> {
    ip.parse().ok().filter(|ip| address::unfit(*ip).is_none())
}

fn cluster_addresses(spec: &ServiceSpec) -> Vec<IpAddr> {
    let all = spec.cluster_ips.iter().flatten().map(String::as_str);
    let mut addresses: Vec<IpAddr> = Vec::new();
    for address in spec.cluster_ip.as_deref().into_iter().chain(all).filter_map(|ip| ip.parse().ok()) {
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    addresses
}

fn sticky(spec: &ServiceSpec) -> Option<u32> {
    let config = spec.session_affinity_config.as_ref().and_then(|config| config.client_ip.as_ref());
    let seconds = config.and_then(|config| config.timeout_seconds).and_then(|seconds| u32::try_from(seconds).ok());
    (spec.session_affinity.as_deref() == Some("ClientIP")).then_some(seconds.unwrap_or(STICKY_SECONDS))
}

fn port(port: &ServicePort) -> Option<PortFacts> {
    let app_protocol = port.app_protocol.as_deref().unwrap_or_default();
    let is_one_of = |names: &[&str]| names.iter().any(|name| name.eq_ignore_ascii_case(app_protocol));
    Some(PortFacts {
        name: port.name.as_deref().unwrap_or_default().into(),
        protocol: Protocol::parse(port.protocol.as_deref().unwrap_or("TCP"))?,
        port: number(port.port)?,
        node_port: port.node_port.and_then(number),
        is_h2c: is_one_of(&["kubernetes.io/h2c", "h2c", "grpc"]),
        is_tls: is_one_of(&["https", "kubernetes.io/wss"]),
    })
}

fn external_port(listed: &ServicePort) -> Option<(PortFacts, u16)> {
    let facts = port(listed)?;
    let target = if let Some(IntOrString::Int(target)) = listed.target_port { number(target) } else { None };
    let target = target.unwrap_or(facts.port);
    Some((facts, target))
}

fn number(port: i32) -> Option<u16> {
    u16::try_from(port).ok().filter(|port| *port > 0)
}

impl SliceFacts {
    /// `None` where the object cannot be decoded, or holds names instead of addresses.
    pub fn read(object: &Object) -> Option<Self> {
        let slice: EndpointSlice = object.typed().ok()?;
        if slice.address_type == "FQDN" {
            return None;
        }
        let ports = slice.ports.iter().flatten().filter_map(|port| {
            Some(SlicePort {
                name: port.name.as_deref().unwrap_or_default().into(),
                protocol: Protocol::parse(port.protocol.as_deref().unwrap_or("TCP"))?,
                port: port.port.and_then(number)?,
            })
        });
        Some(Self {
            ports: ports.collect(),
            endpoints: slice.endpoints.iter().flatten().filter_map(endpoint).collect(),
            is_headless: select::label(object, HEADLESS).is_some(),
        })
    }
}

fn endpoint(endpoint: &Endpoint) -> Option<EndpointFacts> {
    let conditions = endpoint.conditions.clone().unwrap_or_default();
    let ready = conditions.ready.unwrap_or(true);
    let hints = endpoint.hints.clone().unwrap_or_default();
    Some(EndpointFacts {
        address: endpoint.addresses.first()?.parse().ok()?,
        ready,
        serving: conditions.serving.unwrap_or(ready),
        terminating: conditions.terminating.unwrap_or(false),
        node: endpoint.node_name.as_deref().map(Into::into),
        hostname: endpoint.hostname.as_deref().filter(|name| !name.is_empty()).map(Into::into),
        for_zones: hints.for_zones.iter().flatten().map(|zone| zone.name.as_str().into()).collect(),
        for_nodes: hints.for_nodes.iter().flatten().map(|node| node.name.as_str().into()).collect(),
    })
}
