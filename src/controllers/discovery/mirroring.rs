//! Endpoints that somebody wrote by hand for a service without a selector, copied into `EndpointSlice`s: what reads slices
//! finds them there. One slice for each address family and set of ports.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{EndpointAddress, EndpointPort, Endpoints, Service};
use rand::Rng;
use serde_json::{Value, json};

use super::endpointslice::{MANAGED_BY, SERVICE_NAME};
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::id::name_suffix;
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::{Command, Controller, Follows, Plan, Selection, Snapshot, write};
use shoal_plan::{owner, select};

/// Most addresses of one family and set of ports that are copied, as Kubernetes sets it.
pub const MIRRORED: usize = 1_000;
const MANAGER: &str = "endpointslicemirroring-controller.k8s.io";
/// The label that says not to.
const SKIP: &str = "endpointslice.kubernetes.io/skip-mirror";
/// The annotation of endpoints that are somebody's lock.
const ELECTION: &str = "control-plane.alpha.kubernetes.io/leader";
/// Annotations that say something of the endpoints alone.
const OWN: [&str; 2] =
    ["endpoints.kubernetes.io/last-change-trigger-time", "kubectl.kubernetes.io/last-applied-configuration"];
/// Maximum size of the labels and annotations of one Endpoints object, times the number of its slices.
const MAX_COPIED_BYTES: usize = 16 << 20;
/// The approximate memory of a label or annotation beyond its text.
const ENTRY_OVERHEAD_BYTES: usize = 64;
/// Labels that service proxies read. New slices get them even above [`MAX_COPIED_BYTES`].
const PROXY_LABELS: [&str; 2] = ["service.kubernetes.io/headless", "service.kubernetes.io/service-proxy-name"];

/// Copies endpoints. Its keys are services.
#[derive(Debug, Default)]
pub struct Mirroring;

/// What may share a slice: the family, and the ports as slices print them.
type Group = (&'static str, String);

impl Controller for Mirroring {
    fn name(&self) -> &'static str {
        "endpoint-slice-mirroring-controller"
    }

    fn follows(&self) -> Follows {
        const SELECTED: &[Selection] = &[Selection::of(id::ENDPOINT_SLICES).labelled(MANAGED_BY, MANAGER)];
        Follows::Selected(&[id::SERVICES, id::ENDPOINTS], SELECTED)
    }

    fn marks(&self, object: &Object, _snapshot: &Snapshot) -> Vec<ObjectKey> {
        let name = match () {
            () if object.key.is(id::SERVICES) || object.key.is(id::ENDPOINTS) => Some(&*object.key.name),
            () if object.key.is(id::ENDPOINT_SLICES) && is_ours(object) => select::label(object, SERVICE_NAME),
            () => None,
        };
        name.map(|name| ObjectKey::new(id::SERVICES, &object.key.namespace, name)).into_iter().collect()
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        _now: Timestamp,
        rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let slices = snapshot.list(id::ENDPOINT_SLICES, Some(&key.namespace)).filter(|slice| !slice.is_terminating());
        let slices = slices.filter(|slice| is_ours(slice) && select::label(slice, SERVICE_NAME) == Some(&*key.name));
        let mut slices: Vec<&Arc<Object>> = slices.collect();
        let endpoints = snapshot.get(&ObjectKey::new(id::ENDPOINTS, &key.namespace, &key.name));
        let mut commands = Vec::new();
        if let Some(endpoints) = endpoints.filter(|endpoints| is_copied(endpoints))
            && by_hand(key, snapshot)?
        {
            let view = endpoints.view::<Endpoints>()?;
            let groups = groups(&view);
            let copies_metadata = metadata_bytes(endpoints).saturating_mul(groups.len()) <= MAX_COPIED_BYTES;
            if !copies_metadata {
                let message = format!(
                    "labels and annotations are not copied to the {} EndpointSlices, because the copies would exceed \
                     the limit of {MAX_COPIED_BYTES} bytes",
                    groups.len()
                );
                commands.push(write::event(endpoints, true, "MetadataNotMirrored", message));
            }
            let metadata = slice_metadata(endpoints, copies_metadata);
            let mut existing: BTreeMap<Group, &Arc<Object>> = BTreeMap::new();
            for object in std::mem::take(&mut slices) {
                match group_of(object)? {
                    Some(group) if groups.contains_key(&group) && !existing.contains_key(&group) => {
                        existing.insert(group, object);
                    }
                    _ => slices.push(object),
                }
            }
            for (group, addresses) in groups {
                let body = slice(&metadata, group.0, &group.1, addresses);
                commands.extend(keep(body, existing.get(&group).copied(), copies_metadata, rng)?);
            }
        }
        commands.extend(slices.into_iter().map(|stale| write::delete(stale)));
        Ok(Plan { commands, again_after: None })
    }
}

fn is_ours(slice: &Object) -> bool {
    select::label(slice, MANAGED_BY) == Some(MANAGER)
}

fn is_copied(endpoints: &Object) -> bool {
    let skipped = select::label(endpoints, SKIP) == Some("true");
    !(endpoints.is_terminating() || skipped || select::annotation(endpoints, ELECTION).is_some())
}

/// Whether there is such a service and nobody else keeps its endpoints.
fn by_hand(service: &ObjectKey, snapshot: &Snapshot) -> Result<bool, DecodeError> {
    let Some(object) = snapshot.get(service).filter(|service| !service.is_terminating()) else { return Ok(false) };
    let view = object.view::<Service>()?;
    let selector = view.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    Ok(selector.is_none_or(BTreeMap::is_empty))
}

/// Endpoints by family and ports, ready ones first, each address once.
fn groups(endpoints: &Endpoints) -> BTreeMap<Group, BTreeMap<String, Value>> {
    let mut groups: BTreeMap<Group, BTreeMap<String, Value>> = BTreeMap::new();
    for subset in endpoints.subsets.iter().flatten() {
        let ports: Value = subset.ports.iter().flatten().map(port).collect();
        let ready = subset.addresses.iter().flatten().map(|address| (address, true));
        let waiting = subset.not_ready_addresses.iter().flatten().map(|address| (address, false));
        let all = ready.chain(waiting);
        let all = all.filter_map(|(address, ready)| Some((address, address.ip.parse::<IpAddr>().ok()?, ready)));
        let (v4, v6): (Vec<_>, Vec<_>) = all.partition(|(_, ip, _)| ip.is_ipv4());
        for (family, addresses) in [("IPv4", v4), ("IPv6", v6)] {
            if addresses.is_empty() {
                continue;
            }
            let group = groups.entry((family, ports.to_string())).or_default();
            for (address, ip, ready) in addresses {
                if group.len() < MIRRORED {
                    group.entry(ip.to_string()).or_insert_with(|| endpoint(address, ip, ready));
                }
            }
        }
    }
    groups
}

/// The group of a stored slice; `None` if its addresses are not IP addresses.
fn group_of(slice: &Object) -> Result<Option<Group>, DecodeError> {
    let body = slice.value()?;
    let address_type = body.get("addressType").and_then(Value::as_str);
    let family = ["IPv4", "IPv6"].into_iter().find(|family| address_type == Some(*family));
    // Maps print their keys in sorted order, so equal ports have equal text.
    let ports = body.get("ports").filter(|ports| !ports.is_null()).map_or_else(|| "[]".to_owned(), Value::to_string);
    Ok(family.map(|family| (family, ports)))
}

fn port(port: &EndpointPort) -> Value {
    let protocol = port.protocol.as_deref().unwrap_or("TCP");
    let mut out = json!({ "name": port.name.as_deref().unwrap_or_default(), "port": port.port, "protocol": protocol });
    if let Some(protocol) = &port.app_protocol {
        write::set(&mut out, "appProtocol", protocol.as_str().into());
    }
    out
}

fn endpoint(address: &EndpointAddress, ip: IpAddr, ready: bool) -> Value {
    let mut out = json!({ "addresses": [ip.to_string()], "conditions": { "ready": ready } });
    let target = address.target_ref.as_ref().and_then(|target| serde_json::to_value(target).ok());
    let fields = [
        ("hostname", address.hostname.clone().filter(|name| !name.is_empty()).map(Value::from)),
        ("nodeName", address.node_name.clone().map(Value::from)),
        ("targetRef", target),
    ];
    for (name, value) in fields {
        if let Some(value) = value {
            write::set(&mut out, name, value);
        }
    }
    out
}

/// The size of the labels and annotations that each slice inherits.
fn metadata_bytes(endpoints: &Object) -> usize {
    let annotations = endpoints.meta.annotations.iter().flatten().filter(|(name, _)| !OWN.contains(&name.as_str()));
    let entries = endpoints.meta.labels.iter().flatten().chain(annotations);
    entries.map(|(name, value)| name.len() + value.len() + ENTRY_OVERHEAD_BYTES).sum()
}

/// The metadata of every slice, without a name.
fn slice_metadata(endpoints: &Object, copies_metadata: bool) -> Value {
    let mut labels = endpoints.meta.labels.clone().unwrap_or_default();
    labels.retain(|name, _| copies_metadata || PROXY_LABELS.contains(&name.as_str()));
    labels.insert(SERVICE_NAME.into(), endpoints.key.name.to_string());
    labels.insert(MANAGED_BY.into(), MANAGER.into());
    let mut annotations = endpoints.meta.annotations.clone().unwrap_or_default();
    annotations.retain(|name, _| copies_metadata && !OWN.contains(&name.as_str()));
    let mut metadata = json!({
        "namespace": &*endpoints.key.namespace, "generateName": format!("{}-", endpoints.key.name),
        "labels": labels, "ownerReferences": [owner::reference(endpoints)],
    });
    if !annotations.is_empty() {
        write::set(&mut metadata, "annotations", json!(annotations));
    }
    metadata
}

/// The slice of a group, without a name.
fn slice(metadata: &Value, family: &str, ports: &str, addresses: BTreeMap<String, Value>) -> Value {
    json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": metadata,
        "addressType": family,
        "endpoints": addresses.into_values().collect::<Vec<_>>(),
        "ports": serde_json::from_str(ports).unwrap_or(Value::Null),
    })
}

/// Updates or creates the slice of a group. Without `copies_metadata`, a slice retains its labels and annotations.
fn keep(
    mut wanted: Value,
    existing: Option<&Arc<Object>>,
    copies_metadata: bool,
    rng: &mut dyn Rng,
) -> Result<Option<Command>, DecodeError> {
    if let Some(object) = existing {
        let mut body = object.value()?;
        let before = body.clone();
        write::set(&mut body, "endpoints", wanted.get("endpoints").cloned().unwrap_or_default());
        for field in ["labels", "annotations"].into_iter().filter(|_| copies_metadata).chain(["ownerReferences"]) {
            let said = wanted.pointer(&format!("/metadata/{field}")).cloned();
            match (body.get_mut("metadata").and_then(Value::as_object_mut), said) {
                (Some(meta), Some(said)) => drop(meta.insert(field.into(), said)),
                (Some(meta), None) => drop(meta.remove(field)),
                (None, _) => {}
            }
        }
        return Ok((body != before).then(|| write::replace(object, None, body)));
    }
    let text = |pointer: &str| wanted.pointer(pointer).and_then(Value::as_str).unwrap_or_default().to_owned();
    let (namespace, prefix) = (text("/metadata/namespace"), text("/metadata/generateName"));
    if let Some(meta) = wanted.get_mut("metadata") {
        write::set(meta, "name", format!("{prefix}{}", name_suffix(rng)).into());
    }
    Ok(Some(Command::Create { resource: id::ENDPOINT_SLICES, namespace, body: wanted }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::TestCluster;

    /// Endpoints `db` with one subset for each `ready addresses|not ready ones|port`.
    fn endpoints(subsets: &[&str]) -> Value {
        let subset = |text: &&str| {
            let parts: Vec<&str> = text.split('|').collect();
            let all = |part: &str| {
                part.split(' ').filter(|ip| !ip.is_empty()).map(|ip| json!({ "ip": ip })).collect::<Value>()
            };
            json!({
                "addresses": all(parts[0]), "notReadyAddresses": all(parts[1]),
                "ports": [{ "port": parts[2].parse::<i32>().unwrap(), "protocol": "TCP" }],
            })
        };
        json!({
            "apiVersion": "v1", "kind": "Endpoints", "metadata": { "name": "db", "namespace": "default", "labels": { "a": "b" } },
            "subsets": subsets.iter().map(subset).collect::<Vec<_>>(),
        })
    }

    fn service(selector: Value) -> Value {
        json!({
            "apiVersion": "v1", "kind": "Service", "metadata": { "name": "db", "namespace": "default" },
            "spec": { "ports": [{ "port": 3306 }], "selector": selector },
        })
    }

    /// Each slice as `family port address=ready ...`.
    fn slices(cluster: &TestCluster) -> Vec<String> {
        let one = |slice: &Value| {
            let endpoints = slice["endpoints"].as_array().unwrap().iter();
            let endpoints = endpoints
                .map(|one| format!("{}={}", one["addresses"][0].as_str().unwrap(), one["conditions"]["ready"]));
            let (family, port) = (slice["addressType"].as_str().unwrap(), &slice["ports"][0]["port"]);
            format!("{family} {port} {}", endpoints.collect::<Vec<_>>().join(" "))
        };
        let mut all: Vec<String> = cluster.list(id::ENDPOINT_SLICES).iter().map(one).collect();
        all.sort();
        all
    }

    #[test]
    fn hand_made_endpoints_are_found_in_slices_for_as_long_as_they_are_there() {
        let mut cluster = TestCluster::new();
        cluster.put(service(Value::Null));
        let key = cluster.put(endpoints(&["192.168.0.1||3306"]));
        cluster.settle(&[&Mirroring]);
        assert_eq!(slices(&cluster), ["IPv4 3306 192.168.0.1=true"]);
        let first = cluster.names(id::ENDPOINT_SLICES);
        cluster.put(endpoints(&["10.0.0.2 10.0.0.1 fd00::1|10.0.0.3 10.0.0.1|3306", "10.0.0.1||8080"]));
        cluster.settle(&[&Mirroring]);
        let all = [
            "IPv4 3306 10.0.0.1=true 10.0.0.2=true 10.0.0.3=false",
            "IPv4 8080 10.0.0.1=true",
            "IPv6 3306 fd00::1=true",
        ];
        assert_eq!(slices(&cluster), all);
        assert!(cluster.names(id::ENDPOINT_SLICES).contains(&first[0]), "a slice is changed, not replaced");
        let labels = &cluster.list(id::ENDPOINT_SLICES)[0]["metadata"]["labels"];
        assert_eq!(labels, &json!({ "a": "b", SERVICE_NAME: "db", MANAGED_BY: MANAGER }));
        cluster.writes.clear();
        cluster.edit(&key, |body| body["metadata"]["annotations"] = json!({ OWN[0]: "now" }));
        cluster.settle(&[&Mirroring]);
        assert_eq!(cluster.writes, Vec::<String>::new());
        cluster.remove(&key);
        cluster.settle(&[&Mirroring]);
        assert_eq!(slices(&cluster), Vec::<String>::new());
    }

    #[test]
    fn endpoints_that_somebody_keeps_or_wants_left_alone_are_not_copied() {
        let check = |selector: Value, edit: fn(&mut Value), copies: usize| {
            let mut cluster = TestCluster::new();
            cluster.put(service(selector));
            let mut body = endpoints(&["192.168.0.1||3306"]);
            edit(&mut body);
            cluster.put(body);
            cluster.settle(&[&Mirroring]);
            assert_eq!(slices(&cluster).len(), copies);
        };
        check(json!({}), |_| {}, 1);
        check(json!({ "app": "db" }), |_| {}, 0);
        check(json!({}), |body| body["metadata"]["labels"][SKIP] = "true".into(), 0);
        check(json!({}), |body| body["metadata"]["annotations"] = json!({ ELECTION: "{}" }), 0);
        check(json!({}), |body| body["metadata"]["name"] = "nobody".into(), 0);
    }

    #[test]
    fn mirroring_limits_copied_metadata_but_not_addresses() {
        let mut cluster = TestCluster::new();
        cluster.put(service(Value::Null));
        for count in [1_usize, 70] {
            let subsets: Vec<String> = (1..=count).map(|port| format!("10.0.0.1||{port}")).collect();
            let mut body = endpoints(&subsets.iter().map(String::as_str).collect::<Vec<_>>());
            body["metadata"]["annotations"] = json!({ "large": "x".repeat(250_000) });
            body["metadata"]["labels"][PROXY_LABELS[0]] = "".into();
            cluster.put(body);
            cluster.settle(&[&Mirroring]);
            let all = cluster.list(id::ENDPOINT_SLICES);
            assert_eq!(all.len(), count);
            assert_eq!(all.iter().filter(|one| one["metadata"]["annotations"]["large"].is_string()).count(), 1);
            assert!(all.iter().all(|one| one["metadata"]["labels"][PROXY_LABELS[0]].is_string()));
            assert_eq!(cluster.events.iter().any(|event| event.starts_with("MetadataNotMirrored")), count == 70);
        }
    }
}
