//! Checks workloads: their pods, the pods that the API rejected, and their own conditions.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;

use crate::checks::{Advice, Checks, advise};
use crate::extension::{FAILED_CALL, WEBHOOK_CURE, WEBHOOK_UNAVAILABLE};
use crate::facts::{Facts, SHORT_GRACE, condition, created, pairs, time};
use crate::kinds::reference;
use crate::pod;
use crate::wire::ApplicationState::{self, Asleep, Healthy, Progressing, Unknown};
use crate::wire::{Defect, PathLink};
use shoal_kube::json::{at, is_true, list, number, text};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::Timestamp;
use shoal_plan::net::hold::ASLEEP_ANNOTATION;
use shoal_plan::select;

/// Pods that fail sooner than this after their creation indicate that their replacements will fail too.
const SHORT_LIFE: Duration = Duration::from_mins(1);
const OUTDATED_POD_CURE: &str = " The pod has an older template. If the StatefulSet is already corrected, delete the \
    pod so that it is replaced. Its claims are kept.";
const REJECTION_ADVICE: &[Advice] = &[
    ("exceeded quota", "QuotaExceeded", "Lower the requests or the replicas, or raise the ResourceQuota."),
    ("failed quota", "QuotaRequiresResources", "Set the requests and limits that the ResourceQuota counts."),
    ("podsecurity", "PodSecurityViolation", "Change the pod template to meet the namespace's Pod Security level."),
    ("looking up service account", "ServiceAccountNotFound", "Create the ServiceAccount, or correct its name."),
    ("usage per|ratio per", "LimitRangeViolation", "Set requests and limits within the namespace's LimitRange."),
    ("priorityclass|runtimeclass", "ClassNotFound", "Create the class, or correct its name in the pod template."),
    (FAILED_CALL, WEBHOOK_UNAVAILABLE, WEBHOOK_CURE),
    ("", "AdmissionDenied", "Correct the template, or the admission policy that rejects it."),
];

struct Workload<'w> {
    facts: &'w Facts<'w>,
    object: &'w Object,
    body: Value,
    /// Includes the pods that have ended.
    pods: Vec<&'w Arc<Object>>,
}

/// Reports the faults of a workload. Returns the state and the summary that apply if there are none.
pub(crate) fn check(facts: &Facts<'_>, object: &Object, checks: &mut Checks) -> (ApplicationState, String) {
    let workload = Workload::new(facts, object);
    let can_read_pods = facts.can_read(id::PODS, &object.key.namespace);
    for link in pod::LINKS.into_iter().filter(|_| !can_read_pods) {
        checks.unchecked(link, "You may not list pods.");
    }
    if object.is_terminating() {
        return (Progressing, "It is being deleted.".into());
    }
    if let Some(wait) = condition(&workload.body, "WaitingForDependencies", "True") {
        let message = format!("{}.", text(wait, "/message"));
        if text(wait, "/reason") == "DependencyNotFound" && facts.age(object) >= SHORT_GRACE {
            let cure = "Create that workload, or correct the annotation shoal.dev/after.";
            checks.report(workload.fault(
                PathLink::Pod,
                "DependencyNotFound",
                &format!("has no pods. {message}"),
                cure,
            ));
        }
        return (Progressing, message);
    }
    let (state, summary) = if is_true(&workload.body, "/spec/suspend") {
        (Asleep, "It is suspended.".into())
    } else if object.key.is(id::CRON_JOBS) {
        workload.check_cron_job(checks)
    } else if object.key.is(id::JOBS) {
        workload.check_job(true, checks)
    } else {
        workload.check_replicas(checks)
    };
    (if state == Progressing && !can_read_pods { Unknown } else { state }, summary)
}

impl<'w> Workload<'w> {
    fn new(facts: &'w Facts<'w>, object: &'w Object) -> Self {
        Self { facts, object, body: object.value().unwrap_or_default(), pods: facts.controlled(object, id::PODS) }
    }

    fn check_replicas(&self, checks: &mut Checks) -> (ApplicationState, String) {
        let (body, is_daemon_set) = (&self.body, self.object.key.is(id::DAEMON_SETS));
        let fields = if is_daemon_set {
            ["/status/desiredNumberScheduled", "/status/currentNumberScheduled", "/status/numberReady"]
        } else {
            ["/spec/replicas", "/status/replicas", "/status/readyReplicas"]
        };
        let [desired, total, ready] = fields.map(|pointer| number(body, pointer));
        let is_observed = number(body, "/status/observedGeneration") >= self.object.meta.generation.unwrap_or(0);
        if desired == 0 && (is_observed || !is_daemon_set) {
            let summary = match select::annotation(self.object, ASLEEP_ANNOTATION) {
                Some(_) => "It wakes on the next connection.",
                None if is_daemon_set => return self.check_without_nodes(checks),
                None => "It is scaled to zero.",
            };
            return (Asleep, summary.into());
        }
        let has_pod_fault = self.check_pods(checks);
        let is_rejected = self.check_creation(total < desired || !is_observed, checks);
        if !has_pod_fault && !is_rejected {
            self.repeated_failure().or_else(|| self.timeout()).into_iter().for_each(|fault| checks.report(fault));
        }
        let mut summary = format!("{ready} of {desired} pods are ready.");
        if is_true(body, "/spec/paused") {
            summary.push_str(" The rollout is paused.");
        }
        if let Some(rollback) = condition(body, "RolledBack", "True") {
            summary.push_str(&format!(" {}", text(rollback, "/message")));
        }
        (if is_observed && ready >= desired && total == desired { Healthy } else { Progressing }, summary)
    }

    /// Checks a DaemonSet that wants no pods.
    fn check_without_nodes(&self, checks: &mut Checks) -> (ApplicationState, String) {
        let spec = at(&self.body, "/spec/template/spec");
        // Many charts install a second DaemonSet for Windows nodes.
        if text(spec, "/nodeSelector/kubernetes.io~1os") == "windows" {
            return (Asleep, "It runs only on Windows nodes.".into());
        }
        let what = "has no pods: no node matches its nodeSelector, affinity and tolerations.";
        let cure = "Correct the nodeSelector or node affinity, label a node, or add a toleration.";
        let mut fault = self.fault(PathLink::Node, "NoMatchingNode", what, cure);
        fault
            .evidence
            .extend(pairs(spec, "/nodeSelector").iter().map(|label| format!("The nodeSelector needs {label}")));
        if self.facts.age(self.object) >= SHORT_GRACE {
            checks.report(fault);
        }
        (Progressing, format!("It {what}"))
    }

    /// `is_only_run` is false for the Job of a CronJob, whose next run may succeed.
    fn check_job(&self, is_only_run: bool, checks: &mut Checks) -> (ApplicationState, String) {
        let name = &self.object.key.name;
        if condition(&self.body, "Complete", "True").is_some() {
            checks.checked(PathLink::Pod);
            return (Healthy, format!("Job {name} has completed."));
        }
        if let Some(failed) = condition(&self.body, "Failed", "True") {
            let what = format!("has failed ({}).", text(failed, "/reason"));
            let cure = "Correct the Job, its backoffLimit or its activeDeadlineSeconds, and run it again.";
            let mut fault = self.fault(PathLink::Pod, "JobFailed", &what, cure);
            let attempts = self.pods.iter().filter_map(|pod| Some((created(pod), self.failure_of(pod)?)));
            if let Some((_, cause)) = attempts.max_by_key(|(created, _)| *created) {
                fault =
                    Defect { reason: fault.reason, message: format!("{} {}", fault.message, cause.message), ..cause };
            }
            fault.is_final = is_only_run;
            checks.report(fault.with_evidence(text(failed, "/message")));
        } else {
            self.check_pods(checks);
            self.check_creation(number(&self.body, "/status/active") == 0, checks);
            if let Some(fault) = self.newest_pod().and_then(|pod| self.failure_of(pod)) {
                checks.report(fault.with_evidence(&format!("Job {name} retries up to its backoffLimit.")));
            }
        }
        (Progressing, format!("Job {name} has not completed yet."))
    }

    fn check_cron_job(&self, checks: &mut Checks) -> (ApplicationState, String) {
        if !self.facts.can_read(id::JOBS, &self.object.key.namespace) {
            checks.unchecked(PathLink::Pod, "You may not list Jobs.");
            return (Unknown, "The result of the last run is not known.".into());
        }
        let scheduled = time(&self.body, "/status/lastScheduleTime");
        if let Some(cause) = self.rejection_since(scheduled) {
            checks.report(self.rejection("Jobs", cause));
        }
        let schedule = format!("{:?}", text(&self.body, "/spec/schedule"));
        let mut warnings = self.facts.warnings(self.object).iter();
        if let Some(event) = warnings.find(|event| event.message.contains(&schedule)) {
            let what = format!("never runs: {}", event.message);
            checks.report(self.fault(PathLink::Configuration, "InvalidSchedule", &what, "Correct the schedule."));
        }
        let newest = self.facts.controlled(self.object, id::JOBS).into_iter().max_by_key(|job| created(job));
        // A history limit can delete the Job of the last run, and keep an older Job with the other result.
        match newest.filter(|job| scheduled.since(created(job)) <= SHORT_GRACE) {
            Some(job) => Workload::new(self.facts, job).check_job(false, checks),
            None if time(&self.body, "/status/lastSuccessfulTime") < scheduled => {
                (Unknown, "The Job of the last run no longer exists, and no success was recorded for it.".into())
            }
            None => (Healthy, format!("It waits for its schedule {schedule}.")),
        }
    }

    /// Checks the pods that have not ended. Returns whether any has a fault.
    fn check_pods(&self, checks: &mut Checks) -> bool {
        let live: Vec<_> = self.pods.iter().copied().filter(|pod| !pod.is_ended_pod()).collect();
        let known = checks.faults.len();
        let has_fault = pod::check(self.facts, &live, checks);
        for fault in checks.faults.iter_mut().skip(known).filter(|fault| fault.is_final) {
            // The pod may be from before a correction of the template, and about to be replaced.
            let pod = live.iter().find(|pod| *pod.key.name == *fault.object.name).and_then(|pod| pod.value().ok());
            fault.is_final = pod.is_some_and(|pod| images(&pod, "/spec") == images(&self.body, "/spec/template/spec"));
        }
        for fault in checks.faults.iter_mut().skip(known).filter(|fault| self.awaits_deletion(fault)) {
            fault.cure.push_str(OUTDATED_POD_CURE);
        }
        has_fault
    }

    /// As in Kubernetes, an ordered StatefulSet does not replace a pod that is not ready, even after a fix.
    fn awaits_deletion(&self, fault: &Defect) -> bool {
        let wanted = text(&self.body, "/status/updateRevision");
        let pod = fault.affected.first().and_then(|pod| self.facts.get(id::PODS, &pod.namespace, &pod.name).found());
        let revision = pod.and_then(|pod| select::label(pod, "controller-revision-hash"));
        // The pod of an unreachable node may still run.
        let is_own_fault = !fault.reason.contains("NodeNot") && fault.link != PathLink::Pod;
        is_own_fault && !wanted.is_empty() && revision.is_some_and(|revision| revision != wanted)
    }

    /// Reports pods that the API rejects. Returns whether there are any.
    fn check_creation(&self, lacks_pods: bool, checks: &mut Checks) -> bool {
        let cause = match condition(&self.body, "ReplicaFailure", "True") {
            Some(failure) if text(failure, "/reason") == "FailedCreate" => Some(text(failure, "/message")),
            // StatefulSets, DaemonSets and Jobs have no such condition.
            _ if lacks_pods => self.rejection_since(self.newest_pod().map_or_default(created)),
            _ => None,
        };
        for link in [PathLink::Quota, PathLink::Admission] {
            if lacks_pods || cause.is_some() {
                checks.unchecked(link, "Some pods have not been created.");
            } else {
                checks.checked(link);
            }
        }
        let Some(cause) = cause.filter(|_| self.facts.age(self.object) >= SHORT_GRACE) else { return false };
        checks.report(self.rejection("pods", cause));
        true
    }

    fn rejection_since(&self, since: Timestamp) -> Option<&str> {
        let event = self.facts.warnings(self.object).iter().find(|event| event.reason == "FailedCreate")?;
        (event.at >= since && !event.message.contains("already exists")).then_some(event.message.as_str())
    }

    fn rejection(&self, children: &str, cause: &str) -> Defect {
        let (reason, cure) = advise(REJECTION_ADVICE, cause);
        let link = if reason.starts_with("Quota") { PathLink::Quota } else { PathLink::Admission };
        let cause = cause.trim_start_matches("Error creating: ");
        self.fault(link, reason, &format!("cannot create {children}: {cause}"), cure)
    }

    /// Pods of the current template that are evicted or rejected by their node, one after the other.
    fn repeated_failure(&self) -> Option<Defect> {
        let owners = &self.newest_pod()?.meta.owner_references;
        let young = self.pods.iter().filter(|pod| self.facts.age(pod) < SHORT_LIFE);
        young.filter(|pod| pod.meta.owner_references == *owners).filter_map(|pod| self.failure_of(pod)).nth(1)
    }

    fn timeout(&self) -> Option<Defect> {
        let progress = condition(&self.body, "Progressing", "False")?;
        if text(progress, "/reason") == "ReplicaSetCreateError" {
            return Some(self.rejection("a ReplicaSet", text(progress, "/message")));
        }
        let what = format!("makes no progress: {}", text(progress, "/message"));
        let cure = "Read the logs of the new pods, raise progressDeadlineSeconds, or roll back.";
        Some(self.fault(PathLink::Pod, "RolloutStalled", &what, cure))
    }

    /// The fault of a pod that has failed. It is not final, because the workload replaces the pod.
    fn failure_of(&self, pod: &Object) -> Option<Defect> {
        if !pod.is_ended_pod() {
            return None;
        }
        let fault = pod::fault(self.facts, pod, &pod.value().ok()?)?;
        Some(Defect { is_final: false, affected: vec![reference(&pod.key)], ..fault })
    }

    fn newest_pod(&self) -> Option<&Object> {
        self.pods.iter().copied().max_by_key(|pod| (created(pod), !pod.is_ended_pod())).map(Arc::as_ref)
    }

    fn fault(&self, link: PathLink, reason: &str, what: &str, cure: &str) -> Defect {
        let object = reference(&self.object.key);
        let message = format!("{object} {what}");
        Defect::new(link, reason, object, message, cure)
    }
}

fn images<'v>(body: &'v Value, pod_spec: &str) -> Vec<&'v str> {
    let containers = ["initContainers", "containers"].map(|field| list(body, &format!("{pod_spec}/{field}")));
    containers.into_iter().flatten().map(|container| text(container, "/image")).collect()
}
