//! The reports of nodes, the commands to them, and the cluster as the leader observes it.
//!
//! Two releases exchange these types during every upgrade, so later releases may only add optional fields.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::operation::{Checksum, UpgradeOffer, UpgradeOperation};

/// One build of Shoal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BinaryInfo {
    pub sha256: Checksum,
    pub version: String,
    /// The highest feature level that it supports.
    pub feature_level: u32,
}

/// A node's part in an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum NodeActivity {
    Idle,
    /// It fetches and verifies a binary.
    Preparing,
    /// It is about to restart.
    Restarting,
    /// It has restarted, and returns to its former binary unless the leader confirms it.
    OnTrial,
}

/// The reason why a node did not accept or keep a binary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFailure {
    /// The ID of the operation.
    pub operation: u64,
    pub message: String,
}

/// The state of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeUpgradeReport {
    pub running: BinaryInfo,
    /// The binary that a rollback selects. `None` if the node has not changed it since the last finalization.
    pub previous: Option<BinaryInfo>,
    /// The setting `upgrade.enabled`.
    pub enabled: bool,
    pub activity: NodeActivity,
    /// The operation whose binary has passed the node's preflight checks.
    pub prepared: Option<u64>,
    pub failure: Option<NodeFailure>,
    /// Whether the node has just completed a linearizable read.
    pub has_quorum: bool,
    /// Why the node is not healthy; `None` if it is.
    pub problem: Option<String>,
    /// The rest of `upgrade.finalize_after`. Only the leader reports it, and only while the delay runs.
    pub finalizes_in_seconds: Option<u64>,
    /// The binary of the node's next start, if a local rollback has selected another than the running one.
    pub next_start: Option<BinaryInfo>,
    /// Whether the node is backing up or restoring a volume.
    #[serde(default)]
    pub has_volume_job: bool,
    /// As in the label `kubernetes.io/arch`. Empty from release 0.2.0, which takes only the first binary of an offer.
    #[serde(default)]
    pub architecture: String,
}

/// A request to a node. Each is idempotent, and the response is the node's report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpgradeCommand {
    Report,
    /// Fetch the binary from `source`, verify it, and check that it supports `feature_level` and the node's settings.
    /// Without a source, the node has received the upload.
    Prepare {
        operation: u64,
        offer: UpgradeOffer,
        source: Option<String>,
        feature_level: u32,
    },
    /// Restart with the prepared or the previous binary, on trial.
    Switch {
        operation: u64,
        target: Checksum,
        timeout_seconds: u64,
    },
    /// End the trial of this binary, and keep it.
    Confirm(Checksum),
    /// Forget the previous binary, if this one runs.
    Finalize(Checksum),
}

/// A node's role in Raft, in the order in which nodes restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum UpgradeRole {
    Worker,
    Standby,
    Voter,
    Leader,
}

/// A member, with the result of the request for its report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ObservedNode {
    pub name: String,
    pub role: UpgradeRole,
    /// `None` if the node did not respond or does not serve the request.
    pub report: Option<NodeUpgradeReport>,
    /// Whether the node responded that it does not serve the request.
    pub unsupported: bool,
}

/// The state of the pod that tests the restarting node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum TestPodState {
    #[default]
    Absent,
    /// It has not finished, for this reason.
    Waiting(String),
    /// It was rejected or has failed, for this reason.
    Failed(String),
    Succeeded,
}

/// The input of the planner.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ObservedCluster {
    pub nodes: Vec<ObservedNode>,
    pub feature_level: u32,
    /// Whether Raft is in a joint configuration.
    pub is_changing_voters: bool,
    /// How long the node on trial has been healthy without interruption.
    pub healthy_for: Duration,
    /// The time since the record changed, a node was preparing, or a volume was being transferred.
    pub stalled_for: Duration,
    /// A PersistentVolume whose move a restart would abort.
    pub moving_volume: Option<String>,
    /// The test pod for the current revision of the record.
    pub test_pod: TestPodState,
}

/// The response of `GET /shoal/v1/upgrade`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UpgradeStatus {
    /// The latest operation.
    pub operation: Option<UpgradeOperation>,
    /// The reason why the running operation waits.
    pub waiting_for: Option<String>,
    pub feature_level: u32,
    /// The reason why the level does not rise although a node supports a higher one.
    pub level_held_by: Option<String>,
    pub nodes: Vec<ObservedNode>,
}

impl fmt::Display for BinaryInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.version, self.sha256.short())
    }
}

impl ObservedNode {
    pub fn is_voter(&self) -> bool {
        self.role >= UpgradeRole::Voter
    }

    /// The reason why it has no report, as a sentence.
    pub fn absence(&self) -> String {
        if self.unsupported {
            return format!("node {} is starting, or runs a release without `shoal upgrade`", self.name);
        }
        format!("node {} is unreachable", self.name)
    }
}

impl UpgradeCommand {
    /// Deletes the unused binaries. Every release does that after a `Confirm`, and no trial has this checksum.
    pub fn prune() -> Self {
        Self::Confirm(Checksum::from_digest(&[0; 32]))
    }
}

impl ObservedCluster {
    /// The nodes that responded.
    pub fn reports(&self) -> impl Iterator<Item = (&ObservedNode, &NodeUpgradeReport)> {
        self.nodes.iter().filter_map(|node| Some((node, node.report.as_ref()?)))
    }

    /// Describes a running move, backup or restore. It holds every restart, because voters relay the data of backups.
    pub fn transfer(&self) -> Option<String> {
        if let Some(volume) = &self.moving_volume {
            return Some(format!("volume {volume} is moving"));
        }
        let (node, _) = self.reports().find(|(_, report)| report.has_volume_job)?;
        Some(format!("node {} is backing up or restoring a volume", node.name))
    }

    /// A node that did not respond.
    pub fn absent(&self) -> Option<&ObservedNode> {
        self.nodes.iter().find(|node| node.report.is_none())
    }

    /// A node with this activity.
    pub fn find(&self, activity: NodeActivity) -> Option<(&ObservedNode, &NodeUpgradeReport)> {
        self.reports().find(|(_, report)| report.activity == activity)
    }

    /// The highest feature level that all responding nodes support.
    pub fn supported_level(&self) -> u32 {
        self.reports().map(|(_, report)| report.running.feature_level).min().unwrap_or(self.feature_level)
    }
}
