//! The leader's reconciliation of the `node-role.kubernetes.io/*` labels, the voters' scale-down protection, and the
//! record of the nodes that serve Ingresses.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;

use super::AuthorityService;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::NodeId;
use shoal_plan::cluster::roles::{labels, scale_down};
use shoal_plan::net::ingress::nodes::record_patches;
use shoal_plan::net::services::balancer::INGRESS_PORTS;
use shoal_plan::{Command, select};
use shoal_store::{ReplicaRole, level};

/// Maximum number of Nodes that one pass patches.
const MAX_PATCHES: usize = 32;
/// Role changes wait for a pass, so it must be short.
const PASS_TIMEOUT: Duration = Duration::from_secs(2);

impl AuthorityService {
    /// Patches the Nodes whose role label is missing or outdated. The next pass retries a failure.
    pub(super) async fn reconcile_role_labels(&self) {
        let writes = self.role_label_patches().into_iter().map(|patch| self.cluster_config.execute(patch));
        let results = timeout(PASS_TIMEOUT, join_all(writes)).await.unwrap_or_default();
        for status in results.into_iter().filter_map(Result::err) {
            tracing::debug!(error = status.message, "failed to update a node's role label");
        }
    }

    fn role_label_patches(&self) -> Vec<Command> {
        let view = self.view.borrow().clone();
        let replicas = self.store.members();
        let snapshot = self.cache.snapshot();
        let patches = snapshot.list(id::NODES, None).filter_map(|node| {
            let name: &str = &node.key.name;
            let mut own = replicas.iter().filter(|replica| *replica.node == *name).peekable();
            let is_replica = own.peek().is_some();
            if !is_replica && let Some(patch) = self.worker_only_patch(node) {
                return Some(patch);
            }
            let label = labels::label_for(node, is_replica, view.reaches(&NodeId(name.into())));
            let is_voter = own.any(|replica| replica.standing != ReplicaRole::Learner);
            // One write per Node and pass: each is conditional on the version that was read.
            scale_down::patch(node, is_voter).or_else(|| labels::patch(node, label?, &snapshot))
        });
        let is_serving_voter = |node: &Object| {
            select::annotation(node, INGRESS_PORTS).is_some()
                && replicas.iter().any(|one| *one.node == *node.key.name && one.standing != ReplicaRole::Learner)
        };
        // If both change one Node, the second write conflicts and the next pass repeats it.
        let records = record_patches(&snapshot, &is_serving_voter, self.store.level() >= level::RETURNING_NODES);
        records.into_iter().chain(patches).take(MAX_PATCHES).collect()
    }
}
