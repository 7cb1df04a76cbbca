//! The action `RestartAllContainers` of a container's `restartPolicyRules`.
//!
//! A matching exit marks every container that has run. The running ones are killed without a grace period or `preStop`
//! hook, as under a kubelet. The pod then starts again from its first init container, with its sandbox and volumes.

use std::collections::BTreeSet;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;

use super::action::{EndSignal, PodAction, Wake};
use super::containers::{self, ContainerSlot, Role};
use super::observed::{ContainerView, Observed, Terminated};
use super::restart_rules;
use shoal_model::Timestamp;

/// A container that survives SIGKILL is sent another one after this long.
const KILL_AGAIN_AFTER: Duration = Duration::from_secs(10);

impl Observed {
    /// Marks the containers that have run.
    pub(super) fn begin_restart_of_all(&mut self, pod: &Pod) {
        self.begins_anew = true;
        for slot in containers::slots(pod) {
            let view = self.view_mut(slot.name());
            view.restarts_with_pod = start_time(view).is_some();
        }
    }

    /// Continues a restart in which the previous node process had already replaced the container that caused it.
    ///
    /// The marks follow from the runtime's times, because a node without a quorum cannot store a status. A running
    /// container is never marked here. `with_new_image` names the containers whose last two instances differ in image.
    pub(super) fn resume_restart_of_all(&mut self, pod: &Pod, with_new_image: &BTreeSet<String>) {
        // A stop for an image change or a resize can end with a matching exit code too, but it restarts no other container.
        let was_not_restarting = is_reported_as_not_restarting(pod);
        let cause = |slot: ContainerSlot<'_>| {
            let view = self.view(slot.name());
            let is_settled = was_not_restarting && (with_new_image.contains(slot.name()) || is_reported(pod, view));
            view.last.as_ref().filter(|end| !is_settled && is_cause(&slot, end))
        };
        let Some(since) = containers::slots(pod).filter_map(cause).map(|end| end.finished_at).max() else { return };
        let (old, new): (Vec<_>, Vec<_>) = containers::slots(pod)
            .filter_map(|slot| Some((slot, start_time(self.view(slot.name()))?)))
            .partition(|(_, started_at)| *started_at < since);
        if old.iter().any(|(slot, _)| self.view(slot.name()).is_running()) {
            return;
        }
        self.begins_anew = new.iter().all(|(slot, _)| slot.role != Role::Main);
        for (slot, _) in old {
            self.view_mut(slot.name()).restarts_with_pod = self.begins_anew || slot.role == Role::Main;
        }
    }
}

/// Begins a restart and kills its containers. Returns `true` while no container may start.
pub(super) fn stop(pod: &Pod, observed: &Observed, now: Timestamp, wake: &mut Wake, out: &mut Vec<PodAction>) -> bool {
    let is_due = containers::slots(pod).any(|slot| {
        let view = observed.view(slot.name());
        !view.restarts_with_pod && !view.is_replaced() && view.exited().is_some_and(|end| is_cause(&slot, end))
    });
    if is_due {
        // A container that is starting now would miss the mark.
        if !observed.in_flight.iter().any(|action| matches!(action, PodAction::StartContainer { .. })) {
            out.push(PodAction::BeginRestartOfAll);
        }
        return true;
    }
    let mut is_stopping = false;
    for (name, view) in observed.containers.iter().filter(|(_, view)| view.restarts_with_pod && view.is_running()) {
        is_stopping = true;
        out.extend(kill(name.clone(), view, now, wake));
    }
    is_stopping
}

fn kill(container: String, view: &ContainerView, now: Timestamp, wake: &mut Wake) -> Option<PodAction> {
    let attempt = view.current.as_ref()?.attempt;
    let Some(stop) = &view.stop else {
        let message = format!("Stopping container {container} to restart all containers");
        return Some(PodAction::BeginStop { container, attempt, grace: Duration::ZERO, message });
    };
    if let Some(at) = stop.killed_at.map(|at| at + KILL_AGAIN_AFTER).filter(|at| *at > now) {
        wake.at(at);
        return None;
    }
    Some(PodAction::Signal { container, attempt, signal: EndSignal::Kill })
}

fn is_cause(slot: &ContainerSlot<'_>, end: &Terminated) -> bool {
    restart_rules::action(slot.container, end.code) == Some(restart_rules::RESTART_ALL)
}

/// Whether the stored status says that no restart was in progress when it was written.
fn is_reported_as_not_restarting(pod: &Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == restart_rules::RESTARTING && condition.status == "False")
}

/// Whether the stored status was written after the container's newest instance was created.
fn is_reported(pod: &Pod, view: &ContainerView) -> bool {
    let (Some(status), Some(current)) = (&pod.status, &view.current) else { return false };
    let mut statuses = [&status.init_container_statuses, &status.container_statuses].into_iter().flatten().flatten();
    statuses.any(|reported| reported.container_id.as_ref() == Some(&current.printed_id))
}

fn start_time(view: &ContainerView) -> Option<Timestamp> {
    view.running_since().or_else(|| view.exited().map(|end| end.started_at.unwrap_or(end.finished_at)))
}
