//! A replica's reports about its own manifests directory and backup files.
//!
//! A voter writes through its own registry. A standby cannot commit, so it sends its report to the leader. A standby
//! must not be able to write objects, so a report changes only the sender's own entry.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::backups::record;
use super::cluster_config::{self, ClusterConfig, Entries};
use super::manifests;
use crate::executor::Executor;
use crate::refused::RefusedStatus;
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_mesh::address::{Address, Class, Rejection};
use shoal_mesh::handle::Mesh;
use shoal_mesh::router::{Handler, Protocol};
use shoal_mesh::sender::Senders;
use shoal_model::{NodeId, ObjectKey, Timestamp};
use shoal_plan::cluster::backups::{BackupInventory, CONFIG_MAP};
use shoal_plan::cluster::manifests::ManifestReport;
use shoal_plan::{Command, write};
use shoal_registry::Registry;
use shoal_registry::identity::NODE_PREFIX;
use shoal_store::Store;
use shoal_store::raft::ReplicaRole;
use shoal_view::Stored as _;

const WRITE_TIMEOUT: Duration = Duration::from_secs(15);
const EVENT_TIMEOUT: Duration = Duration::from_secs(5);

/// One write.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum ReplicaWrite {
    /// Replaces the sender's entry in the report of the manifests directories.
    ManifestReport(ManifestReport),
    /// Adds the sender's backup files to the record.
    BackupInventory(BackupInventory),
}

/// The mesh protocol from a standby to the leader.
pub struct ReplicaWriteCalls;

impl Protocol for ReplicaWriteCalls {
    const ACTOR: &'static str = "replica-writes";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Bulk;
    type Request = ReplicaWrite;
    type Answer = Result<(), RefusedStatus>;

    fn senders(_: &ReplicaWrite) -> Senders {
        super::senders::REPLICA_REPORTS
    }
}

/// Writes on behalf of this node.
#[derive(Clone)]
pub struct ReplicaWriter {
    pub registry: Arc<Registry>,
    pub mesh: Mesh,
    /// Records events as the node.
    pub agent: Arc<dyn Executor>,
}

struct LocalWrites(Arc<Registry>);

impl ReplicaWriter {
    /// Accepts the writes of standbys.
    pub fn export(&self) {
        let handler = Arc::new(LocalWrites(self.registry.clone()));
        self.mesh.exports().serve::<ReplicaWriteCalls>(ReplicaWriteCalls::ACTOR, handler);
    }

    pub(super) fn store(&self) -> &Store {
        self.registry.store()
    }

    pub(super) fn node(&self) -> String {
        self.mesh.me().to_string()
    }

    pub(super) fn now(&self) -> Timestamp {
        self.registry.world().clock.now()
    }

    pub(super) fn is_voter(&self) -> bool {
        self.store().role() != ReplicaRole::Learner
    }

    /// Applies an object with an administrator's permissions, and returns the API's warnings. Fails on a standby.
    pub(super) async fn apply(&self, json: &[u8]) -> Result<Vec<String>, Status> {
        let applied = timeout(WRITE_TIMEOUT, Box::pin(manifests::apply_object(&self.registry, json))).await;
        applied.map_err(|_| Status::new(Reason::Timeout, "the write timed out"))?
    }

    /// Stores a report of this node.
    pub(super) async fn write(&self, write: ReplicaWrite) -> Result<(), Status> {
        if self.is_voter() {
            let written = timeout(WRITE_TIMEOUT, execute(&self.registry, &self.node(), write)).await;
            return written.map_err(|_| Status::new(Reason::Timeout, "the write timed out"))?;
        }
        let unavailable = |message: String| Status::new(Reason::ServiceUnavailable, message);
        let leader = self.store().leader().ok_or_else(|| unavailable("the cluster has no leader".into()))?;
        let address = Address::new(&NodeId(leader.as_str().into()), ReplicaWriteCalls::ACTOR);
        let response = self.mesh.call::<ReplicaWriteCalls>(&address, write, WRITE_TIMEOUT).await;
        Ok(response
            .map_err(|error| unavailable(format!("failed to send the write to the leader {leader}: {error}")))??)
    }

    /// Records an event about this node. Returns whether that succeeded.
    pub(super) async fn record_event(&self, is_warning: bool, reason: &'static str, message: String) -> bool {
        let name = self.node();
        let Some(node) = self.store().get(&ObjectKey::new(id::NODES, "", &name)) else { return false };
        let event: Command = write::event(&node.object(), is_warning, reason, message);
        let identity = format!("{NODE_PREFIX}{name}");
        matches!(timeout(EVENT_TIMEOUT, self.agent.execute(&identity, 0, event)).await, Ok(Ok(_)))
    }
}

#[async_trait]
impl Handler<ReplicaWriteCalls> for LocalWrites {
    async fn handle(&self, from: &NodeId, write: ReplicaWrite) -> Result<Result<(), RefusedStatus>, Rejection> {
        let result = if is_replica(self.0.store(), &from.0) {
            execute(&self.0, &from.0, write).await
        } else {
            Err(Status::new(Reason::Forbidden, format!("node {from} is neither a voter nor a standby")))
        };
        Ok(result.map_err(|status| RefusedStatus::from(&status)))
    }
}

async fn execute(registry: &Arc<Registry>, node: &str, write: ReplicaWrite) -> Result<(), Status> {
    let config = ClusterConfig::new(registry.clone());
    match write {
        ReplicaWrite::ManifestReport(report) => {
            manifests::store_report(&config, registry.store(), node, report).await?;
        }
        ReplicaWrite::BackupInventory(found) => {
            record::update(&config, CONFIG_MAP, |history| history.add_inventory(node, &found)).await?;
        }
    }
    Ok(())
}

pub(super) fn is_replica(store: &Store, node: &str) -> bool {
    store.members().iter().any(|replica| replica.node == node)
}

/// The entries of a ConfigMap of `kube-system` in the local replica; none if it is missing or cannot be decoded.
pub(super) fn read_entries(store: &Store, name: &str) -> Entries {
    let record = store.get(&ObjectKey::new(id::CONFIG_MAPS, cluster_config::NAMESPACE, name));
    record.and_then(|record| cluster_config::page(&record).ok()).map_or_default(|page| page.entries)
}
