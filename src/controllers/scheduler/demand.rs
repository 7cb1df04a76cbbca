//! What a waiting pod asks of a node. One value serves all pods that ask the same.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{NodeAffinity, NodeSelectorTerm, PodSpec};

use super::footprint::Footprint;
use super::node::{NodeInfo, PlacedPod};
use super::selection::{LabelBits, PodSelection};
use super::spec;
use shoal_kube::object::{DecodeError, Object};
use shoal_model::CollectTree as _;
use shoal_plan::{Snapshot, node_match};

/// The scheduler that pods ask for unless they name another.
pub const NAME: &str = "default-scheduler";

pub(super) struct Demand {
    /// One of the pods. All have its namespace, labels and controller.
    pub pod: Arc<Object>,
    pub spec: PodSpec,
    pub footprint: Arc<Footprint>,
    bits: LabelBits,
}

impl Demand {
    pub fn read(pod: &Arc<Object>) -> Result<Self, DecodeError> {
        let spec = spec::typed(pod)?;
        Ok(Self {
            pod: Arc::clone(pod),
            footprint: Arc::new(Footprint::read(pod, &spec)),
            spec,
            bits: LabelBits::of(pod),
        })
    }

    /// One of the pods, as a node holds it.
    pub fn placed(&self, pod: &Arc<Object>) -> PlacedPod {
        PlacedPod { object: Arc::clone(pod), footprint: Arc::clone(&self.footprint), bits: self.bits }
    }

    pub fn is_among(&self, pods: &PodSelection, snapshot: &Snapshot) -> bool {
        pods.covers(&self.pod, self.bits, snapshot)
    }

    pub fn scheduler_name(&self) -> &str {
        self.spec.scheduler_name.as_deref().filter(|name| !name.is_empty()).unwrap_or(NAME)
    }

    pub fn is_gated(&self) -> bool {
        self.spec.scheduling_gates.as_ref().is_some_and(|gates| !gates.is_empty())
    }

    pub fn node_affinity(&self) -> Option<&NodeAffinity> {
        self.spec.affinity.as_ref()?.node_affinity.as_ref()
    }

    /// Whether the node satisfies the selector and the required node affinity.
    pub fn selects(&self, node: &NodeInfo) -> bool {
        node_match::selects(&self.spec, node.name(), node.labels())
    }

    /// Whether no taint keeps the pod off the node.
    pub fn tolerates(&self, node: &NodeInfo) -> bool {
        node_match::untolerated(&self.spec, &node.taints, &["NoSchedule", "NoExecute"]).is_none()
    }

    /// The only nodes that need a look, where every term of the affinity names some: pods of a DaemonSet do.
    pub fn named_nodes(&self) -> Option<BTreeSet<&String>> {
        fn names(term: &NodeSelectorTerm) -> Option<&Vec<String>> {
            term.match_fields.iter().flatten().find(|field| field.operator == "In")?.values.as_ref()
        }
        let required = self.node_affinity()?.required_during_scheduling_ignored_during_execution.as_ref()?;
        let named: Vec<_> = required.node_selector_terms.iter().map(names).collect::<Option<_>>()?;
        Some(named.into_iter().flatten().collect_tree())
    }
}
