//! The endpoints that a service should have, grouped as slices must be: by address family and ports.

use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;
use serde_json::{Value, json};

use super::zones;
use crate::discovery::endpointslice::ZONE;
use shoal_kube::object::DecodeError;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::backend::{self, Backend, BackendPort};
use shoal_plan::select;
use shoal_plan::{Snapshot, write};

/// The kind of address in a slice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Family {
    V4,
    V6,
    /// Names; not made here.
    Fqdn,
}

/// Endpoints that may share slices, by identity.
pub(super) struct Group {
    pub family: Family,
    pub ports: Value,
    pub endpoints: BTreeMap<String, Value>,
}

impl Family {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::V4 => "IPv4",
            Self::V6 => "IPv6",
            Self::Fqdn => "FQDN",
        }
    }

    pub(super) fn parse(text: &str) -> Self {
        match text {
            "IPv6" => Self::V6,
            "FQDN" => Self::Fqdn,
            _ => Self::V4,
        }
    }

    fn holds(self, address: IpAddr) -> bool {
        match self {
            Self::V4 => address.is_ipv4(),
            Self::V6 => address.is_ipv6(),
            Self::Fqdn => false,
        }
    }
}

/// The families that the service serves; IPv4 where it does not say.
pub(super) fn families(service: &Service) -> Vec<Family> {
    let named = service.spec.as_ref().and_then(|spec| spec.ip_families.as_ref());
    let families: Vec<Family> = named.into_iter().flatten().map(|name| Family::parse(name)).collect();
    if families.is_empty() { vec![Family::V4] } else { families }
}

/// The family that the service names first.
pub(super) fn first_family(service: &Service) -> Family {
    families(service).first().copied().unwrap_or(Family::V4)
}

/// What an endpoint is about: the uid of its pod.
pub(super) fn identity(endpoint: &Value) -> String {
    endpoint.pointer("/targetRef/uid").and_then(Value::as_str).unwrap_or_default().to_owned()
}

pub(super) fn groups(key: &ObjectKey, service: &Service, snapshot: &Snapshot) -> Result<Vec<Group>, DecodeError> {
    let publish = backend::publishes_not_ready(service);
    let backends = shoal_plan::pods_by_label::backends(key, service, snapshot)?;
    let distribution = service.spec.as_ref().and_then(|spec| spec.traffic_distribution.as_deref()).unwrap_or_default();
    let mut groups: BTreeMap<(Family, Vec<BackendPort>), BTreeMap<String, Value>> = BTreeMap::new();
    for family in families(service) {
        for backend in &backends {
            let Some(address) = backend.addresses.iter().find(|address| family.holds(**address)) else { continue };
            let mut endpoint = render(backend, *address, publish, &key.name, snapshot);
            if !zones::is_auto(service) {
                hint(&mut endpoint, distribution);
            }
            let mut ports = backend.ports.clone();
            ports.sort();
            groups.entry((family, ports)).or_default().insert(identity(&endpoint), endpoint);
        }
        if zones::is_auto(service) {
            let of_family = groups.iter_mut().filter(|((of, _), _)| *of == family);
            zones::hint(of_family.flat_map(|(_, endpoints)| endpoints.values_mut()), snapshot);
        }
    }
    let group = |((family, ports), endpoints): ((Family, Vec<BackendPort>), _)| Group {
        family,
        ports: ports.iter().map(render_port).collect(),
        endpoints,
    };
    Ok(groups.into_iter().map(group).collect())
}

fn render(backend: &Backend, address: IpAddr, publish: bool, service: &str, snapshot: &Snapshot) -> Value {
    let mut endpoint = json!({
        "addresses": [address.to_string()],
        "conditions": {
            "ready": publish || (backend.serving && !backend.terminating),
            "serving": backend.serving,
            "terminating": backend.terminating,
        },
        "targetRef": backend.target(),
    });
    if let Some(hostname) = backend.hostname(service) {
        write::set(&mut endpoint, "hostname", hostname.into());
    }
    if let Some(node) = backend.object.pod_node() {
        write::set(&mut endpoint, "nodeName", node.into());
        let node = snapshot.get(&ObjectKey::new(id::NODES, "", node));
        if let Some(zone) = node.and_then(|node| select::label(node, ZONE)) {
            write::set(&mut endpoint, "zone", zone.into());
        }
    }
    endpoint
}

/// Whose clients should be led to a ready endpoint, where the service prefers near ones.
fn hint(endpoint: &mut Value, distribution: &str) {
    let ready = endpoint.pointer("/conditions/ready") == Some(&Value::Bool(true));
    let name = |field: &str| endpoint.get(field).map(|name| json!([{ "name": name }]));
    let (zones, nodes) = match distribution {
        "PreferClose" | "PreferSameZone" => (name("zone"), None),
        "PreferSameNode" => (name("zone"), name("nodeName")),
        _ => return,
    };
    let mut hints = json!({});
    for (field, names) in [("forNodes", nodes), ("forZones", zones)] {
        if let Some(names) = names {
            write::set(&mut hints, field, names);
        }
    }
    if ready && hints != json!({}) {
        write::set(endpoint, "hints", hints);
    }
}

fn render_port(port: &BackendPort) -> Value {
    let mut out = json!({ "name": port.name, "port": port.port, "protocol": port.protocol });
    if let Some(protocol) = &port.app_protocol {
        write::set(&mut out, "appProtocol", protocol.as_str().into());
    }
    out
}
