//! Exact counts of a job's pods, in three writes of which each can be repeated: a finished pod's uid goes into
//! `uncountedTerminatedPods`; the pod loses its finalizer; the uid leaves the list as the counter goes up.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use super::Run;
use super::indexes::IndexSet;
use super::policy::{self, PodOutcome};
use crate::workload::{self, SeenPod};
use shoal_kube::object::{DecodeError, Object};
use shoal_model::{CollectTree as _, SharedSort as _};
use shoal_plan::select;
use shoal_plan::{Command, readiness, write};

pub(super) const FINALIZER: &str = "batch.kubernetes.io/job-tracking";
pub(super) const INDEX: &str = "batch.kubernetes.io/job-completion-index";
/// Annotations of a pod: how often its index failed before it, counted and ignored.
pub(super) const FAILURES: [&str; 2] =
    ["batch.kubernetes.io/job-index-failure-count", "batch.kubernetes.io/job-index-ignored-failure-count"];
/// Most uids in a status.
const MAX_UNCOUNTED: usize = 500;

/// A pod that has finished and still has its finalizer.
#[derive(Clone)]
pub(super) struct FinishedPod {
    pub seen: SeenPod,
    pub index: Option<usize>,
    pub outcome: PodOutcome,
}

/// What a job's pods have come to, recorded or not.
#[derive(Default)]
pub(super) struct PodTally {
    /// Those that the status does not list yet.
    pub finished: Vec<FinishedPod>,
    pub succeeded: usize,
    pub failed: usize,
    pub completed_indexes: IndexSet,
    pub failed_indexes: IndexSet,
    /// With a limit per index: the last failure of each index that waits for its next pod. It keeps its finalizer until then,
    /// since it holds the index's count.
    pub retried: BTreeMap<usize, FinishedPod>,
}

impl FinishedPod {
    /// Failures of its index, itself included: see [`FAILURES`].
    pub(super) fn failures(&self) -> [usize; 2] {
        let read = |name| {
            select::annotation(&self.seen.object, name).and_then(|text| text.parse().ok()).map_or(0, workload::count)
        };
        let ([counted, ignored], counts) = (FAILURES.map(read), self.outcome.is_failure());
        [counted + usize::from(counts), ignored + usize::from(!counts)]
    }

    pub(super) fn attempts(&self) -> usize {
        self.failures().iter().sum()
    }
}

impl Run<'_> {
    /// How many indexes there are, where the job has any.
    pub(super) fn indexes(&self) -> Option<usize> {
        self.spec.completions.filter(|_| self.spec.completion_mode.as_deref() == Some("Indexed")).map(workload::count)
    }

    pub(super) fn index(&self, pod: &Object) -> Option<usize> {
        let limit = self.indexes()?;
        select::annotation(pod, INDEX)?.parse().ok().filter(|index| *index < limit)
    }

    /// Whether a pod that is being deleted is counted and replaced only when it has ended.
    pub(super) fn awaits_end(&self) -> bool {
        self.spec.pod_failure_policy.is_some() || self.spec.pod_replacement_policy.as_deref() == Some("Failed")
    }

    /// Counts the listed pods that have lost their finalizers, and reads those that have finished since.
    pub(super) fn tally(&mut self) -> Result<PodTally, DecodeError> {
        let tracked: BTreeMap<&str, _> =
            self.pods.iter().filter(|pod| is_tracked(pod)).map(|pod| (pod.uid(), pod)).collect_tree();
        let mut listed = BTreeSet::new();
        let mut settle = |list: &mut Option<Vec<String>>, counter: &mut Option<i32>| {
            let mut uids = list.take().unwrap_or_default();
            let total = workload::count(counter.unwrap_or(0)) + uids.len();
            uids.retain(|uid| tracked.contains_key(uid.as_str()));
            listed.extend(uids.iter().cloned());
            (*counter, *list) = (write::nonzero(total - uids.len()), Some(uids).filter(|uids| !uids.is_empty()));
            total
        };
        let uncounted = self.status.uncounted_terminated_pods.get_or_insert_default();
        let succeeded = settle(&mut uncounted.succeeded, &mut self.status.succeeded);
        let mut tally = PodTally {
            succeeded,
            failed: settle(&mut uncounted.failed, &mut self.status.failed),
            ..PodTally::default()
        };
        for (uid, pod) in tracked.into_iter().filter(|(_, pod)| pod.is_readable()) {
            if listed.contains(uid) {
                self.plan.commands.push(track(pod, false));
            } else if pod.is_ended_pod() || pod.is_terminating() && !self.awaits_end() {
                let finished = self.judge(SeenPod::read(pod)?);
                tally.succeeded += usize::from(finished.outcome == PodOutcome::Succeeded);
                tally.failed += usize::from(finished.outcome.is_failure());
                tally.finished.push(finished);
            }
        }
        if let Some(limit) = self.indexes() {
            self.tally_indexes(&mut tally, limit);
        }
        Ok(tally)
    }

    fn judge(&self, seen: SeenPod) -> FinishedPod {
        let index = self.index(&seen.object);
        let outcome = match readiness::phase(&seen.pod) {
            _ if self.indexes().is_some() && index.is_none() => PodOutcome::Ignored,
            "Succeeded" => PodOutcome::Succeeded,
            _ => policy::of_failure(self.spec, &seen),
        };
        FinishedPod { seen, index, outcome }
    }

    fn tally_indexes(&self, tally: &mut PodTally, limit: usize) {
        let indexed = || tally.finished.iter().filter_map(|pod| Some((pod.index?, pod)));
        let failed = IndexSet::parse(self.status.failed_indexes.as_deref(), limit);
        let succeeded =
            indexed().filter(|(index, pod)| pod.outcome == PodOutcome::Succeeded && !failed.contains(*index));
        let completed =
            IndexSet::parse(self.status.completed_indexes.as_deref(), limit).with(succeeded.map(|(index, _)| index));
        if let Some(allowed) = self.spec.backoff_limit_per_index.map(workload::count) {
            let is_last = |pod: &FinishedPod| {
                let [counted, _] = pod.failures();
                pod.outcome == PodOutcome::FailIndex || pod.outcome.is_failure() && counted > allowed
            };
            let spent = indexed().filter(|(index, pod)| is_last(pod) && !completed.contains(*index));
            tally.failed_indexes = failed.with(spent.map(|(index, _)| index));
            let running = self.active.iter().filter_map(|pod| self.index(&pod.object));
            let settled = completed.union(&tally.failed_indexes).with(running);
            let mut open: Vec<_> = indexed().filter(|(index, _)| !settled.contains(*index)).collect();
            open.shared_sort_by_key(|(_, pod)| pod.attempts());
            tally.retried.extend(open.into_iter().map(|(index, pod)| (index, pod.clone())));
        }
        (tally.succeeded, tally.completed_indexes) = (completed.count(), completed);
    }

    /// Puts finished pods into the status, and takes their finalizers.
    pub(super) fn record(&mut self, tally: &PodTally) {
        let (indexed, goes_on) = (self.indexes().is_some(), self.target().is_none());
        if indexed {
            self.status.succeeded = write::nonzero(tally.succeeded);
            self.status.completed_indexes = Some(tally.completed_indexes.to_string()).filter(|text| !text.is_empty());
            self.status.failed_indexes = self.spec.backoff_limit_per_index.map(|_| tally.failed_indexes.to_string());
        }
        let kept: BTreeSet<&str> =
            tally.retried.values().filter(|_| goes_on).map(|pod| pod.seen.object.uid()).collect_tree();
        let uncounted = self.status.uncounted_terminated_pods.get_or_insert_default();
        let room =
            MAX_UNCOUNTED.saturating_sub(uncounted.succeeded.iter().chain(&uncounted.failed).map(Vec::len).sum());
        for pod in tally.finished.iter().filter(|pod| !kept.contains(pod.seen.object.uid())).take(room) {
            let uid = pod.seen.object.uid().to_owned();
            if pod.outcome.is_failure() {
                uncounted.failed.get_or_insert_default().push(uid);
            } else if pod.outcome == PodOutcome::Succeeded && !indexed {
                uncounted.succeeded.get_or_insert_default().push(uid);
            }
            self.plan.commands.push(track(&pod.seen.object, false));
        }
    }
}

pub(super) fn is_tracked(pod: &Object) -> bool {
    pod.meta.finalizers.iter().flatten().any(|name| name == FINALIZER)
}

/// Gives or takes the finalizer, only from the version that was read.
pub(super) fn track(pod: &Object, tracked: bool) -> Command {
    let others = pod.meta.finalizers.iter().flatten().map(String::as_str).filter(|name| *name != FINALIZER);
    let finalizers = Some(others.chain(tracked.then_some(FINALIZER)).collect::<Vec<_>>()).filter(|all| !all.is_empty());
    let body = json!({ "metadata": { "resourceVersion": pod.revision.to_string(), "finalizers": finalizers } });
    Command::Patch { key: pod.key.clone(), subresource: None, body }
}
