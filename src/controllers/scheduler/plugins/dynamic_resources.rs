//! `DynamicResources`: the filter and the score for pods with devices, and the changes that may provide devices.

use std::rc::Rc;

use super::{MAX_SCORE, Plugin, Unfit};
use crate::scheduler::demand::Demand;
use crate::scheduler::devices::fit::DeviceFit;
use crate::scheduler::node::NodeState;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_plan::dra::FINALIZER;
use shoal_plan::{Snapshot, owner};

impl Plugin for Rc<DeviceFit<'_>> {
    /// As in Kubernetes, preemption never frees a device.
    fn filter(&self, at: usize, node: &NodeState) -> Option<Unfit<'_>> {
        self.check(at, &node.info).map(|reason| Unfit { reason, curable: false })
    }

    fn reasons<'p>(&'p self, at: usize, node: &NodeState, each: &mut dyn FnMut(&'p str)) {
        self.detail(at).or_else(|| self.check(at, &node.info)).into_iter().for_each(each);
    }

    /// Several nodes can access one device.
    fn spans_nodes(&self) -> bool {
        true
    }

    fn rank(&self, feasible: &[usize]) -> Option<Vec<i64>> {
        let scores = || feasible.iter().map(|at| self.node_score(*at));
        let highest = scores().max().filter(|highest| *highest > 0)?;
        Some(scores().map(|score| MAX_SCORE * score / highest).collect())
    }
}

/// A slice, a class, a taint rule, or a claim that may have released its devices. A change of a pod's own claim marks
/// the pod directly.
pub(super) fn requeue(demand: &Demand, changed: &[&Object], snapshot: &Snapshot) -> bool {
    let wants_devices = demand.spec.resource_claims.is_some() || !demand.footprint.extras().extended.is_empty();
    let helps = |object: &&Object| match &object.key {
        key if key.is(id::RESOURCE_CLAIMS) => may_have_released(object, snapshot),
        key => [id::RESOURCE_SLICES, id::DEVICE_CLASSES, id::DEVICE_TAINT_RULES].iter().any(|one| key.is(*one)),
    };
    wants_devices && changed.iter().any(helps)
}

/// The previous version of the claim is not known.
fn may_have_released(changed: &Object, snapshot: &Snapshot) -> bool {
    let Some(claim) = snapshot.get(&changed.key) else { return true };
    // Each waiting pod of a template gets a new claim. If such a claim ever held devices, it still has the finalizer.
    let is_for_waiting_pod = || {
        let pod = owner::controller(claim).and_then(|owner| snapshot.by_uid(&owner.uid));
        pod.is_some_and(|pod| pod.key.is(id::PODS) && pod.pod_node().is_none() && !pod.is_terminating())
    };
    !claim.mentions("\"results\"") && (claim.mentions(FINALIZER) || !is_for_waiting_pod())
}
