//! The way up: volumes and network, sandbox, init containers in order, then the pod's containers.

use k8s_openapi::api::core::v1::Pod;

use super::action::{PodAction, Wake};
use super::containers::{self, ContainerSlot, Role};
use super::observed::{ContainerView, IncarnationPhase, Observed, Part};
use super::{disk, restart_all, volumes};
use shoal_model::Timestamp;

/// What a living pod needs next.
pub fn actions(pod: &Pod, observed: &Observed, now: Timestamp, wake: &mut Wake) -> Vec<PodAction> {
    let mut out = Vec::new();
    let ready = foundation(pod, observed, now, wake, &mut out);
    disk::measure(pod, observed, now, wake, &mut out);
    let is_stopping = restart_all::stop(pod, observed, now, wake, &mut out);
    let active = if is_stopping { Vec::new() } else { active_slots(pod, observed) };
    for slot in &active {
        containers::image(pod, slot, observed.view(slot.name()), now, wake, &mut out);
    }
    for slot in &active {
        let view = observed.view(slot.name());
        // What runs is tended, whatever could not be made again for what does not.
        if ready || view.is_running() {
            containers::advance(pod, slot, view, now, wake, &mut out);
        }
        if containers::holds_others(slot, view) {
            break;
        }
    }
    ephemeral(pod, observed, ready, now, wake, &mut out);
    super::image_change::postpone_pulls(observed, &mut out);
    super::image_volumes::actions(pod, observed, now, wake, &mut out);
    super::resize::actuation::actions(pod, observed, now, wake, &mut out);
    for (name, view) in &observed.containers {
        remove_old(name, view, now, wake, &mut out);
    }
    out
}

/// Ephemeral containers wait for no other container, so that they can debug an init container.
fn ephemeral(pod: &Pod, observed: &Observed, ready: bool, now: Timestamp, wake: &mut Wake, out: &mut Vec<PodAction>) {
    let added = super::ephemeral::containers(pod);
    for (slot, spec) in containers::ephemeral_slots(&added).zip(super::ephemeral::all(pod)) {
        let view = observed.view(slot.name());
        containers::image(pod, &slot, view, now, wake, out);
        let has_volumes = super::ephemeral::volume_names(spec).all(|name| observed.volume(name).mounted().is_some());
        if (ready && has_volumes) || view.is_running() {
            containers::advance(pod, &slot, view, now, wake, out);
        }
    }
}

/// Removes the remains of earlier incarnations, except the one whose log is `logs --previous`. It waits until the next
/// one has started.
fn remove_old(name: &str, view: &ContainerView, now: Timestamp, wake: &mut Wake, out: &mut Vec<PodAction>) {
    let starts = view.current.as_ref().is_some_and(|current| current.phase == IncarnationPhase::Created);
    if view.removable.is_empty() || starts {
        return;
    }
    match view.removal.wait(now) {
        Some(at) => wake.at(at),
        None => out.extend(
            view.removable
                .iter()
                .map(|attempt| PodAction::RemoveContainer { container: name.to_owned(), attempt: *attempt }),
        ),
    }
}

fn foundation(pod: &Pod, observed: &Observed, now: Timestamp, wake: &mut Wake, out: &mut Vec<PodAction>) -> bool {
    let volumes = volumes::set_up(pod, observed, now, wake, out);
    let network = part(&observed.network, PodAction::AttachNetwork, now, wake, out);
    let claims = observed.claims.prepare(pod, now, wake, out);
    volumes && network && claims && part(&observed.sandbox, PodAction::CreateSandbox, now, wake, out)
}

fn part(part: &Part, make: PodAction, now: Timestamp, wake: &mut Wake, out: &mut Vec<PodAction>) -> bool {
    match part {
        Part::Present => return true,
        Part::Gone => {}
        Part::Absent => out.push(make),
        Part::Failed { backoff, .. } => match backoff.wait(now) {
            Some(at) => wake.at(at),
            None => out.push(make),
        },
    }
    false
}

/// Containers that may be worked on: init containers up to the first that is not over, all others once none is left.
/// Sidecars stay active for good.
fn active_slots<'a>(pod: &'a Pod, observed: &Observed) -> Vec<ContainerSlot<'a>> {
    let mut active = Vec::new();
    let initialized = containers::initialized(pod, observed);
    for slot in containers::slots(pod) {
        let view = observed.view(slot.name());
        match slot.role {
            Role::Init if initialized || containers::succeeded(view) => {}
            Role::Init => {
                active.push(slot);
                return active;
            }
            Role::Sidecar => {
                let blocks = !initialized && !containers::is_started(slot.container, view);
                active.push(slot);
                if blocks {
                    return active;
                }
            }
            Role::Main | Role::Ephemeral => active.push(slot),
        }
    }
    active
}
