//! `shoal.dev/rollback: auto`: a rollout that misses its deadline, or whose pods crash, goes back to the newest revision that
//! was once complete.
//!
//! It takes two plans, each safe to repeat: the first notes the decision on the replica set, the second changes the template.

use serde_json::Value;

use super::read::{Rollout, Set};
use super::{status, template};
use crate::workload::{self, SeenPod};
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_plan::select;
use shoal_plan::{Command, Plan, Snapshot, write};

pub(super) const CONDITION: &str = "RolledBack";
/// On a replica set that has had all replicas available.
pub(super) const WAS_COMPLETE: &str = "shoal.dev/was-complete";
/// On a replica set that was rolled back from: the revision that it had then. Applied again it has another, and stays.
pub(super) const ABANDONED: &str = "shoal.dev/rolled-back";
/// Restarts of a container that is not ready, from which on it counts as crashing.
const CRASHES: i32 = 2;

pub(super) fn is_automatic(deployment: &Object) -> bool {
    select::annotation(deployment, "shoal.dev/rollback") == Some("auto")
}

impl Rollout<'_> {
    /// Notes which sets are complete, and gives the next step of a rollback where one is due.
    pub(super) fn roll_back(&mut self, snapshot: &Snapshot) -> Result<Option<Plan>, DecodeError> {
        if !is_automatic(self.object) || self.paused() || self.object.is_terminating() {
            return Ok(None);
        }
        let desired = self.desired().max(1);
        for set in self.sets.iter_mut().filter(|set| set.available() >= desired) {
            set.changed |= set.annotations.insert(WAS_COMPLETE.into(), "true".into()).is_none();
        }
        let newest = self.sets.iter().max_by_key(|set| set.revision());
        let Some(new) = newest.filter(|set| template::same(&set.template, &self.spec.template)) else {
            return Ok(None);
        };
        let is_good = |set: &&Set| {
            set.name != new.name
                && set.annotations.contains_key(WAS_COMPLETE)
                && !set.annotations.contains_key(ABANDONED)
        };
        let good = self.sets.iter().filter(is_good).max_by_key(|set| set.revision());
        let (Some(good), Some(object)) = (good, new.object.clone()) else { return Ok(None) };
        let revision = new.revision().to_string();
        if let Some(abandoned) = new.annotations.get(ABANDONED) {
            let target = good.object.as_ref().filter(|_| *abandoned == revision);
            return target.map(|set| Ok(Plan::of(vec![self.restore(set)?]))).transpose();
        }
        let Some((reason, why)) = self.failure(new, &object, snapshot) else { return Ok(None) };
        let message = format!("Rolled back from revision {revision} to {}: {why}", good.revision());
        let mut body = object.value()?;
        write::set_at(&mut body, &["metadata", "annotations", ABANDONED], revision);
        self.drop_condition(CONDITION);
        self.set_condition(CONDITION, "True", reason, &message);
        Ok(Some(Plan::of(vec![
            self.write_status()?,
            write::replace(&object, None, body),
            write::event(self.object, true, CONDITION, message),
        ])))
    }

    /// Crashes count until the set is complete and as old as the deadline: without a probe a pod is ready before it crashes.
    fn failure(&self, new: &Set, object: &Object, snapshot: &Snapshot) -> Option<(&'static str, String)> {
        let progress = status::find(&self.status, status::PROGRESSING);
        let timed_out = progress.filter(|one| one.reason.as_deref() == Some(status::TIMED_OUT));
        if timed_out.and_then(|one| one.message.as_ref()).is_some_and(|message| message.contains(&new.name)) {
            return Some((status::TIMED_OUT, "the rollout missed its deadline".into()));
        }
        if new.annotations.contains_key(WAS_COMPLETE)
            && self.now.since(new.created) > workload::seconds(self.spec.progress_deadline_seconds)
        {
            return None;
        }
        let pods = snapshot.owned_by(object.uid()).filter(|pod| pod.key.is(id::PODS) && !pod.is_terminating());
        let crashes = |pod: &SeenPod| pod.containers().any(|one| !one.ready && one.restart_count >= CRASHES);
        let crashing = pods.filter_map(|pod| SeenPod::read(pod).ok()).find(crashes)?;
        Some(("PodsCrashing", format!("pod {} keeps crashing", crashing.object.key.name)))
    }

    fn restore(&self, set: &Object) -> Result<Command, DecodeError> {
        let (mut body, mut template) = (self.object.value()?, workload::template(set)?);
        if let Some(labels) = template.pointer_mut("/metadata/labels").and_then(Value::as_object_mut) {
            labels.remove(template::HASH_LABEL);
        }
        write::set_at(&mut body, &["spec", "template"], template);
        Ok(write::replace(self.object, None, body))
    }
}
