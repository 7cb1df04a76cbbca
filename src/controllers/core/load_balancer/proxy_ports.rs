//! Divides the ports at the nodes' addresses between a load balancer and the built-in proxy.
//!
//! The older of the Service and the proxy's oldest Ingress or Gateway gets a port; the proxy wins a
//! tie. Once the proxy has a port, it keeps it for as long as it uses it, so neither deleting the
//! oldest Ingress nor adding the port to an old Service takes the sites down. Releases before 0.2.0
//! always let the proxy win, and an upgrade does not change that outcome.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;
use serde_json::Value;

use super::offer::{self, Assignment, Offer};
use crate::networking::ingress_status::role::chosen_nodes;
use shoal_kube::json::{at, list, text};
use shoal_kube::object::Object;
use shoal_model::{CollectTree as _, ObjectKey, ResourceId, SharedSort as _};
use shoal_plan::net::services::balancer::{self, PortDivision, TransportPort, reason};
use shoal_plan::net::{Protocol, ingress};
use shoal_plan::{Command, Snapshot, write};

/// The Gateways of Gateway API.
pub const GATEWAYS: ResourceId = ResourceId::new("gateway.networking.k8s.io", "gateways");
/// Their classes.
pub const GATEWAY_CLASSES: ResourceId = ResourceId::new("gateway.networking.k8s.io", "gatewayclasses");
/// The `controllerName` of the built-in proxy's GatewayClasses.
const CONTROLLER: &str = "shoal.dev/gateway";
/// The number of Ingresses and Gateways that get an event about one Service. The newest are chosen,
/// so each gets the event when it is created.
const MAX_EVENTS: usize = 16;
const REMEDY: &str = "set network.load_balancer_pools, or move one of them to another port";

/// An Ingress or Gateway that wants some of the Service's ports.
struct Claim<'a> {
    kind: &'static str,
    object: &'a Object,
    ports: BTreeSet<TransportPort>,
}

/// Assigns `addresses`, each of which comes with the ports that the proxy listens on there.
pub fn divide(
    object: &Object,
    service: &Service,
    addresses: &BTreeMap<IpAddr, BTreeSet<TransportPort>>,
    snapshot: &Snapshot,
) -> Offer {
    let ports = offer::ports(service);
    let claims = claims(&ports, snapshot);
    let lost = lost_ports(object, service, &claims, snapshot);
    let mut assignment = Assignment { reason: reason::NODES, ..Assignment::default() };
    let mut contested = BTreeSet::new();
    for (address, listening) in addresses {
        contested.extend(ports.intersection(listening).copied());
        let lost_here: Vec<_> = lost.intersection(listening).map(|port| (*address, *port)).collect();
        if lost_here.is_empty() || lost_here.len() < ports.len() {
            assignment.addresses.push(*address);
            assignment.lost.extend(lost_here);
        }
    }
    if !lost.is_empty() {
        assignment.reason = reason::PORTS_LOST;
    }
    assignment.message = PortDivision { service: &ports - &lost, proxy: lost.clone() }.message();
    let (to_proxy, to_service) = contested.into_iter().partition(|port| lost.contains(port));
    let mut events = warn_claimants(object, &to_service, &claims);
    events.extend(warn_service(object, &to_proxy, &claims));
    Offer { assignment: Some(assignment), events }
}

/// The ports of the Service that belong to the proxy.
fn lost_ports(
    object: &Object,
    service: &Service,
    claims: &[Claim<'_>],
    snapshot: &Snapshot,
) -> BTreeSet<TransportPort> {
    let listening: BTreeSet<_> = chosen_nodes(snapshot).flat_map(balancer::proxy_ports).collect_tree();
    let recorded = PortDivision::of(service).unwrap_or_default();
    let is_lost = |port: &TransportPort| {
        let is_taken = listening.contains(port) && !recorded.service.contains(port);
        let oldest = claims.iter().find(|claim| claim.ports.contains(port));
        // A claim also counts while the proxy starts or restarts.
        is_taken
            || oldest.is_some_and(|oldest| {
                let is_older = offer::created(oldest.object) <= offer::created(object);
                is_older || recorded.proxy.contains(port) || offer::predates_upgrade(service)
            })
    };
    offer::ports(service).into_iter().filter(is_lost).collect_tree()
}

/// The claims on any of `ports`, oldest first.
fn claims<'a>(ports: &BTreeSet<TransportPort>, snapshot: &'a Snapshot) -> Vec<Claim<'a>> {
    let settings = snapshot.ingress_settings();
    if !settings.is_enabled {
        return Vec::new();
    }
    let mut claims = Vec::new();
    let of_ingresses = balancer::ingress_ports(settings.http_port, settings.https_port);
    let shared: BTreeSet<_> = of_ingresses.into_iter().filter(|port| ports.contains(port)).collect_tree();
    if !shared.is_empty() {
        let ingresses = ingress::ingresses(snapshot);
        claims.extend(ingresses.map(|object| Claim { kind: "Ingress", object, ports: shared.clone() }));
    }
    for object in snapshot.list(GATEWAYS, None) {
        let shared: BTreeSet<_> = gateway_ports(object, snapshot).intersection(ports).copied().collect_tree();
        if !shared.is_empty() {
            claims.push(Claim { kind: "Gateway", object, ports: shared });
        }
    }
    claims.shared_sort_by_key(|claim| offer::created(claim.object));
    claims
}

/// The ports of a Gateway's listeners; none if another controller serves it or it cannot be decoded.
fn gateway_ports(gateway: &Object, snapshot: &Snapshot) -> BTreeSet<TransportPort> {
    let Ok(gateway) = gateway.value() else { return BTreeSet::new() };
    let class = snapshot.get(&ObjectKey::new(GATEWAY_CLASSES, "", text(&gateway, "/spec/gatewayClassName")));
    let class = class.and_then(|class| class.value().ok());
    if class.is_none_or(|class| text(&class, "/spec/controllerName") != CONTROLLER) {
        return BTreeSet::new();
    }
    let port = |listener: &Value| {
        let protocol = if text(listener, "/protocol") == "UDP" { Protocol::Udp } else { Protocol::Tcp };
        Some((protocol, u16::try_from(at(listener, "/port").as_u64()?).ok()?))
    };
    list(&gateway, "/spec/listeners").iter().filter_map(port).collect_tree()
}

fn warn_service(service: &Object, lost: &BTreeSet<TransportPort>, claims: &[Claim<'_>]) -> Option<Command> {
    let port = lost.first()?;
    let oldest = claims.iter().find(|claim| claim.ports.contains(port));
    let user = oldest.map_or_default(|Claim { kind, object, .. }| format!(" for {kind} {}", name(object)));
    let message = format!(
        "port {} is used by the built-in proxy{user}, so the Service does not receive it on the proxy's nodes; \
         {REMEDY}, or set ingress.enabled to false",
        offer::port_name(*port)
    );
    Some(write::event(service, true, "PortInUse", message))
}

fn warn_claimants(service: &Object, won: &BTreeSet<TransportPort>, claims: &[Claim<'_>]) -> Vec<Command> {
    let events = claims.iter().rev().filter_map(|claim| {
        let message = format!(
            "port {} on the nodes is used by the older Service {}, so the built-in proxy does not receive it; {REMEDY}",
            offer::port_name(*claim.ports.intersection(won).next()?),
            name(service)
        );
        Some(write::event(claim.object, true, "PortInUse", message))
    });
    events.take(MAX_EVENTS).collect()
}

fn name(object: &Object) -> String {
    format!("{}/{}", object.key.namespace, object.key.name)
}
