//! The status response of a node, shared by the API, the local socket and `shoal status`.
//!
//! Every field has a default, so a client can read the response of an older or a newer release.
//! `verdict` derives the cluster's health from it.

pub mod admission;
pub mod certificates;
pub mod pods;
mod verdict;

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Node;
use serde::{Deserialize, Serialize};

use super::backups::BackupStatus;
use super::manifests::ManifestStatus;
use crate::storage::coverage::BackupCoverage;
pub use verdict::{ClusterHealth, HealthVerdict, verdict};

/// Maximum length of a quoted error or list of rules, in bytes.
const MAX_QUOTED_BYTES: usize = 512;

/// Shortens text for a report and removes its control characters. It may quote a response, and it ends up on a terminal.
pub fn printable(text: &str) -> String {
    let kept = text.get(..text.floor_char_boundary(MAX_QUOTED_BYTES)).unwrap_or_default();
    kept.replace(char::is_control, " ")
}

/// The copies of the pushed images.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageCopies {
    pub total: usize,
    /// The number of images that are on too few reachable nodes.
    pub lacking: usize,
    /// The reachable copies of those with the fewest, by reference.
    pub copies: BTreeMap<String, usize>,
}

/// The response of `/shoal/v1/status`: the fields of `/shoal/v1/quorum`, and more.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct StatusReport {
    /// The result of [`verdict`] for this report.
    pub verdict: HealthVerdict,
    /// The quorum and the control actors.
    #[serde(flatten)]
    pub quorum: QuorumReport,
    /// Whether the quorum responded.
    pub contact: QuorumContact,
    /// Whether the responding node was removed from the cluster.
    pub removed: bool,
    /// Whether the cluster has a leader whose writes the responding node does not receive.
    pub detached: bool,
    /// The responding node's addresses that its host no longer has.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing_addresses: Vec<String>,
    /// Whether a restore has started and not finished.
    pub restoring: bool,
    /// The namespace of that restore, if it is limited to one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restoring_namespace: Option<String>,
    /// Scheduled backups; `None` if there are none, and on a worker.
    pub backups: Option<BackupStatus>,
    /// The automatic backups of each replica that responds.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub automatic_backups: Vec<super::automatic_backups::ReplicaBackups>,
    /// The backups of local volumes, which do not affect the verdict. `None` without such volumes, and on a worker.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume_backups: Option<BackupCoverage>,
    /// The automatic copies of local volumes, from the leader. `None` without such volumes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume_copies: Option<crate::storage::copies::report::CopyReport>,
    /// The volumes with data that no backup saves, such as host paths. The list may be truncated.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unsaved_volumes: Vec<String>,
    /// The pushed images, which do not affect the verdict. `None` if there are none, and on a worker.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pushed_images: Option<ImageCopies>,
    /// The manifests directories; `None` if all are empty, and on a worker.
    pub manifests: Option<ManifestStatus>,
    /// The certificates of Ingresses and Gateways; `None` if there are none, and on a worker.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificates: Option<certificates::CertificateStatus>,
    /// The URL of the responding node's API.
    pub api: String,
    /// The Kubernetes version that the API serves.
    pub kubernetes_version: String,
    /// All nodes, by name.
    pub nodes: Vec<NodeSummary>,
    /// The number of gossip members by state: `alive`, `suspect`, `dead`, `left`.
    pub members: BTreeMap<String, usize>,
    /// The number of pods by phase. Through the local socket: only those of the responding node.
    pub pods: BTreeMap<String, usize>,
    /// How many of those in the phase Running have a container that keeps crashing.
    pub crashing_pods: usize,
    /// The event store, if the responding node has one.
    pub events: Option<EventStoreSummary>,
    /// The number of stored objects that have no effect, by resource.
    pub without_effect: BTreeMap<String, usize>,
    /// Settings that differ between a node and the cluster, need a restart, or are invalid.
    pub settings: Vec<super::settings::SettingNotice>,
    /// Failing webhooks and the admission bypass, as the voters report them.
    pub admission: admission::AdmissionStatus,
    /// The message of each APIService that is not available, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub unavailable_apis: BTreeMap<String, String>,
    /// One line for each audit sink of the responding node that has dropped events.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub audit: Vec<String>,
    /// What is exempt from the restrictions that a cluster has by default. It does not affect the verdict.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub exemptions: Vec<String>,
    /// The nodes that are the only link between two replicas.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub only_links: Vec<super::quorum::links::OnlyLink>,
    /// Warnings about the encryption of pod traffic. The faults among them are also reasons of the verdict.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub network: Vec<String>,
    /// The WireGuard paths of the responding node. Only through the local socket, and `None` if encryption is off.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tunnels: Option<crate::net::tunnels::TunnelReport>,
    /// The supervised tasks of the responding node.
    pub tasks: Vec<TaskSummary>,
}

/// The response of `/shoal/v1/quorum`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct QuorumReport {
    /// The responding node.
    pub me: String,
    /// The Raft term.
    pub term: u64,
    /// The newest revision that the responding node has applied.
    pub revision: u64,
    /// The leader; `None` without a quorum.
    pub leader: Option<String>,
    /// Whether the Raft configuration is joint.
    pub changing_voters: bool,
    /// The feature levels.
    pub feature_level: FeatureLevels,
    /// Voters and standbys.
    pub replicas: Vec<ReplicaSummary>,
    /// The number of workers.
    pub workers: usize,
    /// Set if the responding node is a worker.
    pub worker: Option<WorkerSummary>,
    /// When the key that encrypts Secrets on this node's disk was generated.
    pub store_key_made: Option<String>,
    /// The `backup.recipients` setting.
    pub backup_recipients: Vec<String>,
    /// The responding node's disk.
    pub disk: DiskSummary,
    /// The control actors.
    pub actors: Vec<ActorSummary>,
    /// Objects that the responding node cannot decode.
    pub unreadable: UnreadableObjects,
    /// Alarms of the store, the clock and the controllers.
    pub alarms: Vec<String>,
}

/// The result of probing the quorum.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "camelCase")]
pub enum QuorumContact {
    /// A majority of the voters confirmed the leader.
    Confirmed,
    /// A majority of the voters responds, but it confirmed no leader in time.
    #[default]
    Unconfirmed,
    /// The quorum is lost.
    Lost {
        /// For how long, as far as the responding node knows.
        seconds: u64,
    },
}

/// The feature level of the cluster and of the responding node's release.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FeatureLevels {
    pub cluster: u32,
    pub release: u32,
}

/// A voter or a standby.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ReplicaSummary {
    pub node: String,
    pub raft_id: u64,
    pub standing: RaftRole,
    /// The last log entry that the replica is known to hold. Only the leader knows it.
    pub matched: Option<u64>,
    /// The number of log entries that the replica lacks. Only the leader knows it.
    pub lag: Option<u64>,
    /// Whether the replica responded to a probe; `None` if it was not probed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reachable: Option<bool>,
}

/// A replica's role in Raft.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RaftRole {
    Leader,
    Voter,
    #[default]
    Learner,
}

/// The state of a worker.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WorkerSummary {
    /// The replica that sends the worker its objects.
    pub follows: Option<String>,
}

/// The disk that holds the Raft log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DiskSummary {
    /// The 99th percentile of recent fsync latencies; zero without a recent fsync.
    pub sync_p99_micros: u64,
    pub full: bool,
}

/// A control actor.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ActorSummary {
    pub name: String,
    pub node: String,
    pub epoch: u64,
    /// `running` or `starting`.
    pub state: String,
    /// Consecutive failures; `None` if the actor's node did not respond.
    pub failures: Option<u32>,
    /// Keys in its work queue.
    pub queue: Option<usize>,
    pub last_action: Option<LastAction>,
}

/// The last action of a control actor.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LastAction {
    /// RFC 3339.
    pub at: String,
    pub what: String,
}

/// Objects that cannot be decoded: their number and the first few.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UnreadableObjects {
    pub count: usize,
    pub objects: Vec<UnreadableObject>,
}

/// An object that cannot be decoded.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UnreadableObject {
    pub object: String,
    pub revision: u64,
    pub why: Option<String>,
}

/// A node. A worker knows only the name and readiness of other nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct NodeSummary {
    pub name: String,
    pub ready: bool,
    /// The reason and message of the `Ready` condition, if the node is not ready.
    pub why_not_ready: Option<String>,
    /// The pressure conditions that are true, such as `DiskPressure`.
    pub pressure: Vec<String>,
    pub runtime: String,
    pub kernel: String,
}

/// The store of Events.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EventStoreSummary {
    pub objects: usize,
    pub bytes: u64,
    /// The node that orders writes.
    pub orderer: Option<String>,
}

/// A supervised task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TaskSummary {
    pub name: String,
    /// Whether the task is running.
    pub up: bool,
    /// Whether the task is down or fails repeatedly.
    pub failing: bool,
    pub restarts: u64,
    pub last_failure: Option<String>,
}

impl StatusReport {
    /// Completes a report: names no leader unless the quorum confirmed it, and sets the verdict.
    #[must_use]
    pub fn concluded(mut self) -> Self {
        if self.contact != QuorumContact::Confirmed {
            self.quorum.forget_leader();
        }
        self.verdict = verdict(&self);
        self
    }
}

impl QuorumReport {
    /// Removes the last known leader, which Raft remembers after the quorum is lost.
    pub fn forget_leader(&mut self) {
        self.leader = None;
        for replica in self.replicas.iter_mut().filter(|replica| replica.standing == RaftRole::Leader) {
            replica.standing = RaftRole::Voter;
        }
    }

    /// The voters, the leader included.
    pub fn voters(&self) -> impl Iterator<Item = &ReplicaSummary> {
        self.replicas.iter().filter(|replica| replica.standing != RaftRole::Learner)
    }

    /// The names of the voters that did not respond.
    pub fn voters_down(&self) -> Vec<&str> {
        self.voters().filter(|voter| voter.reachable == Some(false)).map(|voter| voter.node.as_str()).collect()
    }

    /// How many more voters may fail; `None` if no majority responds.
    pub fn failure_tolerance(&self) -> Option<usize> {
        let voters = self.voters().count();
        (voters - self.voters_down().len()).checked_sub(voters / 2 + 1)
    }
}

impl NodeSummary {
    /// Summarizes a Node object.
    pub fn of(node: &Node) -> Self {
        let conditions = || node.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let not_ready = conditions().find(|condition| condition.type_ == "Ready" && condition.status != "True");
        let pressure = conditions().filter(|one| one.type_.ends_with("Pressure") && one.status == "True");
        let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
        Self {
            name: node.metadata.name.clone().unwrap_or_default(),
            ready: crate::readiness::is_node_ready(node),
            why_not_ready: not_ready.map(|condition| {
                let [reason, message] = [&condition.reason, &condition.message].map(|text| text.as_deref());
                format!("{}: {}", reason.unwrap_or_default(), message.unwrap_or_default())
            }),
            pressure: pressure.map(|condition| condition.type_.clone()).collect(),
            runtime: info.map_or_default(|info| info.container_runtime_version.clone()),
            kernel: info.map_or_default(|info| info.kernel_version.clone()),
        }
    }
}

#[cfg(test)]
mod tests;
