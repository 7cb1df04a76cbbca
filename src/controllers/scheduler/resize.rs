//! A node's own check of a resize, as the kubelet's.

use std::sync::Arc;

use super::footprint::{BASIC, Footprint};
use super::node::NodeInfo;
use super::spec;
use shoal_kube::object::Object;
use shoal_plan::pod::resize::state::{DEFERRED, INFEASIBLE};

/// Whether `desired` requests more of a resource than `allocated`, an earlier form of the same pod.
pub fn is_increase(desired: &Object, allocated: &Object) -> bool {
    requests(desired).into_iter().zip(requests(allocated)).any(|(desired, allocated)| desired > allocated)
}

/// The reason and the message if the node cannot grow a pod from `allocated` to `desired`. The specs of `others` have their
/// allocated resources. As with new pods, a node that has not reported its size rejects nothing.
pub fn refusal<'a>(
    desired: &Object,
    allocated: &Object,
    node: &Arc<Object>,
    others: impl Iterator<Item = &'a Arc<Object>>,
) -> Option<(&'static str, String)> {
    let node = NodeInfo::read(node).ok().filter(|info| info.max_pods > 0)?;
    let mut used = [0_i64; 3];
    for other in others.filter(|other| !other.is_ended_pod()).filter_map(|other| Footprint::of(other).ok()) {
        used.iter_mut().zip(other.requests).for_each(|(sum, more)| *sum = sum.saturating_add(more));
    }
    let amounts = requests(desired).into_iter().zip(requests(allocated));
    let mut deferred = None;
    for ((name, (requested, before)), (used, capacity)) in
        BASIC.into_iter().zip(amounts).zip(used.into_iter().zip(node.allocatable))
    {
        if requested <= before || requested.saturating_add(used) <= capacity {
            continue;
        }
        if requested > capacity {
            let message =
                format!("Node didn't have enough capacity: {name}, requested: {requested}, capacity: {capacity}");
            return Some((INFEASIBLE, message));
        }
        let message = format!(
            "Node didn't have enough resource: {name}, requested: {requested}, used: {used}, capacity: {capacity}"
        );
        deferred.get_or_insert((DEFERRED, message));
    }
    deferred
}

/// The requests in the spec, whatever the status reports.
fn requests(pod: &Object) -> [i64; 3] {
    spec::typed(pod).map_or([0; 3], |spec| Footprint::read(pod, &spec).requests)
}
