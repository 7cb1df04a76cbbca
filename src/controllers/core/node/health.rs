//! A summary of each version of a Node. Every change of a pod consults that of its node, and the eviction rate those of
//! all nodes; a large cluster has more Nodes than the cache of typed views holds.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;

use shoal_kube::object::{DecodeError, Object};
use shoal_model::Timestamp;
use shoal_plan::cluster::failure_policy::DEFAULT_TOLERATION_KEYS;
use shoal_plan::cluster::fencing;
use shoal_plan::cluster::taints::{condition_status, taints};

pub(crate) struct NodeHealth {
    /// Whether it has a `Ready` condition.
    pub has_reported: bool,
    /// Whether that condition is `False` or `Unknown`.
    pub is_down: bool,
    pub is_unknown: bool,
    pub is_in_restart_grace: bool,
    /// The last transition of the `Ready` condition.
    pub changed_at: Option<Timestamp>,
    pub has_no_execute_taint: bool,
    /// Whether it has the `NoExecute` taint of a node that is not ready or unreachable.
    pub has_eviction_taint: bool,
    pub eviction_taint_added: Option<Timestamp>,
}

impl NodeHealth {
    pub fn of(node: &Object) -> Result<Arc<Self>, DecodeError> {
        node.derive(|node| Ok(Self::read(&*node.view()?)))
    }

    fn read(node: &Node) -> Self {
        let status = condition_status(node, "Ready");
        let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let changed_at = conditions.find(|one| one.type_ == "Ready").and_then(|one| one.last_transition_time.as_ref());
        let no_execute = || taints(node).iter().filter(|taint| taint.effect == "NoExecute");
        let eviction = no_execute().find(|taint| DEFAULT_TOLERATION_KEYS.contains(&&*taint.key));
        Self {
            has_reported: !status.is_empty(),
            is_down: matches!(status, "False" | "Unknown"),
            is_unknown: status == "Unknown",
            is_in_restart_grace: fencing::is_in_restart_grace(node),
            changed_at: changed_at.map(|time| Timestamp::from(time.0)),
            has_no_execute_taint: no_execute().next().is_some(),
            has_eviction_taint: eviction.is_some(),
            eviction_taint_added: eviction.and_then(|taint| Some(Timestamp::from(taint.time_added.as_ref()?.0))),
        }
    }
}
