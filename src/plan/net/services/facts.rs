//! What the network needs to know of a Service and of an EndpointSlice.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::balancer::{POOL_CLASS, condition, proxy_relation};
use crate::net::Protocol;
use crate::net::hold::service_hold;
use crate::select;
use shoal_kube::address;
use shoal_kube::object::Object;
use shoal_model::Cidr;
use shoal_node::net::services::facts::BalancerOwner;
pub use shoal_node::net::services::facts::{EndpointFacts, PortFacts, ServiceFacts, SliceFacts, SlicePort};

/// Seconds for which a client stays with an endpoint where the service does not say, as Kubernetes has it.
const STICKY_SECONDS: u32 = 10_800;
/// The annotation that stands in for an empty `loadBalancerSourceRanges`.
const SOURCE_RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";
/// The annotation with further DNS names of a Service, separated by commas.
const DNS_ALIASES: &str = "shoal.dev/dns-aliases";
/// Every node indexes the aliases of every Service.
const MAX_ALIASES: usize = 64;
/// The label that hands a Service to another service proxy.
const PROXY_NAME: &str = "service.kubernetes.io/service-proxy-name";
/// The label of EndpointSlices that service proxies ignore.
const HEADLESS: &str = "service.kubernetes.io/headless";

/// `None` where the object cannot be decoded.
pub fn read_service(object: &Object) -> Option<ServiceFacts> {
    let service: Service = object.typed().ok()?;
    let proxy = proxy_relation(&service);
    let balancer_owner = balancer_owner(&service);
    let spec = service.spec.unwrap_or_default();
    let kind = spec.type_.as_deref().unwrap_or("ClusterIP");
    let created = object.meta.creation_timestamp.as_ref().map_or(0, |time| time.0.as_second());
    if kind == "ExternalName" {
        let external_name = spec.external_name.map(Into::into);
        let external_ports = spec.ports.iter().flatten().filter_map(external_port).collect();
        return Some(ServiceFacts { created, external_name, external_ports, ..ServiceFacts::default() });
    }
    let balancer = service.status.and_then(|status| status.load_balancer).and_then(|balancer| balancer.ingress);
    // One in mode `Proxy` ends connections itself: its address must not be answered for by nodes.
    let led = balancer.iter().flatten().filter(|one| one.ip_mode.as_deref() != Some("Proxy"));
    let led = led.filter(|_| kind == "LoadBalancer").filter_map(|one| one.ip.as_deref());
    let sources = if kind == "LoadBalancer" { source_ranges(object, &spec) } else { Vec::new() };
    let is_local = |policy: &Option<String>| policy.as_deref() == Some("Local");
    Some(ServiceFacts {
        created,
        addresses: cluster_addresses(&spec),
        headless: spec.cluster_ip.as_deref() == Some("None"),
        external_name: None,
        aliases: aliases(object).map(|alias| alias.to_ascii_lowercase().into()).collect(),
        external_ports: Vec::new(),
        external: spec.external_ips.iter().flatten().filter_map(|ip| outside(ip)).collect(),
        balancer: led.filter_map(outside).collect(),
        sticky: sticky(&spec),
        inside_local: is_local(&spec.internal_traffic_policy),
        outside_local: is_local(&spec.external_traffic_policy),
        health_port: spec.health_check_node_port.and_then(number),
        sources,
        is_delegated: select::label(object, PROXY_NAME).is_some(),
        hold: service_hold(object).map(Box::new),
        proxy,
        balancer_owner,
        ports: spec.ports.iter().flatten().filter_map(port).collect(),
    })
}

fn balancer_owner(service: &Service) -> BalancerOwner {
    match service.spec.as_ref().and_then(|spec| spec.load_balancer_class.as_deref()) {
        Some(POOL_CLASS) => BalancerOwner::BuiltIn,
        Some(_) => BalancerOwner::Other,
        None if condition(service).is_some() => BalancerOwner::BuiltIn,
        None => BalancerOwner::Unassigned,
    }
}

fn aliases(object: &Object) -> impl Iterator<Item = &str> {
    let entries = select::annotation(object, DNS_ALIASES).unwrap_or_default().split(',').map(str::trim);
    entries.filter(|alias| (1..=253).contains(&alias.len())).take(MAX_ALIASES)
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

/// `None` where the object cannot be decoded, or holds names instead of addresses.
pub fn read_slice(object: &Object) -> Option<SliceFacts> {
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
    Some(SliceFacts {
        ports: ports.collect(),
        endpoints: slice.endpoints.iter().flatten().filter_map(endpoint).collect(),
        is_headless: select::label(object, HEADLESS).is_some(),
    })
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
