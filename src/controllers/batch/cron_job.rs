//! CronJobs: a Job for each scheduled time. Of several times that were missed only the last one runs.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::batch::v1::{CronJob, CronJobSpec, CronJobStatus, Job};
use k8s_openapi::api::core::v1::ObjectReference;
use rand::Rng;

use super::job;
use crate::workload;
use shoal_kube::cron::CronSchedule;
use shoal_kube::json::at;
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, SharedSort as _, Timestamp};
use shoal_plan::{Command, Controller, Follows, Plan, Snapshot, write};
use shoal_plan::{owner, select};

const SCHEDULED: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";
/// Longest time between two looks at the clock, which may have jumped.
const LONGEST_SLEEP: Duration = Duration::from_mins(1);
/// More missed times than this are worth a warning.
const MANY_MISSED: usize = 100;

/// Starts the Jobs of CronJobs.
#[derive(Debug, Default)]
pub struct CronJobs;

impl Controller for CronJobs {
    fn name(&self) -> &'static str {
        "cronjob-controller"
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[id::CRON_JOBS, id::JOBS])
    }

    fn marks(&self, object: &Object, _snapshot: &Snapshot) -> Vec<ObjectKey> {
        let own = object.key.is(id::CRON_JOBS).then(|| object.key.clone());
        own.or_else(|| owner::controller_key(object, id::CRON_JOBS)).into_iter().collect()
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let Some(cron) = snapshot.get(key).filter(|cron| !cron.is_terminating()) else { return Ok(Plan::default()) };
        let view = cron.view::<CronJob>()?;
        let spec = &view.spec;
        let is_own = |job: &&Arc<Object>| {
            job.key.is(id::JOBS) && job.is_readable() && owner::controller_key(job, id::CRON_JOBS).as_ref() == Some(key)
        };
        let jobs = snapshot.owned_by(cron.uid()).filter(is_own).map(Child::read).collect::<Result<Vec<_>, _>>()?;
        let seen = view.status.clone().unwrap_or_default();
        let mut tick = Tick { cron, spec, jobs: &jobs, now, status: seen.clone(), plan: Plan::default() };
        tick.observe();
        if spec.suspend != Some(true) {
            match CronSchedule::parse(&spec.schedule, spec.time_zone.as_deref()) {
                Ok(schedule) => tick.follow(&schedule, snapshot)?,
                Err(why) => {
                    tick.say(true, "UnparseableSchedule", format!("unparseable schedule: {:?} : {why}", spec.schedule));
                }
            }
        }
        if tick.status != seen {
            tick.plan.commands.insert(0, write::status(cron, &tick.status, &[])?);
        }
        tick.trim("Complete", spec.successful_jobs_history_limit);
        tick.trim("Failed", spec.failed_jobs_history_limit);
        Ok(tick.plan)
    }
}

/// A Job of a CronJob.
struct Child<'a> {
    object: &'a Arc<Object>,
    view: Arc<Job>,
    /// `None` for one that was started by hand: it is part of the history, but not of the schedule.
    scheduled: Option<Timestamp>,
}

impl<'a> Child<'a> {
    fn read(object: &'a Arc<Object>) -> Result<Self, DecodeError> {
        Ok(Self {
            object,
            view: object.view()?,
            scheduled: select::annotation(object, SCHEDULED).and_then(Timestamp::parse),
        })
    }

    fn end(&self) -> Option<&str> {
        job::end(&self.view).map(|end| end.type_.as_str())
    }

    fn is_active(&self) -> bool {
        self.scheduled.is_some() && self.end().is_none()
    }

    fn reference(&self) -> ObjectReference {
        ObjectReference {
            api_version: Some("batch/v1".into()),
            kind: Some("Job".into()),
            name: Some(self.object.key.name.to_string()),
            namespace: Some(self.object.key.namespace.to_string()),
            uid: self.object.meta.uid.clone(),
            ..ObjectReference::default()
        }
    }
}

/// A CronJob in the middle of a plan.
struct Tick<'a> {
    cron: &'a Object,
    spec: &'a CronJobSpec,
    jobs: &'a [Child<'a>],
    now: Timestamp,
    status: CronJobStatus,
    plan: Plan,
}

impl Tick<'_> {
    /// The status follows from the jobs, so a crash after a job's creation neither loses nor repeats it.
    fn observe(&mut self) {
        for before in self.status.active.take().unwrap_or_default() {
            let name = before.name.unwrap_or_default();
            match self.jobs.iter().find(|job| job.object.meta.uid == before.uid).map(Child::end) {
                Some(Some(end)) => {
                    self.say(false, "SawCompletedJob", format!("Saw completed job: {name}, condition: {end}"));
                }
                Some(None) => {}
                None => self.say(false, "MissingJob", format!("Active job went missing: {name}")),
            }
        }
        let status = &mut self.status;
        for job in self.jobs {
            if job.is_active() {
                status.active.get_or_insert_default().push(job.reference());
            }
            let completed = job.view.status.as_ref().and_then(|status| status.completion_time.clone());
            status.last_successful_time = status.last_successful_time.take().max(completed);
            status.last_schedule_time = status.last_schedule_time.take().max(job.scheduled.map(write::time));
        }
    }

    fn follow(&mut self, schedule: &CronSchedule, snapshot: &Snapshot) -> Result<(), DecodeError> {
        let last = workload::instant(self.status.last_schedule_time.as_ref()).unwrap_or(workload::created(self.cron));
        let due = schedule.latest(last, self.now);
        match schedule.next(due.unwrap_or(last)) {
            Some(next) => _ = self.plan.waits(next.since(self.now).min(LONGEST_SLEEP)),
            None => {
                self.say(true, "InvalidSchedule", format!("schedule {:?} never matches a date", self.spec.schedule))
            }
        }
        if last > self.now + LONGEST_SLEEP {
            self.say(
                true,
                "ClockSkew",
                format!("The clock moved backwards; no job is started before {}", last.rfc3339()),
            );
        }
        let Some(due) = due else { return Ok(()) };
        let deadline = self.spec.starting_deadline_seconds;
        if deadline.is_some() && self.now.whole_seconds().since(due) > workload::seconds(deadline) {
            self.say(true, "MissSchedule", format!("Missed scheduled time to start a job: {}", due.rfc3339()));
        } else if self.spec.concurrency_policy.as_deref() == Some("Forbid") && self.status.active.is_some() {
            self.say(
                false,
                "JobAlreadyActive",
                "Not starting job because prior execution is running and concurrency policy is Forbid".into(),
            );
        } else {
            let mut missed =
                std::iter::successors(schedule.next(last), |at| schedule.next(*at)).take_while(|at| *at <= due);
            if deadline.is_none() && missed.nth(MANY_MISSED).is_some() {
                self.say(
                    true,
                    "TooManyMissedTimes",
                    "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew"
                        .into(),
                );
            }
            self.start(schedule, due, snapshot)?;
        }
        Ok(())
    }

    fn start(&mut self, schedule: &CronSchedule, due: Timestamp, snapshot: &Snapshot) -> Result<(), DecodeError> {
        let unit_seconds = if schedule.is_sub_minute() { 1 } else { 60 };
        let name = format!("{}-{}", self.cron.key.name, due.jiff().as_second() / unit_seconds);
        if snapshot.get(&ObjectKey::new(id::JOBS, &self.cron.key.namespace, &name)).is_some() {
            self.say(true, "FailedCreate", format!("Error creating job: jobs.batch {name:?} already exists"));
            return Ok(());
        }
        if self.spec.concurrency_policy.as_deref() == Some("Replace") {
            self.jobs.iter().filter(|job| job.is_active()).for_each(|job| self.delete(job));
        }
        let mut body =
            workload::from_template(self.cron, at(&self.cron.value()?, "/spec/jobTemplate"), "batch/v1", "Job");
        write::set_at(&mut body, &["metadata", "name"], name.as_str());
        write::set_at(&mut body, &["metadata", "annotations", SCHEDULED], schedule.local(due));
        self.plan.commands.push(write::create(self.cron, id::JOBS, body));
        // The job may be gone before the next plan sees it.
        let body = serde_json::json!({ "status": { "lastScheduleTime": due.rfc3339() } });
        let (key, uid) = (self.cron.key.clone(), Some(self.cron.uid().to_owned()));
        self.plan.commands.push(Command::Apply { key, subresource: Some("status"), uid, revision: None, body });
        self.say(false, "SuccessfulCreate", format!("Created job {name}"));
        Ok(())
    }

    /// Keeps the newest `limit` of the jobs that ended so.
    fn trim(&mut self, end: &str, limit: Option<i32>) {
        let mut ended: Vec<_> = self.jobs.iter().filter(|job| job.end() == Some(end)).collect();
        ended.shared_sort_by_key(|job| Reverse((workload::created(job.object), job.scheduled)));
        ended
            .into_iter()
            .skip(limit.map_or(usize::MAX, workload::count))
            .take(write::BURST)
            .for_each(|job| self.delete(job));
    }

    fn delete(&mut self, job: &Child) {
        if !job.object.is_terminating() {
            self.plan.commands.extend(write::delete_all([job.object]));
            self.say(false, "SuccessfulDelete", format!("Deleted job {}", job.object.key.name));
        }
    }

    fn say(&mut self, warning: bool, reason: &'static str, message: String) {
        self.plan.commands.push(write::event(self.cron, warning, reason, message));
    }
}

#[cfg(test)]
mod tests;
