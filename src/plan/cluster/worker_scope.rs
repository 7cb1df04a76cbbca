//! What a worker gets to see. Some objects are *shared* by all workers, most of them cut down to what the network needs. Its
//! *own* ones it gets whole: those that say that they are on it, and whatever these name, and so on.

pub mod gateway;

use k8s_openapi::api::core::v1::{PersistentVolumeSpec, Pod};
use serde_json::{Value, json};

use self::gateway::Reference;
use super::encryption::RECORD;
use super::registration::ADDRESSES;
use crate::net::ingress::{NODE_LABEL, nodes, referenced_secrets};
use crate::references::{References, is_created_by_node};
use crate::storage::moves::ActiveMove;
use crate::storage::{claim_name, local, nfs, volume_snapshot};
use shoal_kube::Typed as _;
use shoal_kube::json::{at, is_true, list, text};
use shoal_kube::object::managed_span;
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, ResourceId};

/// Where Ingresses are: on every node for which [`serves_ingress`]. No node has this name.
pub const INGRESS_NODES: &str = "*";
/// Shared as they are.
const WHOLE: [ResourceId; 7] = [
    id::CLUSTER_TRUST_BUNDLES,
    id::SERVICES,
    id::ENDPOINT_SLICES,
    id::NETWORK_POLICIES,
    id::INGRESS_CLASSES,
    id::RUNTIME_CLASSES,
    id::CSI_DRIVERS,
];
/// How the ConfigMaps of `kube-system` begin that say whom nodes believe.
const TRUST: [&str; 2] = ["shoal-authorities", "shoal-revoked"];
/// The ConfigMap of `kube-system` with the responses to pending ACME challenges.
const ACME_CHALLENGES: &str = "shoal-acme-challenges";

/// Which workers see a version of an object without another object naming it.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Audience {
    /// What all of them see. Empty where it is not even JSON: it may be a pod that one of them runs, and must not end.
    pub shared: Option<Vec<u8>>,
    /// The one that sees all of it.
    pub node: Option<String>,
    /// A second worker that sees all of it: the other node of a volume that moves.
    pub peer: Option<String>,
}

/// The audience of `stored`. It is read as loose JSON, so that an object that this release cannot decode still reaches its node.
pub fn audience(key: &ObjectKey, stored: &[u8]) -> Audience {
    let is_trust = key.is(id::CONFIG_MAPS)
        && &*key.namespace == "kube-system"
        && TRUST.iter().any(|name| key.name.starts_with(name));
    let is_shared_config_map = is_trust
        || super::settings::is_config_map(key)
        || super::restore::is_mark(key)
        || crate::net::names::is_config_map(key);
    if is_shared_config_map || WHOLE.iter().any(|resource| key.is(*resource)) {
        // The settings name the default certificate of the proxy.
        let node = super::settings::is_config_map(key).then(|| INGRESS_NODES.to_owned());
        return Audience { shared: Some(managed_span::strip(stored).into_owned()), node, peer: None };
    }
    let bound = |object: &Value| Some(text(object, "/spec/nodeName").to_owned()).filter(|node| !node.is_empty());
    let (shared, node) = match key {
        _ if key.is(id::PODS) => match read(stored) {
            Value::Null => return Audience { shared: Some(Vec::new()), ..Audience::default() },
            pod => (peer_pod(key, &pod), bound(&pod)),
        },
        _ if key.is(id::NODES) => (Some(peer_node(key, &read(stored))), None),
        _ if key.is(id::NAMESPACES) => (Some(labelled("Namespace", key, &read(stored), json!({}))), None),
        _ if key.is(id::VOLUME_ATTACHMENTS) || key.is(id::RESOURCE_SLICES) => (None, bound(&read(stored))),
        _ if key.is(id::POD_CERTIFICATE_REQUESTS) => (None, bound(&read(stored))),
        _ if key.is(volume_snapshot::SNAPSHOT_CONTENTS) => (None, volume_snapshot::node_of(&read(stored))),
        _ if is_for_proxy(key) => (None, Some(INGRESS_NODES.to_owned())),
        _ if key.is(id::PERSISTENT_VOLUMES) => {
            let volume = read(stored);
            let spec = PersistentVolumeSpec::from_value(at(&volume, "/spec")).ok();
            let home = spec.as_ref().and_then(local::home);
            let peer = ActiveMove::of_json(&volume).map(|active| active.other_node(home));
            let node = home.or(nfs::assigned_node(&volume)).map(str::to_owned);
            return Audience { shared: None, node, peer };
        }
        _ => (None, None),
    };
    Audience { shared: shared.map(|object| object.to_string().into_bytes()), node, peer: None }
}

fn is_for_proxy(key: &ObjectKey) -> bool {
    let is_acme = key.is(id::CONFIG_MAPS) && &*key.namespace == "kube-system" && &*key.name == ACME_CHALLENGES;
    is_acme || key.is(id::INGRESSES) || gateway::RESOURCES.iter().any(|resource| key.is(*resource))
}

/// The Secrets and ConfigMaps that an object of Gateway API refers to. A node gets those that [`gateway::Grants`] permit.
pub fn requested(key: &ObjectKey, stored: &[u8]) -> Vec<Reference> {
    let kinds = [gateway::GATEWAYS, gateway::LISTENER_SETS, gateway::BACKEND_TLS_POLICIES];
    if kinds.iter().any(|kind| key.is(*kind)) { gateway::materials(key, &read(stored)) } else { Vec::new() }
}

/// The references that an object permits, if it is a `ReferenceGrant`.
pub fn granted(key: &ObjectKey, stored: &[u8]) -> Vec<Reference> {
    if key.is(gateway::REFERENCE_GRANTS) { gateway::granted(&key.namespace, &read(stored)) } else { Vec::new() }
}

/// The objects that have a node's name.
pub fn namesakes(node: &str) -> [ObjectKey; 3] {
    [(id::NODES, ""), (id::CSI_NODES, ""), (id::LEASES, "kube-node-lease")]
        .map(|(resource, namespace)| ObjectKey::new(resource, namespace, node))
}

/// Whether a stored Node is labelled or recorded to serve Ingresses.
pub fn serves_ingress(node: &[u8]) -> bool {
    let node = read(node);
    let label = |name: &'static str| at(&node, "/metadata/labels").get(name).and_then(Value::as_str);
    label(NODE_LABEL) == Some("true") || nodes::has_record(label)
}

/// What a node needs with one of its own objects.
pub fn named(key: &ObjectKey, stored: &[u8]) -> Vec<ObjectKey> {
    let elsewhere = |resource, to: &Value| ObjectKey::new(resource, text(to, "/namespace"), text(to, "/name"));
    let mut keys = match key {
        _ if key.is(id::PODS) => named_by_pod(key, stored),
        _ if key.is(id::PERSISTENT_VOLUME_CLAIMS) => {
            // Its author can name any volume; that it is bound, only the cluster says.
            let bound = Some(read(stored)).filter(|claim| text(claim, "/status/phase") == "Bound");
            bound
                .iter()
                .map(|claim| ObjectKey::new(id::PERSISTENT_VOLUMES, "", text(claim, "/spec/volumeName")))
                .collect()
        }
        _ if key.is(id::PERSISTENT_VOLUMES) => {
            let volume = read(stored);
            let secret = |step| elsewhere(id::SECRETS, at(&volume, &format!("/spec/csi/node{step}SecretRef")));
            let claim = elsewhere(id::PERSISTENT_VOLUME_CLAIMS, at(&volume, "/spec/claimRef"));
            vec![secret("Stage"), secret("Publish"), secret("Expand"), claim]
        }
        _ if key.is(id::INGRESSES) => referenced_secrets(key, &read(stored)),
        _ if super::settings::is_config_map(key) => {
            let settings = read(stored);
            let secret = text(&settings, "/data/ingress.default_certificate").trim().split_once('/');
            secret.iter().map(|(namespace, name)| ObjectKey::new(id::SECRETS, namespace, name)).collect()
        }
        _ => Vec::new(),
    };
    keys.retain(|key| !key.name.is_empty());
    keys
}

fn named_by_pod(key: &ObjectKey, stored: &[u8]) -> Vec<ObjectKey> {
    let pod = Pod::from_json(&managed_span::strip(stored)).ok();
    let pod = pod
        .filter(|pod| !is_created_by_node(pod.metadata.annotations.as_ref(), pod.metadata.owner_references.as_deref()));
    let sources = pod.iter().flat_map(crate::dra::claims::sources);
    let resource_claims = sources.filter_map(|source| source.name().map(str::to_owned)).collect_tree();
    let spec = pod.and_then(|pod| pod.spec).unwrap_or_default();
    let References { secrets, config_maps, service_accounts, .. } = References::of(&spec);
    let claims = spec.volumes.iter().flatten().filter_map(|volume| claim_name(&key.name, volume)).collect_tree();
    let all = [
        (id::SECRETS, secrets),
        (id::CONFIG_MAPS, config_maps),
        (id::SERVICE_ACCOUNTS, service_accounts),
        (id::PERSISTENT_VOLUME_CLAIMS, claims),
        (id::RESOURCE_CLAIMS, resource_claims),
    ];
    all.iter().flat_map(|(of, names)| names.iter().map(|name| ObjectKey::new(*of, &key.namespace, name))).collect()
}

fn read(stored: &[u8]) -> Value {
    serde_json::from_slice(&managed_span::strip(stored)).unwrap_or_default()
}

/// `rest`, with the kind, names and labels of `object`, and of its annotations where it is reached.
fn labelled(kind: &str, key: &ObjectKey, object: &Value, mut rest: Value) -> Value {
    let mut metadata = only(at(object, "/metadata"), &["namespace", "uid", "labels"]);
    crate::write::set(&mut metadata, "name", json!(key.name));
    if key.is(id::NODES) {
        crate::write::set(
            &mut metadata,
            "annotations",
            only(at(object, "/metadata/annotations"), &[ADDRESSES, RECORD]),
        );
    }
    for (field, value) in [("apiVersion", json!("v1")), ("kind", json!(kind)), ("metadata", metadata)] {
        crate::write::set(&mut rest, field, value);
    }
    rest
}

fn only(object: &Value, fields: &[&str]) -> Value {
    fields.iter().filter_map(|field| Some((*field, object.get(field)?.clone()))).collect()
}

/// What network policies ask of a pod: node, labels, addresses and named ports. `None` where it has no address of its own.
fn peer_pod(key: &ObjectKey, pod: &Value) -> Option<Value> {
    let status = only(at(pod, "/status"), &["podIP", "podIPs"]);
    let ended = matches!(text(pod, "/status/phase"), "Succeeded" | "Failed");
    if ended || status == json!({}) || is_true(pod, "/spec/hostNetwork") {
        return None;
    }
    let containers = list(pod, "/spec/containers").iter().chain(list(pod, "/spec/initContainers"));
    let ports = containers.flat_map(|one| list(one, "/ports")).filter(|port| port.get("name").is_some());
    let spec = json!({ "nodeName": at(pod, "/spec/nodeName"), "containers": [{ "name": "", "ports": ports.collect::<Vec<_>>() }] });
    Some(labelled("Pod", key, pod, json!({ "spec": spec, "status": status })))
}

/// Where a node and its pods are, and whether it lives.
fn peer_node(key: &ObjectKey, node: &Value) -> Value {
    // The reason distinguishes a node within its restart grace, whose pods keep their traffic, from a dead one.
    let ready = list(node, "/status/conditions").iter().filter(|one| text(one, "/type") == "Ready");
    let conditions: Vec<Value> = ready.map(|one| only(one, &["type", "status", "reason"])).collect();
    let status = json!({ "addresses": list(node, "/status/addresses"), "conditions": conditions });
    let spec = only(at(node, "/spec"), &["podCIDR", "podCIDRs", "taints"]);
    labelled("Node", key, node, json!({ "spec": spec, "status": status }))
}
