//! Pods that nobody else will clear away: too many that have ended, those of nodes that are gone or out of service, and those deleted
//! before they had a node.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod};
use rand::Rng;
use serde_json::json;

use crate::disruption;
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, SharedSort as _, Timestamp};
use shoal_plan::cluster::{fencing, joining};
use shoal_plan::{Command, Controller, Follows, Plan, Snapshot, readiness, write};

/// Ended pods that are kept, as Kubernetes sets it.
pub const KEPT_ENDED: usize = 12_500;
/// How long a pod waits for its node to come back.
pub const QUARANTINE: Duration = Duration::from_secs(40);
/// Most pods deleted by one plan.
pub const BURST: usize = 500;
const REASON: &str = "DeletionByPodGC";

/// Clears pods away. Its keys are pods, and one that stands for all ended ones.
#[derive(Debug, Default)]
pub struct PodGc;

impl Controller for PodGc {
    fn name(&self) -> &'static str {
        "pod-garbage-collector"
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[id::NODES, id::PODS])
    }

    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        if object.key.is(id::NODES) {
            let lost = snapshot.pods_on(&object.key.name).filter(|pod| is_lost(pod, &object.key.name, snapshot));
            return lost.map(|pod| pod.key.clone()).collect();
        }
        if !object.key.is(id::PODS) {
            return Vec::new();
        }
        let mut keys = Vec::new();
        let nodeless = object.pod_node().is_none_or(|node| is_lost(object, node, snapshot));
        if nodeless && (object.is_terminating() || object.pod_node().is_some()) || never_started(object) {
            keys.push(object.key.clone());
        }
        if object.is_ended_pod() {
            keys.push(all_ended());
        }
        keys
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        if *key == all_ended() {
            return Ok(Plan { commands: trim(snapshot), again_after: None });
        }
        let Some(object) = snapshot.get(key) else { return Ok(Plan::default()) };
        match object.pod_node() {
            None if object.is_terminating() => Ok(remove(object)),
            Some(node) if node_is_gone(node, snapshot) => quarantine(object, now),
            Some(node) if is_out_of_service(object, node, snapshot) || never_started(object) => Ok(remove(object)),
            Some(node) => of_former_machine(object, node, snapshot, now),
            None => Ok(Plan::default()),
        }
    }
}

/// A pod of a machine whose name another one has now is deleted; one that must not run twice once the former must have stopped
/// it.
fn of_former_machine(object: &Object, node: &str, snapshot: &Snapshot, now: Timestamp) -> Result<Plan, DecodeError> {
    let node = snapshot.get(&ObjectKey::new(id::NODES, "", node));
    let Some(joined) = node.and_then(|node| joining::joined_after(object, node)) else { return Ok(Plan::default()) };
    let left = fencing::stopped_after(object)?.unwrap_or_default().saturating_sub(now.since(joined));
    if left.is_zero() {
        return Ok(remove(object));
    }
    Ok(Plan { commands: Vec::new(), again_after: Some(left) })
}

fn all_ended() -> ObjectKey {
    ObjectKey::new(id::PODS, "", "")
}

fn is_lost(pod: &Object, node: &str, snapshot: &Snapshot) -> bool {
    let known = snapshot.get(&ObjectKey::new(id::NODES, "", node));
    known.is_none_or(|node| joining::joined_after(pod, node).is_some()) || is_out_of_service(pod, node, snapshot)
}

fn node_is_gone(node: &str, snapshot: &Snapshot) -> bool {
    snapshot.get(&ObjectKey::new(id::NODES, "", node)).is_none()
}

/// Deletes without grace: there is no node to give it, or to say that the pod has ended. Jobs wait for that phase.
fn remove(object: &Object) -> Plan {
    // Only its finalizers hold such a pod, so another deletion would change nothing.
    let is_held = object.is_ended_pod() && object.meta.finalizers.as_ref().is_some_and(|all| !all.is_empty());
    if is_held && object.view::<Pod>().is_ok_and(|pod| pod.metadata.deletion_grace_period_seconds == Some(0)) {
        return Plan::default();
    }
    let fail = (!object.is_ended_pod()).then(|| write::status_fields(object, json!({ "phase": "Failed" })));
    Plan::of(fail.into_iter().chain([write::force_delete(object)]).collect())
}

/// Whether only finalizers keep a pod that was deleted before it ran: its node has no end to report.
fn never_started(pod: &Object) -> bool {
    let is_given_up =
        |pod: &Pod| pod.metadata.deletion_grace_period_seconds == Some(0) && readiness::phase(pod) == "Pending";
    pod.is_terminating() && pod.meta.finalizers.is_some() && pod.view::<Pod>().is_ok_and(|pod| is_given_up(&pod))
}

fn is_out_of_service(pod: &Object, node: &str, snapshot: &Snapshot) -> bool {
    let node = || snapshot.get(&ObjectKey::new(id::NODES, "", node))?.view::<Node>().ok();
    pod.is_terminating() && node().is_some_and(|node| super::node::is_out_of_service(&node))
}

/// First says in a condition that the pod is lost; a while after that, unless the node came back, deletes it. One that
/// must not run twice waits until a node that was removed while it was cut off must have stopped it.
fn quarantine(object: &Object, now: Timestamp) -> Result<Plan, DecodeError> {
    let pod = object.view::<Pod>()?;
    let condition = readiness::condition(&pod, "DisruptionTarget");
    let Some(said) = condition.filter(|one| one.reason.as_deref() == Some(REASON)) else {
        let command = disruption::target(object, REASON, "PodGC: node no longer exists", now);
        return Ok(Plan { commands: vec![command], again_after: Some(QUARANTINE) });
    };
    let since = said.last_transition_time.as_ref().map(|time| Timestamp::from(time.0)).unwrap_or_default();
    let wait = QUARANTINE + fencing::stopped_after(object)?.unwrap_or_default();
    let left = wait.saturating_sub(now.since(since));
    if left.is_zero() {
        return Ok(remove(object));
    }
    Ok(Plan { commands: Vec::new(), again_after: Some(left) })
}

/// Deletes the oldest ended pods beyond what is kept.
fn trim(snapshot: &Snapshot) -> Vec<Command> {
    let pods = snapshot.list(id::PODS, None);
    let mut ended: Vec<_> = pods.filter(|pod| pod.is_ended_pod() && !pod.is_terminating()).collect();
    let surplus = ended.len().saturating_sub(KEPT_ENDED).min(BURST);
    if surplus > 0 {
        ended.shared_sort_by_key(|object| object.meta.creation_timestamp.as_ref().map(|time| time.0));
    }
    ended.into_iter().take(surplus).map(|object| write::force_delete(object)).collect()
}
