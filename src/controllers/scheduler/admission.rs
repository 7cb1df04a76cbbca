//! A node's own check of a pod that is bound to it, as kubelet's. A pod that names its node has passed no scheduler.

use std::sync::Arc;

use super::demand::Demand;
use super::footprint::BASIC;
use super::node::{NodeInfo, NodeState, PlacedPod};
use super::plugins::is_any_taken;
use super::spec;
use crate::workload::pod_status;
use shoal_kube::object::Object;

/// Whether no node has begun to run a pod. One that runs stays, whatever has become of its node's labels and size.
pub fn is_new(pod: &Object) -> bool {
    !pod.is_ended_pod() && pod_status(pod).is_ok_and(|status| status.start_time.is_none())
}

/// Reason and message where a pod does not fit beside those that the node has `admitted`.
///
/// What cannot be read rejects nothing, and neither does a node that has not yet said what it has.
pub fn rejection<'a>(
    pod: &Arc<Object>,
    node: &Arc<Object>,
    admitted: impl Iterator<Item = &'a Arc<Object>>,
) -> Option<(String, String)> {
    if spec::typed(pod).ok()?.os.is_some_and(|os| os.name != "linux") {
        let why = "Pod was rejected: Failed to admit pod as the OS field doesn't match node OS";
        return Some(("PodOSNotSupported".to_owned(), why.to_owned()));
    }
    let (demand, info) = (Demand::read(pod).ok()?, NodeInfo::read(node).ok().filter(|info| info.max_pods > 0)?);
    let others = admitted.filter(|other| !other.is_ended_pod()).filter_map(|other| PlacedPod::read(other).ok());
    // The network refuses the node's own port, and says why.
    let node = NodeState::holding(Arc::new(NodeInfo { own_port: None, ..info }), others.collect());
    let (reason, why) = shortage(&demand, &node).or_else(|| mismatch(&demand, &node))?;
    Some((reason, format!("Pod was rejected: {why}")))
}

fn shortage(demand: &Demand, node: &NodeState) -> Option<(String, String)> {
    let count = ("pods", 1, (node.pods.len() as i64, node.info.max_pods as i64));
    let basic =
        BASIC.into_iter().zip(demand.footprint.requests).zip(node.requested.into_iter().zip(node.info.allocatable));
    // One that the node does not have at all may be the cluster's.
    let extended = demand.footprint.extras().extended.iter().filter(|(name, _)| node.info.extended.contains_key(*name));
    let extended = extended.filter(|(name, _)| !is_from_claim(&demand.pod, name));
    let (name, requested, (used, capacity)) = std::iter::once(count)
        .chain(basic.map(|((name, requested), has)| (name, requested, has)))
        .chain(extended.map(|(name, requested)| (name.as_str(), *requested, node.extended(name))))
        .find(|(_, requested, (used, capacity))| *requested > 0 && requested.saturating_add(*used) > *capacity)?;
    let why =
        format!("Node didn't have enough resource: {name}, requested: {requested}, used: {used}, capacity: {capacity}");
    Some((format!("OutOf{name}"), why))
}

/// Whether the pod's generated ResourceClaim provides an extended resource, instead of a device plugin.
fn is_from_claim(pod: &Object, resource: &str) -> bool {
    let claim = pod_status(pod).ok().and_then(|status| status.extended_resource_claim_status);
    claim.is_some_and(|claim| claim.request_mappings.iter().any(|mapping| mapping.resource_name == resource))
}

fn mismatch(demand: &Demand, node: &NodeState) -> Option<(String, String)> {
    let (reason, why) = if !demand.selects(&node.info) {
        ("NodeAffinity", "match Pod's node affinity/selector")
    } else if is_any_taken(&demand.footprint.extras().ports, node) {
        ("NodePorts", "have free ports for the requested pod ports")
    } else {
        return None;
    };
    Some((reason.to_owned(), format!("Predicate {reason} failed: node(s) didn't {why}")))
}
