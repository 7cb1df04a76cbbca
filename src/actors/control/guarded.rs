//! Calls a controller so that a crash or a slow reconcile names its object, and leaves out skipped objects.

use std::sync::Arc;
use std::time::Duration;

use rand::Rng;
use tokio::time::Instant;

use super::guard::ControllerGuard;
use shoal_controllers::crashes::ControllerWork;
use shoal_fault::fault;
use shoal_kube::object::{DecodeError, Object};
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::{Controller, Plan, Snapshot};

/// A controller serves all namespaces, so a longer computation is logged.
const SLOW_RECONCILE: Duration = Duration::from_secs(1);
/// A skip can also end without a change of its object.
const RECHECK_SKIPPED: Duration = Duration::from_mins(1);

#[derive(Clone, Copy)]
pub(super) struct Guarded<'a> {
    pub controller: &'a dyn Controller,
    pub guard: &'a ControllerGuard,
}

impl Guarded<'_> {
    /// See [`Controller::marks`].
    #[fault("ignore-old-versions", if snapshot.get(&object.key).is_some_and(|new| new.revision > object.revision) {
        return Vec::new();
    })]
    pub fn marks(self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        let work = self.work(Some(&object.key), Some(object));
        if self.guard.skips(work) {
            Vec::new()
        } else {
            self.guard.run(work, || self.controller.marks(object, snapshot))
        }
    }

    /// See [`Controller::wakes`]. It can read any object, so a crash names none.
    pub fn wakes(self, mut changed: Vec<&Object>, snapshot: &Snapshot) -> Vec<ObjectKey> {
        changed.retain(|object| !self.guard.skips(self.work(Some(&object.key), Some(object))));
        self.guard.run(self.work(None, None), || self.controller.wakes(&changed, snapshot))
    }

    /// Limits the keys of one round to `capacity`, or to one while the cause of a crash is sought.
    pub fn round_size(self, capacity: usize) -> usize {
        if self.guard.isolates(self.controller.name()) { capacity.min(1) } else { capacity }
    }

    /// See [`Controller::reconcile_batch`].
    pub fn reconcile(
        self,
        keys: &[ObjectKey],
        snapshot: &Snapshot,
        now: Timestamp,
        rng: &mut dyn Rng,
    ) -> Vec<Result<Plan, DecodeError>> {
        let skipped: Vec<bool> = keys.iter().map(|key| self.guard.skips(self.work_on(Some(key), snapshot))).collect();
        let kept: Vec<ObjectKey> =
            keys.iter().zip(&skipped).filter(|(_, skip)| !**skip).map(|(key, _)| key.clone()).collect();
        let plans_together = self.controller.batch() > 1 || self.controller.needs_all_in_sight();
        let batches = kept.chunks(if plans_together { usize::MAX } else { 1 });
        let mut plans = batches.flat_map(|keys| {
            let work = self.work_on(keys.first().filter(|_| keys.len() == 1), snapshot);
            self.guard.run(work, || self.reconcile_timed(keys, snapshot, now, rng))
        });
        let wait = || Ok(Plan { commands: Vec::new(), again_after: Some(RECHECK_SKIPPED) });
        skipped.into_iter().filter_map(|skip| if skip { Some(wait()) } else { plans.next() }).collect()
    }

    pub fn work<'w>(self, key: Option<&'w ObjectKey>, object: Option<&'w Object>) -> ControllerWork<'w> {
        ControllerWork { controller: self.controller.name(), key, object }
    }

    fn work_on<'w>(self, key: Option<&'w ObjectKey>, snapshot: &'w Snapshot) -> ControllerWork<'w> {
        self.work(key, key.and_then(|key| snapshot.get(key)).map(Arc::as_ref))
    }

    #[fault("abort-on-namesake", if keys.iter().any(|key| {
        &*key.name == self.controller.name() && snapshot.get(key).is_some() && &*key.namespace == "default"
    }) {
        std::process::abort()
    })]
    fn reconcile_timed(
        self,
        keys: &[ObjectKey],
        snapshot: &Snapshot,
        now: Timestamp,
        rng: &mut dyn Rng,
    ) -> Vec<Result<Plan, DecodeError>> {
        let started = Instant::now();
        let plans = self.controller.reconcile_batch(keys, snapshot, now, rng);
        let elapsed = started.elapsed();
        if let (true, [key, others @ ..]) = (elapsed > SLOW_RECONCILE, keys) {
            tracing::warn!(
                controller = self.controller.name(), %key, other_keys = others.len(), duration_ms = elapsed.as_millis(),
                "slow reconcile"
            );
        }
        plans
    }
}
