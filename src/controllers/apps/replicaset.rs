//! Replica sets and replication controllers: keep a number of pods.
//!
//! Rooms: `set` what both kinds have in common, `rank` which pods go first, `status` what is counted, `surge` the
//! replacements of pods that wait for their eviction, `replica` the summary of a pod.

mod rank;
mod replica;
mod set;
mod status;
mod surge;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use rand::Rng;

use self::replica::SetPod;
use self::set::Set;
use self::surge::Surge;
use crate::workload;
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId, Timestamp};
use shoal_plan::cluster::fencing::{self, Vacancy};
use shoal_plan::owner;
use shoal_plan::{Command, Controller, Follows, Plan, Snapshot, write};

/// Most pods that one plan creates or deletes; the rest follows in the next plan.
pub const BURST_PODS: usize = 500;

/// Keeps the pods of one kind of set.
#[derive(Debug)]
pub struct Replicas {
    name: &'static str,
    sets: ResourceId,
}

/// Of replica sets.
pub const REPLICA_SETS: Replicas = Replicas { name: "replicaset-controller", sets: id::REPLICA_SETS };
/// Of replication controllers.
pub const REPLICATION_CONTROLLERS: Replicas =
    Replicas { name: "replication-controller", sets: id::REPLICATION_CONTROLLERS };

impl Controller for Replicas {
    fn name(&self) -> &'static str {
        self.name
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[id::REPLICA_SETS, id::REPLICATION_CONTROLLERS, id::PODS, id::NODES, id::DEPLOYMENTS])
    }

    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        // Deployments are read only for their sleep deadline, and a set that waits for one polls.
        if object.key.is(id::DEPLOYMENTS) {
            return Vec::new();
        }
        let mut marks = workload::marks(object, self.sets, snapshot);
        if object.key.is(id::NODES) && self.sets == id::REPLICA_SETS {
            marks.extend(surge::marks_of_node(object, snapshot));
        }
        marks
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        now: Timestamp,
        rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        reconcile(key, snapshot, now, rng)
    }

    fn refused(
        &self,
        key: &ObjectKey,
        command: &Command,
        message: &str,
        snapshot: &Snapshot,
        now: Timestamp,
    ) -> Result<Vec<Command>, DecodeError> {
        refused(key, command, message, snapshot, now)
    }
}

fn reconcile(key: &ObjectKey, snapshot: &Snapshot, now: Timestamp, rng: &mut dyn Rng) -> Result<Plan, DecodeError> {
    let Some(object) = snapshot.get(key) else { return Ok(Plan::default()) };
    let set = Set::read(object)?;
    let claim = owner::claim(object, &set.selector, id::PODS, snapshot)?;
    if !claim.commands.is_empty() {
        return Ok(Plan { commands: claim.commands, again_after: None });
    }
    let pods = active_pods(&claim.owned)?;
    if set.replicas == 0 && !pods.is_empty() && crate::sleep::deadline::is_missed_by_owner(object, snapshot, now) {
        return Ok(Plan { commands: Vec::new(), again_after: Some(Duration::from_secs(1)) });
    }
    let mut plan = Plan::default();
    surge::withdraw_requests(&pods, snapshot, now, &mut plan);
    // A request counts until its withdrawal is stored, so its replacement is deleted only by a later plan.
    let surge = Surge::of(&pods);
    let is_withdrawing = !plan.commands.is_empty();
    if !is_withdrawing {
        surge.report(&set, now, &mut plan);
    }
    let held = held(&claim.owned, snapshot, now)?;
    let corrections = if object.is_terminating() {
        Vec::new()
    } else {
        correct(&set, &surge.originals(), held.places, snapshot, now, rng)?
    };
    let correcting = !corrections.is_empty();
    plan.commands.extend(corrections);
    let mut counted = status::count(&set, &surge.counted(&set, now), now, correcting);
    if key.is(id::REPLICA_SETS) {
        counted.status.terminating_replicas = Some(workload::terminating(&claim.owned));
    }
    if counted.status != set.status && !correcting {
        plan.commands.push(write::status(object, &counted.status, &[status::FAILURE])?);
    }
    // Last, so that a quota that refuses a replacement holds up nothing else.
    if !correcting && !is_withdrawing && !object.is_terminating() {
        plan.commands.extend(surge.create(&set, BURST_PODS, rng)?);
    }
    plan.again_after = [plan.again_after, counted.again_after, held.again_after].into_iter().flatten().min();
    Ok(plan)
}

/// Places of pods that are going and must have ended before they are replaced.
#[derive(Debug, Default)]
struct Held {
    places: usize,
    /// When the first of them is free, where that is known.
    again_after: Option<Duration>,
}

/// A pod that cannot be read may be running: nobody takes its place.
fn held(owned: &[Arc<Object>], snapshot: &Snapshot, now: Timestamp) -> Result<Held, DecodeError> {
    let mut held = Held { places: owned.iter().filter(|pod| !pod.is_readable()).count(), again_after: None };
    let owned = owned.iter().filter(|pod| pod.is_readable());
    for pod in owned.filter(|pod| pod.is_terminating()) {
        if let Vacancy::Held(left) = fencing::place(pod, snapshot, now)? {
            held.places += 1;
            held.again_after = [held.again_after, left].into_iter().flatten().min();
        }
    }
    Ok(held)
}

fn active_pods(owned: &[Arc<Object>]) -> Result<Vec<SetPod>, DecodeError> {
    let is_active = |pod: &&Arc<Object>| pod.is_readable() && !pod.is_ended_pod() && !pod.is_terminating();
    owned.iter().filter(is_active).map(SetPod::read).collect()
}

/// The creations or deletions that bring the number of active pods to what is asked, each followed by its event.
fn correct(
    set: &Set,
    pods: &[SetPod],
    held: usize,
    snapshot: &Snapshot,
    now: Timestamp,
    rng: &mut dyn Rng,
) -> Result<Vec<Command>, DecodeError> {
    if pods.len() < set.replicas {
        return create(set, (set.replicas - pods.len()).saturating_sub(held).min(BURST_PODS), rng);
    }
    let surplus = (pods.len() - set.replicas).min(BURST_PODS);
    let victims = rank::victims(pods, surplus, set, snapshot, now);
    Ok(victims.into_iter().flat_map(|victim| workload::delete_pod(&set.object, &victim.object)).collect())
}

fn create(set: &Set, missing: usize, rng: &mut dyn Rng) -> Result<Vec<Command>, DecodeError> {
    let body = workload::pod_body(&set.object, &workload::template(&set.object)?);
    let count = missing.min(workload::burst_size(&body));
    Ok((0..count).flat_map(|_| workload::create_pod(&set.object, body.clone(), "-", rng)).collect())
}

fn refused(
    key: &ObjectKey,
    command: &Command,
    message: &str,
    snapshot: &Snapshot,
    now: Timestamp,
) -> Result<Vec<Command>, DecodeError> {
    let (reason, event, verb) = match command {
        Command::Create { .. } => ("FailedCreate", "FailedCreate", "creating"),
        Command::Delete { .. } => ("FailedDelete", "FailedDelete", "deleting"),
        _ => return Ok(Vec::new()),
    };
    let Some(object) = snapshot.get(key) else { return Ok(Vec::new()) };
    let set = Set::read(object)?;
    let claim = owner::claim(object, &set.selector, id::PODS, snapshot)?;
    let pods = active_pods(&claim.owned)?;
    let surge = Surge::of(&pods);
    let mut commands = vec![write::event(object, true, event, format!("Error {verb}: {message}"))];
    if surge::is_creation(command) {
        // The set has all its replicas, so this is no ReplicaFailure.
        commands.extend(surge.report_refusal(message, now));
        return Ok(commands);
    }
    let mut status = status::count(&set, &surge.counted(&set, now), now, true).status;
    status::set_failure(&mut status, reason, message, now);
    if status != set.status {
        commands.push(write::status(object, &status, &[status::FAILURE])?);
    }
    Ok(commands)
}
