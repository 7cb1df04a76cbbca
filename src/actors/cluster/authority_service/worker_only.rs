//! The record of the nodes that joined with a token for workers, and therefore never get a replica.
//!
//! Each has a ConfigMap, because a Node can be relabelled, or deleted and registered again by its node. A restore leaves
//! these ConfigMaps alone. The label that bars the Node from replicas follows the record.

use super::AuthorityService;
use crate::cluster::cluster_config::Entries;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::NodeId;
use shoal_plan::cluster::roles::{CONTROL, Eligibility};
use shoal_plan::{Command, write};
use shoal_registry::admission::WORKER_ONLY_PREFIX;

impl AuthorityService {
    pub(super) fn is_worker_only(&self, node: &str) -> Result<bool, Status> {
        Ok(self.cluster_config.read(id::CONFIG_MAPS, &record_name(node))?.is_some())
    }

    pub(super) async fn record_worker_only(&self, node: &NodeId, token_id: &str) -> Result<(), Status> {
        let entries = Entries::from([("token".to_owned(), token_id.to_owned())]);
        self.cluster_config.change(id::CONFIG_MAPS, &record_name(&node.0), |_| Ok::<_, Status>(entries.clone())).await
    }

    /// The certificates that the node has had must be revoked first.
    pub(super) async fn forget_worker_only(&self, node: &NodeId) -> Result<(), Status> {
        if self.is_worker_only(&node.0)? {
            self.cluster_config.remove(id::CONFIG_MAPS, &record_name(&node.0)).await?;
        }
        Ok(())
    }

    /// Restores the label of a worker that has lost it.
    pub(super) fn worker_only_patch(&self, node: &Object) -> Option<Command> {
        let is_unbarred = node.is_readable() && Eligibility::of(node) != Eligibility::Barred;
        (is_unbarred && self.is_worker_only(&node.key.name).ok()?)
            .then(|| write::patch(node, serde_json::json!({ "metadata": { "labels": { CONTROL: "false" } } })))
    }
}

fn record_name(node: &str) -> String {
    format!("{WORKER_ONLY_PREFIX}{node}")
}
