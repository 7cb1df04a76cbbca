//! Publishes a node's WireGuard record, and lists the nodes that may relay. Both work on replicas and on workers.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::json;

use crate::executor::Executor;
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_model::{CollectTree as _, ObjectKey};
use shoal_plan::cluster::encryption::RECORD;
use shoal_plan::net::wireguard::TunnelRecord;
use shoal_plan::write::annotations_at;
use shoal_registry::identity::NODE_PREFIX;
use shoal_store::{ReplicaRole, Store};

/// Without a quorum, a write could wait much longer.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Sets or removes the record of `node`. It never creates the Node, so a removed node stays removed.
///
/// # Errors
/// If the write is rejected, or times out and may still take effect.
pub async fn publish(agent: &dyn Executor, node: &str, record: Option<&TunnelRecord>) -> Result<(), Status> {
    let annotations = json!({ RECORD: record.map(TunnelRecord::to_annotation) });
    let command = annotations_at(ObjectKey::new(id::NODES, "", node), None, annotations);
    let identity = format!("{NODE_PREFIX}{node}");
    let written = tokio::time::timeout(WRITE_TIMEOUT, agent.execute(&identity, 0, command)).await;
    written.map_err(|_| Status::new(Reason::ServiceUnavailable, "the write timed out"))?.map(drop)
}

/// The voters in the Raft membership. The roles in gossip are not used, because any member can forge them.
pub fn voters(store: &Store) -> BTreeSet<String> {
    let voters = store.members().into_iter().filter(|replica| replica.standing != ReplicaRole::Learner);
    voters.map(|replica| replica.node).collect_tree()
}
