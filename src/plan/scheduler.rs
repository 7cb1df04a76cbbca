//! The scheduler: filters every node, scores those that fit, and binds the pod to the best one.
//!
//! Rooms: `pod_info` what a pod needs, `node_info` what a node offers and what its pods take of it, `cluster_state` all nodes in
//! one round, `filter` which of them fit and why the others do not, `score` which is best, `label` node selectors and taints,
//! `report` what the pod is told where none fits.

mod cluster_state;
mod filter;
mod node_info;
mod pod_info;
mod report;
mod score;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use rand::RngCore;

use self::cluster_state::NodeState;
use self::node_info::NodeLoads;
use self::pod_info::PodInfo;
use super::{Command, Controller, Follows, Plan, Snapshot, readiness, write};
use crate::node_match as label;
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Timestamp};

/// Most pods that are placed from one snapshot.
pub const BATCH_PODS: usize = 512;
/// When a pod that fits nowhere is tried again though nothing seems to have changed for it: as rarely as kube-scheduler
/// does, since every change that may make room marks it.
pub const RETRY_SECONDS: u64 = 300;
/// The scheduler that pods ask for unless they name another.
pub const NAME: &str = "default-scheduler";

/// Places pods on nodes.
#[derive(Debug, Default)]
pub struct Scheduler;

impl Controller for Scheduler {
    fn name(&self) -> &'static str {
        NAME
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[id::NODES, id::PODS])
    }

    fn prepare(&self, snapshot: &mut Snapshot) {
        snapshot.keep::<NodeLoads>();
    }

    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        if object.key.is(id::NODES) {
            // A node that only says how it is makes room for nobody.
            let offers = snapshot.offered(&object.key.name).is_none_or(|since| since >= object.revision);
            return if offers { pending_keys(snapshot) } else { Vec::new() };
        }
        if !object.key.is(id::PODS) {
            return Vec::new();
        }
        let gone = snapshot.get(&object.key).is_none();
        if object.pod_node().is_none() {
            return if gone { Vec::new() } else { vec![object.key.clone()] };
        }
        let frees_room = gone || object.is_ended_pod();
        if frees_room { pending_keys(snapshot) } else { Vec::new() }
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        now: Timestamp,
        rng: &mut dyn RngCore,
    ) -> Result<Plan, DecodeError> {
        self.reconcile_batch(std::slice::from_ref(key), snapshot, now, rng).pop().unwrap_or(Ok(Plan::default()))
    }

    /// A pod that fits nowhere is told so; nothing else of it depends on when.
    fn can_wait(&self, plan: &Plan) -> bool {
        !plan.commands.iter().any(|command| matches!(command, Command::Bind { .. }))
    }

    /// What was given to one pod must not be given to the next.
    fn needs_all_in_sight(&self) -> bool {
        true
    }

    fn batch(&self) -> usize {
        BATCH_PODS
    }

    /// Places the pods in order of priority and age; each sees what the ones before it took.
    fn reconcile_batch(
        &self,
        keys: &[ObjectKey],
        snapshot: &Snapshot,
        now: Timestamp,
        rng: &mut dyn RngCore,
    ) -> Vec<Result<Plan, DecodeError>> {
        let mut plans: Vec<Result<Plan, DecodeError>> = Vec::with_capacity(keys.len());
        let mut queue = Vec::with_capacity(keys.len());
        for (index, key) in keys.iter().enumerate() {
            plans.push(Ok(Plan::default()));
            match waiting(key, snapshot) {
                Ok(Some(wanted)) => queue.push((index, wanted)),
                Ok(None) => {}
                Err(error) => replace(&mut plans, index, Err(error)),
            }
        }
        if queue.is_empty() {
            return plans;
        }
        let mut nodes = match cluster_state::read(snapshot) {
            Ok(nodes) => nodes,
            Err(error) => return keys.iter().map(|_| Err(error.clone())).collect(),
        };
        queue.sort_by_key(|(_, wanted)| (Reverse(wanted.priority()), wanted.created(), wanted.object.key.clone()));
        for (index, wanted) in queue {
            replace(&mut plans, index, place(&wanted, &mut nodes, now, rng));
        }
        plans
    }
}

fn replace<T>(items: &mut [T], index: usize, item: T) {
    if let Some(at) = items.get_mut(index) {
        *at = item;
    }
}

fn pending_keys(snapshot: &Snapshot) -> Vec<ObjectKey> {
    snapshot.unbound_pods().map(|pod| pod.key.clone()).collect()
}

/// The pod, where it waits for this scheduler.
fn waiting(key: &ObjectKey, snapshot: &Snapshot) -> Result<Option<PodInfo>, DecodeError> {
    let Some(object) = snapshot.get(key).filter(|object| object.pod_node().is_none() && !object.is_terminating())
    else {
        return Ok(None);
    };
    // Not kept: a typed pod is many times its JSON, and thousands of pods may wait.
    let pod: Pod = object.decode()?;
    let Some(spec) = &pod.spec else { return Ok(None) };
    let ours = spec.scheduler_name.as_deref().is_none_or(|name| name.is_empty() || name == NAME);
    let gated = spec.scheduling_gates.as_ref().is_some_and(|gates| !gates.is_empty());
    if !ours || gated || readiness::is_ended(&pod) {
        return Ok(None);
    }
    PodInfo::read(object, pod).map(Some)
}

fn place(
    wanted: &PodInfo,
    nodes: &mut [NodeState],
    now: Timestamp,
    rng: &mut dyn RngCore,
) -> Result<Plan, DecodeError> {
    let verdicts = filter::all(wanted, nodes);
    let Some(chosen) = score::best(wanted, nodes, &verdicts, rng) else {
        let commands = report::unschedulable(wanted, &verdicts, now)?;
        return Ok(Plan { commands, again_after: Some(Duration::from_secs(RETRY_SECONDS)) });
    };
    let Some(node) = nodes.get_mut(chosen).map(|node| node.take(wanted)) else { return Ok(Plan::default()) };
    let key = &wanted.object.key;
    let message = format!("Successfully assigned {}/{} to {node}", key.namespace, key.name);
    let bind = Command::Bind { key: key.clone(), uid: wanted.object.uid().to_owned(), node };
    Ok(Plan { commands: vec![bind, write::event(&wanted.object, false, "Scheduled", message)], again_after: None })
}
