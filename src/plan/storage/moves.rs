//! The annotations of a local volume that moves to another node, and the few facts that admission, the scheduler and
//! the feed read from them. `shoal_procedure::volume_move` defines their full content.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::select;
use crate::write::set_at;
use shoal_kube::json::at;
use shoal_kube::object::Object;

/// A request to start or cancel a move. The volume controller removes it when it acts on it.
pub const REQUEST: &str = "local.shoal.dev/move-request";
/// The current or last move. Only the volume controller writes it.
pub const RECORD: &str = "local.shoal.dev/move";
/// The progress of the source node. Only that node writes it.
pub const SOURCE_REPORT: &str = "local.shoal.dev/move-source";
/// The progress of the target node. Only that node writes it.
pub const TARGET_REPORT: &str = "local.shoal.dev/move-target";
/// All annotations of a move.
pub const ANNOTATIONS: [&str; 4] = [REQUEST, RECORD, SOURCE_REPORT, TARGET_REPORT];
/// The user name of the volume controller.
pub const CONTROLLER: &str = "system:controller:persistentvolume-controller";

/// The nodes and the phase of a move that has not ended.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct ActiveMove {
    pub source: String,
    pub target: String,
    phase: String,
}

/// One request about the local volumes of a node that is drained.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum EvacuationStep {
    /// Requests a move for each volume that has none.
    Start,
    /// Like `Start`, for moves that disregard PodDisruptionBudgets.
    StartIgnoringBudgets,
    /// Changes nothing.
    Report,
    /// Cancels the moves that are not committed.
    Cancel,
}

/// A local volume and its current or last move, for display.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct LocalVolumeStatus {
    /// The name of the PersistentVolume.
    pub volume: String,
    /// `namespace/name` of its PersistentVolumeClaim; empty if it has none.
    pub claim: String,
    /// The node on which pods can use it.
    pub node: String,
    pub capacity: String,
    pub state: MoveState,
    /// The progress of the move, or why it failed.
    pub detail: String,
}

/// How far the move of a volume is, for a client that waits for it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveState {
    /// The volume was never asked to move.
    #[default]
    Idle,
    /// Requested, and not committed yet.
    Moving,
    /// The volume is on the target. The source has not deleted its copy yet.
    Committed,
    Moved,
    /// Refused, aborted or cancelled. The volume is on the source.
    Failed,
}

impl ActiveMove {
    /// The move of a PersistentVolume.
    pub fn of(volume: &Object) -> Option<Self> {
        Self::parse(select::annotation(volume, RECORD)?)
    }

    /// The move of a PersistentVolume in JSON.
    pub fn of_json(volume: &Value) -> Option<Self> {
        Self::parse(at(volume, "/metadata/annotations").get(RECORD)?.as_str()?)
    }

    /// Whether no pod may start with the volume: the last changes are being copied.
    pub fn holds_pods(&self) -> bool {
        self.phase == "Stopping"
    }

    /// The node of the move on which the volume is not: the target before the commit, and the source after it.
    pub fn other_node(self, home: Option<&str>) -> String {
        if home == Some(&self.source) { self.target } else { self.source }
    }

    fn parse(record: &str) -> Option<Self> {
        serde_json::from_str(record).ok().filter(|active: &Self| !matches!(&*active.phase, "Done" | "Failed"))
    }
}

/// Sets the fields that tie a local PersistentVolume to `node`, in the object or in a merge patch for it.
pub fn relocate(volume: &mut Value, node: &str) {
    let on_node = json!({ "matchFields": [{ "key": "metadata.name", "operator": "In", "values": [node] }] });
    set_at(volume, &["spec", "csi", "volumeAttributes", "node"], node);
    set_at(volume, &["spec", "nodeAffinity", "required", "nodeSelectorTerms"], vec![on_node]);
}
