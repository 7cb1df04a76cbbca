//! Applies an allocation to a pod's containers, in place or by a restart. Every `pod` here has its allocated resources.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};
use serde_json::{Value, json};

use super::allocation::{self, RESIZABLE, amounts, is_same};
use super::state::{
    CgroupSize, IN_PROGRESS, INFEASIBLE, PendingResize, ResizeProgress, ResizeTarget, may_be_resized, stored_condition,
};
use crate::pod::action::{ActionOutcome, PodAction, PodEvent, Wake};
use crate::pod::containers::{self, Role};
use crate::pod::observed::{Observed, Part};
use crate::pod::resources::{self, Resources};
use shoal_kube::json::set;
use shoal_model::{Backoff, Timestamp};

/// The delays after failed attempts. The usual failure is memory that is still in use, which is cheap to check.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(16));

/// Adds the next resize to the pod's other actions, and postpones the creation of containers until it has run: the pod's
/// cgroup must be large enough for them.
pub fn actions(pod: &Pod, observed: &Observed, now: Timestamp, wake: &mut Wake, out: &mut Vec<PodAction>) {
    let Some(progress) = &observed.resize.progress else { return };
    let target = target(pod, observed);
    let mut is_due = observed.sandbox == Part::Present && progress.applied.as_ref() != Some(&target);
    if let Some(at) = progress.backoff.wait(now) {
        wake.at(at);
        is_due = false;
    }
    let is_resizing = observed.in_flight.iter().any(|action| matches!(action, PodAction::Resize { .. }));
    if is_due || is_resizing {
        out.retain(|action| !matches!(action, PodAction::CreateContainer { .. }));
    }
    // A container has no cgroup until it has started.
    let is_starting = (observed.in_flight.iter().chain(out.iter()))
        .any(|action| matches!(action, PodAction::CreateContainer { .. } | PodAction::StartContainer { .. }));
    if is_due && !is_resizing && !is_starting {
        out.push(PodAction::Resize { generation: progress.generation, target });
    }
}

impl Observed {
    /// Recovers a resize from the stored status, after [`adopt`](crate::pod::adopt::adopt).
    pub fn recover_resize(&mut self, pod: &Pod, pending: Option<PendingResize>) {
        self.resize.pending = pending;
        if !may_be_resized(pod.metadata.generation) {
            return;
        }
        let stored = stored_condition(pod, IN_PROGRESS);
        for status in allocation::reported(pod).filter(|status| status.container_id.is_some()) {
            let Some(slot) = containers::find(pod, &status.name) else { continue };
            let Ok(attempt) = u32::try_from(status.restart_count) else { continue };
            let resources = status.resources.clone().unwrap_or_default();
            let view = self.view_mut(&status.name);
            if view.current.as_ref().is_some_and(|current| current.attempt == attempt)
                && !is_same(Some(&resources), slot.container.resources.as_ref())
            {
                // The previous process may have stopped the container without creating the next one.
                view.restarts_for_resize =
                    stored.is_some() && slot.role != Role::Init && needs_restart(slot.container, &resources);
                self.resize.actual.insert(status.name.clone(), (attempt, resources));
            }
        }
        // The previous process may have changed cgroups after its last status update, so they are verified in any case.
        let generation = stored.and_then(|stored| stored.observed_generation).or(pod.metadata.generation).unwrap_or(0);
        let is_silent = stored.is_none() && self.resize.actual.is_empty();
        self.resize.progress = Some(ResizeProgress { generation, is_silent, ..ResizeProgress::default() });
    }

    /// Notes a new version of the pod, whose allocated resources may differ from those of `before`.
    pub fn allocate(&mut self, before: &Pod, pod: &Pod) -> Vec<PodEvent> {
        let mut is_resized = false;
        for (old, new) in containers::slots(before).zip(containers::slots(pod)) {
            if is_same(old.container.resources.as_ref(), new.container.resources.as_ref()) {
                continue;
            }
            is_resized = true;
            let Some(attempt) = self.newest_attempt(old.name()) else { continue };
            if self.resize.actual.get(old.name()).is_none_or(|(known, _)| *known != attempt) {
                let resources = old.container.resources.clone().unwrap_or_default();
                self.resize.actual.insert(old.name().to_owned(), (attempt, resources));
            }
        }
        if !is_resized {
            return Vec::new();
        }
        self.volumes_changed(pod, crate::pod::files::is_downward);
        let generation = pod.metadata.generation.unwrap_or(0);
        self.resize.progress = Some(ResizeProgress { generation, ..ResizeProgress::default() });
        vec![event(pod, "ResizeStarted", "started", generation, None)]
    }

    /// Notes why the resources of `desired` are not allocated; `None` if they are.
    pub fn note_pending(&mut self, desired: &Pod, pending: Option<PendingResize>) -> Vec<PodEvent> {
        let before =
            std::mem::replace(&mut self.resize.pending, pending).map(|before| (before.reason, before.generation));
        let changed = self.resize.pending.iter().filter(|now| before != Some((now.reason, now.generation)));
        let announce = |now: &PendingResize| {
            let reason = if now.reason == INFEASIBLE { "ResizeInfeasible" } else { "ResizeDeferred" };
            event(desired, reason, now.reason, now.generation, Some(now.message.as_str()))
        };
        changed.map(announce).collect()
    }

    /// Marks the containers to restart, and completes the resize when nothing is left to do. Call before each step.
    pub fn advance_resize(&mut self, pod: &Pod) -> Vec<PodEvent> {
        let Some(progress) = &self.resize.progress else { return Vec::new() };
        let is_applied = if self.sandbox == Part::Present {
            progress.applied == Some(target(pod, self))
        } else {
            !self.in_flight.contains(&PodAction::CreateSandbox)
        };
        let mut is_complete = is_applied && !self.in_flight.iter().any(is_sized);
        // The condition is stored first. Otherwise a restarted node would take the stop for the container's own exit.
        let stored = stored_condition(pod, IN_PROGRESS).and_then(|stored| stored.observed_generation);
        let may_stop = stored == Some(progress.generation) && self.ending_since.is_none();
        for slot in containers::slots(pod) {
            let Some(resources) = self.actual_resources(slot.name()) else { continue };
            let restarts = may_stop && slot.role != Role::Init && needs_restart(slot.container, resources);
            let view = self.view_mut(slot.name());
            view.restarts_for_resize |= restarts && view.is_running();
            is_complete = false;
        }
        let Some(progress) = self.resize.progress.take_if(|_| is_complete) else { return Vec::new() };
        self.resize.actual.clear();
        if progress.is_silent {
            return Vec::new();
        }
        vec![event(pod, "ResizeCompleted", "completed", progress.generation, None)]
    }

    /// Records the outcome of [`PodAction::Resize`].
    pub(crate) fn resize_ended(
        &mut self,
        pod: &Pod,
        (generation, target): (i64, &ResizeTarget),
        outcome: ActionOutcome,
        now: Timestamp,
    ) -> Vec<PodEvent> {
        let current = self.resize.progress.as_mut().filter(|progress| progress.generation == generation);
        let Some(progress) = current else { return Vec::new() };
        if let ActionOutcome::Failed(failure) = outcome {
            let is_first = progress.error.is_none();
            progress.backoff.fail_between(RETRY, now);
            progress.is_silent = false;
            progress.applied = None;
            // The message has the memory usage. Keeping the first one spares a status update for each attempt.
            let error = progress.error.get_or_insert(failure.message).as_str();
            return is_first.then(|| event(pod, "ResizeError", "error", generation, Some(error))).into_iter().collect();
        }
        progress.applied = Some(target.clone());
        progress.error = None;
        for (name, _) in target.containers.keys() {
            if containers::find(pod, name).is_some_and(|slot| kept(self, slot.container).is_none()) {
                self.resize.actual.remove(name);
            }
        }
        Vec::new()
    }

    /// The attempt that exists or is being created.
    fn newest_attempt(&self, name: &str) -> Option<u32> {
        let creating = self.in_flight.iter().find_map(|action| match action {
            PodAction::CreateContainer { container, attempt, .. } if container == name => Some(*attempt),
            _ => None,
        });
        let view = self.view(name);
        creating.or_else(|| Some(view.current.as_ref().filter(|_| view.exited().is_none())?.attempt))
    }
}

/// The allocated sizes. A container that awaits its restart keeps its size, and the pod's cgroup keeps room for it.
fn target(pod: &Pod, observed: &Observed) -> ResizeTarget {
    let interim = allocation::with_resources(pod, |name| kept(observed, containers::find(pod, name)?.container));
    let running = containers::slots(&interim).filter_map(|slot| {
        let view = observed.view(slot.name());
        let attempt = view.current.as_ref().filter(|_| view.is_running())?.attempt;
        Some(((slot.name().to_owned(), attempt), size(resources::of_container(pod, slot.container, 0))))
    });
    let whole = size(resources::of_pod(pod)).covering(size(resources::of_pod(&interim)));
    ResizeTarget { pod: whole, containers: running.collect() }
}

/// The resources that a running container keeps until it is restarted.
fn kept<'a>(observed: &'a Observed, container: &Container) -> Option<&'a ResourceRequirements> {
    let view = observed.view(&container.name);
    let is_kept = |resources: &&ResourceRequirements| view.restarts_for_resize || needs_restart(container, resources);
    observed.actual_resources(&container.name).filter(|_| view.is_running()).filter(is_kept)
}

/// Whether a resource with the policy `RestartContainer` differs from `actual`.
fn needs_restart(container: &Container, actual: &ResourceRequirements) -> bool {
    container.resize_policy.iter().flatten().any(|policy| {
        let name = policy.resource_name.as_str();
        policy.restart_policy == "RestartContainer"
            && RESIZABLE.contains(&name)
            && amounts(container.resources.as_ref(), name) != amounts(Some(actual), name)
    })
}

/// Whether the action carries resources, which may be those of an earlier allocation.
fn is_sized(action: &PodAction) -> bool {
    matches!(action, PodAction::CreateContainer { .. } | PodAction::Resize { .. })
}

fn size(resources: Resources) -> CgroupSize {
    let Resources { cpu_request_millis, cpu_limit_millis, memory_limit_bytes, .. } = resources;
    CgroupSize { cpu_request_millis, cpu_limit_millis, memory_limit_bytes }
}

/// An event in the kubelet's format: a prefix, then the resources as JSON.
fn event(pod: &Pod, reason: &'static str, state: &str, generation: i64, error: Option<&str>) -> PodEvent {
    let entry =
        |slot: containers::ContainerSlot<'_>| json!({ "name": slot.name(), "resources": slot.container.resources });
    let main: Value = containers::main_slots(pod).map(entry).collect();
    let mut summary = json!({ "containers": main, "generation": generation });
    if containers::init_slots(pod).next().is_some() {
        set(&mut summary, "initContainers", containers::init_slots(pod).map(entry).collect::<Value>());
    }
    if let Some(error) = error {
        set(&mut summary, "error", error);
    }
    PodEvent::about("", error.is_some(), reason, format!("Pod resize {state}: {summary}"))
}
