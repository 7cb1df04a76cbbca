//! The objects of `snapshot.storage.k8s.io/v1`, and a node's part in the snapshots of its local volumes.
//!
//! The work is divided as in kubernetes-csi/external-snapshotter. The volume controller binds each VolumeSnapshot to a
//! VolumeSnapshotContent. The node that has the data stands in for the CSI sidecar, and writes only the content's status:
//!
//! | Status | Meaning |
//! | --- | --- |
//! | No `snapshotHandle` | The node has no data for the content |
//! | A handle, but no `creationTime` and no `error` | The node is copying |
//! | A `creationTime` | The snapshot was taken. It is never taken again |
//! | An `error` but no `creationTime` | The snapshot has failed for good |

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Deserialize;
use serde_json::{Value, json};

use super::local::PROVISIONER;
use crate::command::Command;
use crate::{select, write};
use shoal_kube::json::{at, text};
use shoal_kube::object::{DecodeError, Object};
use shoal_model::{ObjectKey, ResourceId, Timestamp};

pub const GROUP: &str = "snapshot.storage.k8s.io";
pub const VOLUME_SNAPSHOTS: ResourceId = ResourceId::new(GROUP, "volumesnapshots");
pub const SNAPSHOT_CONTENTS: ResourceId = ResourceId::new(GROUP, "volumesnapshotcontents");
pub const SNAPSHOT_CLASSES: ResourceId = ResourceId::new(GROUP, "volumesnapshotclasses");
/// The resources that the CRDs define.
pub const RESOURCES: [ResourceId; 3] = [VOLUME_SNAPSHOTS, SNAPSHOT_CONTENTS, SNAPSHOT_CLASSES];

/// On a VolumeSnapshot and on a dynamically provisioned content: the node that has the data.
pub const SNAPSHOT_NODE: &str = "local.shoal.dev/node";
/// On a content: its VolumeSnapshot is deleted, and no claim is being restored from it.
pub const BEING_DELETED: &str = "snapshot.storage.kubernetes.io/volumesnapshot-being-deleted";
/// The longest ID of a snapshot on its node.
const MAX_ID_BYTES: usize = 64;

/// A VolumeSnapshot.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct VolumeSnapshot {
    pub spec: SnapshotSpec,
    pub status: SnapshotStatus,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SnapshotSpec {
    pub source: SnapshotSource,
    pub volume_snapshot_class_name: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SnapshotSource {
    pub persistent_volume_claim_name: Option<String>,
    pub volume_snapshot_content_name: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SnapshotStatus {
    pub bound_volume_snapshot_content_name: Option<String>,
    pub ready_to_use: Option<bool>,
    pub creation_time: Option<String>,
    pub error: Option<SnapshotError>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct SnapshotError {
    pub message: String,
}

/// A VolumeSnapshotContent.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct SnapshotContent {
    pub spec: ContentSpec,
    pub status: ContentStatus,
    /// The node that has the data. `None` for another driver, an invalid handle, or until the controller has set it.
    #[serde(skip)]
    pub handle: Option<SnapshotHandle>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ContentSpec {
    pub driver: String,
    pub deletion_policy: String,
    pub source: ContentSource,
    pub source_volume_mode: Option<String>,
    pub volume_snapshot_ref: SnapshotReference,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ContentSource {
    /// The PersistentVolume of a dynamically provisioned snapshot.
    pub volume_handle: Option<String>,
    /// The data of a pre-provisioned snapshot.
    pub snapshot_handle: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct SnapshotReference {
    pub namespace: String,
    pub name: String,
    /// Empty until a pre-provisioned content is bound.
    pub uid: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ContentStatus {
    pub snapshot_handle: Option<String>,
    pub ready_to_use: bool,
    /// Nanoseconds since the Unix epoch.
    pub creation_time: Option<i64>,
    /// Bytes.
    pub restore_size: Option<i64>,
    pub error: Option<SnapshotError>,
}

/// A VolumeSnapshotClass.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SnapshotClass {
    pub driver: String,
    pub deletion_policy: String,
    pub parameters: BTreeMap<String, String>,
}

/// The location of a snapshot's data, written as `NODE/ID`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotHandle {
    pub node: String,
    /// Its directory on the node.
    pub id: String,
}

/// The next step of a node for a content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ContentTask {
    /// Report the handle, so that the content is not removed while the node has data for it.
    Begin,
    /// Copy this PersistentVolume.
    Take(String),
    /// Check that the data exists.
    Verify,
    Delete,
}

impl VolumeSnapshot {
    pub fn of(object: &Object) -> Result<Arc<Self>, DecodeError> {
        object.derive(Object::decode)
    }

    /// The content that the snapshot has or will get. The name of a new one is that of upstream's controller, so that only
    /// one of the two controllers creates it.
    pub fn content_key(&self, object: &Object) -> ObjectKey {
        let named = self.spec.source.volume_snapshot_content_name.clone();
        let name = named.or_else(|| self.status.bound_volume_snapshot_content_name.clone());
        ObjectKey::new(SNAPSHOT_CONTENTS, "", &name.unwrap_or_else(|| format!("snapcontent-{}", object.uid())))
    }

    pub fn is_ready(&self) -> bool {
        self.status.ready_to_use == Some(true)
    }
}

impl SnapshotContent {
    pub fn of(object: &Object) -> Result<Arc<Self>, DecodeError> {
        object.derive(|object| {
            let content: Self = object.decode()?;
            let handle = locate(&content.spec, &object.key.name, select::annotation(object, SNAPSHOT_NODE));
            Ok(Self { handle, ..content })
        })
    }

    pub fn snapshot_key(&self) -> ObjectKey {
        let reference = &self.spec.volume_snapshot_ref;
        ObjectKey::new(VOLUME_SNAPSHOTS, &reference.namespace, &reference.name)
    }

    /// Whether the content names this VolumeSnapshot with its UID. Only that grants access to the data.
    pub fn is_bound_to(&self, snapshot: &Object) -> bool {
        self.snapshot_key() == snapshot.key && self.spec.volume_snapshot_ref.uid == snapshot.uid()
    }

    /// Whether the snapshot is still to be taken.
    pub fn is_in_progress(&self) -> bool {
        self.spec.source.volume_handle.is_some() && self.status.creation_time.is_none() && self.status.error.is_none()
    }

    /// Whether the node has data to remove before the content may go. `Retain` keeps only a snapshot that was completed.
    pub fn has_data_to_delete(&self) -> bool {
        let is_incomplete = self.spec.source.volume_handle.is_some() && self.status.creation_time.is_none();
        self.status.snapshot_handle.is_some() && (self.spec.deletion_policy == "Delete" || is_incomplete)
    }
}

impl SnapshotHandle {
    pub fn parse(text: &str) -> Option<Self> {
        let (node, id) = text.split_once('/')?;
        let is_plain = id.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        let is_valid = !node.is_empty() && (1..=MAX_ID_BYTES).contains(&id.len()) && is_plain;
        is_valid.then(|| Self { node: node.to_owned(), id: id.to_owned() })
    }
}

impl std::fmt::Display for SnapshotHandle {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}/{}", self.node, self.id)
    }
}

impl ContentTask {
    /// The task of `node` for this version of a content, with the location of the data.
    pub fn of(object: &Object, node: &str) -> Option<(Self, SnapshotHandle)> {
        let content = SnapshotContent::of(object).ok()?;
        let handle = content.handle.clone().filter(|handle| handle.node == node)?;
        let is_abandoned = select::annotation(object, BEING_DELETED).is_some();
        let task = if object.is_terminating() && is_abandoned {
            content.has_data_to_delete().then_some(Self::Delete)?
        } else {
            match &content.spec.source.volume_handle {
                Some(_) if content.is_in_progress() && content.status.snapshot_handle.is_none() => {
                    (!is_abandoned).then_some(Self::Begin)?
                }
                Some(volume) if content.is_in_progress() => Self::Take(volume.clone()),
                Some(_) if content.status.creation_time.is_none() => return None,
                _ => Self::Verify,
            }
        };
        Some((task, handle))
    }
}

/// The node that may see a stored content and write its status.
pub fn node_of(content: &Value) -> Option<String> {
    let spec = ContentSpec::deserialize(at(content, "/spec")).ok()?;
    let node = at(content, "/metadata/annotations").get(SNAPSHOT_NODE).and_then(Value::as_str);
    Some(locate(&spec, text(content, "/metadata/name"), node)?.node)
}

/// The report of [`ContentTask::Begin`].
pub fn report_begun(content: &Object, handle: &SnapshotHandle) -> Command {
    write::status_fields(content, json!({ "snapshotHandle": handle.to_string(), "readyToUse": false }))
}

/// The report of a snapshot whose data is complete, unless the status has it already.
pub fn report_ready(content: &Object, handle: &SnapshotHandle, created_nanos: i64, size_bytes: u64) -> Option<Command> {
    let status = json!({
        "snapshotHandle": handle.to_string(), "readyToUse": true, "creationTime": created_nanos, "restoreSize": size_bytes,
        "error": null,
    });
    (!SnapshotContent::of(content).ok()?.status.ready_to_use).then(|| write::status_fields(content, status))
}

/// The report of [`ContentTask::Delete`].
pub fn report_deleted(content: &Object) -> Command {
    let status = json!({ "snapshotHandle": null, "readyToUse": false, "creationTime": null, "restoreSize": null });
    write::status_fields(content, status)
}

/// The report of a content's failure, unless the status has it already.
pub fn report_error(content: &Object, cause: &str, now: Timestamp) -> Option<Command> {
    let message = error_message(cause);
    let known = SnapshotContent::of(content).ok()?;
    let is_new = known.status.ready_to_use || known.status.error.as_ref().is_none_or(|error| error.message != message);
    is_new.then(|| write::status_fields(content, error_status(&message, now)))
}

/// The status of a VolumeSnapshot or a content that cannot be used.
pub fn error_status(message: &str, now: Timestamp) -> Value {
    json!({ "readyToUse": false, "error": { "message": message, "time": now.rfc3339() } })
}

/// The prefix distinguishes our errors from those of upstream's controller.
pub fn error_message(cause: &str) -> String {
    format!("{PROVISIONER}: {cause}")
}

/// The status is not consulted: a node could make it point to the data of another namespace.
fn locate(spec: &ContentSpec, name: &str, node: Option<&str>) -> Option<SnapshotHandle> {
    if spec.driver != PROVISIONER {
        return None;
    }
    match &spec.source.snapshot_handle {
        Some(handle) => SnapshotHandle::parse(handle),
        None => SnapshotHandle::parse(&format!("{}/{name}", node?)),
    }
}
