//! The live objects, as the planners see them.

use serde_json::Value;

use super::entry::HistoryEntry;
use super::resources::{
    ACCEPT_DATA_LOSS, LOCAL_DRIVER, OWNERS_PENDING, RECOVERY_REPORT, RECOVERY_REQUEST, VOLUME_SOURCE, VOLUME_STATE,
    annotation, is_plain_account, is_provisioned_nfs, text,
};
use shoal_model::ObjectKey;

/// Reads the cluster's current state.
pub trait UndoView {
    /// An object that exists but cannot be decoded has an empty UID.
    fn object(&self, key: &ObjectKey) -> Option<LiveObject>;

    fn volume(&self, name: &str) -> Option<LiveVolume>;

    /// Whether the node is Ready. `None` if it has left the cluster.
    fn is_node_ready(&self, name: &str) -> Option<bool>;

    /// Whether the API has the resource and version of `entry`.
    fn is_served(&self, entry: &HistoryEntry) -> bool;

    /// Whether a node may run a release whose trash has only the last deletion of each volume.
    fn has_older_nodes(&self) -> bool {
        false
    }
}

/// An object that exists.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LiveObject {
    pub uid: String,
    pub is_terminating: bool,
    /// Whether it was restored before one of its owners.
    pub awaits_owners: bool,
    /// For a ServiceAccount: whether it is as its controller creates it.
    pub is_plain_account: bool,
    /// For a PersistentVolumeClaim: the name of its volume, or empty.
    pub volume_name: String,
    /// For a VolumeSnapshotContent: whether its node has the data.
    pub is_ready: bool,
    /// For a VolumeSnapshotContent: the error that its node has reported, or empty.
    pub error: String,
}

/// A PersistentVolume that exists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LiveVolume {
    /// Empty if it is not bound.
    pub claim_uid: String,
    /// Whether it is deleted when it has no claim.
    pub is_reclaimed: bool,
    pub content: VolumeContent,
    pub uid: String,
    /// The node of a local volume.
    pub node: String,
    /// This field and the next three have the values of annotations, or are empty.
    pub source: String,
    pub recovery_request: String,
    pub recovery_report: String,
    pub accepted_loss: String,
}

/// Whether a volume has its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VolumeContent {
    Present,
    /// Its node has not reported yet.
    Pending,
    Gone,
}

impl LiveObject {
    pub fn of(object: &Value) -> Self {
        Self {
            uid: text(object, "/metadata/uid").to_owned(),
            is_terminating: object.pointer("/metadata/deletionTimestamp").is_some(),
            awaits_owners: annotation(object, OWNERS_PENDING).is_some(),
            is_plain_account: is_plain_account(object),
            volume_name: text(object, "/spec/volumeName").to_owned(),
            is_ready: object.pointer("/status/readyToUse") == Some(&Value::Bool(true)),
            error: text(object, "/status/error/message").to_owned(),
        }
    }
}

impl LiveVolume {
    pub fn of(volume: &Value) -> Self {
        let content = match annotation(volume, VOLUME_STATE) {
            _ if text(volume, "/spec/csi/driver") != LOCAL_DRIVER && !is_provisioned_nfs(volume) => {
                VolumeContent::Present
            }
            Some("provisioned") => VolumeContent::Present,
            Some("deleted") => VolumeContent::Gone,
            _ => VolumeContent::Pending,
        };
        // The phase is `Failed` if nothing can carry out the policy.
        let has_deleter = text(volume, "/spec/persistentVolumeReclaimPolicy") == "Delete"
            && text(volume, "/status/phase") != "Failed";
        let value = |name: &str| annotation(volume, name).unwrap_or_default().to_owned();
        Self {
            claim_uid: text(volume, "/spec/claimRef/uid").to_owned(),
            is_reclaimed: has_deleter || volume.pointer("/metadata/deletionTimestamp").is_some(),
            content,
            uid: text(volume, "/metadata/uid").to_owned(),
            node: text(volume, "/spec/csi/volumeAttributes/node").to_owned(),
            source: value(VOLUME_SOURCE),
            recovery_request: value(RECOVERY_REQUEST),
            recovery_report: value(RECOVERY_REPORT),
            accepted_loss: value(ACCEPT_DATA_LOSS),
        }
    }
}
