//! What a node may write: its own Node, Lease and pods' status. The rules are those of Kubernetes' admission plugin of that
//! name, checked against the version that the write replaces, so that nobody can step in between.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use async_trait::async_trait;
use serde_json::Value;

use super::guard::{CommitGuard, PendingCommit};
use super::lookup::each_readable;
use super::plugin::{Admission, Reinvocation};
use super::request::{AdmissionRequest, Operation};
use crate::authz::node::NODE_LEASES;
use crate::errors::parse;
use shoal_kube::Typed;
use shoal_kube::json::{at, list, number, text};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::{CollectTree as _, IpRanges, ObjectKey, ResourceId};
use shoal_plan::cluster::registration::initial::is_self_assignable;
use shoal_plan::cluster::roles::CONTROL;
use shoal_plan::net::services::balancer::{CONDITION, reason};
use shoal_plan::pod::static_pod::standalone::needed_resource;
use shoal_plan::storage::{local, nfs, volume_snapshot};
use shoal_procedure::undo::resources::RECOVERY_REPORT;
use shoal_store::Op;

/// Annotation of a pod that only shows what a node runs by itself.
const MIRROR: &str = "/metadata/annotations/kubernetes.io~1config.mirror";
/// Annotation of a Node: where its mesh is dialled.
const MESH: &str = "/metadata/annotations/shoal.dev~1addresses";
/// What the cluster's authority notes of a node; its role follows from it.
const REGISTERED: &[&str] = &[
    "/metadata/annotations/shoal.dev~1joined",
    "/metadata/annotations/shoal.dev~1joined-zone",
    "/metadata/annotations/shoal.dev~1key",
    "/metadata/annotations/shoal.dev~1protected-voter",
    "/metadata/annotations/shoal.dev~1replica",
    "/metadata/annotations/shoal.dev~1role-label",
];
/// What a node may not change with a pod's status. The claims that a status names decide which ones the node can read.
const BESIDE_POD_STATUS: &[&str] = &[
    MIRROR,
    "/metadata/labels",
    "/metadata/finalizers",
    "/status/resourceClaimStatuses",
    "/status/extendedResourceClaimStatus",
    "/status/nodeAllocatableResourceClaimStatuses",
];
/// The fields that a node may not change with the status of a VolumeSnapshotContent.
const BESIDE_SNAPSHOT_STATUS: &[&str] =
    &["/metadata/annotations", "/metadata/finalizers", "/metadata/labels", "/metadata/ownerReferences"];
/// What a node leaves alone of a claim whose volume it grows.
const BESIDE_EXPANSION: &[&str] = &[
    "/metadata/annotations",
    "/metadata/finalizers",
    "/metadata/generateName",
    "/metadata/labels",
    "/metadata/ownerReferences",
    "/status/accessModes",
    "/status/currentVolumeAttributesClassName",
    "/status/modifyVolumeStatus",
    "/status/phase",
];

/// Keeps nodes to what is theirs.
pub struct NodeRestriction;

#[async_trait]
impl Admission for NodeRestriction {
    fn name(&self) -> &'static str {
        "NodeRestriction"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        request.identity.node_name().is_some() && request.operation != Operation::Connect && !request.is_review()
    }

    /// As in Kubernetes, this runs first in the mutation phase, so it sees only the node's own changes.
    async fn mutate(
        &self,
        request: &AdmissionRequest<'_>,
        object: &mut Value,
        _: &mut Reinvocation,
    ) -> Result<(), Status> {
        let Some(node) = request.identity.node_name() else { return Ok(()) };
        check(node, request, object).map_err(|reason| request.forbidden(object, &reason))
    }
}

/// An Eviction names a pod, which can be replaced before it is written. The guard checks the version that is written.
impl CommitGuard for NodeRestriction {
    fn matches(&self, commit: &PendingCommit<'_>) -> bool {
        commit.resource.id == id::PODS && commit.identity.node_name().is_some()
    }

    fn check(&self, commit: &PendingCommit<'_>, pod: &Value) -> Result<Vec<Op>, Status> {
        let node = commit.identity.node_name().unwrap_or_default();
        own_pod(node, commit.old.unwrap_or(pod)).map_err(|reason| commit.forbidden(&reason))?;
        Ok(Vec::new())
    }
}

/// Checks a request of `node`. Ignores the parts that the strategy resets, such as the spec in a status update.
fn check(node: &str, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), String> {
    match (request.resource.id, request.subresource, request.operation, request.old) {
        (id::PODS, None, Operation::Create, _) => {
            own_pod(node, object).and_then(|()| mirror_pod(node, request, object))
        }
        (id::PODS, None, Operation::Delete, Some(old)) => own_pod(node, old),
        (id::PODS, Some("status"), Operation::Update, Some(old)) => {
            own_pod(node, old)?;
            unchanged(old, object, BESIDE_POD_STATUS)
        }
        (id::PODS, Some("eviction"), Operation::Create, _) => {
            // If the pod does not exist, the eviction fails with 404.
            let record = request.store.get(&ObjectKey::new(id::PODS, request.namespace, request.name));
            record.map_or(Ok(()), |record| own_pod(node, &parse(&record.value).unwrap_or_default()))
        }
        (id::NODES, None | Some("status"), Operation::Create | Operation::Update, _) => own_node(node, request, object),
        (id::PERSISTENT_VOLUMES, None, Operation::Update, Some(old)) => own_volume(node, old, object),
        (id::PERSISTENT_VOLUME_CLAIMS, Some("status"), Operation::Update, Some(old)) => {
            unchanged(old, object, BESIDE_EXPANSION)
        }
        (volume_snapshot::SNAPSHOT_CONTENTS, Some("status"), Operation::Update, Some(old)) => {
            let is_own = volume_snapshot::node_of(old).as_deref() == Some(node);
            demand(is_own, || "the snapshot is not on this node".into())?;
            unchanged(old, object, BESIDE_SNAPSHOT_STATUS)
        }
        (id::LEASES, None, _, _) => {
            let own = request.namespace == NODE_LEASES;
            itself(node, request.name)
                .and_then(|()| demand(own, || "a node's Lease must be in the namespace kube-node-lease".into()))
        }
        (id::RESOURCE_SLICES, None, _, old) => demand(text(old.unwrap_or(object), "/spec/nodeName") == node, || {
            format!("node {node:?} may only modify ResourceSlices whose spec.nodeName is its own name")
        }),
        (id::CSI_NODES, None, Operation::Create | Operation::Update, _) => itself(node, request.name),
        (id::POD_CERTIFICATE_REQUESTS, None, Operation::Create, _) => {
            super::node_certificates::check_request(node, request, object)
        }
        // The token issuer checks that a node's token is bound to one of its pods.
        (id::SERVICE_ACCOUNTS, Some("token"), Operation::Create, _)
        | (id::EVENTS | id::EVENTS_V1, None, Operation::Create | Operation::Update, _) => Ok(()),
        _ => Err(format!("node {node:?} is not allowed to modify this resource")),
    }
}

fn own_pod(node: &str, pod: &Value) -> Result<(), String> {
    demand(text(pod, "/spec/nodeName") == node, || format!("node {node:?} may only modify pods that are bound to it"))
}

/// A node reports the state of a local volume that is on it, and its own part in a move.
fn own_volume(node: &str, old: &Value, new: &Value) -> Result<(), String> {
    let spec = old.get("spec").and_then(|spec| Typed::from_value(spec).ok());
    let reporter = spec.as_ref().and_then(local::home).or(nfs::assigned_node(old));
    let state = (reporter == Some(node)).then_some([local::STATE, RECOVERY_REPORT]);
    let own: Vec<&str> = state.into_iter().flatten().chain(super::volume_move::report_of(node, old)).collect();
    demand(!own.is_empty(), || "the volume is not on this node".into())?;
    unchanged(old, new, &["/metadata/labels", "/metadata/ownerReferences", "/metadata/finalizers", "/spec"])?;
    let [before, after] = [old, new].map(|volume| {
        let all = volume.pointer("/metadata/annotations").and_then(Value::as_object);
        all.into_iter().flatten().filter(|(name, _)| !own.contains(&name.as_str()))
    });
    demand(before.eq(after), || format!("a node may only change the annotation {}", own.join(" or ")))
}

fn own_node(node: &str, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), String> {
    itself(node, request.name)?;
    let is_status = request.subresource.is_some();
    if let Some(old) = request.old {
        let protected = if is_status { "/status/volumesAttached" } else { "/spec/taints" };
        unchanged(old, object, &["/metadata/ownerReferences", "/metadata/finalizers", protected])?;
    }
    unchanged(request.old.unwrap_or(&Value::Null), object, REGISTERED)?;
    labels(request.old, object)?;
    if !is_status {
        if !at(object, "/spec/configSource").is_null() {
            unchanged(request.old.unwrap_or(&Value::Null), object, &["/spec/configSource"])?;
        }
        pod_range(request, object)?;
    }
    mesh_ports(request, object)?;
    check_pool_addresses(request, object)
}

fn demand(holds: bool, why: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(why()) }
}

fn itself(node: &str, name: &str) -> Result<(), String> {
    demand(name == node, || format!("node {node:?} is not allowed to modify objects of node {name:?}"))
}

fn unchanged(old: &Value, new: &Value, parts: &[&str]) -> Result<(), String> {
    let changed = parts.iter().find(|part| there(old.pointer(part)) != there(new.pointer(part)));
    changed.map_or(Ok(()), |part| {
        Err(format!("a node may not change {}", part.trim_start_matches('/').replace('/', ".").replace("~1", "/")))
    })
}

/// An empty list is none.
fn there(part: Option<&Value>) -> Option<&Value> {
    part.filter(|part| !part.is_null() && part.as_array().is_none_or(|all| !all.is_empty()))
}

/// A node shows what it runs by itself, and nothing that would be run, or give it access to other objects.
fn mirror_pod(node: &str, request: &AdmissionRequest<'_>, pod: &Value) -> Result<(), String> {
    demand(pod.pointer(MIRROR).is_some(), || format!("node {node:?} may only create mirror pods"))?;
    let owners = pod.pointer("/metadata/ownerReferences").and_then(Value::as_array);
    let itself = request.store.get(&ObjectKey::new(id::NODES, "", node));
    let uid = itself.and_then(|record| serde_json::from_slice::<Value>(&record.value).ok());
    let uid = uid.as_ref().map(|object| text(object, "/metadata/uid")).unwrap_or_default();
    let owned = matches!(owners.map(Vec::as_slice), Some([owner])
        if text(owner, "/apiVersion") == "v1" && text(owner, "/kind") == "Node" && text(owner, "/name") == node
            && text(owner, "/uid") == uid && owner.get("controller") == Some(&Value::Bool(true))
            && owner.get("blockOwnerDeletion") != Some(&Value::Bool(true)));
    demand(owned, || "a mirror pod must have its Node as its only owner".into())?;
    match needed_resource(at(pod, "/spec")).map_err(|error| error.to_string())? {
        Some(resource) => Err(format!("node {node:?} can not create pods that reference {resource}")),
        None => Ok(()),
    }
}

/// Labels decide which pods come to a node: it sets those that say what it is, and none of the others that Kubernetes has.
/// Those of `shoal.dev` decide what it is sent; a new Node may only bar itself from replicas.
fn labels(old: Option<&Value>, new: &Value) -> Result<(), String> {
    let of =
        |object: Option<&Value>| object.and_then(|object| object.pointer("/metadata/labels")?.as_object().cloned());
    let mut new = of(Some(new)).unwrap_or_default();
    new.retain(|key, value| old.is_some() || key != CONTROL || value != "false");
    let old = of(old).unwrap_or_default();
    let changed = old.keys().chain(new.keys()).filter(|key| old.get(*key) != new.get(*key));
    changed
        .filter(|key| !is_self_assignable(key))
        .try_for_each(|key| Err(format!("a node may not change its label {key:?}")))
}

/// Packets to a node's pods go where its range says: it may take one where it has none, and none of another's.
fn pod_range(request: &AdmissionRequest<'_>, object: &Value) -> Result<(), String> {
    let of = |object: &Value| {
        let others = list(object, "/spec/podCIDRs").iter().skip(1).filter_map(Value::as_str);
        [text(object, "/spec/podCIDR")].into_iter().chain(others).collect::<Vec<_>>().join(",")
    };
    let (before, wanted) = (request.old.map(of).unwrap_or_default(), of(object));
    if before == wanted {
        return Ok(());
    }
    demand(before.is_empty(), || "a node may not change its pod CIDR".into())?;
    let wanted: IpRanges = wanted.parse().map_err(|_| format!("{wanted:?} is not a valid CIDR"))?;
    let mut taken = other_nodes(request, object)?;
    let overlaps = taken.any(|other| {
        of(&other).parse::<IpRanges>().is_ok_and(|other| wanted.iter().any(|range| other.overlaps(range)))
    });
    demand(!overlaps, || format!("{wanted} overlaps the pod CIDR of another node"))
}

/// No node leads a service from where a node is dialled, so a node that names a service's address would end it everywhere. It
/// may take a port that nodes have already, or at which no service is reached from outside.
fn mesh_ports(request: &AdmissionRequest<'_>, object: &Value) -> Result<(), String> {
    let ports =
        |node: &Value| -> BTreeSet<i64> { mesh_addresses(node).iter().map(|at| at.port().into()).collect_tree() };
    for port in ports(object).difference(&request.old.map(ports).unwrap_or_default()) {
        let serves = |service: &Value| {
            let is_outside =
                text(service, "/spec/type") == "LoadBalancer" || !list(service, "/spec/externalIPs").is_empty();
            is_outside && list(service, "/spec/ports").iter().any(|one| number(one, "/port") == *port)
        };
        let is_usual = other_nodes(request, object)?.any(|other| ports(&other).contains(port));
        let is_free = is_usual || !stored(request, id::SERVICES)?.any(|service| serves(&service));
        demand(is_free, || format!("port {port} is exposed by a Service; the node must listen on another port"))?;
    }
    Ok(())
}

/// Rejects a new mesh address whose IP address the cluster has assigned to a Service from a pool, at a port of that
/// Service. `externalIPs` do not count: a tenant could use them to keep a node from registering.
fn check_pool_addresses(request: &AdmissionRequest<'_>, object: &Value) -> Result<(), String> {
    let added = &mesh_addresses(object) - &request.old.map(mesh_addresses).unwrap_or_default();
    if added.is_empty() {
        return Ok(());
    }
    let is_pooled = |condition: &Value| {
        text(condition, "/type") == CONDITION
            && [reason::POOL, reason::KEPT, reason::PROXY].contains(&text(condition, "/reason"))
    };
    for service in stored(request, id::SERVICES)?.filter(|one| list(one, "/status/conditions").iter().any(is_pooled)) {
        for point in list(&service, "/status/loadBalancer/ingress") {
            let mut exposed = list(&service, "/spec/ports").iter().filter_map(|port| {
                Some(SocketAddr::new(text(point, "/ip").parse().ok()?, u16::try_from(number(port, "/port")).ok()?))
            });
            if let Some(address) = exposed.find(|address| added.contains(address)) {
                return Err(format!("{address} is assigned to a Service; the node must listen on another address"));
            }
        }
    }
    Ok(())
}

fn mesh_addresses(node: &Value) -> BTreeSet<SocketAddr> {
    text(node, MESH).split(',').filter_map(|address| address.parse::<SocketAddr>().ok()).collect_tree()
}

fn other_nodes<'a>(
    request: &AdmissionRequest<'_>,
    node: &'a Value,
) -> Result<impl Iterator<Item = Value> + use<'a>, String> {
    Ok(stored(request, id::NODES)?.filter(|other| text(other, "/metadata/name") != text(node, "/metadata/name")))
}

fn stored(request: &AdmissionRequest<'_>, resource: ResourceId) -> Result<impl Iterator<Item = Value> + use<>, String> {
    Ok(each_readable(request.store, resource, None).map_err(|status| status.message)?.map(|(_, object)| object))
}
