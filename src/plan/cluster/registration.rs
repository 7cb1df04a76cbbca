//! The Node object of a node, from what is true of it; and what must be written where the API has something else.

pub mod initial;
mod transitions;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use serde_json::{Map, Value, json};

use super::cloud::{CloudProvider, PROVIDED_ADDRESSES, UNINITIALIZED_TAINT};
use super::pressure::Scarcity;
use super::roles::CONTROL;
use shoal_kube::VERSION;
use shoal_kube::object::Object;
use shoal_model::Timestamp;
use shoal_model::{CollectTree as _, Quantity, SharedSort as _};
use transitions::{same_conditions, with_times};

/// Most images that a node reports (kubelet's `nodeStatusMaxImages`).
const MAX_IMAGES: usize = 50;
/// Most names of one image that a node reports (kubelet's limit).
const MAX_IMAGE_NAMES: usize = 5;
/// Seconds for which a lease is held.
const LEASE_SECONDS: i32 = 40;

/// Annotation of a Node: the port that its API listens at.
pub const API_PORT: &str = "shoal.dev/api-port";
/// Annotation of a Node: where other nodes reach it, `address:port`, best first, separated by commas. Gossip tells the same
/// sooner, but there any member may speak of any other; this only the node itself can write.
pub const ADDRESSES: &str = "shoal.dev/addresses";

/// Annotation of a Node: after how many milliseconds of silence it expects to be declared dead, which its fences count from.
pub const DECIDE_AFTER: &str = "shoal.dev/decide-after";

/// What is true of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeFacts {
    /// Its name.
    pub name: String,
    /// Its addresses.
    pub ips: Vec<IpAddr>,
    /// Port of its API; 0 where it serves none.
    pub api_port: u16,
    /// The port of its kubelet pages; 0 if it serves none.
    pub kubelet_port: u16,
    /// Where other nodes reach it, best first.
    pub mesh: Vec<SocketAddr>,
    /// After how much silence it expects to be declared dead; zero where it does not say.
    pub decide_after: Duration,
    /// Ranges of its pods, with a comma between.
    pub pod_cidr: String,
    /// Who initialises it and owns its addresses.
    pub cloud: CloudProvider,
    /// Labels besides those that every node has.
    pub labels: BTreeMap<String, String>,
    /// Whether a new Node of it says that it holds no replica. An operator may take that back.
    pub barred: bool,
    /// The labels and taints of a new Node.
    pub initial: initial::InitialNodeConfig,
    /// `amd64`, ...
    pub architecture: String,
    /// Cores.
    pub cpus: u64,
    /// Bytes of memory.
    pub memory_bytes: u64,
    /// The bytes of its huge page pools, which are part of `memory_bytes`.
    pub huge_pages: crate::pod::huge_pages::HugePages,
    /// Bytes of disk.
    pub disk_bytes: u64,
    /// What is scarce.
    pub scarce: Scarcity,
    /// What pods do not get, for the machine needs it: thousandths of a core.
    pub reserved_cpu_millis: u64,
    /// The same in bytes of memory.
    pub reserved_memory_bytes: u64,
    /// Why no containers can be run, where that is so.
    pub runtime_fault: Option<String>,
    /// Whether its machine shuts down.
    pub shutting_down: bool,
    /// The extended resources whose devices the node assigns.
    pub devices: BTreeMap<String, crate::devices::DeviceCount>,
    /// Most pods.
    pub max_pods: u32,
    /// The swap that pods may use.
    pub swap_bytes: u64,
    /// Of `nodeInfo`.
    pub machine_id: String,
    /// Of `nodeInfo`.
    pub system_uuid: String,
    /// Of `nodeInfo`.
    pub boot_id: String,
    /// Of `nodeInfo`.
    pub kernel_version: String,
    /// Of `nodeInfo`.
    pub os_image: String,
    /// `containerd://1.6.20`, ...
    pub runtime_version: String,
    /// Whether it runs pods with `hostUsers: false`.
    pub user_namespaces: bool,
    /// Whether its runtime obeys `supplementalGroupsPolicy`.
    pub supplemental_groups_policy: bool,
    /// The RuntimeClass handlers of its runtime.
    pub handlers: Vec<crate::pod::handler::HandlerFeatures>,
    /// Images that are here.
    pub images: Vec<NodeImage>,
}

/// An image that is on the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeImage {
    /// Digests and tags.
    pub names: Vec<String>,
    /// Bytes.
    pub size_bytes: u64,
}

/// The whole object, for a node that is not there yet.
pub fn object(facts: &NodeFacts, now: Timestamp) -> Value {
    let mut labels = labels(facts);
    labels.extend(facts.barred.then(|| (CONTROL.to_owned(), json!("false"))));
    let mut node = json!({
        "apiVersion": "v1", "kind": "Node",
        "metadata": { "name": facts.name, "labels": labels, "annotations": annotations(facts) },
        "spec": first_spec(&facts.pod_cidr, facts.cloud),
        "status": with_times(status(facts), None, now),
    });
    facts.initial.apply_to(&mut node);
    if let Some(id) = facts.initial.provider_id() {
        crate::write::set_at(&mut node, &["spec", "providerID"], id);
    }
    node
}

/// What is missing in the known object's labels, annotations and spec; `None` where nothing is.
pub fn metadata_patch(known: &Map<String, Value>, facts: &NodeFacts) -> Option<Value> {
    let at = |path: [&str; 2]| known.get(path[0]).and_then(|part| part.get(path[1]));
    let missing = |wanted: Map<String, Value>, field: &str| -> Map<String, Value> {
        let have = at(["metadata", field]);
        wanted.into_iter().filter(|(key, value)| have.and_then(|have| have.get(key)) != Some(value)).collect_tree()
    };
    let (mut labels, annotations) = (missing(labels(facts), "labels"), missing(annotations(facts), "annotations"));
    // A cloud controller manager sets the zone only once, when it initializes the node.
    let is_set = |key: &str| at(["metadata", "labels"]).is_some_and(|labels| labels.get(key).is_some());
    labels.retain(|key, _| !(facts.cloud.is_external() && facts.labels.contains_key(key) && is_set(key)));
    // The field is immutable once it is set.
    let has_provider_id = at(["spec", "providerID"]).is_some_and(|id| id != "");
    let provider_id = facts.initial.provider_id().filter(|_| !has_provider_id);
    let no_cidr = at(["spec", "podCIDR"]).is_none() && !facts.pod_cidr.is_empty();
    if labels.is_empty() && annotations.is_empty() && !no_cidr && provider_id.is_none() {
        return None;
    }
    let mut patch = json!({ "metadata": { "labels": labels, "annotations": annotations } });
    if let Some(patch) = patch.as_object_mut().filter(|_| no_cidr) {
        patch.insert("spec".into(), pod_ranges(&facts.pod_cidr));
    }
    if let Some(id) = provider_id {
        crate::write::set_at(&mut patch, &["spec", "providerID"], id);
    }
    Some(patch)
}

/// The status to apply; `None` where nothing has changed. Heartbeats alone are no change: they are
/// gossip. Resources that others have declared in the node's capacity are offered to pods as well.
pub fn status_to_apply(known: &Map<String, Value>, facts: &NodeFacts, now: Timestamp) -> Option<Value> {
    let known = known.get("status");
    let field = |name: &str| known.and_then(|known| known.get(name));
    let mut wanted = status(facts);
    // A port that an earlier process reported must not outlive its listener.
    if field("daemonEndpoints").is_some_and(|known| shoal_kube::json::number(known, "/kubeletEndpoint/Port") != 0) {
        wanted.extend([daemon_endpoints(facts)]);
    }
    if facts.cloud.is_external() && field("addresses").is_some() {
        wanted.remove("addresses");
    }
    if let (Some(Value::Object(have)), Some(offered)) = (field("capacity"), wanted.get_mut("allocatable")) {
        let mut all = have.clone();
        all.extend(offered.as_object().cloned().unwrap_or_default());
        *offered = all.into();
    }
    let same = wanted.iter().all(|(name, value)| match name.as_str() {
        "conditions" => same_conditions(value, field(name)),
        "capacity" => holds(field(name), value),
        // An empty list is not stored.
        "images" => field(name).unwrap_or(&json!([])) == value,
        _ => field(name) == Some(value),
    });
    if same {
        return None;
    }
    for whole in ["allocatable", "nodeInfo"] {
        if let (Some(have), Some(wanted)) = (field(whole), wanted.get_mut(whole)) {
            crate::write::forget_others(have, wanted);
        }
    }
    Some(with_times(wanted, known, now))
}

/// Whether all fields of `wanted` are so in `known`, which may have more.
fn holds(known: Option<&Value>, wanted: &Value) -> bool {
    wanted.as_object().into_iter().flatten().all(|(name, value)| known.and_then(|known| known.get(name)) == Some(value))
}

/// The node's lease.
pub fn lease(name: &str, node: &Map<String, Value>, now: Timestamp) -> Value {
    let uid = node.get("metadata").and_then(|meta| meta.get("uid")).cloned().unwrap_or_default();
    json!({
        "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
        "metadata": {
            "name": name, "namespace": "kube-node-lease",
            "ownerReferences": [{ "apiVersion": "v1", "kind": "Node", "name": name, "uid": uid }],
        },
        "spec": {
            "holderIdentity": name, "leaseDurationSeconds": LEASE_SECONDS, "renewTime": now.rfc3339_micro(),
        },
    })
}

fn labels(facts: &NodeFacts) -> Map<String, Value> {
    let arch = facts.architecture.as_str();
    let own = facts.labels.iter().map(|(key, value)| (key.clone(), json!(value)));
    let fixed = [
        ("beta.kubernetes.io/arch", arch),
        ("beta.kubernetes.io/os", "linux"),
        ("kubernetes.io/arch", arch),
        ("kubernetes.io/hostname", &facts.name),
        ("kubernetes.io/os", "linux"),
    ];
    own.chain(fixed.map(|(key, value)| (key.to_owned(), json!(value)))).collect_tree()
}

fn annotations(facts: &NodeFacts) -> Map<String, Value> {
    let port = (facts.api_port != 0).then(|| (API_PORT.to_owned(), json!(facts.api_port.to_string())));
    let mesh: Vec<String> = facts.mesh.iter().map(ToString::to_string).collect();
    let mesh = (!mesh.is_empty()).then(|| (ADDRESSES.to_owned(), json!(mesh.join(","))));
    let patience = (!facts.decide_after.is_zero())
        .then(|| (DECIDE_AFTER.to_owned(), json!(facts.decide_after.as_millis().to_string())));
    let ips: Vec<String> = facts.ips.iter().map(ToString::to_string).collect();
    let provided = facts.cloud.is_external().then(|| (PROVIDED_ADDRESSES.to_owned(), json!(ips.join(","))));
    port.into_iter().chain(mesh).chain(patience).chain(provided).collect_tree()
}

/// Where other nodes reach a node, as its object says.
pub fn addresses(node: &Object) -> Vec<SocketAddr> {
    let told = node.meta.annotations.as_ref().and_then(|all| all.get(ADDRESSES));
    told.into_iter().flat_map(|told| told.split(',')).filter_map(|address| address.parse().ok()).collect()
}

/// The `InternalIP` addresses of a node.
pub fn internal_addresses(node: &Object) -> Vec<IpAddr> {
    let Ok(node) = node.view::<Node>() else { return Vec::new() };
    let all = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    all.filter(|one| one.type_ == "InternalIP").filter_map(|one| one.address.parse().ok()).collect()
}

/// The spec that a Node is created with.
pub(super) fn first_spec(pod_cidr: &str, cloud: CloudProvider) -> Value {
    let mut spec = pod_ranges(pod_cidr);
    if cloud.is_external() {
        let taint = json!({ "key": UNINITIALIZED_TAINT, "value": "true", "effect": "NoSchedule" });
        crate::write::set(&mut spec, "taints", json!([taint]));
    }
    spec
}

fn pod_ranges(pod_cidr: &str) -> Value {
    let all: Vec<&str> = pod_cidr.split_terminator(',').collect();
    all.first().map_or_else(|| json!({}), |first| json!({ "podCIDR": first, "podCIDRs": all }))
}

fn status(facts: &NodeFacts) -> Map<String, Value> {
    let mut capacity = json!({
        "cpu": facts.cpus.to_string(),
        "ephemeral-storage": kibibytes(facts.disk_bytes),
        "memory": kibibytes(facts.memory_bytes),
        "pods": facts.max_pods.to_string(),
    });
    for (page_bytes, bytes) in &facts.huge_pages {
        shoal_kube::json::set(&mut capacity, &format!("hugepages-{}", kibibytes(*page_bytes)), kibibytes(*bytes));
    }
    let mut seen = std::collections::BTreeSet::new();
    let addresses = facts
        .ips
        .iter()
        .filter(|ip| seen.insert(**ip))
        .map(|ip| json!({ "type": "InternalIP", "address": ip.to_string() }));
    let addresses: Vec<Value> = addresses.chain([json!({ "type": "Hostname", "address": facts.name })]).collect();
    let body = json!({
        "addresses": addresses,
        "capacity": capacity,
        "allocatable": allocatable(facts, &capacity),
        "conditions": conditions(facts),
        "declaredFeatures": [
            crate::pod::resize::POD_LEVEL_FEATURE, crate::pod::resize::NODE_FEATURE, crate::pod::restart_rules::NODE_FEATURE,
        ],
        "features": { "supplementalGroupsPolicy": facts.supplemental_groups_policy },
        "images": images(facts),
        "nodeInfo": {
            "architecture": facts.architecture, "bootID": facts.boot_id,
            "containerRuntimeVersion": facts.runtime_version, "kernelVersion": facts.kernel_version,
            "kubeProxyVersion": "", "kubeletVersion": VERSION, "machineID": facts.machine_id,
            "operatingSystem": "linux", "osImage": facts.os_image, "systemUUID": facts.system_uuid,
        },
        "runtimeHandlers": crate::pod::handler::status(&facts.handlers, facts.user_namespaces),
    });
    let mut status = body.as_object().cloned().unwrap_or_default();
    if let Some(info) = status.get_mut("nodeInfo").filter(|_| facts.swap_bytes > 0) {
        crate::write::set_at(info, &["swap", "capacity"], facts.swap_bytes);
    }
    status.extend((facts.kubelet_port != 0).then(|| daemon_endpoints(facts)));
    crate::devices::declare(&mut status, &facts.devices);
    status
}

fn daemon_endpoints(facts: &NodeFacts) -> (String, Value) {
    ("daemonEndpoints".to_owned(), json!({ "kubeletEndpoint": { "Port": facts.kubelet_port } }))
}

/// What pods can have.
fn allocatable(facts: &NodeFacts, capacity: &Value) -> Value {
    let mut offered = capacity.clone();
    let cpu = format!("{}m", (facts.cpus * 1000).saturating_sub(facts.reserved_cpu_millis));
    if let Some(offered) = offered.as_object_mut() {
        offered.insert("cpu".into(), json!(Quantity::canonical(&cpu).unwrap_or(cpu)));
        let memory = facts.memory_bytes.saturating_sub(facts.reserved_memory_bytes);
        let memory = memory.saturating_sub(facts.huge_pages.values().sum());
        offered.insert("memory".into(), json!(kibibytes(memory)));
    }
    offered
}

/// Bytes in the form that the API keeps: anything else would look like a change for ever.
fn kibibytes(bytes: u64) -> String {
    let text = format!("{}Ki", bytes / 1024);
    Quantity::canonical(&text).unwrap_or(text)
}

fn conditions(facts: &NodeFacts) -> Value {
    let one = |kind: &str, status: &str, reason: &str, message: &str| json!({ "type": kind, "status": status, "reason": reason, "message": message });
    let scarce = |kind: &str, holds: bool, [has, has_not]: [(&str, &str); 2]| {
        let (status, (reason, message)) = if holds { ("True", has) } else { ("False", has_not) };
        one(kind, status, reason, message)
    };
    let memory = [
        ("KubeletHasInsufficientMemory", "kubelet has insufficient memory available"),
        ("KubeletHasSufficientMemory", "kubelet has sufficient memory available"),
    ];
    let cause = facts.scarce.disk_cause.as_ref().map_or_default(|cause| format!(": {cause}"));
    let disk_message = format!("kubelet has disk pressure{cause}");
    let disk = [
        ("KubeletHasDiskPressure", disk_message.as_str()),
        ("KubeletHasNoDiskPressure", "kubelet has no disk pressure"),
    ];
    let processes = [
        ("KubeletHasInsufficientPID", "kubelet has insufficient PID available"),
        ("KubeletHasSufficientPID", "kubelet has sufficient PID available"),
    ];
    let ready = match &facts.runtime_fault {
        _ if facts.shutting_down => one("Ready", "False", "KubeletNotReady", "node is shutting down"),
        Some(fault) => one("Ready", "False", "KubeletNotReady", &format!("container runtime is down: {fault}")),
        None => one("Ready", "True", "KubeletReady", "kubelet is posting ready status"),
    };
    json!([
        scarce("MemoryPressure", facts.scarce.memory, memory),
        scarce("DiskPressure", facts.scarce.disk, disk),
        scarce("PIDPressure", facts.scarce.processes, processes),
        ready,
    ])
}

/// The biggest images, so that the list is bounded and stable.
fn images(facts: &NodeFacts) -> Value {
    let mut images: Vec<&NodeImage> = facts.images.iter().collect();
    images.shared_sort_by(|a, b| b.size_bytes.cmp(&a.size_bytes).then_with(|| a.names.cmp(&b.names)));
    images
        .into_iter()
        .take(MAX_IMAGES)
        .map(|image| {
            let names: Vec<&String> = image.names.iter().take(MAX_IMAGE_NAMES).collect();
            // An image whose tag has moved has no name. An empty list is not stored, so it would always look like a change.
            if names.is_empty() {
                return json!({ "sizeBytes": image.size_bytes });
            }
            json!({ "names": names, "sizeBytes": image.size_bytes })
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a client patched into the node's status, and what the node makes of it.
    fn settled(patches: &[Value]) -> Value {
        let facts =
            NodeFacts { name: "n".into(), cpus: 4, memory_bytes: 1 << 30, max_pods: 110, ..NodeFacts::default() };
        let mut node = object(&facts, Timestamp(0));
        for patch in patches {
            json_patch::merge(&mut node, &json!({ "status": patch }));
            if let Some(status) = status_to_apply(node.as_object().unwrap(), &facts, Timestamp(0)) {
                shoal_kube::managed::merge_own(&mut node["status"], &status);
            }
            let again = status_to_apply(node.as_object().unwrap(), &facts, Timestamp(9_000_000));
            assert_eq!(again, None, "a node that has written its status comes to rest");
        }
        node["status"].take()
    }

    #[test]
    fn a_resource_that_an_administrator_declares_is_offered_until_it_is_taken_away() {
        let plain = settled(&[]);
        let declared = settled(&[json!({ "capacity": { "example.com/dongle": "2" } })]);
        assert_eq!(declared["allocatable"]["example.com/dongle"], "2");
        assert_eq!(declared["allocatable"]["cpu"], "4");
        let removed = json!({ "capacity": { "example.com/dongle": null } });
        assert_eq!(settled(&[json!({ "capacity": { "example.com/dongle": "2" } }), removed]), plain);
    }

    #[test]
    fn what_a_node_says_of_itself_is_said_again_where_a_client_changed_it() {
        let plain = settled(&[]);
        for patch in [
            json!({ "capacity": { "cpu": "400" } }),
            json!({ "allocatable": { "cpu": "400", "example.com/dongle": "2" } }),
            json!({ "allocatable": null }),
            json!({ "nodeInfo": { "kubeletVersion": "v9", "swap": { "capacity": 1 } } }),
            json!({ "addresses": [{ "type": "ExternalIP", "address": "192.0.2.1" }] }),
        ] {
            assert_eq!(settled(&[patch.clone()]), plain, "{patch}");
        }
    }

    #[test]
    fn provider_id_and_zone_of_a_cloud_are_kept() {
        let zone = "topology.kubernetes.io/zone";
        let labels = BTreeMap::from([(zone.to_owned(), "own".to_owned())]);
        let mut facts = NodeFacts { labels, cloud: CloudProvider::External, ..NodeFacts::default() };
        let mut node = object(&facts, Timestamp(0));
        assert!(facts.initial.set_provider_id("x://a b").is_err());
        facts.initial.set_provider_id("x://own").unwrap();
        assert_eq!(object(&facts, Timestamp(0))["spec"]["providerID"], "x://own");
        assert_eq!(metadata_patch(node.as_object().unwrap(), &facts).unwrap()["spec"]["providerID"], "x://own");
        node["spec"]["providerID"] = json!("x://cloud");
        node["metadata"]["labels"][zone] = json!("cloud");
        assert_eq!(metadata_patch(node.as_object().unwrap(), &facts), None);
        facts.cloud = CloudProvider::BuiltIn;
        assert_eq!(metadata_patch(node.as_object().unwrap(), &facts).unwrap()["metadata"]["labels"][zone], "own");
    }

    #[test]
    fn kubelet_port_follows_the_listener() {
        let mut node = object(&NodeFacts::default(), Timestamp(0));
        for kubelet_port in [10_250, 10_251, 0] {
            let facts = NodeFacts { kubelet_port, ..NodeFacts::default() };
            let status = status_to_apply(node.as_object().unwrap(), &facts, Timestamp(0)).unwrap();
            shoal_kube::managed::merge_own(&mut node["status"], &status);
            assert_eq!(node["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"], kubelet_port);
            assert_eq!(status_to_apply(node.as_object().unwrap(), &facts, Timestamp(0)), None);
        }
    }

    #[test]
    fn node_status_is_unchanged_without_the_empty_lists_that_the_api_drops() {
        let nameless = NodeImage { names: Vec::new(), size_bytes: 7 };
        for (images, stored) in [(vec![nameless], Some(json!([{ "sizeBytes": 7 }]))), (Vec::new(), None)] {
            let facts = NodeFacts { images, ..NodeFacts::default() };
            let mut node = object(&facts, Timestamp(0));
            let status = node["status"].as_object_mut().unwrap();
            status.remove("images");
            status.extend(stored.map(|images| ("images".to_owned(), images)));
            assert_eq!(status_to_apply(node.as_object().unwrap(), &facts, Timestamp(0)), None);
        }
    }

    #[test]
    fn pods_get_what_is_left_and_conditions_say_what_is_wrong() {
        let facts = NodeFacts {
            cpus: 4,
            memory_bytes: 1 << 30,
            reserved_cpu_millis: 250,
            reserved_memory_bytes: 1 << 28,
            scarce: Scarcity { memory: true, ..Scarcity::default() },
            runtime_fault: Some("no answer".into()),
            ..NodeFacts::default()
        };
        let status = object(&facts, Timestamp(0))["status"].take();
        assert_eq!(
            (&status["allocatable"]["cpu"], &status["allocatable"]["memory"]),
            (&json!("3750m"), &json!("768Mi"))
        );
        assert_eq!((&status["capacity"]["cpu"], &status["capacity"]["memory"]), (&json!("4"), &json!("1Gi")));
        let said: Vec<_> = status["conditions"].as_array().unwrap().iter().map(|one| one["status"].as_str()).collect();
        assert_eq!(said, ["True", "False", "False", "False"].map(Some));
        assert_eq!(status["conditions"][3]["message"], "container runtime is down: no answer");
    }
}
