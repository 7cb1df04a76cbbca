//! When a job fails or succeeds: its limits, its pod failure policy and its success policy.

use k8s_openapi::api::batch::v1::{JobSpec, PodFailurePolicyRule, SuccessPolicyRule};

use super::indexes::IndexSet;
use super::{FAILING, PodTally, Run, SUCCEEDING};
use crate::workload::{self, SeenPod};
use shoal_plan::readiness;

/// What a finished pod means for its job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum PodOutcome {
    Succeeded,
    Ignored,
    Failed,
    FailIndex,
    /// With the message of the job's condition.
    FailJob(String),
}

impl PodOutcome {
    pub(super) fn is_failure(&self) -> bool {
        !matches!(self, Self::Succeeded | Self::Ignored)
    }
}

impl Run<'_> {
    /// Type, reason and message of the condition that decides the job, where it is decided. Failure wins.
    pub(super) fn verdict(&mut self, tally: &PodTally) -> Option<(&'static str, &'static str, String)> {
        if let Some((reason, message)) = self.failure(tally) {
            return Some((FAILING, reason, message.to_owned()));
        }
        let mut rules = self.spec.success_policy.iter().flat_map(|policy| &policy.rules);
        if let Some(nth) = rules.position(|rule| is_met(rule, &tally.completed_indexes, self.indexes().unwrap_or(0))) {
            return Some((SUCCEEDING, "SuccessPolicy", format!("Matched rules at index {nth}")));
        }
        let complete = self.active.is_empty() && tally.succeeded >= self.spec.completions.map_or(1, workload::count);
        complete.then(|| (SUCCEEDING, "CompletionsReached", "Reached expected number of succeeded pods".into()))
    }

    fn failure<'t>(&mut self, tally: &'t PodTally) -> Option<(&'static str, &'t str)> {
        for pod in &tally.finished {
            if let PodOutcome::FailJob(message) = &pod.outcome {
                return Some(("PodFailurePolicy", message));
            }
        }
        let (limit, failed_indexes) =
            (self.spec.backoff_limit.map_or(6, workload::count), tally.failed_indexes.count());
        if tally.failed > limit || self.restarts() >= limit.max(1) {
            Some(("BackoffLimitExceeded", "Job has reached the specified backoff limit"))
        } else if self.is_overdue() {
            Some(("DeadlineExceeded", "Job was active longer than specified deadline"))
        } else if self.spec.max_failed_indexes.is_some_and(|most| failed_indexes > workload::count(most)) {
            Some(("MaxFailedIndexesExceeded", "Job has exceeded the specified maximal number of failed indexes"))
        } else if failed_indexes > 0 && Some(failed_indexes + tally.succeeded) >= self.indexes() {
            Some(("FailedIndexes", "Job has failed indexes"))
        } else {
            None
        }
    }

    fn is_overdue(&mut self) -> bool {
        let allowed = self.spec.active_deadline_seconds.filter(|_| !self.is_suspended());
        let started = allowed.and(workload::instant(self.status.start_time.as_ref()));
        started.is_some_and(|started| !self.plan.waits((started + workload::seconds(allowed)).since(self.now)))
    }

    /// With `restartPolicy: OnFailure` pods do not fail: restarts of their containers count.
    fn restarts(&self) -> usize {
        let policy = self.spec.template.spec.as_ref().and_then(|pod| pod.restart_policy.as_deref());
        let pods = self.active.iter().filter(|_| policy == Some("OnFailure"));
        pods.flat_map(SeenPod::containers).map(|container| workload::count(container.restart_count)).sum()
    }
}

/// What the first matching rule makes of a failed pod.
pub(super) fn of_failure(spec: &JobSpec, pod: &SeenPod) -> PodOutcome {
    let mut rules = spec.pod_failure_policy.iter().flat_map(|policy| &policy.rules).enumerate();
    match rules.find_map(|(nth, rule)| Some((rule.action.as_str(), nth, matched(rule, pod)?))) {
        Some(("Ignore", ..)) => PodOutcome::Ignored,
        Some(("FailIndex", ..)) => PodOutcome::FailIndex,
        Some(("FailJob", nth, what)) => PodOutcome::FailJob(format!("{what} matching FailJob rule at index {nth}")),
        _ => PodOutcome::Failed,
    }
}

/// What of the pod matches the rule, in words.
fn matched(rule: &PodFailurePolicyRule, seen: &SeenPod) -> Option<String> {
    let pod = format!("{}/{}", seen.object.key.namespace, seen.object.key.name);
    let Some(codes) = &rule.on_exit_codes else {
        let pattern = rule.on_pod_conditions.iter().flatten().find(|pattern| {
            readiness::condition(&seen.pod, &pattern.type_)
                .is_some_and(|one| one.status == pattern.status.as_deref().unwrap_or("True"))
        })?;
        return Some(format!("Pod {pod} has condition {}", pattern.type_));
    };
    let mut named = seen.containers().filter(|one| codes.container_name.as_ref().is_none_or(|name| *name == one.name));
    named.find_map(|one| {
        let code = one.state.as_ref()?.terminated.as_ref()?.exit_code;
        let matches = code != 0 && codes.values.contains(&code) == (codes.operator == "In");
        matches.then(|| format!("Container {} for pod {pod} failed with exit code {code}", one.name))
    })
}

fn is_met(rule: &SuccessPolicyRule, completed: &IndexSet, limit: usize) -> bool {
    let wanted = rule.succeeded_count.map(workload::count);
    let Some(named) = &rule.succeeded_indexes else {
        return wanted.is_some_and(|wanted| completed.count() >= wanted.max(1));
    };
    let named = IndexSet::parse(Some(named), limit);
    let both = named.count() + completed.count() - named.union(completed).count();
    both >= wanted.unwrap_or(named.count()).max(1)
}
