//! Services in the restore of one namespace. A Service whose IP address or node port is taken gets another.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde_json::Value;

use super::{AdaptedNamespace, Objects, ReallocatedService, uid};
use crate::cluster::restore::is_builtin_service;
use crate::cluster::restore::scope::{holder, is_allocation};
use shoal_kube::json::{at, list, set, text};
use shoal_kube::resource::id;
use shoal_model::{Cidr, CollectTree as _, ObjectKey};

const HEALTH_PORT: &str = "healthCheckNodePort";

/// An IP address, or a protocol and node port as in `tcp-30080`: the name of its allocation record.
type Allocation = String;

/// Moves Services with conflicts to `adapted.reallocated`. Returns their uids in the backup.
pub(super) fn adapt(adapted: &mut AdaptedNamespace, outside: &Objects) -> BTreeSet<String> {
    let ranges = outside.iter().filter(|(key, _)| key.is(id::SERVICE_CIDRS));
    let ranges = ranges.flat_map(|(_, range)| list(range, "/spec/cidrs"));
    let ranges: Vec<Cidr> = ranges.filter_map(|range| range.as_str()?.parse().ok()).collect();
    let allocations = outside.iter().filter(|(key, _)| is_allocation(key));
    let mut taken: BTreeMap<Allocation, String> =
        allocations.map(|(key, record)| (key.name.to_string(), describe_holder(key, record))).collect_tree();
    let mut replaced = BTreeSet::new();
    // A reallocated Service keeps the allocations that it has now, and those may conflict with another Service's.
    while let Some((key, conflicts)) = next_conflict(&adapted.wanted, &taken, &ranges) {
        let Some(saved) = adapted.wanted.remove(&key) else { break };
        let current = adapted.current.remove(&key);
        replaced.insert(uid(&saved).to_owned());
        ignore_dependents(adapted, &key, current.as_ref().map(uid));
        let reasons: Vec<&str> = conflicts.values().map(String::as_str).collect();
        adapted.notes.push(format!("{key}: {}; the Service gets another", reasons.join(", and ")));
        let body = request_body(saved, current.as_ref(), &conflicts);
        let holder = format!("Service {}/{}", key.namespace, key.name);
        let held = allocations_of(&body).chain(current.iter().flat_map(allocations_of));
        taken.extend(held.map(|allocation| (allocation, holder.clone())));
        let is_same = |current: &Value| {
            let fields = ["/spec", "/metadata/labels", "/metadata/annotations"];
            fields.iter().all(|field| at(current, field) == at(&body, field))
        };
        if !current.as_ref().is_some_and(is_same) {
            adapted.reallocated.push(ReallocatedService { key, exists: current.is_some(), body });
        }
    }
    // The address of the API or of cluster DNS may have another holder in a cluster with another Service range.
    adapted.wanted.retain(|key, _| !(is_allocation(key) && outside.contains_key(key)));
    replaced
}

/// The first Service that cannot have its allocations, and the reason for each of them.
fn next_conflict(
    wanted: &Objects,
    taken: &BTreeMap<Allocation, String>,
    ranges: &[Cidr],
) -> Option<(ObjectKey, BTreeMap<Allocation, String>)> {
    let conflict = |allocation: Allocation| {
        let address = allocation.parse::<IpAddr>().ok();
        let subject = match allocation.split_once('-') {
            Some((_, port)) => format!("node port {port}"),
            None => format!("IP address {allocation}"),
        };
        let is_outside = |address| !ranges.is_empty() && !ranges.iter().any(|range| range.contains(address));
        let reason = match taken.get(&allocation) {
            Some(holder) => format!("{subject} is in use by {holder}"),
            None if address.is_some_and(is_outside) => format!("{subject} is outside this cluster's Service range"),
            None => return None,
        };
        Some((allocation, reason))
    };
    let mut services = wanted.iter().filter(|(key, _)| key.is(id::SERVICES) && !is_builtin_service(key));
    services.find_map(|(key, service)| {
        let conflicts: BTreeMap<_, _> = allocations_of(service).filter_map(conflict).collect_tree();
        (!conflicts.is_empty()).then(|| (key.clone(), conflicts))
    })
}

/// The API manages the allocations of a reallocated Service, and the controller its current EndpointSlices.
fn ignore_dependents(adapted: &mut AdaptedNamespace, service: &ObjectKey, current_uid: Option<&str>) {
    let is_dependent = |key: &ObjectKey, object: &Value| {
        if is_allocation(key) {
            return holder(key, object).is_some_and(|(_, name)| name == &*service.name);
        }
        let mut owners = list(object, "/metadata/ownerReferences").iter();
        key.is(id::ENDPOINT_SLICES) && owners.any(|owner| Some(text(owner, "/uid")) == current_uid)
    };
    adapted.wanted.retain(|key, object| !is_dependent(key, object));
    adapted.current.retain(|key, object| !is_dependent(key, object));
}

/// `saved` as a request: without `conflicts`, and with the allocations that `current` has instead.
fn request_body(mut saved: Value, current: Option<&Value>, conflicts: &BTreeMap<Allocation, String>) -> Value {
    let current = current.unwrap_or(&Value::Null);
    // The cluster IP of an existing Service is immutable.
    let has_new_address = !at(current, "/spec/clusterIP").is_null()
        || addresses_of(&saved).any(|address| conflicts.contains_key(&address));
    if let Some(metadata) = saved.get_mut("metadata") {
        for field in ["uid", "resourceVersion", "creationTimestamp", "managedFields", "ownerReferences"] {
            copy_field(metadata, at(current, "/metadata"), field);
        }
    }
    copy_field(&mut saved, &Value::Null, "status");
    let Some(spec) = saved.get_mut("spec") else { return saved };
    if has_new_address {
        for field in ["clusterIP", "clusterIPs"] {
            copy_field(spec, at(current, "/spec"), field);
        }
    }
    if health_port(spec).is_some_and(|port| conflicts.contains_key(&port)) {
        copy_field(spec, at(current, "/spec"), HEALTH_PORT);
    }
    for port in spec.get_mut("ports").and_then(Value::as_array_mut).into_iter().flatten() {
        if node_port(port).is_some_and(|port| conflicts.contains_key(&port)) {
            let is_same =
                |other: &&Value| ["/port", "/protocol"].iter().all(|field| at(other, field) == at(port, field));
            let same = list(current, "/spec/ports").iter().find(is_same);
            copy_field(port, same.unwrap_or(&Value::Null), "nodePort");
        }
    }
    saved
}

/// Sets `field` of `target` as in `source`, or removes it.
fn copy_field(target: &mut Value, source: &Value, field: &str) {
    match (source.get(field), target.as_object_mut()) {
        (Some(value), _) => set(target, field, value.clone()),
        (None, Some(fields)) => drop(fields.remove(field)),
        (None, None) => {}
    }
}

fn allocations_of(service: &Value) -> impl Iterator<Item = Allocation> {
    let ports = list(service, "/spec/ports").iter().filter_map(node_port);
    addresses_of(service).chain(ports).chain(health_port(at(service, "/spec")))
}

fn addresses_of(service: &Value) -> impl Iterator<Item = Allocation> {
    let all = list(service, "/spec/clusterIPs").iter().chain([at(service, "/spec/clusterIP")]);
    all.filter_map(|address| address.as_str()?.parse::<IpAddr>().ok()).map(|address| address.to_string())
}

fn node_port(port: &Value) -> Option<Allocation> {
    let number = at(port, "/nodePort").as_u64().filter(|number| *number > 0)?;
    Some(format!("{}-{number}", at(port, "/protocol").as_str().unwrap_or("TCP").to_ascii_lowercase()))
}

fn health_port(spec: &Value) -> Option<Allocation> {
    spec.get(HEALTH_PORT)?.as_u64().filter(|number| *number > 0).map(|number| format!("tcp-{number}"))
}

fn describe_holder(key: &ObjectKey, record: &Value) -> String {
    holder(key, record).map_or_else(|| key.to_string(), |(namespace, name)| format!("Service {namespace}/{name}"))
}
