//! The way down: why a pod ends, its containers one after the other, then what they stood on.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, Pod};

use super::action::{EndSignal, HookKind, PodAction, Wake};
use super::containers::{self, Role};
use super::observed::{ContainerView, Hook, Observed, Part};
use super::{status, volumes};
use shoal_model::Timestamp;

/// Least time between asking a container to end and making it, where its preStop hook used the grace up (kubelet's
/// `minimumGracePeriodInSeconds`).
const LEAST_GRACE: Duration = Duration::from_secs(2);
/// No pod gets less time to end.
const SHORTEST_GRACE: Duration = Duration::from_secs(1);
/// A container that survives SIGKILL is sent another one after this long.
const KILL_AGAIN_AFTER: Duration = Duration::from_secs(10);

/// Why a pod ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// Its deletion was asked for (or its object is gone).
    Deleted,
    /// The node has evicted it, or does not take it.
    Evicted,
    /// The machine shuts down.
    Shutdown,
    /// It ran for longer than `activeDeadlineSeconds`.
    Deadline,
    /// Its containers have ended and none runs again.
    Finished,
}

/// Whether the pod ends.
pub fn cause(pod: &Pod, observed: &Observed, now: Timestamp, wake: &mut Wake) -> Option<Cause> {
    if observed.orphaned || (pod.metadata.deletion_timestamp.is_some() && !observed.awaits_its_stage()) {
        return Some(Cause::Deleted);
    }
    if observed.evicted.is_some() || observed.refused.is_some() {
        return Some(Cause::Evicted);
    }
    if status::is_terminal(pod, observed) {
        return Some(Cause::Finished);
    }
    if observed.shutdown_by.is_some() {
        return Some(Cause::Shutdown);
    }
    if let Some(deadline) = deadline(pod, observed) {
        if deadline <= now {
            return Some(Cause::Deadline);
        }
        wake.at(deadline);
    }
    status::is_finished(pod, observed).then_some(Cause::Finished)
}

/// When the pod has run long enough.
pub fn deadline(pod: &Pod, observed: &Observed) -> Option<Timestamp> {
    let seconds = pod.spec.as_ref()?.active_deadline_seconds?;
    Some(observed.started_at? + Duration::from_secs(u64::try_from(seconds).ok()?))
}

/// What an ending pod needs next.
pub fn actions(pod: &Pod, observed: &Observed, cause: Cause, now: Timestamp, wake: &mut Wake) -> Vec<PodAction> {
    let Some(since) = observed.ending_since else { return vec![PodAction::BeginEnd] };
    if observed.any_running() {
        let own = since + pod_grace(pod, cause);
        let deadline = observed.shutdown_by.map_or(own, |latest| latest.min(own));
        // Who still has connections to it goes by whether it serves them.
        let mut out = containers::readiness(pod, observed, now, wake);
        if !observed.left_services && now < deadline && may_be_served(observed) {
            wake.at(deadline);
            out.push(PodAction::LeaveServices);
        } else {
            out.extend(stop_all(pod, observed, deadline, now, wake));
        }
        return out;
    }
    if observed.in_flight.iter().any(PodAction::builds) {
        return Vec::new();
    }
    if let Some(at) = observed.removal.wait(now) {
        wake.at(at);
        return Vec::new();
    }
    take_away(pod, observed, cause, now, wake)
}

/// Whether services may lead clients to the pod: it has said that it is ready, and still has an object that says so.
fn may_be_served(observed: &Observed) -> bool {
    let conditions = observed.reported.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    !observed.orphaned && conditions.iter().any(|one| one.type_ == "Ready" && one.status == "True")
}

/// The grace of the pod's end: that of the deletion request, else the pod's own; at least a second. Who is evicted fills the
/// disk that others need, and gets no more than that (kubelet's `immediateEvictionGracePeriodSeconds`).
fn pod_grace(pod: &Pod, cause: Cause) -> Duration {
    if cause == Cause::Evicted {
        return SHORTEST_GRACE;
    }
    let asked = pod.metadata.deletion_grace_period_seconds.and_then(|seconds| u64::try_from(seconds).ok());
    asked.map_or_else(|| containers::grace(pod), Duration::from_secs).max(SHORTEST_GRACE)
}

/// Main containers end first, then sidecars, the last one first; the deadline is for all of them together.
fn stop_all(pod: &Pod, observed: &Observed, deadline: Timestamp, now: Timestamp, wake: &mut Wake) -> Vec<PodAction> {
    let mut out = Vec::new();
    let main_running = containers::main_slots(pod).any(|slot| observed.view(slot.name()).is_running());
    let mut later_running = main_running;
    let added = super::ephemeral::containers(pod);
    let order =
        containers::ephemeral_slots(&added).chain(containers::main_slots(pod)).chain(containers::init_slots(pod).rev());
    for slot in order {
        let view = observed.view(slot.name());
        let (Some(current), true) = (&view.current, view.is_running()) else { continue };
        let waits = slot.role == Role::Sidecar && later_running && now < deadline;
        later_running |= slot.role == Role::Sidecar;
        if waits {
            wake.at(deadline);
            continue;
        }
        out.extend(stop(slot.container, view, current.attempt, Some(deadline), now, wake));
    }
    out
}

/// The next step to end one running container: preStop, its own signal, SIGKILL.
pub fn stop(
    container: &Container,
    view: &ContainerView,
    attempt: u32,
    pod_deadline: Option<Timestamp>,
    now: Timestamp,
    wake: &mut Wake,
) -> Vec<PodAction> {
    let name = container.name.clone();
    let Some(stop) = &view.stop else {
        let message = format!("Stopping container {name}");
        let grace = pod_deadline.map_or(Duration::ZERO, |deadline| deadline.since(now));
        return vec![PodAction::BeginStop { container: name, attempt, grace, message }];
    };
    let own = stop.since + stop.grace;
    let deadline = pod_deadline.map_or(own, |deadline| deadline.min(own.max(deadline)));
    let lifecycle = container.lifecycle.as_ref();
    let has_hook = lifecycle.is_some_and(|lifecycle| lifecycle.pre_stop.is_some());
    if has_hook && stop.asked_at.is_none() && matches!(stop.pre_stop, Hook::Waiting | Hook::Running) && now < deadline {
        wake.at(deadline);
        let hook = PodAction::RunHook { container: name, attempt, hook: HookKind::PreStop };
        return if stop.pre_stop == Hook::Waiting { vec![hook] } else { Vec::new() };
    }
    let Some(asked_at) = stop.asked_at else {
        return vec![PodAction::Signal { container: name, attempt, signal: EndSignal::Ask }];
    };
    let kill_at = match stop.killed_at {
        Some(killed_at) => killed_at + KILL_AGAIN_AFTER,
        None if has_hook => deadline.max(asked_at + LEAST_GRACE),
        None => deadline,
    };
    if now >= kill_at {
        return vec![PodAction::Signal { container: name, attempt, signal: EndSignal::Kill }];
    }
    wake.at(kill_at);
    if let Some(at) = stop.ask_again_at {
        if now >= at {
            return vec![PodAction::Signal { container: name, attempt, signal: EndSignal::Ask }];
        }
        wake.at(at);
    }
    Vec::new()
}

fn take_away(pod: &Pod, observed: &Observed, cause: Cause, now: Timestamp, wake: &mut Wake) -> Vec<PodAction> {
    let deleted = cause == Cause::Deleted;
    // What an evicted pod's containers have written is to go, their logs too.
    if (deleted || cause == Cause::Evicted) && observed.sandbox != Part::Gone {
        return vec![PodAction::RemoveSandbox];
    }
    let mut out = Vec::new();
    if observed.network != Part::Gone {
        out.push(PodAction::DetachNetwork);
    }
    observed.claims.unprepare(now, wake, &mut out);
    if volumes::tear_down(pod, observed, now, wake, &mut out) && observed.directory != Part::Gone {
        out.push(PodAction::RemoveDirectory);
    }
    if observed.is_taken_away() && deleted && !observed.orphaned && !observed.deleted {
        out.push(PodAction::DeletePod);
    }
    out
}
