//! Which pods a running job starts and stops, and how long it waits after failures.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use rand::Rng;
use serde_json::{Value, json};

use super::tally::{FAILURES, FINALIZER, FinishedPod, INDEX};
use super::{PodTally, Run, is_tracked, track};
use crate::workload::{self, SeenPod};
use shoal_kube::json::{list, text};
use shoal_kube::object::DecodeError;
use shoal_model::{Backoff, SharedSort as _, Timestamp};
use shoal_plan::cluster::fencing::{self, Vacancy};
use shoal_plan::{readiness, write};

const BACKOFF: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_mins(10));
/// Ended pods that are looked at for failures in a row; seven reach the maximum of [`BACKOFF`].
const RECENT_PODS: usize = 32;
const INDEX_VARIABLE: &str = "JOB_COMPLETION_INDEX";

impl Run<'_> {
    /// Brings the number of active pods to what is wanted.
    pub(super) fn manage(&mut self, tally: &PodTally, rng: &mut dyn Rng) -> Result<(), DecodeError> {
        let left = match self.spec.completions.map(workload::count) {
            _ if self.is_suspended() => 0,
            Some(all) => all.saturating_sub(tally.succeeded),
            None if tally.succeeded > 0 => self.active.len(),
            None => usize::MAX,
        };
        let wanted = left.min(self.spec.parallelism.map_or(1, workload::count));
        self.stop_surplus(wanted);
        let taken = self.taken()?;
        let missing = wanted.saturating_sub(taken.len()).min(write::BURST);
        if missing == 0 || self.spec.backoff_limit_per_index.is_none() && self.backs_off()? {
            return Ok(());
        }
        let mut body = workload::pod_body(self.job, &workload::template(self.job)?);
        let others = list(&body, "/metadata/finalizers").iter().filter(|name| *name != FINALIZER);
        let finalizers: Value = others.cloned().chain([Value::from(FINALIZER)]).collect();
        write::set_at(&mut body, &["metadata", "finalizers"], finalizers);
        let mut allowed = missing.min(workload::burst_size(&body));
        let Some(limit) = self.indexes() else {
            self.plan
                .commands
                .extend((0..allowed).flat_map(|_| workload::create_pod(self.job, body.clone(), "-", rng)));
            return Ok(());
        };
        let settled = tally.completed_indexes.union(&tally.failed_indexes).with(taken.into_iter().flatten());
        for index in settled.gaps(limit).take(missing) {
            let last = tally.retried.get(&index);
            let waits = last.is_some_and(|last| self.plan.waits(backoff(last.attempts(), &last.seen, self.now)));
            if !waits && allowed > 0 {
                allowed -= 1;
                let body = self.with_index(body.clone(), index, last);
                self.plan.commands.extend(workload::create_pod(self.job, body, &format!("-{index}-"), rng));
            }
        }
        Ok(())
    }

    /// Deletes a pod. Unless it `counts`, it loses its finalizer first and is neither a success nor a failure.
    pub(super) fn stop(&mut self, pod: &SeenPod, counts: bool) {
        if !counts && is_tracked(&pod.object) {
            self.plan.commands.push(track(&pod.object, false));
        }
        self.plan.commands.extend(workload::delete_pod(self.job, &pod.object));
    }

    /// Keeps the `wanted` pods that have come furthest, one for each index. Each of them has the finalizer, adopted ones too.
    fn stop_surplus(&mut self, wanted: usize) {
        let mut ranked: Vec<&SeenPod> = self.active.iter().collect();
        ranked.shared_sort_by_key(|SeenPod { object, pod }| {
            (
                object.pod_node().is_none(),
                readiness::phase(pod) != "Running",
                !readiness::is_ready(pod),
                workload::created(object),
            )
        });
        let (mut kept, mut indexes, mut surplus) = (0, BTreeSet::new(), Vec::new());
        for pod in ranked {
            if kept < wanted
                && (self.indexes().is_none() || self.index(&pod.object).is_some_and(|index| indexes.insert(index)))
            {
                kept += 1;
                self.plan.commands.extend((!is_tracked(&pod.object)).then(|| track(&pod.object, true)));
            } else {
                surplus.push(pod);
            }
        }
        surplus.into_iter().take(write::BURST).for_each(|pod| self.stop(pod, false));
    }

    /// The index of each pod that is not to be replaced yet.
    fn taken(&mut self) -> Result<Vec<Option<usize>>, DecodeError> {
        let mut taken = Vec::new();
        for pod in self.pods.iter().filter(|pod| !pod.is_ended_pod()) {
            let may_be_replaced = pod.is_terminating() && !self.awaits_end();
            let place =
                if may_be_replaced { fencing::place(pod, self.snapshot, self.now)? } else { Vacancy::Held(None) };
            if let Vacancy::Held(left) = place {
                self.plan.waits(left.unwrap_or_default());
                taken.push(self.index(pod));
            }
        }
        Ok(taken)
    }

    /// Whether the failures since the last success ask for a wait. They are read from the pods, so a restart forgets none.
    fn backs_off(&mut self) -> Result<bool, DecodeError> {
        let mut ended: Vec<_> = self.pods.iter().filter(|pod| pod.is_ended_pod() && !pod.is_terminating()).collect();
        ended.shared_sort_by_key(|pod| Reverse(pod.revision));
        let mut recent = ended.into_iter().take(RECENT_PODS).map(SeenPod::read).collect::<Result<Vec<_>, _>>()?;
        recent.shared_sort_by_key(|pod| Reverse(finished_at(pod)));
        let failures = recent.iter().take_while(|one| readiness::phase(&one.pod) == "Failed").count();
        Ok(recent.first().is_some_and(|last| self.plan.waits(backoff(failures, last, self.now))))
    }

    fn with_index(&self, mut body: Value, index: usize, last: Option<&FinishedPod>) -> Value {
        write::set_at(&mut body, &["metadata", "annotations", INDEX], index.to_string());
        write::set_at(&mut body, &["metadata", "labels", INDEX], index.to_string());
        write::set_at(&mut body, &["spec", "hostname"], format!("{}-{index}", self.job.key.name));
        if self.spec.backoff_limit_per_index.is_some() {
            let counts = FAILURES.into_iter().zip(last.map_or([0, 0], FinishedPod::failures)).enumerate();
            for (_, (name, count)) in counts.filter(|(nth, (_, count))| *nth == 0 || *count > 0) {
                write::set_at(&mut body, &["metadata", "annotations", name], count.to_string());
            }
        }
        let source = json!({ "fieldRef": { "fieldPath": format!("metadata.labels['{INDEX}']") } });
        for containers in ["/spec/initContainers", "/spec/containers"] {
            for container in body.pointer_mut(containers).and_then(Value::as_array_mut).into_iter().flatten() {
                let mut env = list(container, "/env").to_vec();
                if env.iter().all(|variable| text(variable, "/name") != INDEX_VARIABLE) {
                    env.push(json!({ "name": INDEX_VARIABLE, "valueFrom": source }));
                }
                write::set(container, "env", env.into());
            }
        }
        body
    }
}

/// What is left of the wait after so many failures. An end far in the future is that of another clock, and asks for none.
fn backoff(failures: usize, last: &SeenPod, now: Timestamp) -> Duration {
    let ended = finished_at(last);
    let Some(doublings) = failures.checked_sub(1).filter(|_| ended <= now + BACKOFF.max) else {
        return Duration::ZERO;
    };
    (ended + BACKOFF.delay(u32::try_from(doublings).unwrap_or(u32::MAX))).since(now)
}

fn finished_at(seen: &SeenPod) -> Timestamp {
    let ends = seen
        .containers()
        .filter_map(|one| workload::instant(one.state.as_ref()?.terminated.as_ref()?.finished_at.as_ref()));
    let unready = || workload::instant(readiness::condition(&seen.pod, "Ready")?.last_transition_time.as_ref());
    ends.max().or_else(unready).unwrap_or_default().max(workload::created(&seen.object))
}
