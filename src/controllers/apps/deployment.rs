//! Deployments: roll a pod template out over replica sets.
//!
//! Rooms: `read` the deployment and its sets as numbers, `template` equality and hash of templates, `revision` which set
//! is new and what its annotations say, `rolling` and `recreate` the strategies, `scaling` proportional scaling,
//! `status` conditions and counts, `rollback` automatic rollback.

mod read;
mod recreate;
mod revision;
mod rollback;
mod rolling;
mod scaling;
mod status;
mod template;
#[cfg(test)]
mod tests;

use k8s_openapi::api::apps::v1::Deployment;
use rand::Rng;

use self::read::Rollout;
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::{Command, Controller, Follows, Plan, Snapshot, write};
use shoal_plan::{owner, select};

/// Rolls Deployments out.
#[derive(Debug, Default)]
pub struct Deployments;

impl Controller for Deployments {
    fn name(&self) -> &'static str {
        "deployment-controller"
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[id::DEPLOYMENTS, id::REPLICA_SETS, id::PODS])
    }

    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        if object.key.is(id::DEPLOYMENTS) {
            return vec![object.key.clone()];
        }
        if object.key.is(id::REPLICA_SETS) {
            return marks_of_set(object, snapshot);
        }
        // `Recreate` waits for the end of old pods; automatic rollback looks for crashes.
        let is_over = object.is_ended_pod() || snapshot.get(&object.key).is_none();
        let cares = |key: &ObjectKey| is_over || snapshot.get(key).is_some_and(|one| rollback::is_automatic(one));
        deployment_of(object, snapshot).filter(cares).into_iter().collect()
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let Some(object) = snapshot.get(key).filter(|object| !super::start_order::holds(object)) else {
            return Ok(Plan::default());
        };
        let view = object.view::<Deployment>()?;
        let selector = select::of_object(&view.spec.selector);
        if selector.requirements.is_empty() {
            return selecting_everything(object, &view);
        }
        let claim = owner::claim(object, &selector, id::REPLICA_SETS, snapshot)?;
        if !claim.commands.is_empty() {
            return Ok(Plan { commands: claim.commands, again_after: None });
        }
        let mut rollout = Rollout::read(object, &view, &claim.owned, now)?;
        if let Some(plan) = rollout.roll_back(snapshot)? {
            return Ok(plan);
        }
        step(&mut rollout, snapshot)?;
        rollout.finish()
    }

    fn refused(
        &self,
        key: &ObjectKey,
        command: &Command,
        message: &str,
        snapshot: &Snapshot,
        now: Timestamp,
    ) -> Result<Vec<Command>, DecodeError> {
        const REASON: &str = "ReplicaSetCreateError";
        let (Some(object), Command::Create { body, .. }) = (snapshot.get(key), command) else {
            return Ok(write::refused(key, command, message, snapshot));
        };
        let view = object.view::<Deployment>()?;
        let mut rollout = Rollout::read(object, &view, &[], now)?;
        let message =
            format!("Failed to create new replica set {:?}: {message}", shoal_kube::json::text(body, "/metadata/name"));
        rollout.set_condition(status::PROGRESSING, "False", REASON, &message);
        rollout.events.push(write::event(object, true, REASON, message));
        Ok(rollout.finish()?.commands)
    }
}

/// One step forward: whatever changes replica sets ends the step, and the next begins with that change seen.
fn step(rollout: &mut Rollout, snapshot: &Snapshot) -> Result<(), DecodeError> {
    if rollout.object.is_terminating() {
        rollout.match_new_set();
        rollout.sync_status_only();
        return Ok(());
    }
    rollout.note_pause();
    if rollout.paused() || rollout.is_scaling() {
        rollout.find_new_set(false, snapshot)?;
        rollout.scale_proportionally();
        if rollout.paused() {
            rollout.clean_up_history();
        }
        rollout.sync_status_only();
        return Ok(());
    }
    if rollout.recreates() {
        rollout.recreate(snapshot)?;
    } else {
        rollout.roll(snapshot)?;
    }
    rollout.sync_rollout_status();
    Ok(())
}

fn selecting_everything(object: &Object, view: &Deployment) -> Result<Plan, DecodeError> {
    let mut status = view.status.clone().unwrap_or_default();
    if status.observed_generation >= object.meta.generation {
        return Ok(Plan::default());
    }
    status.observed_generation = object.meta.generation;
    let why = "This deployment is selecting all pods. A non-empty selector is required.";
    let commands =
        vec![write::event(object, true, "SelectingAll", why), write::status(object, &status, &status::CONDITIONS)?];
    Ok(Plan { commands, again_after: None })
}

fn marks_of_set(object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
    if owner::controller(object).is_some() {
        return owner::controller_key(object, id::DEPLOYMENTS).into_iter().collect();
    }
    snapshot.list(id::DEPLOYMENTS, Some(&object.key.namespace)).map(|deployment| deployment.key.clone()).collect()
}

fn deployment_of(object: &Object, snapshot: &Snapshot) -> Option<ObjectKey> {
    let set = owner::controller_key(object, id::REPLICA_SETS).and_then(|key| snapshot.get(&key));
    set.and_then(|set| owner::controller_key(set, id::DEPLOYMENTS))
}

impl Rollout<'_> {
    /// The status, with the revision that it is about: no change of what is wanted, which would make a new generation.
    fn write_status(&self) -> Result<Command, DecodeError> {
        let mut command = write::status(self.object, &self.status, &status::CONDITIONS)?;
        if let (Some(revision), Command::Apply { body, .. }) = (&self.new_revision, &mut command) {
            write::set_at(body, &["metadata", "annotations", revision::REVISION], revision.as_str());
        }
        Ok(command)
    }

    /// Writes what changed, one update per object.
    fn finish(mut self) -> Result<Plan, DecodeError> {
        let mut commands = Vec::new();
        for set in &self.sets {
            commands.extend(set.write()?);
        }
        commands.append(&mut self.events);
        commands.extend(self.deletions.iter().map(|set| write::delete(set)));
        if self.status != self.seen_status || self.new_revision.is_some() {
            commands.push(self.write_status()?);
        }
        Ok(Plan { commands, again_after: self.again_after })
    }
}
