//! The durable record that a node is out of its cluster.

use std::path::Path;

use serde::{Deserialize, Serialize};

use shoal_kube::resource::id;
use shoal_mesh::identity::{self, write_private};
use shoal_model::{ObjectKey, Scope, json_text};
use shoal_plan::cluster::status::{ClusterHealth, HealthVerdict, QuorumReport, StatusReport};
use shoal_plan::pod::start_permission::is_released_with_node;
use shoal_store::Store;
use shoal_view::Stored as _;

/// The file in the data directory.
pub const FILE: &str = "out.json";

/// Why a node is out.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum OutReason {
    /// The cluster removed it.
    Removed,
    /// The voters of its cluster have founded a new one.
    Superseded,
    /// The record is damaged.
    #[default]
    Unknown,
}

/// The content of [`FILE`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct OutRecord {
    pub reason: OutReason,
    pub reported_by: String,
    /// When this node learned of it, in RFC 3339.
    pub time: String,
    /// The UIDs of the pods that a superseded node stops. A removed node stops all.
    pub released_pods: Vec<String>,
}

impl OutRecord {
    /// Returns `None` if the node is not out. A damaged file still keeps it out.
    pub fn load(data: &Path) -> Option<Self> {
        let path = data.join(FILE);
        path.exists().then(|| json_text::read(&std::fs::read(&path).unwrap_or_default()).unwrap_or_default())
    }

    /// Writes the record durably.
    pub fn save(&self, data: &Path) -> Result<(), identity::Error> {
        write_private(&data.join(FILE), &serde_json::to_vec_pretty(self).unwrap_or_default())
    }

    /// The cause, the consequence and the way back, one line each.
    pub fn explain(&self, node: &str) -> Vec<String> {
        let mut cause = match self.reason {
            OutReason::Removed => format!("node {node} was removed from the cluster"),
            OutReason::Superseded => format!("node {node} belongs to a cluster that was replaced by a new one"),
            OutReason::Unknown => format!("node {node} is no longer a member of its cluster"),
        };
        if !self.reported_by.is_empty() {
            cause.push_str(&format!(", as reported by {} at {}", self.reported_by, self.time));
        }
        vec![
            cause,
            "it serves no API and starts no containers".into(),
            "run `shoal down --reset`, which keeps its local volumes, and join it again with a token".into(),
        ]
    }

    /// The status of the node.
    pub fn report(&self, node: &str) -> StatusReport {
        StatusReport {
            verdict: HealthVerdict { health: ClusterHealth::Degraded, reasons: self.explain(node) },
            quorum: QuorumReport { me: node.to_owned(), ..QuorumReport::default() },
            removed: true,
            ..StatusReport::default()
        }
    }
}

/// The UIDs of the pods on `node` that must not run twice, and that no local volume keeps from starting elsewhere.
pub fn released_pods(store: &Store, node: &str) -> Vec<String> {
    let get = |key: &ObjectKey| store.get(key).map(|record| record.object());
    let Ok(page) = store.list(&Scope::resource(id::PODS, None), None, None, 0) else { return Vec::new() };
    let own = page.records.iter().map(|record| record.object()).filter(|pod| pod.pod_node() == Some(node));
    own.filter(|pod| is_released_with_node(pod, &get)).map(|pod| pod.uid().to_owned()).collect()
}
