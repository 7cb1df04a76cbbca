//! A pod that must not run twice, on a node that has lost the quorum: what runs is stopped within a grace that counts
//! for all of it together, without hooks, and nothing is started.

use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;

use super::action::{EndSignal, PodAction, PodEvent, Wake};
use super::backoff::Backoff;
use super::containers;
use super::observed::{IncarnationPhase, Observed, Terminated};
use crate::cluster::fencing;
use shoal_model::Timestamp;

/// The reason of a container that fencing has stopped, and of the event about it.
pub const FENCED_REASON: &str = "Fenced";
/// The exit code of a container that was killed by SIGKILL.
const KILLED: i32 = 137;
/// A container that survives SIGKILL is sent another one after this long.
const KILL_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// What may be done with the pod's containers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ContainerFence {
    /// Anything.
    #[default]
    Open,
    /// None is started; those that run go on.
    Hold,
    /// None is started, and those that run are stopped.
    Stop {
        /// Since when.
        since: Timestamp,
    },
}

impl Observed {
    /// The fence is moved. Containers that it had stopped start again at once: they have not failed.
    pub fn fence(&mut self, verdict: fencing::PodPermission, now: Timestamp) {
        let next = match (self.fence, verdict) {
            (stopped @ ContainerFence::Stop { .. }, fencing::PodPermission::Stop) => stopped,
            (_, fencing::PodPermission::Stop) => ContainerFence::Stop { since: now },
            // A node that was heard again and lost at once has nothing to hold that was stopped.
            (_, fencing::PodPermission::Hold) => ContainerFence::Hold,
            (_, fencing::PodPermission::Run) => ContainerFence::Open,
        };
        if matches!(self.fence, ContainerFence::Stop { .. }) && next == ContainerFence::Open {
            self.containers.values_mut().for_each(|view| view.backoff = Backoff::NEW);
        }
        if matches!(next, ContainerFence::Stop { .. }) {
            let running = self.containers.iter().filter(|(_, view)| view.is_running());
            self.fence_stops.extend(running.map(|(name, _)| name.clone()));
        } else {
            self.fence_stops.retain(|name| self.containers.get(name).is_some_and(|view| view.stop.is_some()));
        }
        self.fence = next;
    }

    /// Sets the reason `Fenced` if the fence or an expired runtime deadline has stopped the container.
    pub fn explain_exit(&mut self, container: &str, end: &mut Terminated, is_deadline_expired: bool) {
        if self.fence_stops.remove(container) || (is_deadline_expired && is_killed(end)) {
            FENCED_REASON.clone_into(&mut end.reason);
            self.fence_events.insert(container.to_owned());
        }
    }

    /// Sets the reason `Fenced` on the containers of a fenced pod that were killed while no node process was running.
    pub fn explain_adopted_exits(&mut self, pod: &Pod) {
        let lists = pod.status.iter().flat_map(|status| [&status.container_statuses, &status.init_container_statuses]);
        let was_running =
            lists.flatten().flatten().filter(|one| one.state.as_ref().is_some_and(|it| it.running.is_some()));
        for status in was_running {
            let phase = self.view_mut(&status.name).current.as_mut().map(|current| &mut current.phase);
            if let Some(IncarnationPhase::Exited(end)) = phase
                && is_killed(end)
            {
                FENCED_REASON.clone_into(&mut end.reason);
                self.fence_events.insert(status.name.clone());
            }
        }
    }

    /// The events about fenced containers. They are returned again until the fence opens, because an event that is
    /// sent without contact with the leader is lost.
    pub fn take_fence_events(&mut self) -> Vec<PodEvent> {
        let event = |container: &String| {
            let message = format!("Container {container} was stopped because its node lost contact with the leader");
            PodEvent::about(container, true, FENCED_REASON, message)
        };
        let events = self.fence_events.iter().map(event).collect();
        if self.fence == ContainerFence::Open {
            self.fence_events.clear();
        }
        events
    }
}

fn is_killed(end: &Terminated) -> bool {
    end.code == KILLED && end.reason == "Error"
}

/// Stops whatever runs: asked at once, killed at the end of [`fencing::GRACE`], whatever else it was being stopped for.
pub fn stop(pod: &Pod, observed: &Observed, since: Timestamp, now: Timestamp, wake: &mut Wake) -> Vec<PodAction> {
    let deadline = since + fencing::GRACE;
    let mut out = Vec::new();
    let added = super::ephemeral::containers(pod);
    for slot in containers::all_slots(pod, &added) {
        let view = observed.view(slot.name());
        let (Some(current), true) = (&view.current, view.is_running()) else { continue };
        let (container, attempt) = (slot.name().to_owned(), current.attempt);
        let Some(stop) = &view.stop else {
            let message = format!("Stopping container {container}: the node has lost the quorum");
            out.push(PodAction::BeginStop { container, attempt, grace: fencing::GRACE, message });
            continue;
        };
        let again = stop.killed_at.map(|at| at + KILL_AGAIN_AFTER);
        let kill_at = again.unwrap_or(deadline);
        if now >= kill_at {
            out.push(PodAction::Signal { container, attempt, signal: EndSignal::Kill });
            continue;
        }
        wake.at(kill_at);
        if stop.asked_at.is_none() {
            out.push(PodAction::Signal { container, attempt, signal: EndSignal::Ask });
        }
    }
    out
}
