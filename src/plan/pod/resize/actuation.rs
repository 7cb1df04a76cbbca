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
use crate::pod::pod_level::{self, inherit};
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
        let reported = pod_level::reported(pod);
        // Times in the status have whole seconds.
        let began = stored.and_then(|stored| stored.last_transition_time.as_ref());
        let began = began.map(|time| Timestamp::from(time.0) + Duration::from_secs(1));
        for status in allocation::reported(pod).filter(|status| status.container_id.is_some()) {
            let Some(slot) = containers::find(pod, &status.name) else { continue };
            let Ok(attempt) = u32::try_from(status.restart_count) else { continue };
            let resources = status.resources.clone().unwrap_or_default();
            let view = self.view_mut(&status.name);
            // A container's status lacks inherited limits. A container that started during the resize has the new ones.
            let is_newer = began.zip(view.running_since()).is_some_and(|(began, since)| since >= began);
            let inherited_from = reported.as_ref().filter(|_| !is_newer).or(pod_level::of(pod));
            let actual = inherit(Some(&resources), inherited_from);
            if view.current.as_ref().is_some_and(|current| current.attempt == attempt)
                && (!is_same(Some(&resources), slot.container.resources.as_ref())
                    || !is_same(Some(&actual), Some(&effective(pod, slot.container))))
            {
                // The previous process may have stopped the container without creating the next one.
                view.restarts_for_resize =
                    stored.is_some() && slot.role != Role::Init && needs_restart(pod, slot.container, &actual);
                self.resize.actual.insert(status.name.clone(), (attempt, resources));
                self.resize.inherited_from.insert(status.name.clone(), inherited_from.cloned());
            }
        }
        // The previous process may have changed cgroups after its last status update, so they are verified in any case.
        let generation = stored.and_then(|stored| stored.observed_generation).or(pod.metadata.generation).unwrap_or(0);
        let is_silent = stored.is_none() && self.resize.actual.is_empty();
        self.resize.progress = Some(ResizeProgress { generation, is_silent, ..ResizeProgress::default() });
    }

    /// Notes a new version of the pod, whose allocated resources may differ from those of `before`.
    pub fn allocate(&mut self, before: &Pod, pod: &Pod) -> Vec<PodEvent> {
        let is_pod_resized = !is_same(pod_level::of(before), pod_level::of(pod));
        let mut is_resized = is_pod_resized;
        for (old, new) in containers::slots(before).zip(containers::slots(pod)) {
            let inherits_other_limits = is_pod_resized
                && !is_same(Some(&effective(before, old.container)), Some(&effective(pod, new.container)));
            if !inherits_other_limits && is_same(old.container.resources.as_ref(), new.container.resources.as_ref()) {
                continue;
            }
            is_resized = true;
            let Some(attempt) = self.newest_attempt(old.name()) else { continue };
            if self.resize.actual.get(old.name()).is_none_or(|(known, _)| *known != attempt) {
                let resources = old.container.resources.clone().unwrap_or_default();
                self.resize.actual.insert(old.name().to_owned(), (attempt, resources));
                self.resize.inherited_from.insert(old.name().to_owned(), pod_level::of(before).cloned());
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
            let Some(actual) = self.effective_resources(slot.name()) else { continue };
            let restarts = may_stop && slot.role != Role::Init && needs_restart(pod, slot.container, &actual);
            let view = self.view_mut(slot.name());
            view.restarts_for_resize |= restarts && view.is_running();
            is_complete = false;
        }
        let Some(progress) = self.resize.progress.take_if(|_| is_complete) else { return Vec::new() };
        self.resize.actual.clear();
        self.resize.inherited_from.clear();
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
            if containers::find(pod, name).is_some_and(|slot| kept(pod, self, slot.container).is_none()) {
                self.resize.actual.remove(name);
            }
        }
        Vec::new()
    }

    /// [`Self::actual_resources`] with the limits that the container has inherited.
    fn effective_resources(&self, name: &str) -> Option<ResourceRequirements> {
        Some(inherit(Some(self.actual_resources(name)?), self.inherited_from(name)))
    }

    fn inherited_from(&self, name: &str) -> Option<&ResourceRequirements> {
        self.resize.inherited_from.get(name)?.as_ref()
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
    let kept = |name: &str| kept(pod, observed, containers::find(pod, name)?.container);
    let interim = allocation::with_resources(pod, kept);
    let mut target = ResizeTarget { pod: size(resources::of_pod(pod)), ..ResizeTarget::default() };
    for slot in containers::slots(&interim) {
        let view = observed.view(slot.name());
        let Some(current) = view.current.as_ref().filter(|_| view.is_running()) else { continue };
        let values = if kept(slot.name()).is_some() {
            let mut earlier = interim.clone();
            pod_level::replace(&mut earlier, observed.inherited_from(slot.name()));
            target.pod = target.pod.covering(size(resources::of_pod(&earlier)));
            resources::of_container(&earlier, slot.container, 0)
        } else {
            resources::of_container(pod, slot.container, 0)
        };
        target.containers.insert((slot.name().to_owned(), current.attempt), size(values));
    }
    target
}

/// The resources that a running container keeps until it is restarted.
fn kept<'a>(pod: &Pod, observed: &'a Observed, container: &Container) -> Option<&'a ResourceRequirements> {
    let view = observed.view(&container.name);
    let actual = observed.effective_resources(&container.name).filter(|_| view.is_running())?;
    let is_kept = view.restarts_for_resize || needs_restart(pod, container, &actual);
    observed.actual_resources(&container.name).filter(|_| is_kept)
}

/// The allocated resources of a container, with the limits that it inherits.
fn effective(pod: &Pod, container: &Container) -> ResourceRequirements {
    inherit(container.resources.as_ref(), pod_level::of(pod))
}

/// Whether a resource with the policy `RestartContainer` differs from `actual`, which includes inherited limits.
fn needs_restart(pod: &Pod, container: &Container, actual: &ResourceRequirements) -> bool {
    let allocated = effective(pod, container);
    container.resize_policy.iter().flatten().any(|policy| {
        let name = policy.resource_name.as_str();
        policy.restart_policy == "RestartContainer"
            && RESIZABLE.contains(&name)
            && amounts(Some(&allocated), name) != amounts(Some(actual), name)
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
