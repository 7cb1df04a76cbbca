//! Load balancers at the nodes' own addresses, and the nodes that hold the proxy's pool addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Node, Service};

use super::offer::{self, Offer};
use super::proxy_ports;
use crate::networking::ingress_status::role::chosen_nodes;
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, IpFamily};
use shoal_plan::cluster::roles::labels::CONTROL_PLANE;
use shoal_plan::net::ingress::NODE_LABEL;
use shoal_plan::net::services::Services;
use shoal_plan::net::services::balancer::{self, INGRESS_PORTS};
use shoal_plan::{Snapshot, backend, readiness, select};

/// The label of nodes that load balancers leave out.
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
/// Nodes that may hold an address of the proxy. The longest names still fit a condition's message.
const MAX_PROXY_NODES: usize = 64;

/// The addresses of the nodes that can route to the Service. Of two Services with the same port, the older one has it.
pub fn offer(object: &Object, service: &Service, snapshot: &Snapshot) -> Result<Offer, DecodeError> {
    let ports = offer::ports(service);
    let others = snapshot.list(id::SERVICES, None).filter(|other| offer::is_older(other, object));
    for other in others.filter(|other| offer::is_balanced(other)) {
        let theirs = other.view::<Service>()?;
        let shared = ports.intersection(&offer::ports(&theirs)).next().copied();
        if let Some(port) = shared.filter(|_| !balancer::is_served_by_proxy(&theirs)) {
            let port = offer::port_name(port);
            let message = format!("port {port} on the nodes is already used by Service {}", other.key);
            return Ok(Offer::refusal(object, "PortInUse", message));
        }
    }
    let services = snapshot.projection::<Services>();
    let has_endpoint = |node: &str| {
        let endpoints = services.slices(&object.key).flat_map(|slice| &slice.endpoints);
        endpoints.filter(|one| one.ready).any(|one| one.node.as_deref() == Some(node))
    };
    let families = backend::families(service);
    let chosen = chosen_names(snapshot);
    let mut addresses = BTreeMap::new();
    for node in snapshot.list(id::NODES, None) {
        let typed = node.view::<Node>()?;
        if select::label(node, EXCLUDED).is_none() && (!offer::is_local(service) || has_endpoint(&node.key.name)) {
            for address in families.iter().filter_map(|family| address_of(&typed, *family)) {
                // A proxy that is no longer chosen may still listen, so any node may withdraw its own address.
                if chosen.contains(&*node.key.name) || !addresses.contains_key(&address) {
                    addresses.insert(address, balancer::proxy_ports(node));
                }
            }
        }
    }
    Ok(proxy_ports::divide(object, service, &addresses, snapshot))
}

/// The Ready nodes that may hold an address of the proxy, separated by commas: those whose proxy
/// listens, or else those whose proxy would. Empty if any node may.
pub fn proxy_nodes(snapshot: &Snapshot) -> String {
    let chosen = chosen_names(snapshot);
    let tiers: [&dyn Fn(&Object) -> bool; 3] = [
        &|node: &Object| chosen.contains(&*node.key.name) && select::annotation(node, INGRESS_PORTS).is_some(),
        &|node: &Object| select::label(node, NODE_LABEL) == Some("true"),
        &|node: &Object| select::label(node, CONTROL_PLANE).is_some(),
    ];
    let is_ready = |node: &Object| node.view::<Node>().is_ok_and(|node| readiness::is_node_ready(&node));
    let names = tiers.into_iter().map(|is_member| {
        let nodes = snapshot.list(id::NODES, None).filter(|node| is_member(node) && is_ready(node));
        nodes.take(MAX_PROXY_NODES).map(|node| &*node.key.name).collect::<Vec<_>>().join(",")
    });
    names.into_iter().find(|names| !names.is_empty()).unwrap_or_default()
}

/// The address of a Ready node; its external one if it has that.
pub fn address_of(node: &Node, family: IpFamily) -> Option<IpAddr> {
    let all = node.status.as_ref()?.addresses.as_ref().filter(|_| readiness::is_node_ready(node))?;
    ["ExternalIP", "InternalIP"].into_iter().find_map(|kind| {
        all.iter().filter(|one| one.type_ == kind).filter_map(|one| one.address.parse().ok()).find(|ip| family.has(*ip))
    })
}

fn chosen_names(snapshot: &Snapshot) -> BTreeSet<&str> {
    chosen_nodes(snapshot).map(|node| &*node.key.name).collect_tree()
}
