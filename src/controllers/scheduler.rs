//! The scheduler: filters every node, scores all that fit, and binds the pod to the best, by the rules of kube-scheduler 1.36.
//!
//! What it reads: `spec` the part of a pod that matters, `footprint` what a pod takes of a node, `demand` what it asks of one,
//! `selection` which other pods its rules are about, `node` a node with its pods, `profile` the configuration, and `index`, which
//! keeps these between rounds. How it decides: `plugins` are the rules, `evaluation` their results for one group of equal pods,
//! `round` a batch of pods, `preemption` which pods make room, `hints` which waiting pods a change may help. What it says:
//! `report` to pods that fit nowhere, `explain` to `shoal why`. `admission` is the part that a node checks itself.
//! `devices` allocates the devices of ResourceClaims.

pub mod admission;
mod demand;
mod devices;
mod evaluation;
pub mod explain;
mod footprint;
mod hints;
mod index;
mod node;
mod plugins;
mod preemption;
mod profile;
mod report;
pub mod resize;
mod round;
mod selection;
mod spec;
#[cfg(test)]
mod tests;

use rand::Rng;

pub use self::demand::NAME;
use self::index::SchedulerIndex;
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId, Timestamp};
use shoal_plan::{Command, Controller, Follows, Plan, Snapshot, write};

/// Most pods that are placed from one snapshot.
pub const BATCH_PODS: usize = 512;
/// When a pod that fits nowhere is tried again though nothing seems to have changed for it: as rarely as kube-scheduler
/// does, since every change that may make room wakes it.
pub const RETRY_SECONDS: u64 = 300;
/// What decisions are made from.
pub const SOURCES: &[ResourceId] = &[
    id::NODES,
    id::PODS,
    id::NAMESPACES,
    id::SERVICES,
    id::REPLICA_SETS,
    id::REPLICATION_CONTROLLERS,
    id::STATEFUL_SETS,
    id::CONFIG_MAPS,
    id::POD_DISRUPTION_BUDGETS,
    id::PERSISTENT_VOLUME_CLAIMS,
    id::PERSISTENT_VOLUMES,
    id::STORAGE_CLASSES,
    id::CSI_NODES,
    id::CSI_DRIVERS,
    id::CSI_STORAGE_CAPACITIES,
    id::VOLUME_ATTACHMENTS,
    shoal_plan::storage::volume_snapshot::VOLUME_SNAPSHOTS,
    shoal_plan::storage::volume_snapshot::SNAPSHOT_CONTENTS,
    id::RESOURCE_CLAIMS,
    id::RESOURCE_SLICES,
    id::DEVICE_CLASSES,
    id::DEVICE_TAINT_RULES,
];

/// Places pods on nodes.
#[derive(Debug, Default)]
pub struct Scheduler;

impl Controller for Scheduler {
    fn name(&self) -> &'static str {
        NAME
    }

    fn follows(&self) -> Follows {
        Follows::Resources(SOURCES)
    }

    fn prepare(&self, snapshot: &mut Snapshot) {
        snapshot.keep::<SchedulerIndex>();
    }

    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        if object.key.is(id::RESOURCE_CLAIMS) {
            return snapshot.projection::<SchedulerIndex>().claimants(&object.key);
        }
        if index::is_waiting(object) || profile::is_source(&object.key) { vec![object.key.clone()] } else { Vec::new() }
    }

    fn wakes(&self, changed: &[&Object], snapshot: &Snapshot) -> Vec<ObjectKey> {
        hints::helped(changed, snapshot)
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        now: Timestamp,
        rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        self.reconcile_batch(std::slice::from_ref(key), snapshot, now, rng).pop().unwrap_or(Ok(Plan::default()))
    }

    /// Reports a rejected binding with kube-scheduler's reason and wording.
    fn refused(
        &self,
        key: &ObjectKey,
        command: &Command,
        message: &str,
        snapshot: &Snapshot,
        _: Timestamp,
    ) -> Result<Vec<Command>, DecodeError> {
        let (Command::Bind { .. }, Some(pod)) = (command, snapshot.get(key)) else {
            return Ok(write::refused(key, command, message, snapshot));
        };
        let message = format!("running Bind plugin \"DefaultBinder\": {message}");
        Ok(vec![write::event(pod, true, "FailedScheduling", message)])
    }

    /// A pod that fits nowhere is told so; nothing else of it depends on when.
    fn can_wait(&self, plan: &Plan) -> bool {
        plan.commands.iter().all(|command| matches!(command, Command::Event { .. }) || report::only_tells(command))
    }

    /// What was given to one pod must not be given to the next.
    fn needs_all_in_sight(&self) -> bool {
        true
    }

    fn batch(&self) -> usize {
        BATCH_PODS
    }

    fn reconcile_batch(
        &self,
        keys: &[ObjectKey],
        snapshot: &Snapshot,
        now: Timestamp,
        rng: &mut dyn Rng,
    ) -> Vec<Result<Plan, DecodeError>> {
        round::plan(keys, snapshot, now, rng).unwrap_or_else(|error| vec![Err(error); keys.len()])
    }
}
