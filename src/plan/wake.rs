//! Controllers have no periodic resync, so every change must wake all keys that it affects.
//!
//! The cache asks [`needs_old_version`] which versions to report. Tests and the simulator find missed wake-ups with
//! [`full_pass`].

use std::collections::BTreeSet;

use rand::Rng;

use crate::storage::VolumeFacts;
use crate::{Command, Controller, Snapshot};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, Timestamp};

/// Whether `old` may refer to an object that `new` does not, so that controllers must see both versions.
///
/// Most changes are status updates, and reporting each twice would double the cost of marking.
pub fn needs_old_version(old: &Object, new: &Object) -> bool {
    old.uid() != new.uid()
        || old.is_readable() != new.is_readable()
        || old.meta.labels != new.meta.labels
        || old.meta.owner_references != new.meta.owner_references
        // No reference can be removed from a pod's spec.
        || old.meta.generation != new.meta.generation && !old.key.is(id::PODS)
        // A PersistentVolume has no generation.
        || old.key.is(id::PERSISTENT_VOLUMES) && VolumeFacts::of(old).is_ok_and(|volume| volume.claim.is_some())
}

/// Describes the first write of each plan that `controller` would make if it restarted now.
///
/// Events do not count, because they repeat while their cause lasts. Nor do plans that [can wait](Controller::can_wait).
pub fn full_pass(controller: &dyn Controller, snapshot: &Snapshot, now: Timestamp, rng: &mut dyn Rng) -> Vec<String> {
    let follows = controller.follows();
    let objects: Vec<&Object> =
        snapshot.all().map(|object| &**object).filter(|object| follows.covers(object)).collect();
    let marked = objects.iter().flat_map(|object| controller.marks(object, snapshot));
    let keys: BTreeSet<_> =
        marked.chain(controller.wakes(&objects, snapshot)).chain(controller.initial()).collect_tree();
    let keys = Vec::from_iter(keys);
    let plans = controller.reconcile_batch(&keys, snapshot, now, rng);
    let writes = keys.iter().zip(plans).filter_map(|(key, plan)| {
        let plan = plan.ok().filter(|plan| !controller.can_wait(plan))?;
        let write = plan.commands.iter().find(|command| !matches!(command, Command::Event { .. }))?;
        Some(format!("{} plans for {key}: {write:?}", controller.name()))
    });
    writes.collect()
}
