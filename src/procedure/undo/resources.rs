//! The resources that undo treats specially, as store keys spell them, and access to their JSON.

use serde_json::Value;

use shoal_model::ObjectKey;

pub const CLAIMS: &str = "persistentvolumeclaims";
pub const DEFINITIONS: &str = "customresourcedefinitions.apiextensions.k8s.io";
pub const JOBS: &str = "jobs.batch";
pub const NAMESPACES: &str = "namespaces";
pub const NODES: &str = "nodes";
pub const PODS: &str = "pods";
pub const REPLICA_SETS: &str = "replicasets.apps";
pub const SECRETS: &str = "secrets";
pub const SERVICES: &str = "services";
pub const SERVICE_ACCOUNTS: &str = "serviceaccounts";
pub const SNAPSHOTS: &str = "volumesnapshots.snapshot.storage.k8s.io";
pub const SNAPSHOT_CONTENTS: &str = "volumesnapshotcontents.snapshot.storage.k8s.io";
pub const STATEFUL_SETS: &str = "statefulsets.apps";
pub const VOLUMES: &str = "persistentvolumes";
/// In place of a resource, in the rows that tell each replica to purge its change log.
pub const PURGE_MARKS: &str = "purge-marks";

/// The driver of local volumes.
pub const LOCAL_DRIVER: &str = "local.shoal.dev";
/// The annotation in which a node reports the state of a local volume.
pub const VOLUME_STATE: &str = "local.shoal.dev/state";
/// The annotation that names the origin of a local volume's data, as `KIND:NAME`.
pub const VOLUME_SOURCE: &str = "local.shoal.dev/source";
/// The source of a volume whose data is in its node's trash.
pub const FROM_TRASH: &str = "trash";
/// The source of a PersistentVolume that only asks its node to remove data from the trash.
pub const PURGE: &str = "purge";
/// Asks the node to replace a provisioned volume's data with a trash entry, which it names like [`VOLUME_SOURCE`].
pub const RECOVERY_REQUEST: &str = "local.shoal.dev/recovery-request";
/// The node's response: [`RECOVERED`], [`RECOVERY_GONE`], or an error message.
pub const RECOVERY_REPORT: &str = "local.shoal.dev/recovery-report";
pub const RECOVERED: &str = "recovered";
pub const RECOVERY_GONE: &str = "gone";
/// Names the trash entry that may replace the volume's data even if the trash has no space for that data.
pub const ACCEPT_DATA_LOSS: &str = "local.shoal.dev/accept-data-loss";
/// Marks the PersistentVolume of a generic ephemeral volume. Its data cannot be restored, and skips the trash.
pub const EPHEMERAL: &str = "local.shoal.dev/ephemeral";
/// Marks a VolumeSnapshotContent whose data goes to the trash when it is deleted.
pub const KEEP_IN_TRASH: &str = "local.shoal.dev/keep-in-trash";
/// The node that has the data of a VolumeSnapshot or of its content.
pub(super) const SNAPSHOT_NODE: &str = "local.shoal.dev/node";
pub(super) const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// Marks a restored object whose owner references are still to be restored.
pub const OWNERS_PENDING: &str = "shoal.dev/undo-owners-pending";

/// The key of a cluster-scoped object.
pub(super) fn cluster_key(resource: &str, name: &str) -> ObjectKey {
    ObjectKey { resource: resource.into(), namespace: "".into(), name: name.into() }
}

/// The string at a JSON pointer, or the empty string.
pub(super) fn text<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

/// The items of the list at a JSON pointer.
pub(super) fn items<'a>(object: &'a Value, pointer: &str) -> &'a [Value] {
    object.pointer(pointer).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

pub(super) fn annotation<'a>(object: &'a Value, name: &str) -> Option<&'a str> {
    object.get("metadata")?.get("annotations")?.get(name)?.as_str()
}

/// Whether the built-in NFS provisioner has created a PersistentVolume.
pub(super) fn is_provisioned_nfs(volume: &Value) -> bool {
    annotation(volume, PROVISIONED_BY) == Some("nfs.shoal.dev")
}

/// Whether reclaiming a PersistentVolume only renames its NFS directory.
pub(super) fn is_archived_nfs(volume: &Value) -> bool {
    is_provisioned_nfs(volume) && annotation(volume, "nfs.shoal.dev/archive-on-delete") != Some("false")
}

/// Whether a ServiceAccount is as the ServiceAccount controller creates it.
pub(super) fn is_plain_account(account: &Value) -> bool {
    let own =
        ["/metadata/labels", "/metadata/annotations", "/imagePullSecrets", "/secrets", "/automountServiceAccountToken"];
    text(account, "/metadata/name") == "default" && own.iter().all(|pointer| account.pointer(pointer).is_none())
}
