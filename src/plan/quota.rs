//! What objects take of the quotas of their namespace. Each write is charged with the difference that it makes; the controller
//! of quotas counts what one does not know yet.
//!
//! Rooms: `scope` which objects a quota counts, `usage` the sums of each namespace.

pub mod extended;
mod scope;
mod usage;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

pub use self::scope::ScopeFacts;
pub use self::usage::QuotaUsage;
use super::pod::compute::{ComputeResources, Quantities, quantities};
use super::pod::peak::Amount as _;
use shoal_kube::json::{at, list, text};
use shoal_model::{CollectTree as _, Quantity};

/// Resources that quotas may name without `count/`.
const COUNTED: [&str; 6] =
    ["configmaps", "persistentvolumeclaims", "replicationcontrollers", "resourcequotas", "secrets", "services"];
/// What each container has to say where a quota limits it.
const REQUIRED: [&str; 6] = ["cpu", "limits.cpu", "limits.memory", "memory", "requests.cpu", "requests.memory"];

const CLAIMS: &str = "persistentvolumeclaims";

/// Whether more counts of an object of `resource` than that it exists.
fn reads_content(resource: &str) -> bool {
    matches!(resource, "pods" | "services" | CLAIMS | "resourceclaims.resource.k8s.io")
}

/// What an object of `resource` (as keys spell it) takes, by the names that a quota may limit.
pub fn usage(resource: &str, object: &Value) -> Quantities {
    // As in Kubernetes, no quota counts events.
    if resource == "events" {
        return Quantities::new();
    }
    let one = Quantity::from_units(1);
    let mut used = Quantities::from([(format!("count/{resource}"), one)]);
    if COUNTED.contains(&resource) {
        used.insert(resource.to_owned(), one);
    }
    match resource {
        "pods" if !matches!(text(object, "/status/phase"), "Succeeded" | "Failed") => {
            used.insert(resource.to_owned(), one);
            used.append(&mut of_pod(object));
        }
        "services" => used.append(&mut of_service(object)),
        CLAIMS => used.append(&mut of_claim(object)),
        "resourceclaims.resource.k8s.io" => used.append(&mut of_devices(object)),
        _ => {}
    }
    used
}

fn of_pod(pod: &Value) -> Quantities {
    let overhead = quantities(pod.pointer("/spec/overhead"));
    let mut all = super::pod::resize::accounting::held_by(pod);
    all.add(&ComputeResources { requests: overhead.clone(), limits: overhead });
    by_quota_names(&all)
}

/// Requests count by their own names, too, except those of devices; of limits only those of CPU, memory and disk.
fn by_quota_names(compute: &ComputeResources) -> Quantities {
    let own = compute.requests.iter().filter(|(name, _)| !name.contains('/'));
    let requests = compute.requests.iter().map(|(name, amount)| (format!("requests.{name}"), *amount));
    let limited = |name: &str| matches!(name, "cpu" | "memory" | "ephemeral-storage");
    let limits = compute.limits.iter().filter(|(name, _)| limited(name));
    let limits = limits.map(|(name, amount)| (format!("limits.{name}"), *amount));
    own.map(|(name, amount)| (name.clone(), *amount)).chain(requests).chain(limits).collect_tree()
}

/// A claim takes what it asks for, or what an expansion has allocated if that is more: in all, and of its class.
fn of_claim(claim: &Value) -> Quantities {
    let sizes = ["/spec/resources/requests/storage", "/status/allocatedResources/storage"];
    let size = sizes.into_iter().filter_map(|size| Quantity::parse(text(claim, size))).max().unwrap_or_default();
    let mut used = Quantities::from([("requests.storage".to_owned(), size)]);
    let classes = ["/metadata/annotations/volume.beta.kubernetes.io~1storage-class", "/spec/storageClassName"];
    if let Some(class) = classes.into_iter().map(|class| text(claim, class)).find(|class| !class.is_empty()) {
        let of_class = [("requests.storage", size), (CLAIMS, Quantity::from_units(1))];
        used.extend(of_class.map(|(name, amount)| (format!("{class}.storageclass.storage.k8s.io/{name}"), amount)));
    }
    used
}

/// Devices by class; of alternatives the most that each class could be asked for.
fn of_devices(claim: &Value) -> Quantities {
    /// Most devices that one claim can be given.
    const ALL: i64 = 32;
    let mut used = Quantities::new();
    for request in list(claim, "/spec/devices/requests") {
        let mut most = BTreeMap::new();
        for one in list(request, "/firstAvailable").iter().chain(request.get("exactly")) {
            let count =
                if text(one, "/allocationMode") == "All" { ALL } else { at(one, "/count").as_i64().unwrap_or(1) };
            most.entry(text(one, "/deviceClassName")).and_modify(|most| *most = count.max(*most)).or_insert(count);
        }
        for (class, count) in most {
            let sum = used.entry(format!("{class}.deviceclass.resource.k8s.io/devices")).or_default();
            *sum = *sum + Quantity::from_units(count);
        }
    }
    used
}

fn of_service(service: &Value) -> Quantities {
    let ports = list(service, "/spec/ports").iter().filter(|port| port.get("nodePort").is_some()).count();
    let balancers = i64::from(text(service, "/spec/type") == "LoadBalancer");
    let ports = i64::try_from(ports).unwrap_or(i64::MAX);
    [("services.nodeports", ports), ("services.loadbalancers", balancers)]
        .map(|(name, count)| (name.to_owned(), Quantity::from_units(count)))
        .into()
}

/// What containers of a new pod do not say though a quota limits it, in the words of Kubernetes.
pub fn unsaid(limited: &BTreeSet<&str>, pod: &Value) -> Option<String> {
    // With pod-level resources, containers need none of their own.
    if shoal_kube::strategy::has_pod_level_resources(pod) {
        return None;
    }
    let required: Vec<&str> = REQUIRED.into_iter().filter(|name| limited.contains(name)).collect();
    let mut missing: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for container in list(pod, "/spec/containers").iter().chain(list(pod, "/spec/initContainers")) {
        let said = by_quota_names(&ComputeResources::of_container(container));
        for name in required.iter().filter(|name| !said.contains_key(**name)) {
            missing.entry(name).or_default().insert(text(container, "/name"));
        }
    }
    let of = |(name, containers): (&str, BTreeSet<&str>)| {
        format!("{name} for: {}", containers.into_iter().collect::<Vec<_>>().join(","))
    };
    let all: Vec<String> = missing.into_iter().map(of).collect();
    (!all.is_empty()).then(|| format!("must specify {}", all.join("; ")))
}
