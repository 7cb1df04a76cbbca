//! Publishes inputs that are not objects, such as the failure policy and the suspected nodes, to the readers of the cache.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{ObjectCache, node_object};
use crate::subscription::ChangedObject;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_plan::Snapshot;
use shoal_plan::cluster::defaults;
use shoal_plan::cluster::failure_policy::FailurePolicy;
use shoal_plan::cluster::settings::LiveValues;
use shoal_plan::snapshot::{ClosedDefaultsLevel, Input, NewResourcesServed, NfsProvisioning, SilentNodes};
use shoal_store as store;

impl ObjectCache {
    /// Publishes an input of the planners. If it differs from the previous one, the objects that `affected` returns
    /// count as changed, so that their controllers run again.
    pub fn set_input<T: Input + PartialEq>(&self, input: T, affected: impl FnOnce(&Snapshot) -> Vec<Arc<Object>>) {
        if self.snapshot().input() == Some(&input) {
            return;
        }
        let changed: Vec<ChangedObject> = self.change(|snapshot| {
            snapshot.set_input(input);
            affected(snapshot).into_iter().map(|object| ChangedObject { object, cause: 0 }).collect()
        });
        if !changed.is_empty() {
            self.tell(&changed);
        }
    }

    /// Replaces the default settings of the failure policy.
    #[must_use]
    pub fn with_failure_policy(self, failure_policy: FailurePolicy) -> Self {
        Self { failure_policy, ..self }
    }

    /// This node's settings of the failure policy, whatever the feature level.
    pub fn failure_policy(&self) -> FailurePolicy {
        self.snapshot().live_values().map_or(self.failure_policy, |live| live.failure_policy)
    }

    /// Publishes the current cluster settings. If they differ, the objects that depend on them count as changed.
    pub fn set_live_values(&self, values: LiveValues) {
        self.set_input(values, |snapshot| {
            let resources = [id::NODES, id::SERVICES, id::INGRESSES, id::INGRESS_CLASSES];
            resources.into_iter().flat_map(|resource| snapshot.list(resource, None)).cloned().collect()
        });
    }

    /// Enables the failure policy once the cluster has reached its feature level. All Nodes then count as changed.
    pub fn observe_level(&self, level: u32) {
        let known = self.snapshot();
        if level >= store::level::KUBERNETES_1_37 && known.input::<NewResourcesServed>().is_none() {
            // The publisher of the cluster's ClusterTrustBundle watches one of these.
            self.set_input(NewResourcesServed, |all| all.list(id::CONFIG_MAPS, Some("kube-system")).cloned().collect());
        }
        if level >= store::level::RETURNING_NODES && known.input::<NfsProvisioning>().is_none() {
            self.set_input(NfsProvisioning, |all| all.list(id::STORAGE_CLASSES, None).cloned().collect());
        }
        if level >= store::level::CLOSED_DEFAULTS && known.input::<ClosedDefaultsLevel>().is_none() {
            self.set_input(ClosedDefaultsLevel, |all| all.get(&defaults::key()).cloned().into_iter().collect());
        }
        if level < store::level::FAILURE_POLICY || known.failure_policy().is_some() {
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
        self.set_input(SilentNodes(nodes), |_| Vec::new());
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
