//! The garbage collector: owned objects go with their owner, before it or after it, or stay and forget it.
//!
//! Every object is judged by itself, under its own key: by what its owner references lead to (`reference`), and, where it
//! is deleted and waits for its dependents, by whether any of them still has to go first (`circle`).

mod circle;
mod reference;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use rand::Rng;
use serde_json::Value;

use self::circle::Circles;
use self::reference::Owner;
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::command::Propagation;
use shoal_plan::owner;
use shoal_plan::{Command, Controller, Follows, Plan, Snapshot, write};

/// The finalizer of an owner that waits for its dependents to go first.
const FOREGROUND: &str = "foregroundDeletion";
/// The finalizer of an owner whose dependents stay.
const ORPHAN: &str = "orphan";
/// Most objects that are judged from one snapshot.
pub const BURST: usize = 500;

/// Collects garbage. Its keys are objects of any resource but events, which are nobody's dependents.
#[derive(Debug, Default)]
pub struct GarbageCollector;

impl Controller for GarbageCollector {
    fn name(&self) -> &'static str {
        "generic-garbage-collector"
    }

    fn follows(&self) -> Follows {
        Follows::Everything
    }

    /// An object itself, the owners that wait for it, and the dependents that it leaves or wants to go.
    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        if object.key.is(id::EVENTS) {
            return Vec::new();
        }
        let is_there = snapshot.get(&object.key).is_some_and(|now| now.uid() == object.uid());
        let waits = is_there && waits_for_dependents(object);
        let itself = is_there && (waits || object.owner_uids().next().is_some());
        let owners = object.owner_uids().filter_map(|uid| snapshot.by_uid(uid)).filter(|one| waits_for_dependents(one));
        let concerned = |one: &&Arc<Object>| !is_there || has_finalizer(object, ORPHAN) || !one.is_terminating();
        let dependents = dependents(object, snapshot).filter(concerned).take_while(|_| !is_there || waits);
        let others = owners.chain(dependents).map(|one| &one.key);
        itself.then_some(&object.key).into_iter().chain(others).cloned().collect()
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        now: Timestamp,
        rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let plans = self.reconcile_batch(std::slice::from_ref(key), snapshot, now, rng);
        plans.into_iter().next().unwrap_or_else(|| Ok(Plan::default()))
    }

    fn batch(&self) -> usize {
        BURST
    }

    fn reconcile_batch(
        &self,
        keys: &[ObjectKey],
        snapshot: &Snapshot,
        _now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Vec<Result<Plan, DecodeError>> {
        let circles = Circles::around(keys.iter().filter_map(|key| snapshot.get(key)), snapshot);
        let plan = |key| {
            let commands = match snapshot.get(key) {
                Some(object) if object.is_terminating() => finish(object, snapshot, &circles)?,
                Some(object) => judge(object, snapshot)?,
                None => Vec::new(),
            };
            Ok(Plan { commands, again_after: None })
        };
        keys.iter().map(plan).collect()
    }
}

/// Whether the collector has yet to act on an object whose owner of this group and kind is gone.
pub fn has_uncollected_dependents(group: &str, kind: &str, snapshot: &Snapshot) -> bool {
    let mut judged = snapshot.all().filter(|object| !object.is_terminating() && !object.key.is(id::EVENTS));
    judged.any(|object| reference::has_absent_owner(object, group, kind, snapshot))
}

fn has_finalizer(object: &Object, name: &str) -> bool {
    object.meta.finalizers.iter().flatten().any(|finalizer| finalizer == name)
}

fn waits_for_dependents(object: &Object) -> bool {
    object.is_terminating() && (has_finalizer(object, FOREGROUND) || has_finalizer(object, ORPHAN))
}

/// Objects that name `owner` among their owners, rightly or not.
fn dependents<'a>(owner: &Object, snapshot: &'a Snapshot) -> impl Iterator<Item = &'a Arc<Object>> {
    snapshot.owned_by(owner.uid()).filter(|one| !one.key.is(id::EVENTS))
}

/// What a deleted object does next: it forgets owners that leave it behind, and goes once nothing holds it.
fn finish(object: &Object, snapshot: &Snapshot, circles: &Circles<'_>) -> Result<Vec<Command>, DecodeError> {
    let owners = reference::owners(object, snapshot);
    let command = if owners.contains(&Owner::Orphaning) {
        keep(object, owners.iter().map(|owner| *owner != Owner::Orphaning))
    } else if has_finalizer(object, ORPHAN) {
        if dependents(object, snapshot).next().is_some() {
            return Ok(Vec::new());
        }
        without_finalizer(object, ORPHAN)
    } else if has_finalizer(object, FOREGROUND) && !circles.must_wait(object, snapshot) {
        without_finalizer(object, FOREGROUND)
    } else {
        return Ok(Vec::new());
    };
    command.map(|command| vec![command])
}

/// What becomes of an object that nobody deleted: it stays while one of its owners does or leaves it behind, and forgets
/// the others. Where a reference itself is at fault, an event says so.
fn judge(object: &Object, snapshot: &Snapshot) -> Result<Vec<Command>, DecodeError> {
    let owners = reference::owners(object, snapshot);
    let mut commands = Vec::new();
    if owners.iter().any(|owner| *owner != Owner::Stays) {
        let stays = owners.iter().any(|owner| matches!(owner, Owner::Stays | Owner::Orphaning));
        let kept = owners.iter().map(|owner| *owner == Owner::Stays);
        commands.push(if stays { keep(object, kept)? } else { collect(object, &owners, snapshot) });
    }
    commands.extend(write::warnings(object, reference::faults(object, snapshot)));
    Ok(commands)
}

/// Deletes this version only: whoever gives the object another owner in time keeps it.
fn collect(object: &Object, owners: &[Owner], snapshot: &Snapshot) -> Command {
    let is_awaited = owners.contains(&Owner::Waiting);
    let propagation = if has_finalizer(object, ORPHAN) {
        Propagation::Orphan
    } else if has_finalizer(object, FOREGROUND) || (is_awaited && dependents(object, snapshot).next().is_some()) {
        Propagation::Foreground
    } else {
        Propagation::Background
    };
    Command::Delete {
        key: object.key.clone(),
        uid: Some(object.uid().to_owned()),
        revision: Some(object.revision),
        propagation: Some(propagation),
        grace_seconds: None,
    }
}

/// Takes out the owner references that are not `kept`, which says so of each in order.
fn keep(object: &Object, mut kept: impl Iterator<Item = bool>) -> Result<Command, DecodeError> {
    owner::edit_references(object, |references| references.retain(|_| kept.next().unwrap_or(true)))
}

fn without_finalizer(object: &Object, name: &str) -> Result<Command, DecodeError> {
    let mut body = object.value()?;
    if let Some(finalizers) = body.pointer_mut("/metadata/finalizers").and_then(Value::as_array_mut) {
        finalizers.retain(|finalizer| finalizer.as_str() != Some(name));
    }
    Ok(write::replace(object, None, body))
}
