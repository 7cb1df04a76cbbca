//! One container's next step: image, create, start, postStart, probes, restart.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, Pod};

use super::action::{HookKind, PodAction, Wake};
use super::image;
use super::observed::{ContainerView, Hook, IncarnationPhase, Observed};
use super::probe::ProbeKind;
use shoal_model::Timestamp;

/// Grace where neither pod nor probe says one (Kubernetes' default).
pub const DEFAULT_GRACE: Duration = Duration::from_secs(30);

/// How long a failed pull is shown as itself before it is shown as a back-off.
const SHOW_FAILURE: Duration = Duration::from_secs(3);

/// What a container is in its pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Runs to its end before the next one.
    Init,
    /// An init container with `restartPolicy: Always`: starts in order, stays.
    Sidecar,
    /// One of `spec.containers`.
    Main,
    /// One of `spec.ephemeralContainers`: runs once.
    Ephemeral,
}

/// A container of a pod, in starting order.
#[derive(Debug, Clone, Copy)]
pub struct ContainerSlot<'a> {
    /// Its spec.
    pub container: &'a Container,
    /// What it is.
    pub role: Role,
}

impl<'a> ContainerSlot<'a> {
    /// Its name.
    pub fn name(&self) -> &'a str {
        &self.container.name
    }
}

/// When a container that has ended is started again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestartPolicy {
    /// Whatever its exit code.
    Always,
    /// Where the code is not zero.
    OnFailure,
    /// Not.
    Never,
}

impl RestartPolicy {
    /// The pod's policy.
    pub fn of_pod(pod: &Pod) -> Self {
        Self::parse(pod.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref())).unwrap_or(Self::Always)
    }

    /// The policy of one container: init containers never run again once they succeeded.
    pub fn of_slot(pod: &Pod, slot: &ContainerSlot<'_>) -> Self {
        let own = Self::parse(slot.container.restart_policy.as_deref());
        match (slot.role, own.unwrap_or_else(|| Self::of_pod(pod))) {
            (Role::Sidecar, _) => Self::Always,
            (Role::Ephemeral, _) => Self::Never,
            (Role::Init, Self::Always) => Self::OnFailure,
            (_, policy) => policy,
        }
    }

    /// Whether a container that ended with `code` runs again.
    pub fn restarts(self, code: i32) -> bool {
        match self {
            Self::Always => true,
            Self::OnFailure => code != 0,
            Self::Never => false,
        }
    }

    fn parse(text: Option<&str>) -> Option<Self> {
        match text? {
            "Always" => Some(Self::Always),
            "OnFailure" => Some(Self::OnFailure),
            "Never" => Some(Self::Never),
            _ => None,
        }
    }
}

/// Whether a container that ended with `code` runs again: its own rules are asked first, then its policy.
pub fn runs_again(pod: &Pod, slot: &ContainerSlot<'_>, code: i32) -> bool {
    super::restart_rules::action(slot.container, code).is_some() || RestartPolicy::of_slot(pod, slot).restarts(code)
}

/// Containers in starting order.
pub fn slots(pod: &Pod) -> impl Iterator<Item = ContainerSlot<'_>> {
    init_slots(pod).chain(main_slots(pod))
}

/// Init containers and sidecars.
pub fn init_slots(pod: &Pod) -> impl DoubleEndedIterator<Item = ContainerSlot<'_>> {
    let init = pod.spec.as_ref().and_then(|spec| spec.init_containers.as_deref()).unwrap_or_default();
    init.iter().map(|container| {
        let sidecar = container.restart_policy.as_deref() == Some("Always");
        ContainerSlot { container, role: if sidecar { Role::Sidecar } else { Role::Init } }
    })
}

/// The pod's own containers.
pub fn main_slots(pod: &Pod) -> impl DoubleEndedIterator<Item = ContainerSlot<'_>> {
    let main = pod.spec.as_ref().map(|spec| spec.containers.as_slice()).unwrap_or_default();
    main.iter().map(|container| ContainerSlot { container, role: Role::Main })
}

/// The slots of `added`, the result of [`ephemeral::containers`](super::ephemeral::containers).
pub fn ephemeral_slots(added: &[Container]) -> impl Iterator<Item = ContainerSlot<'_>> {
    added.iter().map(|container| ContainerSlot { container, role: Role::Ephemeral })
}

/// [`slots`], then [`ephemeral_slots`].
pub fn all_slots<'a>(pod: &'a Pod, added: &'a [Container]) -> impl Iterator<Item = ContainerSlot<'a>> {
    slots(pod).chain(ephemeral_slots(added))
}

/// Whether an app container or sidecar was created from another image than the pod names now.
pub fn has_new_image(slot: &ContainerSlot<'_>, view: &ContainerView) -> bool {
    matches!(slot.role, Role::Main | Role::Sidecar)
        && view.image_reference.as_ref().is_some_and(|used| Some(used) != slot.container.image.as_ref())
}

/// The container called `name`, unless it is ephemeral.
pub fn find<'a>(pod: &'a Pod, name: &str) -> Option<ContainerSlot<'a>> {
    slots(pod).find(|slot| slot.name() == name)
}

/// Whether the newest incarnation ended with 0, and the pod has not restarted since.
pub fn succeeded(view: &ContainerView) -> bool {
    !view.restarts_with_pod && view.exited().is_some_and(|end| end.code == 0)
}

/// Whether it runs, its hook is over and its startup probe has passed.
pub fn is_started(container: &Container, view: &ContainerView) -> bool {
    let probed = container.startup_probe.is_none()
        || view.probes.get(&ProbeKind::Startup).is_some_and(|track| track.verdict == Some(true));
    view.is_running() && probed && !hook_pending(container, view) && view.post_start != Hook::Failed
}

/// Whether all init containers are over (or once were: a main container has been made since).
pub fn initialized(pod: &Pod, observed: &Observed) -> bool {
    (!observed.begins_anew && main_slots(pod).any(|slot| observed.view(slot.name()).current.is_some()))
        || init_slots(pod).all(|slot| {
            let view = observed.view(slot.name());
            match slot.role {
                Role::Sidecar => is_started(slot.container, view),
                Role::Init | Role::Main | Role::Ephemeral => succeeded(view),
            }
        })
}

/// Whether containers after this one wait for it: its postStart hook is not over.
pub fn holds_others(slot: &ContainerSlot<'_>, view: &ContainerView) -> bool {
    view.is_running() && hook_pending(slot.container, view)
}

fn hook_pending(container: &Container, view: &ContainerView) -> bool {
    let has_hook = container.lifecycle.as_ref().is_some_and(|lifecycle| lifecycle.post_start.is_some());
    has_hook && matches!(view.post_start, Hook::Waiting | Hook::Running)
}

/// Whether the container is to be made (again), and when.
pub fn wanted(pod: &Pod, slot: &ContainerSlot<'_>, view: &ContainerView) -> StartDecision {
    let Some(current) = &view.current else { return StartDecision::Now };
    let IncarnationPhase::Exited(end) = &current.phase else { return StartDecision::No };
    if view.is_replaced() {
        return StartDecision::Now;
    }
    if !view.restarts_with_pod && !runs_again(pod, slot, end.code) {
        return StartDecision::No;
    }
    view.backoff.until(end.finished_at).map_or(StartDecision::Now, StartDecision::At)
}

/// Answer of [`wanted`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartDecision {
    /// It is there, or never comes back.
    No,
    /// At once.
    Now,
    /// At this time, which may be past.
    At(Timestamp),
}

/// Asks for the image of the next incarnation, where one is wanted.
pub fn image(
    pod: &Pod,
    slot: &ContainerSlot<'_>,
    view: &ContainerView,
    now: Timestamp,
    wake: &mut Wake,
    out: &mut Vec<PodAction>,
) {
    let attempt = view.next_attempt();
    match wanted(pod, slot, view) {
        StartDecision::No => return,
        StartDecision::At(at) if at > now => return wait_for_restart(slot, view, at, wake, out),
        StartDecision::Now | StartDecision::At(_) => {}
    }
    if view.next_image(slot.container).is_some() {
        return;
    }
    if !retry_is_due(slot, view, now, wake, out) {
        return;
    }
    let (container, image) = (slot.name().to_owned(), slot.container.image.clone().unwrap_or_default());
    let policy = image::policy(slot.container);
    out.push(PodAction::EnsureImage { container, attempt, image, policy });
}

fn wait_for_restart(
    slot: &ContainerSlot<'_>,
    view: &ContainerView,
    at: Timestamp,
    wake: &mut Wake,
    out: &mut Vec<PodAction>,
) {
    wake.at(at);
    let attempt = view.next_attempt();
    if view.backoff_told != Some(attempt) {
        out.push(PodAction::TellBackoff { container: slot.name().to_owned(), attempt, image: None });
    }
}

/// Whether a failure to make the container is old enough to try again.
fn retry_is_due(
    slot: &ContainerSlot<'_>,
    view: &ContainerView,
    now: Timestamp,
    wake: &mut Wake,
    out: &mut Vec<PodAction>,
) -> bool {
    let Some(failure) = &view.failure else { return true };
    let Some(at) = view.image_backoff.raised_at.map(|at| at + view.image_backoff.delay) else { return true };
    if at <= now {
        return true;
    }
    wake.at(at);
    let attempt = view.next_attempt();
    let tell_at = view.image_backoff.raised_at.map_or(at, |raised_at| raised_at + SHOW_FAILURE);
    if tell_at > now {
        wake.at(tell_at);
    } else if image::is_pull_failure(failure.reason) && view.backoff_told != Some(attempt) {
        let image = slot.container.image.clone();
        out.push(PodAction::TellBackoff { container: slot.name().to_owned(), attempt, image });
    }
    false
}

/// Makes, starts, hooks and probes the container.
pub fn advance(
    pod: &Pod,
    slot: &ContainerSlot<'_>,
    view: &ContainerView,
    now: Timestamp,
    wake: &mut Wake,
    out: &mut Vec<PodAction>,
) {
    let container = slot.name().to_owned();
    match view.current.as_ref().map(|current| (current.attempt, &current.phase)) {
        Some((attempt, IncarnationPhase::Created)) => out.push(PodAction::StartContainer { container, attempt }),
        Some((attempt, IncarnationPhase::Running { .. })) => tend(pod, slot, view, attempt, now, wake, out),
        Some((_, IncarnationPhase::Exited(_))) | None => create(pod, slot, view, now, wake, out),
    }
}

fn create(
    pod: &Pod,
    slot: &ContainerSlot<'_>,
    view: &ContainerView,
    now: Timestamp,
    wake: &mut Wake,
    out: &mut Vec<PodAction>,
) {
    let due = match wanted(pod, slot, view) {
        StartDecision::No => false,
        StartDecision::Now => true,
        StartDecision::At(at) => at <= now,
    };
    let attempt = view.next_attempt();
    let image = view.next_image(slot.container);
    let Some(image) = image.filter(|_| due && retry_is_due(slot, view, now, wake, &mut Vec::new())) else { return };
    out.push(PodAction::CreateContainer { container: slot.name().to_owned(), attempt, image_id: image.id.clone() });
}

fn tend(
    pod: &Pod,
    slot: &ContainerSlot<'_>,
    view: &ContainerView,
    attempt: u32,
    now: Timestamp,
    wake: &mut Wake,
    out: &mut Vec<PodAction>,
) {
    let container = slot.name().to_owned();
    if view.stop.is_some() {
        out.extend(super::ending::stop(slot.container, view, attempt, None, now, wake));
        return;
    }
    if let Some(at) = view.image_settles_at.filter(|at| *at > now) {
        wake.at(at);
    } else if let Some((grace, message)) = verdict(pod, slot, view) {
        out.push(PodAction::BeginStop { container, attempt, grace, message });
        return;
    }
    if hook_pending(slot.container, view) {
        if view.post_start == Hook::Waiting {
            out.push(PodAction::RunHook { container, attempt, hook: HookKind::PostStart });
        }
        return;
    }
    let started = is_started(slot.container, view);
    let asked: &[ProbeKind] =
        if started { &[ProbeKind::Liveness, ProbeKind::Readiness] } else { &[ProbeKind::Startup] };
    probes(slot, view, asked, now, wake, out);
}

/// Asks the running containers of a pod that ends whether they still serve; nothing else is asked of them any more.
pub fn readiness(pod: &Pod, observed: &Observed, now: Timestamp, wake: &mut Wake) -> Vec<PodAction> {
    let mut out = Vec::new();
    for slot in slots(pod).filter(|slot| is_started(slot.container, observed.view(slot.name()))) {
        probes(&slot, observed.view(slot.name()), &[ProbeKind::Readiness], now, wake, &mut out);
    }
    out
}

/// Why a running container must end, and how long that may take.
fn verdict(pod: &Pod, slot: &ContainerSlot<'_>, view: &ContainerView) -> Option<(Duration, String)> {
    let name = slot.name();
    if has_new_image(slot, view) {
        return Some((grace(pod), format!("Container {name} definition changed, will be restarted")));
    }
    if view.restarts_for_resize {
        return Some((grace(pod), format!("Container {name} resize requires restart")));
    }
    if view.post_start == Hook::Failed {
        return Some((grace(pod), "FailedPostStartHook".to_owned()));
    }
    for kind in [ProbeKind::Startup, ProbeKind::Liveness] {
        let failed = view.probes.get(&kind).is_some_and(|track| track.verdict == Some(false));
        if let Some(probe) = kind.of(slot.container).filter(|_| failed) {
            let own = probe.termination_grace_period_seconds.and_then(|s| u64::try_from(s).ok());
            let what = kind.title().to_lowercase();
            let message = format!("Container {name} failed {what} probe, will be restarted");
            return Some((own.map_or_else(|| grace(pod), Duration::from_secs), message));
        }
    }
    None
}

/// Those of `kinds` that a running container has and that are due.
fn probes(
    slot: &ContainerSlot<'_>,
    view: &ContainerView,
    kinds: &[ProbeKind],
    now: Timestamp,
    wake: &mut Wake,
    out: &mut Vec<PodAction>,
) {
    let (Some(current), Some(since)) = (&view.current, view.running_since()) else { return };
    for kind in kinds {
        let Some(probe) = kind.of(slot.container) else { continue };
        let track = view.probes.get(kind).copied().unwrap_or_default();
        let due = track.due(*kind, probe, since);
        if due <= now || track.repeats_every.is_some() {
            let (container, attempt) = (slot.name().to_owned(), current.attempt);
            out.push(PodAction::Probe { container, attempt, kind: *kind });
        } else {
            wake.at(due);
        }
    }
}

/// The pod's own grace.
pub fn grace(pod: &Pod) -> Duration {
    let seconds = pod.spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds);
    seconds.and_then(|seconds| u64::try_from(seconds).ok()).map_or(DEFAULT_GRACE, Duration::from_secs)
}
