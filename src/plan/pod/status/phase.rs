//! What the containers of a pod add up to.

use k8s_openapi::api::core::v1::Pod;

use super::super::containers::{self, ContainerSlot, Role, StartDecision};
use super::super::observed::{ContainerView, IncarnationPhase, Observed};

/// The phase, from the containers alone.
pub fn compute(pod: &Pod, observed: &Observed) -> &'static str {
    let initialized = containers::initialized(pod, observed);
    if !initialized {
        let failed = containers::init_slots(pod).any(|slot| init_failed(pod, &slot, observed.view(slot.name())));
        return if failed { "Failed" } else { "Pending" };
    }
    let mut counts = Counts::default();
    for slot in containers::main_slots(pod) {
        counts.add(pod, &slot, observed.view(slot.name()));
    }
    counts.phase()
}

/// The phase of a pod whose containers have ended because the pod was deleted: none of them runs again.
pub fn of_ended(pod: &Pod, observed: &Observed) -> &'static str {
    let ends: Vec<i32> = containers::main_slots(pod)
        .filter_map(|slot| observed.view(slot.name()).exited())
        .map(|end| end.code)
        .collect();
    let all = containers::main_slots(pod).count();
    match (ends.len() == all, ends.iter().all(|code| *code == 0)) {
        (true, true) if all > 0 => "Succeeded",
        (true, false) => "Failed",
        _ if ends.is_empty() => "Pending",
        _ => "Failed",
    }
}

fn init_failed(pod: &Pod, slot: &ContainerSlot<'_>, view: &ContainerView) -> bool {
    slot.role == Role::Init
        && view.exited().is_some_and(|end| end.code != 0)
        && containers::wanted(pod, slot, view) == StartDecision::No
}

#[derive(Default)]
struct Counts {
    waiting: usize,
    running: usize,
    succeeded: usize,
    failed: usize,
    again: usize,
}

impl Counts {
    fn add(&mut self, pod: &Pod, slot: &ContainerSlot<'_>, view: &ContainerView) {
        let place = match view.current.as_ref().map(|current| &current.phase) {
            Some(IncarnationPhase::Running { .. }) if view.last.is_none() && containers::holds_others(slot, view) => {
                &mut self.waiting
            }
            Some(IncarnationPhase::Running { .. }) => &mut self.running,
            Some(IncarnationPhase::Exited(_)) if view.is_replaced() || view.restarts_with_pod => &mut self.again,
            Some(IncarnationPhase::Exited(end)) if containers::runs_again(pod, slot, end.code) => &mut self.again,
            Some(IncarnationPhase::Exited(end)) if end.code == 0 => &mut self.succeeded,
            Some(IncarnationPhase::Exited(_)) => &mut self.failed,
            Some(IncarnationPhase::Created) if view.last.is_some() => &mut self.again,
            Some(IncarnationPhase::Created) | None => &mut self.waiting,
        };
        *place += 1;
    }

    fn phase(&self) -> &'static str {
        match self {
            Self { waiting: 1.., .. } => "Pending",
            Self { running: 1.., .. } | Self { again: 1.., .. } => "Running",
            Self { failed: 1.., .. } => "Failed",
            Self { succeeded: 1.., .. } => "Succeeded",
            _ => "Pending",
        }
    }
}
