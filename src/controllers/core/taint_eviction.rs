//! Takes pods off nodes whose `NoExecute` taints they do not tolerate, or no longer.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod, Taint};
use rand::Rng;

use crate::disruption;
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::cluster::fencing::{self, toleration::left_under};
use shoal_plan::{Controller, Follows, Plan, Snapshot, readiness, write};

/// Most pods evicted by one plan; the first of them to go marks the node again.
pub const BURST: usize = 500;
/// Reason of the condition, as Kubernetes calls it.
const REASON: &str = "DeletionByTaintManager";

/// Evicts pods. Its keys are nodes.
#[derive(Debug, Default)]
pub struct TaintEviction;

impl Controller for TaintEviction {
    fn name(&self) -> &'static str {
        "taint-eviction-controller"
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[id::NODES, id::PODS])
    }

    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        super::node::marks(object, snapshot, |node| node.has_no_execute_taint || node.is_in_restart_grace)
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let Some(object) = snapshot.get(key) else { return Ok(Plan::default()) };
        let node = object.view::<Node>()?;
        let fatal: Vec<&Taint> = fatal(&node).collect();
        let (mut plan, mut evicted) = (Plan::default(), 0);
        // The restart grace does not protect fenced pods, because their deadlines expire without the node process.
        let declaration = fencing::declaration(&node).filter(|_| fencing::is_in_restart_grace(&node));
        let fatal_if_fenced: Vec<&Taint> = fatal.iter().copied().chain(&declaration).collect();
        if fatal_if_fenced.is_empty() {
            return Ok(plan);
        }
        for pod in snapshot.pods_on(&key.name) {
            let fatal = if fencing::is_fenced(pod) { &fatal_if_fenced } else { &fatal };
            match left(pod, fatal, snapshot.declared_for(&key.name), now)? {
                Some(left) if left.is_zero() && evicted < BURST => {
                    evict(pod, now, &mut plan)?;
                    evicted += 1;
                }
                Some(left) => plan.again_after = Some(plan.again_after.map_or(left, |again| again.min(left))),
                None => {}
            }
        }
        Ok(plan)
    }
}

fn fatal(node: &Node) -> impl Iterator<Item = &Taint> {
    let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default();
    taints.iter().filter(|taint| taint.effect == "NoExecute")
}

/// How long the pod may still stay; `None`: for good, or it goes already. See [`left_under`].
fn left(
    object: &Object,
    fatal: &[&Taint],
    declared_for: Duration,
    now: Timestamp,
) -> Result<Option<Duration>, DecodeError> {
    let pod = object.view::<Pod>()?;
    if object.is_terminating() || readiness::is_ended(&pod) {
        return Ok(None);
    }
    Ok(fatal.iter().filter_map(|taint| left_under(object, &pod, taint, declared_for, now)).min())
}

fn evict(object: &Object, now: Timestamp, plan: &mut Plan) -> Result<(), DecodeError> {
    let why = "Taint manager: deleting due to NoExecute taint";
    plan.commands.push(disruption::target(object, REASON, why, now));
    plan.commands.push(write::delete(object));
    let message = format!("Marking for deletion Pod {}/{}", object.key.namespace, object.key.name);
    plan.commands.push(write::event(object, false, "TaintManagerEviction", message));
    Ok(())
}
