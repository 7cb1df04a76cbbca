//! Extra pods that replace pods before their eviction; `shoal_plan::replacement` describes the protocol.
//!
//! A pod and its replacement share one of the set's replicas. Scaling and the status count them as one pod, so the
//! Deployment controller and autoscalers see no surplus. A replacement gets no replacement of its own until the pod
//! before it is gone, which limits a set to twice its replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::Rng;
use serde_json::json;

use super::replica::SetPod;
use super::set::Set;
use crate::workload;
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, SharedSort as _, Timestamp};
use shoal_plan::cluster::fencing;
use shoal_plan::replacement::{self, READY, REPLACES, REQUESTED};
use shoal_plan::{Command, Plan, Snapshot, owner, readiness, select, write};

/// The active pods of a set, by the replica that they fill.
pub(super) struct Surge<'a> {
    pods: &'a [SetPod],
    /// The pods that wait for their eviction, each with its replacement if that exists.
    pairs: Vec<(&'a SetPod, Option<&'a SetPod>)>,
}

/// The status, reason and message of the condition [`READY`].
struct Verdict {
    is_ready: bool,
    reason: &'static str,
    message: String,
}

/// The sets that must react if `node` was uncordoned.
pub(super) fn marks_of_node(node: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
    let waiting = snapshot.pods_on(&node.key.name).filter(|pod| pod.mentions(REQUESTED));
    waiting.filter_map(|pod| owner::controller_key(pod, id::REPLICA_SETS)).collect()
}

/// Adds to `plan` the removal of abandoned requests, and a timer for the expiry of the others.
pub(super) fn withdraw_requests(pods: &[SetPod], snapshot: &Snapshot, now: Timestamp, plan: &mut Plan) {
    let lookup = |key: &ObjectKey| snapshot.get(key).cloned();
    for seen in pods {
        let Some(request) = seen.status.request else { continue };
        let cause = if request.is_for_drain && !replacement::is_on_cordoned_node(&seen.object, &lookup) {
            "the node was uncordoned"
        } else if fencing::is_at_most_one(&seen.object) {
            "it is an at-most-one pod"
        } else if plan.waits(request.time_left(now)) {
            continue;
        } else {
            "the eviction was not retried"
        };
        let conditions = [REQUESTED, READY].map(write::no_condition);
        plan.commands.push(write::status_fields(&seen.object, json!({ "conditions": conditions })));
        let message = format!("The pod stays and needs no replacement: {cause}");
        plan.commands.push(write::event(&seen.object, false, "ReplacementCanceled", message));
    }
}

/// Whether `command` creates a replacement.
pub(super) fn is_creation(command: &Command) -> bool {
    let Command::Create { body, .. } = command else { return false };
    shoal_kube::json::at(body, "/metadata/annotations").get(REPLACES).is_some()
}

impl<'a> Surge<'a> {
    /// Pairs the pods that have a request with their replacements.
    pub(super) fn of(pods: &'a [SetPod]) -> Self {
        let mut waiting: Vec<_> = pods.iter().filter(|seen| seen.status.request.is_some()).collect();
        if waiting.is_empty() {
            return Self { pods, pairs: Vec::new() };
        }
        let by_original: BTreeMap<_, _> =
            pods.iter().filter_map(|seen| Some((original_of(seen)?, seen))).collect_tree();
        // In a chain of replacements, the first pod must be paired first.
        let names: BTreeSet<_> = waiting.iter().map(|seen| name(seen)).collect_tree();
        waiting.shared_sort_by_key(|seen| original_of(seen).is_some_and(|original| names.contains(original)));
        let mut paired = BTreeSet::new();
        let mut pairs = Vec::new();
        for old in waiting {
            if paired.insert(name(old)) {
                pairs.push((old, by_original.get(name(old)).copied().filter(|new| paired.insert(name(new)))));
            }
        }
        Self { pods, pairs }
    }

    /// The pods without the replacements. Their number is compared with `spec.replicas`.
    pub(super) fn originals(&self) -> Vec<SetPod> {
        self.without(self.pairs.iter().filter_map(|(_, new)| *new))
    }

    /// The pods that the status counts: of each pair, the replacement once it is available.
    pub(super) fn counted(&self, set: &Set, now: Timestamp) -> Vec<SetPod> {
        let is_available = |new: &SetPod| new.until_available(set.min_ready, now) == Some(Duration::ZERO);
        self.without(
            self.pairs.iter().filter_map(|(old, new)| new.map(|new| if is_available(new) { *old } else { new })),
        )
    }

    /// Adds to `plan` the conditions that have changed.
    pub(super) fn report(&self, set: &Set, now: Timestamp, plan: &mut Plan) {
        for (old, new) in &self.pairs {
            let verdict = match new {
                Some(new) => judge(new, set.min_ready, now, plan),
                // Keep the message of a refused creation, which is retried.
                None if old.condition(READY).is_none_or(|known| known.status != "True") => continue,
                None => Verdict::waiting("Creating", "its replacement has ended and is created again".into()),
            };
            plan.commands.extend(verdict.write(old, now));
        }
    }

    /// Creates the replacements that are missing, at most `limit`.
    pub(super) fn create(&self, set: &Set, limit: usize, rng: &mut dyn Rng) -> Result<Vec<Command>, DecodeError> {
        let mut commands = Vec::new();
        if self.unreplaced().next().is_none() {
            return Ok(commands);
        }
        let body = workload::pod_body(&set.object, &workload::template(&set.object)?);
        for old in self.unreplaced().take(limit.min(workload::burst_size(&body))) {
            let mut body = body.clone();
            write::set_at(&mut body, &["metadata", "annotations", REPLACES], name(old));
            commands.extend(workload::create_pod(&set.object, body, "-", rng));
        }
        Ok(commands)
    }

    /// Reports that the API refused to create a replacement, for example because of a ResourceQuota.
    pub(super) fn report_refusal(&self, message: &str, now: Timestamp) -> Vec<Command> {
        let verdict =
            Verdict::waiting(replacement::FAILED_CREATE, format!("failed to create its replacement: {message}"));
        // Each attempt has another pod name in its message, and a write would trigger the next attempt at once.
        let is_reported =
            |old: &SetPod| old.condition(READY).is_some_and(|known| known.reason.as_deref() == Some(verdict.reason));
        self.unreplaced().filter(|old| !is_reported(old)).filter_map(|old| verdict.write(old, now)).collect()
    }

    fn unreplaced(&self) -> impl Iterator<Item = &'a SetPod> {
        self.pairs.iter().filter(|(_, new)| new.is_none()).map(|(old, _)| *old)
    }

    fn without(&self, excluded: impl Iterator<Item = &'a SetPod>) -> Vec<SetPod> {
        let excluded: BTreeSet<_> = excluded.map(name).collect_tree();
        self.pods.iter().filter(|seen| !excluded.contains(name(seen))).cloned().collect()
    }
}

impl Verdict {
    fn waiting(reason: &'static str, message: String) -> Self {
        Self { is_ready: false, reason, message }
    }

    /// The write of the condition to `old`, unless it is up to date.
    fn write(&self, old: &SetPod, now: Timestamp) -> Option<Command> {
        let status = if self.is_ready { "True" } else { "False" };
        let known = old.condition(READY).filter(|known| known.status == status);
        if known.as_ref().is_some_and(|known| known.message.as_ref() == Some(&self.message)) {
            return None;
        }
        let since =
            workload::instant(known.as_ref().and_then(|known| known.last_transition_time.as_ref())).unwrap_or(now);
        let condition = json!({
            "type": READY,
            "status": status,
            "reason": self.reason,
            "message": self.message,
            "lastProbeTime": null,
            "lastTransitionTime": since.rfc3339(),
        });
        Some(write::status_fields(&old.object, json!({ "conditions": [condition] })))
    }
}

fn judge(new: &SetPod, min_ready: Duration, now: Timestamp, plan: &mut Plan) -> Verdict {
    let subject = format!("its replacement {}", name(new));
    let new = new.decoded();
    if new.is_available(min_ready, now, plan) {
        return Verdict { is_ready: true, reason: "Available", message: format!("{subject} is available") };
    }
    if readiness::is_ready(&new.pod) {
        return Verdict::waiting("MinReadySeconds", format!("{subject} has not been Ready for minReadySeconds yet"));
    }
    if let Some(scheduled) = readiness::condition(&new.pod, "PodScheduled").filter(|one| one.status == "False") {
        let cause = scheduled.message.as_deref().unwrap_or_default();
        return Verdict::waiting(replacement::UNSCHEDULABLE, format!("{subject} cannot be scheduled: {cause}"));
    }
    let mut reasons =
        new.containers().filter_map(|container| container.state.as_ref()?.waiting.as_ref()?.reason.as_deref());
    let failure = reasons.find(|reason| !matches!(*reason, "ContainerCreating" | "PodInitializing"));
    let detail = failure.map_or_default(|reason| format!(" ({reason})"));
    Verdict::waiting("NotReady", format!("{subject} is not Ready{detail}"))
}

/// The name of the pod that `seen` was created for.
fn original_of(seen: &SetPod) -> Option<&str> {
    select::annotation(&seen.object, REPLACES)
}

fn name(seen: &SetPod) -> &str {
    &seen.object.key.name
}
