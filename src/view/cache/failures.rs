//! Publishes the failure policy and the suspected nodes to the readers of the cache.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{ObjectCache, node_object};
use crate::subscription::ChangedObject;
use shoal_kube::resource::id;
use shoal_plan::Snapshot;
use shoal_plan::cluster::failure_policy::FailurePolicy;
use shoal_store as store;

impl ObjectCache {
    /// Replaces the default settings of the failure policy.
    #[must_use]
    pub fn with_failure_policy(self, failure_policy: FailurePolicy) -> Self {
        Self { failure_policy, ..self }
    }

    /// This node's settings of the failure policy, whatever the feature level.
    pub fn failure_policy(&self) -> FailurePolicy {
        self.failure_policy
    }

    /// Enables the failure policy once the cluster has reached its feature level. All Nodes then count as changed.
    pub fn observe_level(&self, level: u32) {
        if level < store::level::FAILURE_POLICY || self.snapshot().failure_policy().is_some() {
            return;
        }
        let nodes: Vec<ChangedObject> = self.change(|snapshot| {
            snapshot.enable_failure_policy(self.failure_policy);
            snapshot.list(id::NODES, None).map(|node| ChangedObject { object: Arc::clone(node), cause: 0 }).collect()
        });
        self.tell(&nodes);
    }

    /// Publishes the nodes whose node process gossip suspects. Subscribers are not notified.
    pub fn set_silent_nodes(&self, nodes: BTreeSet<String>) {
        if nodes != *self.snapshot().silent_nodes() {
            self.change(|snapshot| snapshot.set_silent_nodes(nodes));
        }
    }

    /// Tells planners which nodes gossip suspects; the objects of those that this changes count as changed.
    pub fn doubt(&self, nodes: BTreeSet<String>) {
        self.change_nodes(|snapshot| snapshot.doubt(nodes));
    }

    /// Publishes the nodes whose node process is suspected, whether or not their pods keep their traffic.
    pub fn suspect(&self, nodes: BTreeSet<String>) {
        self.change_nodes(|snapshot| snapshot.suspect(nodes));
    }

    /// Notifies subscribers of the nodes that `change` returns.
    fn change_nodes(&self, change: impl FnOnce(&mut Snapshot) -> Vec<String>) {
        let noted: Vec<ChangedObject> = self.change(|snapshot| {
            let changed = change(snapshot);
            let node = |name: String| node_object(snapshot, &name);
            changed.into_iter().filter_map(node).map(|object| ChangedObject { object, cause: 0 }).collect()
        });
        self.tell(&noted);
    }
}
