//! The addresses of a Gateway. With pools, it gets its own through a Service of type `LoadBalancer` without a selector.
//! Otherwise it shares those of the ingress nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Service};
use serde_json::{Map, Value, json};

use super::listener::Port;
use super::spec::GatewaySpec;
use super::status::Problem;
use crate::core::load_balancer::{POOL_CLASS, address_of};
use crate::networking::ingress_status::LISTENS;
use crate::networking::ingress_status::role::chosen_nodes;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{Cidr, CollectTree as _, IpFamily, ObjectKey};
use shoal_plan::cluster::worker_scope::gateway::GROUP;
use shoal_plan::{Command, Snapshot, select, write};

/// The annotation of a Node that lists the ports that its proxy failed to bind, such as `tcp/22,udp/53`.
pub const PORT_ERRORS: &str = "shoal.dev/ingress-port-errors";
const NAME_LABEL: &str = "gateway.networking.k8s.io/gateway-name";
const SERVED_BY_PROXY: &str = "shoal.dev/served-by-proxy";
const STATIC_ADDRESSES: &str = "metallb.io/loadBalancerIPs";
/// Lists the keys of the labels and annotations that the controller set, so that it can remove them later.
const MANAGED_KEYS: &str = "shoal.dev/gateway-keys";

/// The nodes whose proxies serve, or try to.
#[derive(Default)]
pub struct IngressNodes {
    pub addresses: BTreeSet<IpAddr>,
    pub count: usize,
    /// By port, such as `tcp/22`: the nodes that failed to bind it.
    failures: BTreeMap<String, Vec<Arc<str>>>,
}

impl IngressNodes {
    pub fn read(snapshot: &Snapshot) -> Self {
        let mut nodes = Self::default();
        for object in chosen_nodes(snapshot) {
            let errors = select::annotation(object, PORT_ERRORS);
            let is_serving = errors.or(select::annotation(object, LISTENS)).is_some();
            let Some(node) = is_serving.then(|| object.view::<Node>().ok()).flatten() else { continue };
            let addresses: Vec<_> = IpFamily::ALL.into_iter().filter_map(|family| address_of(&node, family)).collect();
            if addresses.is_empty() {
                continue;
            }
            nodes.addresses.extend(addresses);
            nodes.count += 1;
            for port in errors.into_iter().flat_map(|all| all.split(',')) {
                nodes.failures.entry(port.to_owned()).or_default().push(Arc::clone(&object.key.name));
            }
        }
        nodes
    }

    pub fn failed_to_bind(&self, port: Port) -> &[Arc<str>] {
        self.failures.get(&port_name(port, '/')).map_or(&[], Vec::as_slice)
    }
}

fn port_name((is_udp, number): Port, separator: char) -> String {
    format!("{}{separator}{number}", if is_udp { "udp" } else { "tcp" })
}

pub fn pools(snapshot: &Snapshot) -> &[Cidr] {
    snapshot.live_values().map_or(&[], |live| &live.pools)
}

/// The addresses in the spec. An entry without a value asks for any address.
pub fn requested(spec: &GatewaySpec) -> Result<Vec<IpAddr>, Problem> {
    let unsupported = |message: String| Problem::new("UnsupportedAddress", message);
    let mut all = Vec::new();
    for address in &spec.addresses {
        match (address.r#type.as_deref().unwrap_or("IPAddress"), address.value.as_str()) {
            ("IPAddress", "") => {}
            ("IPAddress", ip) => all.push(ip.parse().map_err(|_| unsupported(format!("{ip:?} is not an IP address")))?),
            (other, _) => return Err(unsupported(format!("the address type {other} is not supported"))),
        }
    }
    Ok(all)
}

/// Why the pools cannot supply these addresses.
pub fn unusable(requested: &[IpAddr], pools: &[Cidr]) -> Option<Problem> {
    let outside = requested.iter().find(|ip| !pools.iter().any(|pool| pool.contains(**ip)));
    let has_two = |family: IpFamily| requested.iter().filter(|ip| family.has(**ip)).count() > 1;
    let message = match outside {
        Some(ip) => format!("{ip} is not in network.load_balancer_pools"),
        None if IpFamily::ALL.into_iter().any(has_two) => "a Gateway can have one address of each IP family".to_owned(),
        None => return None,
    };
    Some(Problem::new("AddressNotUsable", message))
}

/// The key of a Gateway's Service. A hash of the UID keeps it distinct if the name is shortened.
pub fn service_key(gateway: &Object) -> ObjectKey {
    let hash =
        gateway.uid().bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    let name: String = gateway.key.name.replace('.', "-").chars().take(46).collect();
    ObjectKey::new(id::SERVICES, &gateway.key.namespace, &format!("gateway-{name}-{hash:08x}"))
}

pub fn own_service<'a>(gateway: &Object, snapshot: &'a Snapshot) -> Option<&'a Arc<Object>> {
    snapshot.get(&service_key(gateway)).filter(|service| service.owner_uids().any(|uid| uid == gateway.uid()))
}

/// The pool addresses of a Gateway's Service.
pub fn assigned(gateway: &Object, snapshot: &Snapshot) -> Vec<IpAddr> {
    let service = own_service(gateway, snapshot).and_then(|service| service.view::<Service>().ok());
    let ingress =
        service.as_ref().and_then(|service| service.status.as_ref()?.load_balancer.as_ref()?.ingress.as_ref());
    let all = ingress.into_iter().flatten().filter_map(|one| one.ip.as_deref()?.parse().ok());
    all.filter(|ip| pools(snapshot).iter().any(|pool| pool.contains(*ip))).collect()
}

/// The command that creates or updates a Gateway's Service, if one is needed.
pub fn sync_service(
    gateway: &Object,
    spec: &GatewaySpec,
    ports: &BTreeSet<Port>,
    snapshot: &Snapshot,
) -> Option<Command> {
    let requested = requested(spec).ok().filter(|all| unusable(all, pools(snapshot)).is_none())?;
    // A Service needs a port. An existing one stays, so that a mistake in the listeners does not release the address.
    if ports.is_empty() || gateway.is_terminating() {
        return None;
    }
    let key = service_key(gateway);
    let [labels, annotations] = metadata(gateway, spec, &requested);
    let port = |port: &Port| json!({ "name": port_name(*port, '-'), "protocol": if port.0 { "UDP" } else { "TCP" }, "port": port.1 });
    let port_list: Vec<Value> = ports.iter().map(port).collect();
    if snapshot.get(&key).is_none() {
        let owner = json!({
            "apiVersion": format!("{GROUP}/v1"), "kind": "Gateway", "name": &*gateway.key.name, "uid": gateway.uid(),
            "controller": true,
        });
        let body = json!({
            "apiVersion": "v1", "kind": "Service",
            "metadata": { "name": &*key.name, "labels": labels, "annotations": annotations, "ownerReferences": [owner] },
            "spec": {
                "type": "LoadBalancer", "loadBalancerClass": POOL_CLASS, "allocateLoadBalancerNodePorts": false,
                "ipFamilyPolicy": "PreferDualStack", "ports": port_list,
            },
        });
        return Some(write::create(gateway, id::SERVICES, body));
    }
    let service = own_service(gateway, snapshot)?;
    let managed = select::annotation(service, MANAGED_KEYS).unwrap_or_default();
    let (label_keys, annotation_keys) = managed.split_once(';').unwrap_or_default();
    let labels = changes(service.meta.labels.as_ref(), labels, label_keys);
    let annotations = changes(service.meta.annotations.as_ref(), annotations, annotation_keys);
    let is_current = labels.is_empty() && annotations.is_empty() && service_ports(service) == *ports;
    let body = json!({ "metadata": { "labels": labels, "annotations": annotations }, "spec": { "ports": port_list } });
    (!is_current).then(|| write::patch(service, body))
}

/// The labels and the annotations of a Gateway's Service.
fn metadata(gateway: &Object, spec: &GatewaySpec, requested: &[IpAddr]) -> [BTreeMap<String, String>; 2] {
    let mut labels = spec.infrastructure.labels.clone();
    let name: String = gateway.key.name.chars().take(63).collect();
    labels.insert(NAME_LABEL.into(), name.trim_end_matches(['-', '.']).into());
    let mut annotations = spec.infrastructure.annotations.clone();
    annotations.insert(SERVED_BY_PROXY.into(), "true".into());
    if !requested.is_empty() {
        let all: Vec<String> = requested.iter().map(IpAddr::to_string).collect();
        annotations.insert(STATIC_ADDRESSES.into(), all.join(","));
    }
    let keys = [&labels, &annotations].map(|map| map.keys().cloned().collect::<Vec<_>>().join(","));
    annotations.insert(MANAGED_KEYS.into(), keys.join(";"));
    [labels, annotations]
}

/// The merge patch from `stored` to `wanted`. Of the other keys, it removes only those in `managed`.
fn changes(
    stored: Option<&BTreeMap<String, String>>,
    wanted: BTreeMap<String, String>,
    managed: &str,
) -> Map<String, Value> {
    let stored = |key: &str| stored.and_then(|all| all.get(key));
    let removed = managed.split(',').filter(|key| stored(key).is_some() && !wanted.contains_key(*key));
    let mut patch: Map<String, Value> = removed.map(|key| (key.to_owned(), Value::Null)).collect_tree();
    let changed = wanted.into_iter().filter(|(key, value)| stored(key) != Some(value));
    patch.extend(changed.map(|(key, value)| (key, value.into())));
    patch
}

fn service_ports(service: &Object) -> BTreeSet<Port> {
    let service = service.view::<Service>().ok();
    let ports = service.as_ref().and_then(|service| service.spec.as_ref()?.ports.as_ref()).into_iter().flatten();
    ports.filter_map(|one| Some((one.protocol.as_deref() == Some("UDP"), one.port.try_into().ok()?))).collect_tree()
}
