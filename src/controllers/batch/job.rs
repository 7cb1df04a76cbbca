//! Jobs: pods that run to completion, each counted exactly once.
//!
//! Rooms: `tally` counts finished pods, `policy` decides on failure and success, `pods` starts and stops pods, `indexes` are
//! sets of completion indexes. A plan writes the status first: nothing is done to a pod that the status does not know of.

mod indexes;
mod pods;
mod policy;
mod tally;

use std::sync::Arc;

use k8s_openapi::api::batch::v1::{Job, JobCondition, JobSpec, JobStatus};
use rand::Rng;

use self::tally::{PodTally, is_tracked, track};
use crate::apps::start_order;
use crate::workload::{self, SeenPod};
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::command::Propagation;
use shoal_plan::{Command, Controller, Follows, Plan, Snapshot, readiness, write};
use shoal_plan::{owner, select};

const FAILING: &str = "FailureTarget";
const SUCCEEDING: &str = "SuccessCriteriaMet";
const SUSPENDED: &str = "Suspended";
/// The conditions that this controller says.
const CONDITIONS: [&str; 5] = [FAILING, SUCCEEDING, SUSPENDED, "Complete", "Failed"];

/// Runs Jobs, and deletes them after their time to live. Its keys are jobs, and pods that no job will count.
#[derive(Debug, Default)]
pub struct Jobs;

impl Controller for Jobs {
    fn name(&self) -> &'static str {
        "job-controller"
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[id::JOBS, id::PODS, id::NODES])
    }

    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        let mut keys = workload::marks(object, id::JOBS, snapshot);
        if object.key.is(id::JOBS) {
            keys.extend(
                snapshot.owned_by(object.uid()).filter(|pod| is_stray(pod, snapshot)).map(|pod| pod.key.clone()),
            );
        } else if is_stray(object, snapshot) {
            keys.push(object.key.clone());
        }
        keys
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        now: Timestamp,
        rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let Some(job) = snapshot.get(key) else { return Ok(Plan::default()) };
        if key.is(id::PODS) {
            return Ok(Plan::of(is_stray(job, snapshot).then(|| track(job, false)).into_iter().collect()));
        }
        let view = job.view::<Job>()?;
        let Some(spec) = view.spec.as_ref().filter(|_| !job.is_terminating()) else { return Ok(Plan::default()) };
        if let Some(end) = end(&view) {
            return Ok(expire(job, spec, end, now));
        }
        let Some(selector) = spec.selector.as_ref().filter(|_| is_ours(&view) && !start_order::holds(job)) else {
            return Ok(Plan::default());
        };
        let claim = owner::claim(job, &select::of_object(selector), id::PODS, snapshot)?;
        if !claim.commands.is_empty() {
            return Ok(Plan::of(claim.commands));
        }
        let live = claim.owned.iter().filter(|pod| pod.is_readable() && !pod.is_ended_pod() && !pod.is_terminating());
        let active = live.map(SeenPod::read).collect::<Result<Vec<_>, _>>()?;
        let seen = view.status.clone().unwrap_or_default();
        let mut run = Run {
            job,
            spec,
            snapshot,
            now,
            pods: &claim.owned,
            active: &active,
            status: seen.clone(),
            plan: Plan::default(),
        };
        run.step(rng)?;
        if run.status != seen {
            run.plan.commands.insert(0, write::status(job, &run.status, &CONDITIONS)?);
        }
        Ok(run.plan)
    }
}

/// A job in the middle of a plan.
struct Run<'a> {
    job: &'a Object,
    spec: &'a JobSpec,
    snapshot: &'a Snapshot,
    now: Timestamp,
    /// All of them. Those that were counted are not decoded again.
    pods: &'a [Arc<Object>],
    active: &'a [SeenPod],
    status: JobStatus,
    plan: Plan,
}

impl Run<'_> {
    fn step(&mut self, rng: &mut dyn Rng) -> Result<(), DecodeError> {
        self.status.active = write::nonzero(self.active.len());
        self.status.ready =
            Some(write::counter(self.active.iter().filter(|one| readiness::is_ready(&one.pod)).count()));
        self.status.terminating = Some(workload::terminating(self.pods));
        let tally = self.tally()?;
        if self.target().is_none() {
            self.follow_suspension();
            if let Some((target, reason, message)) = self.verdict(&tally) {
                self.set_condition(target, "True", reason, &message);
            }
        }
        self.record(&tally);
        match self.target().cloned() {
            Some(target) => self.finish(&target),
            None => self.manage(&tally, rng)?,
        }
        Ok(())
    }

    /// The condition that says how the job will end.
    fn target(&self) -> Option<&JobCondition> {
        holding(&self.status, SUCCEEDING).or_else(|| holding(&self.status, FAILING))
    }

    fn is_suspended(&self) -> bool {
        self.spec.suspend == Some(true)
    }

    fn follow_suspension(&mut self) {
        let suspended = self.is_suspended();
        if suspended != holding(&self.status, SUSPENDED).is_some() {
            let (status, reason, event, message) = if suspended {
                ("True", "JobSuspended", "Suspended", "Job suspended")
            } else {
                ("False", "JobResumed", "Resumed", "Job resumed")
            };
            self.set_condition(SUSPENDED, status, reason, message);
            self.plan.commands.push(write::event(self.job, false, event, message));
            self.status.start_time = None;
        }
        if !suspended {
            self.status.start_time.get_or_insert(write::time(self.now));
        }
    }

    /// Stops what still runs; the job has ended when nothing runs and everything is counted.
    fn finish(&mut self, target: &JobCondition) {
        let failed = target.type_ == FAILING;
        for pod in self.active.iter().take(write::BURST) {
            self.stop(pod, failed);
        }
        if self.pods.iter().any(|pod| is_tracked(pod) || !pod.is_ended_pod()) {
            return;
        }
        let (reason, message) =
            (target.reason.as_deref().unwrap_or_default(), target.message.as_deref().unwrap_or_default());
        // A job can end while it is suspended, and another node's clock may have started it.
        let start = self.status.start_time.get_or_insert(write::time(self.now)).clone();
        if failed {
            self.set_condition("Failed", "True", reason, message);
            self.plan.commands.push(write::event(self.job, true, reason.to_owned(), message));
        } else {
            self.set_condition("Complete", "True", reason, message);
            self.status.completion_time = Some(write::time(self.now).max(start));
            self.plan.commands.push(write::event(self.job, false, "Completed", "Job completed"));
        }
    }

    fn set_condition(&mut self, name: &str, status: &str, reason: &str, message: &str) {
        let all = self.status.conditions.get_or_insert_default();
        all.retain(|one| one.type_ != name);
        all.push(JobCondition {
            type_: name.into(),
            status: status.into(),
            reason: Some(reason.into()),
            message: Some(message.into()),
            last_probe_time: Some(write::time(self.now)),
            last_transition_time: Some(write::time(self.now)),
        });
    }
}

/// The condition `Complete` or `Failed` of a job that has ended.
pub(super) fn end(job: &Job) -> Option<&JobCondition> {
    let status = job.status.as_ref()?;
    holding(status, "Complete").or_else(|| holding(status, "Failed"))
}

fn holding<'a>(status: &'a JobStatus, name: &str) -> Option<&'a JobCondition> {
    status.conditions.iter().flatten().find(|one| one.type_ == name && one.status == "True")
}

fn is_ours(job: &Job) -> bool {
    job.spec
        .as_ref()
        .and_then(|spec| spec.managed_by.as_deref())
        .is_none_or(|name| name == "kubernetes.io/job-controller")
}

/// Whether a pod has the finalizer although no job will count it.
fn is_stray(pod: &Object, snapshot: &Snapshot) -> bool {
    let is_over = |job: &Arc<Object>| {
        job.key.is(id::JOBS)
            && job.view::<Job>().is_ok_and(|view| is_ours(&view) && (job.is_terminating() || end(&view).is_some()))
    };
    let has_no_job = || {
        owner::controller(pod)
            .is_none_or(|owner| owner.kind == "Job" && snapshot.by_uid(&owner.uid).is_none_or(is_over))
    };
    pod.key.is(id::PODS) && is_tracked(pod) && has_no_job()
}

/// `ttlSecondsAfterFinished`. Only the version that was read is deleted: the time may have been extended.
fn expire(job: &Object, spec: &JobSpec, end: &JobCondition, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let ended =
        workload::instant(end.last_transition_time.as_ref()).filter(|_| spec.ttl_seconds_after_finished.is_some());
    if ended.is_some_and(|ended| !plan.waits((ended + workload::seconds(spec.ttl_seconds_after_finished)).since(now))) {
        plan.commands.push(Command::Delete {
            key: job.key.clone(),
            uid: None,
            revision: Some(job.revision),
            propagation: Some(Propagation::Foreground),
            grace_seconds: None,
        });
    }
    plan
}

#[cfg(test)]
mod tests;
