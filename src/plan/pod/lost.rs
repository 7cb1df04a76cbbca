//! A pod whose sandbox is gone: killed, or left behind by a restart of the machine. It is made again, with new
//! incarnations of all containers that run again at all, init containers first.

use k8s_openapi::api::core::v1::Pod;

use super::action::PodEvent;
use super::containers::{self, RestartPolicy, Role, StartDecision};
use super::observed::{ContainerView, IncarnationPhase, Observed, Part, Terminated};
use shoal_model::Timestamp;

/// Exit code of a container that was lost (kubelet reports the same).
pub const LOST: i32 = 137;

impl Observed {
    /// The sandbox is gone, and with it every process of the pod. Answers what to tell.
    pub fn sandbox_gone(&mut self, pod: &Pod, now: Timestamp) -> Vec<PodEvent> {
        self.sandbox = Part::Absent;
        for view in self.containers.values_mut() {
            view.end_with_sandbox(now);
        }
        let runs_again = |slot: containers::ContainerSlot<'_>| {
            containers::wanted(pod, &slot, self.view(slot.name())) != StartDecision::No
        };
        // The node itself stops the sandbox of a pod that has a final phase.
        let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
        let is_final = matches!(phase, Some("Succeeded" | "Failed"));
        if is_final
            || RestartPolicy::of_pod(pod) == RestartPolicy::Never
            || !containers::main_slots(pod).any(runs_again)
        {
            return Vec::new();
        }
        self.begins_anew = true;
        for slot in containers::init_slots(pod).filter(|slot| slot.role == Role::Init) {
            self.view_mut(slot.name()).forget();
        }
        let message = "Pod sandbox changed, it will be killed and re-created.";
        vec![PodEvent::about("", false, "SandboxChanged", message.to_owned())]
    }
}

impl ContainerView {
    fn end_with_sandbox(&mut self, now: Timestamp) {
        let Some(current) = &mut self.current else { return };
        match current.phase {
            // Its mounts may be gone, too.
            IncarnationPhase::Created => self.forget(),
            IncarnationPhase::Running { since } => {
                current.phase = IncarnationPhase::Exited(Terminated {
                    printed_id: current.printed_id.clone(),
                    started_at: Some(since),
                    finished_at: now,
                    code: LOST,
                    reason: "Error".to_owned(),
                    ..Terminated::default()
                });
            }
            IncarnationPhase::Exited(_) => {}
        }
    }

    /// The next incarnation is as the first one of a pod, but for its number.
    fn forget(&mut self) {
        let next = self.next_attempt();
        if let Some(current) = self.current.take()
            && let IncarnationPhase::Exited(end) = current.phase
        {
            self.last = Some(end);
        }
        self.first_attempt = next;
    }
}
