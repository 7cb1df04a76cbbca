//! Derives the objects that an undo writes from the saved ones.

use serde_json::{Map, Value, json};

use super::entry::HistoryEntry;
use super::resources::{
    ACCEPT_DATA_LOSS, CLAIMS, EPHEMERAL, FROM_TRASH, JOBS, LOCAL_DRIVER, OWNERS_PENDING, PODS, PURGE, RECOVERED,
    RECOVERY_REPORT, RECOVERY_REQUEST, REPLICA_SETS, SERVICES, VOLUME_SOURCE, VOLUME_STATE, VOLUMES, annotation,
    is_provisioned_nfs, items, text,
};

const METADATA: &str = "/metadata";
const ANNOTATIONS: &str = "/metadata/annotations";

/// What has become of the owner that a reference names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OwnerFate {
    /// It exists, with this UID.
    Live(String),
    /// This undo has yet to restore it.
    Pending,
    Gone,
}

/// The object to create. It refers only to owners that exist, because the garbage collector would delete it otherwise.
pub fn new_object(entry: &HistoryEntry, mut object: Value, fate: &dyn Fn(&Value) -> OwnerFate) -> Value {
    let (owners, is_pending) = live_owners(&object, fate);
    remove(&mut object, "", &["status"]);
    remove(&mut object, METADATA, &["uid", "resourceVersion", "generation", "creationTimestamp", "ownerReferences"]);
    remove(&mut object, ANNOTATIONS, &[OWNERS_PENDING]);
    if !owners.is_empty() {
        set(&mut object, METADATA, "ownerReferences", owners.into());
    }
    if is_pending {
        annotate(&mut object, OWNERS_PENDING, "true");
    }
    match &*entry.key.resource {
        PODS => {
            // A binding has no field manager. The scheduler chooses again, unless the user had chosen the node.
            let is_chosen = |manager: &Value| manager.pointer("/fieldsV1/f:spec/f:nodeName").is_some();
            if !items(&object, "/metadata/managedFields").iter().any(is_chosen) {
                remove(&mut object, "/spec", &["nodeName"]);
            }
            remove(&mut object, "/spec", &["ephemeralContainers"]);
        }
        JOBS if entry.facts().is_finished => set(&mut object, "/spec", "suspend", true.into()),
        // It returns before its Deployment, which decides when pods start.
        REPLICA_SETS if entry.facts().is_revision => set(&mut object, "/spec", "replicas", 0.into()),
        CLAIMS => {
            remove(
                &mut object,
                ANNOTATIONS,
                &["pv.kubernetes.io/bind-completed", "volume.kubernetes.io/selected-node"],
            );
        }
        // The finalizer belongs to the allocation, which is not restored.
        "resourceclaims.resource.k8s.io" => remove(&mut object, METADATA, &["finalizers"]),
        _ => {}
    }
    object
}

/// Changes a claim so that it gets a new, empty volume.
pub fn detach_volume(claim: &mut Value) {
    remove(claim, "/spec", &["volumeName", "dataSource", "dataSourceRef"]);
}

/// Variants of a new object to try if it is rejected as invalid, each with what it gives up.
pub fn fallbacks(entry: &HistoryEntry, object: &Value) -> Vec<(Value, &'static str)> {
    if !entry.is(SERVICES) {
        return Vec::new();
    }
    let without_ports = |mut service: Value| {
        remove(&mut service, "/spec", &["healthCheckNodePort"]);
        let ports = service.pointer_mut("/spec/ports").and_then(Value::as_array_mut);
        ports.into_iter().flatten().for_each(|port| remove(port, "", &["nodePort"]));
        service
    };
    let mut without_address = object.clone();
    if text(object, "/spec/clusterIP") != "None" {
        remove(&mut without_address, "/spec", &["clusterIP", "clusterIPs"]);
    }
    vec![
        (without_address.clone(), "its cluster IP was taken, so it has a new one"),
        (without_ports(object.clone()), "a node port was taken, so it has new ones"),
        (without_ports(without_address), "its cluster IP and a node port were taken, so it has new ones"),
    ]
}

/// The merge patch that gives `live` the owner references of `saved`, besides those that it has gained.
pub fn owners_patch(saved: &Value, live: &Value, fate: &dyn Fn(&Value) -> OwnerFate) -> Value {
    let mut owners = items(live, "/metadata/ownerReferences").to_vec();
    let (mut missing, _) = live_owners(saved, fate);
    missing.retain(|owner| owners.iter().all(|present| present.get("uid") != owner.get("uid")));
    owners.append(&mut missing);
    let version = text(live, "/metadata/resourceVersion");
    json!({ "metadata": { "resourceVersion": version, "ownerReferences": owners, "annotations": { OWNERS_PENDING: null } } })
}

/// The merge patch that configures the plain ServiceAccount `live` like `saved`.
pub fn account_patch(mut saved: Value, live: &Value) -> Value {
    let field = |name: &str| saved.get("metadata").and_then(|metadata| metadata.get(name));
    let version = text(live, "/metadata/resourceVersion");
    let metadata =
        json!({ "resourceVersion": version, "labels": field("labels"), "annotations": field("annotations") });
    set(&mut saved, "", "metadata", metadata);
    saved
}

/// A PersistentVolume that its node fills from the trash entry `source`.
pub fn volume_from_trash(entry: &HistoryEntry, saved: Value, source: &str) -> Value {
    debug_assert!(entry.is(VOLUMES));
    let mut volume = new_object(entry, saved, &|_| OwnerFate::Gone);
    // A saved request would start a move that the user no longer wants.
    if let Some(annotations) = volume.pointer_mut(ANNOTATIONS).and_then(Value::as_object_mut) {
        annotations.retain(|name, _| !name.starts_with("local.shoal.dev/move"));
    }
    remove(&mut volume, ANNOTATIONS, &[RECOVERY_REQUEST, RECOVERY_REPORT, ACCEPT_DATA_LOSS]);
    annotate(&mut volume, VOLUME_STATE, "populating");
    annotate(&mut volume, VOLUME_SOURCE, source);
    volume
}

/// A VolumeSnapshotContent whose node takes the data from its trash, and never from the volume.
pub fn content_from_trash(entry: &HistoryEntry, saved: Value) -> Value {
    let mut content = new_object(entry, saved, &|_| OwnerFate::Gone);
    remove(&mut content, ANNOTATIONS, &["snapshot.storage.kubernetes.io/volumesnapshot-being-deleted"]);
    annotate(&mut content, VOLUME_SOURCE, &format!("{FROM_TRASH}:{}", entry.key.name));
    content
}

/// Stands in for the deleted VolumeSnapshotContent `entry` in a [`purging_volume`].
pub fn volume_of_content(entry: &HistoryEntry, saved: &Value) -> Value {
    let spec = json!({
        "capacity": { "storage": "1" }, "accessModes": ["ReadWriteOnce"],
        "claimRef": { "namespace": text(saved, "/spec/volumeSnapshotRef/namespace"), "name": entry.key.name },
        "csi": { "driver": LOCAL_DRIVER, "volumeAttributes": { "node": entry.facts().node } },
    });
    json!({ "apiVersion": "v1", "kind": "PersistentVolume", "spec": spec })
}

/// The merge patch after which the node provisions `live` like a new volume, which then stands for the trash entry `source`.
pub fn empty_volume_patch(live: &Value, source: &str) -> Value {
    annotations_patch(
        live,
        json!({ VOLUME_STATE: null, VOLUME_SOURCE: null, RECOVERY_REQUEST: source, RECOVERY_REPORT: RECOVERED }),
    )
}

/// The merge patch that asks the node of `live` for the trash entry `source`. A provisioned local volume keeps its
/// state, so that it stays usable whatever becomes of the request. An NFS directory that exists is never replaced.
pub fn recovery_patch(live: &Value, source: &str, accepts_loss: bool) -> Value {
    let mut changes =
        json!({ RECOVERY_REQUEST: null, RECOVERY_REPORT: null, ACCEPT_DATA_LOSS: accepts_loss.then_some(source) });
    if annotation(live, VOLUME_STATE) == Some("provisioned") && !is_provisioned_nfs(live) {
        set(&mut changes, "", RECOVERY_REQUEST, source.into());
        if annotation(live, RECOVERY_REPORT) == Some(RECOVERED) {
            // The data came from the request that this one replaces.
            set(&mut changes, "", VOLUME_SOURCE, annotation(live, RECOVERY_REQUEST).into());
        }
    } else {
        set(&mut changes, "", VOLUME_STATE, "populating".into());
        set(&mut changes, "", VOLUME_SOURCE, source.into());
    }
    annotations_patch(live, changes)
}

/// The merge patch that removes a request which the node has refused, so that the next undo can repeat it.
pub fn withdrawal_patch(live: &Value) -> Value {
    annotations_patch(live, json!({ RECOVERY_REQUEST: null, RECOVERY_REPORT: null, ACCEPT_DATA_LOSS: null }))
}

/// A PersistentVolume that is released at once, and whose deletion removes the data from the trash. Unlike a call to
/// the node, it is not lost if the node is down.
///
/// `data` is the name of the volume. With `@TIME` after it, entries that entered the trash later are kept.
pub fn purging_volume(mut volume: Value, name: &str, data: &str) -> Value {
    remove(&mut volume, "", &["status"]);
    set(&mut volume, "", "metadata", json!({ "name": name }));
    set(&mut volume, "/spec", "persistentVolumeReclaimPolicy", "Delete".into());
    set(&mut volume, "/spec/csi", "volumeHandle", name.into());
    annotate(&mut volume, VOLUME_STATE, "provisioned");
    annotate(&mut volume, VOLUME_SOURCE, &format!("{PURGE}:{data}"));
    // No claim has this UID, so none can bind it.
    set(&mut volume, "/spec/claimRef", "uid", PURGE.into());
    volume
}

/// Marks the new PersistentVolume of `claim` if no undo can restore that claim.
pub fn mark_if_ephemeral(mut volume: Value, claim: &Value) -> Value {
    if !super::rules::is_restorable(CLAIMS, claim) {
        annotate(&mut volume, EPHEMERAL, "true");
    }
    volume
}

/// The references to owners that exist, and whether another owner is still to come.
fn live_owners(object: &Value, fate: &dyn Fn(&Value) -> OwnerFate) -> (Vec<Value>, bool) {
    let mut live = Vec::new();
    let mut is_pending = false;
    for reference in items(object, "/metadata/ownerReferences") {
        match fate(reference) {
            OwnerFate::Live(uid) => {
                let mut reference = reference.clone();
                set(&mut reference, "", "uid", uid.into());
                live.push(reference);
            }
            OwnerFate::Pending => is_pending = true,
            OwnerFate::Gone => {}
        }
    }
    (live, is_pending)
}

fn annotations_patch(live: &Value, annotations: Value) -> Value {
    json!({ "metadata": { "resourceVersion": text(live, "/metadata/resourceVersion"), "annotations": annotations } })
}

fn annotate(object: &mut Value, name: &str, value: &str) {
    if object.pointer(ANNOTATIONS).is_none() {
        set(object, METADATA, "annotations", Map::new().into());
    }
    set(object, ANNOTATIONS, name, value.into());
}

fn set(object: &mut Value, pointer: &str, name: &str, value: Value) {
    if let Some(fields) = object.pointer_mut(pointer).and_then(Value::as_object_mut) {
        fields.insert(name.to_owned(), value);
    }
}

fn remove(object: &mut Value, pointer: &str, names: &[&str]) {
    if let Some(fields) = object.pointer_mut(pointer).and_then(Value::as_object_mut) {
        fields.retain(|name, _| !names.contains(&name.as_str()));
    }
}
