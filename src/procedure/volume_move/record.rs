//! The stored formats of a move. All are JSON.

use serde::{Deserialize, Serialize};

use shoal_model::Timestamp;

/// The version of [`MoveRecord`] and [`MoveMarker`].
pub const FORMAT_VERSION: u32 = 1;
/// The most volumes that move together.
pub const MAX_VOLUMES: usize = 16;

/// A client's request about one volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "camelCase", rename_all_fields = "camelCase", deny_unknown_fields)]
pub enum MoveRequest {
    Move {
        /// `None`: any other node on which the pods can run.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        node: Option<String>,
        /// Whether the pods stop even if a PodDisruptionBudget forbids it.
        #[serde(default)]
        ignore_budgets: bool,
    },
    Cancel,
}

/// The state of a move. Each volume of the move has a copy; that of the first volume decides.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MoveRecord {
    pub version: u32,
    /// Distinguishes the reports and markers of this move from those of earlier moves.
    pub id: String,
    pub phase: MovePhase,
    /// The start of the phase.
    pub since: Timestamp,
    pub source: String,
    /// Empty if the move was refused before a target was chosen.
    pub target: String,
    pub volumes: Vec<MovedVolume>,
    #[serde(default)]
    pub ignore_budgets: bool,
    /// The images that the target gets before the pods stop.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub images: Vec<MoveImage>,
    /// When `Stopping` is aborted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline: Option<Timestamp>,
    /// The UIDs of the pods that the move stops. After a failure they stay until the pods are replaced.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stopped_pods: Vec<String>,
    /// Why the move waits or has failed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum MovePhase {
    /// The source copies while the pods run.
    #[default]
    Copying,
    /// The pods stop, no pod is scheduled, and the source sends the last changes.
    Stopping,
    /// The volumes are on the target. The move can no longer fail.
    Committed,
    Done,
    /// The volumes stay on the source.
    Failed,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MovedVolume {
    pub name: String,
    /// The capacity at the start of the move.
    pub size_bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MoveImage {
    pub name: String,
    pub need: ImageNeed,
}

/// How the target gets an image that it lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ImageNeed {
    /// It pulls the image, or the move fails.
    Pull,
    /// The pod has pull secrets, which the target cannot read yet. A failed pull is ignored.
    TryPull,
    /// The pod never pulls, so the move fails.
    Present,
}

/// The progress of one node with one volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MoveReport {
    /// The [`MoveRecord::id`].
    pub id: String,
    #[serde(flatten)]
    pub progress: MoveProgress,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all_fields = "camelCase")]
pub enum MoveProgress {
    Copying {
        sent_bytes: u64,
        total_bytes: u64,
    },
    /// The target reads the whole copy back.
    Verifying,
    /// From the source: the copy is verified and nearly current. From the target: it has the images.
    Ready {
        /// The duration of the source's latest pass.
        pass_ms: u64,
    },
    /// The source rejects new mounts.
    Fenced,
    /// From the source: no pod has the volume, and this is its content. From the target: that content is durable.
    Complete {
        digest: String,
    },
    /// The target has made the copy its volume.
    Installed,
    /// The source has no copy any more.
    Deleted,
    Failed {
        message: String,
    },
}

/// A node's durable note of its part in a move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveMarker {
    pub version: u32,
    /// The [`MoveRecord::id`].
    pub id: String,
    pub role: MarkerRole,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MarkerRole {
    /// On the source: only pods that already have the volume may use it.
    Fenced,
    /// On the source: no pod may use the volume.
    Sealed,
    /// On the target: the staged copy belongs to this move.
    Incoming,
}

impl MoveRecord {
    /// Returns `None` for another format version, which this release must leave alone.
    pub fn decode(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok().filter(|record: &Self| record.version == FORMAT_VERSION)
    }
}

impl MovePhase {
    pub fn is_active(self) -> bool {
        !matches!(self, Self::Done | Self::Failed)
    }

    pub fn can_fail(self) -> bool {
        matches!(self, Self::Copying | Self::Stopping)
    }
}

impl MoveReport {
    /// The progress in the stored report `text`, if it is about the move `id`.
    pub fn progress_of(text: &str, id: &str) -> Option<MoveProgress> {
        serde_json::from_str(text).ok().filter(|report: &Self| report.id == id).map(|report| report.progress)
    }
}

impl MoveMarker {
    pub fn new(id: &str, role: MarkerRole) -> Self {
        Self { version: FORMAT_VERSION, id: id.to_owned(), role }
    }
}
