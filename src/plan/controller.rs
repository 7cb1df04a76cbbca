//! The shape of every controller: an event only marks keys, the reconciler sees state and never the event.

use std::time::Duration;

use rand::Rng;

use super::{Command, Follows, Snapshot};
use shoal_kube::object::{DecodeError, Object};
use shoal_model::{ObjectKey, Timestamp};

/// A controller: pure, stateless between calls.
pub trait Controller: Send + Sync + 'static {
    /// The controller's name, e.g. `deployment`; its identity is `system:controller:<name>`.
    fn name(&self) -> &'static str;

    /// What its plans are made from. It is told of changes of nothing else.
    fn follows(&self) -> Follows;

    /// Says which projections its plans are made from, so that the snapshot keeps them. Called before the first plan.
    fn prepare(&self, _snapshot: &mut Snapshot) {}

    /// Which keys a change of `object` (its version after the change, or its last one) gives reason to reconcile.
    /// `snapshot` already includes the change. It is also called with the version before the change, if that may refer
    /// to other objects: see `wake::needs_old_version`.
    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey>;

    /// More keys to reconcile, for all the objects together that have changed since the last call. For a controller in which
    /// each of many changes would mark the same many keys.
    fn wakes(&self, _changed: &[&Object], _snapshot: &Snapshot) -> Vec<ObjectKey> {
        Vec::new()
    }

    /// Keys to reconcile at start, besides what `marks` says of every existing object.
    fn initial(&self) -> Vec<ObjectKey> {
        Vec::new()
    }

    /// What to do about `key` now. Called again after every command's effect is in the snapshot.
    ///
    /// # Errors
    /// Where an object it needs cannot be decoded: the reconciler of that key stops loudly.
    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        now: Timestamp,
        rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError>;

    /// What to write about a command of `key` that the API refused with `message`. Carried out once, not retried;
    /// conflicts are not reported here. By default a warning event on the key's object.
    ///
    /// # Errors
    /// As [`Controller::reconcile`].
    fn refused(
        &self,
        key: &ObjectKey,
        command: &Command,
        message: &str,
        snapshot: &Snapshot,
        _now: Timestamp,
    ) -> Result<Vec<Command>, DecodeError> {
        Ok(super::write::refused(key, command, message, snapshot))
    }

    /// Whether a plan only says something that can wait while many others say the same; see [`super::pace`].
    fn can_wait(&self, _plan: &Plan) -> bool {
        false
    }

    /// Whether a plan is right only where the snapshot shows everything that earlier plans did, those for other keys too.
    /// Otherwise keys are planned while the commands of others are under way.
    ///
    /// A slow binding is not awaited: the snapshot then has it in [`super::assumed_pods::AssumedPods`]. Nor is a plan that
    /// waits for a slow webhook: see [`super::pending_status::PendingStatuses`].
    fn needs_all_in_sight(&self) -> bool {
        false
    }

    /// The most keys that [`Controller::reconcile_batch`] is given at once.
    fn batch(&self) -> usize {
        1
    }

    /// Plans several keys from one snapshot. Only a controller whose choices for one key depend on its choices for
    /// another (the scheduler, the load balancer controller) does more than to take the keys one by one. It gets
    /// several keys only if it also overrides [`Controller::batch`] or [`Controller::needs_all_in_sight`].
    fn reconcile_batch(
        &self,
        keys: &[ObjectKey],
        snapshot: &Snapshot,
        now: Timestamp,
        rng: &mut dyn Rng,
    ) -> Vec<Result<Plan, DecodeError>> {
        keys.iter().map(|key| self.reconcile(key, snapshot, now, rng)).collect()
    }
}

/// What a reconciler decided.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Plan {
    /// In order; the executor stops at the first that fails and plans again.
    pub commands: Vec<Command>,
    /// Look again after this long, even if nothing changes.
    pub again_after: Option<Duration>,
}

impl Plan {
    /// A plan of these commands.
    pub fn of(commands: Vec<Command>) -> Self {
        Self { commands, again_after: None }
    }

    /// Whether `wait` is still to pass; if so, asks to be called again by then.
    pub fn waits(&mut self, wait: Duration) -> bool {
        if !wait.is_zero() {
            self.again_after = Some(self.again_after.map_or(wait, |other| other.min(wait)));
        }
        !wait.is_zero()
    }
}
