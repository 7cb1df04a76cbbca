//! The requests and responses of `shoal volume rescue` and `shoal volume restore`. The leader serves them.

use serde::{Deserialize, Serialize};

use shoal_model::Timestamp;

/// A POST of a [`RescueRequest`] returns a [`RescueReport`].
pub const PATH: &str = "/shoal/v1/volumes/rescue";
/// A GET returns a list of [`AutomaticCopy`].
pub const COPIES_PATH: &str = "/shoal/v1/volumes/copies";
/// The start of the ID in the record of a move that was a rescue.
pub const RECORD_PREFIX: &str = "rescue-";

/// One request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RescueRequest {
    pub scope: RescueScope,
    /// The [`AutomaticCopy::id`] to use in place of the newest.
    #[serde(default)]
    pub copy: Option<String>,
    /// Whether data that is replaced in place may be lost if the trash cannot take it.
    #[serde(default)]
    pub accept_data_loss: bool,
    pub step: RescueStep,
}

/// The volumes to bring back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum RescueScope {
    /// All volumes of a node that is down.
    Node(String),
    /// One PersistentVolume. If its node is up, its data is replaced there.
    Volume(String),
}

/// What the leader does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum RescueStep {
    /// Changes nothing.
    Plan,
    /// Starts the rescue, or reports on it if the leader knows `id`. The client repeats it until the report is final.
    ///
    /// `from` is the node that the volume of [`RescueScope::Volume`] leaves according to the plan that the user has seen.
    Run { id: String, from: Option<String> },
    /// Deletes the pods of a volume whose data the client replaces from a repository: at first all, then running ones.
    StopPods { is_first: bool },
    /// Assigns the volume to `target`, on which the client has installed its data, if `source` is still down.
    Commit { source: String, target: String },
}

/// The plan, the progress or the result of a rescue.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RescueReport {
    pub volumes: Vec<RescuedVolume>,
    pub is_final: bool,
}

/// One volume of a rescue.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RescuedVolume {
    pub volume: String,
    /// `NAMESPACE/NAME`; empty if it has no claim.
    pub claim: String,
    pub source: String,
    /// Equal to `source` if the data is replaced in place.
    pub target: String,
    pub copy: Option<AutomaticCopy>,
    /// Why the volume is not brought back.
    pub error: Option<String>,
    /// What the owner must know first, such as that its pods will not run on the target.
    pub warning: Option<String>,
    pub is_restored: bool,
}

/// One version of a volume on the node that holds its automatic copies.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AutomaticCopy {
    /// Eight hexadecimal digits.
    pub id: String,
    pub volume: String,
    pub claim: String,
    pub holder: String,
    /// The repository on the holder.
    pub path: String,
    /// The copy has all writes from before this time. Scans that find no change advance it.
    pub time: Timestamp,
    pub disk_bytes: u64,
    pub data_id: String,
}

impl RescuedVolume {
    /// The claim, or else the PersistentVolume.
    pub fn label(&self) -> &str {
        if self.claim.is_empty() { &self.volume } else { &self.claim }
    }
}

/// The command that brings back the volumes of `node`.
pub fn command(node: &str) -> String {
    format!("shoal volume rescue --node {node}")
}
