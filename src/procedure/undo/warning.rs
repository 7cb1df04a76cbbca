//! The warnings in the response to a deletion that an undo cannot take back.

use serde_json::Value;

use super::entry::DeletionCause;
use super::resources::{
    CLAIMS, LOCAL_DRIVER, NAMESPACES, NODES, PROVISIONED_BY, SNAPSHOT_CONTENTS, SNAPSHOT_NODE, SNAPSHOTS,
    STATEFUL_SETS, VOLUMES, annotation, cluster_key, is_archived_nfs, is_provisioned_nfs, items, text,
};
use super::rules;
use shoal_model::{ObjectKey, Quantity};

/// The warning for a deletion that was committed without its history entry.
pub const UNRECORDED: &str = "this deletion cannot be undone: its history entry did not fit on the leader's disk";
const NOT_FINALIZED: &str = "the cluster's upgrade has not been finalized";

/// The state of the cluster that decides whether a deletion can be undone.
pub struct UndoLimits<'a> {
    /// Whether `undo.keep` is above zero.
    pub is_enabled: bool,
    /// Whether the feature level permits a history.
    pub has_history: bool,
    /// Whether the feature level permits the undo of snapshots and of NFS directories.
    pub is_finalized: bool,
    /// The setting `undo.max_volume_bytes`.
    pub max_volume_bytes: u64,
    /// Reads an object.
    pub get: &'a dyn Fn(&ObjectKey) -> Option<Value>,
    /// Reads the objects of a resource in a namespace.
    pub list: &'a dyn Fn(&str, &str) -> Vec<Value>,
}

impl UndoLimits<'_> {
    /// The warnings for a user's request to delete `object`. If it `orphans`, the object's dependents stay.
    pub fn warnings(&self, resource: &str, object: &Value, orphans: bool) -> Vec<String> {
        if !self.is_enabled || !self.has_history {
            let cause = if self.is_enabled { NOT_FINALIZED } else { "undo.keep is 0s" };
            // A controller creates the other objects again.
            let is_lost = rules::is_restorable(resource, object) || rules::UNRESTORABLE.contains(&resource);
            return Vec::from_iter(is_lost.then(|| format!("this deletion cannot be undone: {cause}")));
        }
        match resource {
            CLAIMS => Vec::from_iter(self.claim_warning(object)),
            SNAPSHOTS => Vec::from_iter(self.snapshot_warning(object)),
            NAMESPACES => {
                let [claims, snapshots] = [CLAIMS, SNAPSHOTS].map(|inside| (self.list)(inside, name(object)));
                let claims = claims.iter().filter_map(|claim| self.claim_warning(claim));
                claims.chain(snapshots.iter().filter_map(|snapshot| self.snapshot_warning(snapshot))).collect()
            }
            STATEFUL_SETS if !orphans => {
                let is_set = |owner: &Value| owner.get("uid") == object.pointer("/metadata/uid");
                let mut claims = (self.list)(CLAIMS, text(object, "/metadata/namespace"));
                claims.retain(|claim| items(claim, "/metadata/ownerReferences").iter().any(is_set));
                claims.iter().filter_map(|claim| self.claim_warning(claim)).collect()
            }
            _ if rules::UNRESTORABLE.contains(&resource) => {
                vec![format!("the deletion of a {} cannot be undone", text(object, "/kind"))]
            }
            _ => Vec::new(),
        }
    }

    fn claim_warning(&self, claim: &Value) -> Option<String> {
        let volume = (self.get)(&cluster_key(VOLUMES, text(claim, "/spec/volumeName")))?;
        let is_reclaimed = volume.pointer("/spec/claimRef/uid") == claim.pointer("/metadata/uid")
            && text(&volume, "/spec/persistentVolumeReclaimPolicy") == "Delete";
        // An ephemeral volume is meant to end with its pod.
        if !is_reclaimed || !rules::is_restorable(CLAIMS, claim) {
            return None;
        }
        let cause = match volume.pointer("/spec/csi/driver").and_then(Value::as_str) {
            Some(LOCAL_DRIVER) => self.trash_obstacle(
                text(&volume, "/spec/csi/volumeAttributes/node"),
                text(&volume, "/spec/capacity/storage"),
            )?,
            _ if is_archived_nfs(&volume) && self.is_finalized => return None,
            _ if is_archived_nfs(&volume) => format!("{NOT_FINALIZED}; its NFS directory stays archived"),
            _ if is_provisioned_nfs(&volume) => "its StorageClass has archiveOnDelete: false".to_owned(),
            driver => format!("{} deletes the volume", driver.or(annotation(&volume, PROVISIONED_BY))?),
        };
        Some(format!("an undo cannot bring back the data of PersistentVolumeClaim {:?}: {cause}", name(claim)))
    }

    fn snapshot_warning(&self, snapshot: &Value) -> Option<String> {
        let cause = if !rules::needs_own_steps(SNAPSHOTS, snapshot, DeletionCause::Request) {
            "it is not a ready snapshot that was taken of a local volume".to_owned()
        } else if self.is_finalized {
            let content = cluster_key(SNAPSHOT_CONTENTS, text(snapshot, "/status/boundVolumeSnapshotContentName"));
            (self.get)(&content).filter(|content| text(content, "/spec/deletionPolicy") == "Delete")?;
            self.trash_obstacle(annotation(snapshot, SNAPSHOT_NODE)?, text(snapshot, "/status/restoreSize"))?
        } else {
            NOT_FINALIZED.to_owned()
        };
        Some(format!("an undo cannot bring back VolumeSnapshot {:?}: {cause}", name(snapshot)))
    }

    /// Why the trash of `node` will not keep data of up to `size`. Only the node knows how much of that is used.
    fn trash_obstacle(&self, node: &str, size: &str) -> Option<String> {
        let Some(object) = (self.get)(&cluster_key(NODES, node)) else {
            return Some(format!("node {node} has left the cluster"));
        };
        let is_pressure = |one: &Value| text(one, "/type") == "DiskPressure" && text(one, "/status") == "True";
        let bytes = Quantity::parse(size).map_or(0, |size| size.units().unsigned_abs());
        match self.max_volume_bytes {
            0 => Some("undo.max_volume_bytes is 0".to_owned()),
            _ if items(&object, "/status/conditions").iter().any(is_pressure) => {
                Some(format!("node {node} has DiskPressure, and keeps no trash on a disk that is almost full"))
            }
            limit if bytes > limit => Some(format!("its size of {size} exceeds undo.max_volume_bytes, if it is used")),
            _ => None,
        }
    }
}

fn name(object: &Value) -> &str {
    text(object, "/metadata/name")
}
