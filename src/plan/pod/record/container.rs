//! What actions change of one container.

use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;

use crate::pod::action::{ActionOutcome, EndSignal, HookKind, PodEvent};
use crate::pod::backoff::Backoff;
use crate::pod::observed::{ActionFailure, ContainerView, Hook, ImageUse, Incarnation, IncarnationPhase, Terminated};
use crate::pod::probe::ProbeEventType;
use crate::pod::{ProbeKind, ProbeResult, containers, image};
use shoal_model::Timestamp;

/// Exit code of a container that could not be started (as containerd reports it).
const START_ERROR: i32 = 128;
/// The pause before a stop signal that the runtime failed to send is repeated. The grace period limits the retries.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(2);

impl ContainerView {
    /// A new incarnation is made: the back-off grows where it follows another.
    pub(super) fn note_restart(&mut self, now: Timestamp) {
        if let Some(failed_at) = self.exited().filter(|_| !self.is_replaced()).map(|end| end.finished_at) {
            self.backoff = self.backoff.raised(failed_at, now);
        }
    }

    pub(super) fn note_signal(&mut self, signal: EndSignal, now: Timestamp) {
        let Some(stop) = &mut self.stop else { return };
        stop.asked_at = stop.asked_at.or(Some(now));
        stop.ask_again_at = None;
        if signal == EndSignal::Kill {
            stop.killed_at = Some(now);
        }
    }

    pub(super) fn note_failed_stop_signal(&mut self, now: Timestamp) {
        if let Some(stop) = self.stop.as_mut().filter(|stop| stop.killed_at.is_none()) {
            stop.ask_again_at = Some(now + ASK_AGAIN_AFTER);
        }
    }

    pub(super) fn set_hook(&mut self, hook: HookKind, state: Hook) {
        match (hook, &mut self.stop) {
            (HookKind::PostStart, _) => self.post_start = state,
            (HookKind::PreStop, Some(stop)) => stop.pre_stop = state,
            (HookKind::PreStop, None) => {}
        }
    }

    pub(super) fn is_at(&self, attempt: u32) -> bool {
        self.current.as_ref().is_some_and(|current| current.attempt == attempt)
    }

    pub(super) fn failed(&mut self, container: &str, failure: ActionFailure, now: Timestamp) -> Vec<PodEvent> {
        image::back_off(&mut self.image_backoff, &failure.message, now);
        let mut events = vec![PodEvent::about(container, true, "Failed", failure.message.clone())];
        if image::is_pull_failure(failure.reason) {
            if let Some(event) = events.first_mut() {
                event.reason = image::event_reason(failure.reason);
            }
            events.push(PodEvent::about(container, true, "Failed", format!("Error: {}", failure.reason)));
        } else if let Some(event) = events.first_mut() {
            event.message = format!("Error: {}", failure.message);
        }
        self.failure = Some(failure);
        self.backoff_told = None;
        events
    }

    pub(super) fn image_ready(
        &mut self,
        container: &str,
        attempt: u32,
        image: &str,
        outcome: ActionOutcome,
        now: Timestamp,
    ) -> Vec<PodEvent> {
        match outcome {
            ActionOutcome::Image { id, printed, size_bytes, pulled_in } => {
                self.image = Some(ImageUse { attempt, reference: image.to_owned(), id, printed });
                if self.failure.as_ref().is_some_and(|failure| image::is_pull_failure(failure.reason)) {
                    self.failure = None;
                    self.image_backoff = Backoff::NEW;
                }
                let message = image::pulled_message(image, size_bytes, pulled_in);
                vec![PodEvent::about(container, false, "Pulled", message)]
            }
            ActionOutcome::Failed(failure) => {
                let pulled = failure.reason == "ErrImagePull";
                let mut events = self.failed(container, failure, now);
                if let Some(event) = events.first_mut().filter(|_| pulled) {
                    event.message = image::pull_failed_message(image, &event.message);
                }
                events
            }
            _ => Vec::new(),
        }
    }

    pub(super) fn created(
        &mut self,
        container: &str,
        attempt: u32,
        outcome: ActionOutcome,
        now: Timestamp,
    ) -> Vec<PodEvent> {
        match outcome {
            ActionOutcome::Created { printed_id, user } => {
                self.user = user;
                let image_id = self.image.as_ref().map(|image| image.printed.clone()).unwrap_or_default();
                self.succeed(Incarnation { attempt, printed_id, image_id, phase: IncarnationPhase::Created });
                vec![PodEvent::about(container, false, "Created", "Container created".into())]
            }
            ActionOutcome::Failed(failure) => self.failed(container, failure, now),
            _ => Vec::new(),
        }
    }

    /// Puts a new incarnation in place of the last one.
    pub(super) fn succeed(&mut self, next: Incarnation) {
        if let Some(Incarnation { attempt, phase: IncarnationPhase::Exited(end), .. }) = self.current.replace(next) {
            self.last = Some(end);
            self.removable.extend(attempt.checked_sub(1));
        }
        self.failure = None;
        self.image_backoff = Backoff::NEW;
        self.post_start = Hook::Waiting;
        self.stop = None;
        self.restarts_for_resize = false;
        self.restarts_for_image = false;
        self.restarts_with_pod = false;
        self.image_reference = self.image.as_ref().map(|image| image.reference.clone());
        self.probes.clear();
    }

    pub(super) fn start_ended(
        &mut self,
        container: &str,
        attempt: u32,
        outcome: ActionOutcome,
        now: Timestamp,
    ) -> Vec<PodEvent> {
        let Some(current) = self.current.as_mut().filter(|current| current.attempt == attempt) else {
            return Vec::new();
        };
        if current.phase != IncarnationPhase::Created {
            return Vec::new();
        }
        match outcome {
            ActionOutcome::Done => {
                current.phase = IncarnationPhase::Running { since: now };
                vec![PodEvent::about(container, false, "Started", "Container started".into())]
            }
            ActionOutcome::Failed(failure) => {
                current.phase = IncarnationPhase::Exited(Terminated {
                    printed_id: current.printed_id.clone(),
                    started_at: None,
                    finished_at: now,
                    code: START_ERROR,
                    signal: None,
                    reason: "StartError".to_owned(),
                    message: failure.message.clone(),
                });
                let event = PodEvent::about(container, true, "Failed", format!("Error: {}", failure.message));
                vec![event]
            }
            _ => Vec::new(),
        }
    }

    pub(super) fn hook_ended(
        &mut self,
        container: &str,
        attempt: u32,
        hook: HookKind,
        outcome: ActionOutcome,
    ) -> Vec<PodEvent> {
        if !self.is_at(attempt) {
            return Vec::new();
        }
        let failure = match outcome {
            ActionOutcome::Failed(failure) => Some(failure.message),
            _ => None,
        };
        match (hook, failure) {
            (_, None) => {
                self.set_hook(hook, Hook::Done);
                Vec::new()
            }
            (HookKind::PostStart, Some(message)) => {
                self.set_hook(hook, Hook::Failed);
                vec![PodEvent::about(
                    container,
                    true,
                    "FailedPostStartHook",
                    format!("PostStartHook failed: {message}"),
                )]
            }
            (HookKind::PreStop, Some(message)) => {
                self.set_hook(hook, Hook::Done);
                vec![PodEvent::about(container, true, "FailedPreStopHook", format!("PreStopHook failed: {message}"))]
            }
        }
    }

    pub(super) fn probed(
        &mut self,
        pod: &Pod,
        container: &str,
        (attempt, kind): (u32, ProbeKind),
        result: ProbeResult,
    ) -> Vec<PodEvent> {
        if self.is_at(attempt)
            && let Some(track) = self.probes.get_mut(&kind)
        {
            track.repeats_every = None;
        }
        let Some(slot) = containers::find(pod, container).filter(|_| self.is_at(attempt) && self.is_running()) else {
            return Vec::new();
        };
        let Some(probe) = kind.of(slot.container) else { return Vec::new() };
        let track = self.probes.entry(kind).or_default();
        // The startup probe has ended the start, as far as liveness is concerned.
        track.has_started |= kind == ProbeKind::Liveness && slot.container.startup_probe.is_some();
        let message = match result {
            ProbeResult::Unknown(why) => format!("{} probe errored and resulted in unknown state: {why}", kind.title()),
            ProbeResult::Failed(_) if !track.record(probe, false) => return Vec::new(),
            ProbeResult::Failed(why) => {
                let Some(event) = track.failure_event(kind, probe) else { return Vec::new() };
                let message = format!("{} probe failed: {why}", kind.title());
                return vec![PodEvent::about(container, event == ProbeEventType::Warning, "Unhealthy", message)];
            }
            ProbeResult::Warning(why) => {
                track.record(probe, true);
                let message = format!("{} probe warning: {why}", kind.title());
                return vec![PodEvent::about(container, true, "ProbeWarning", message)];
            }
            ProbeResult::Passed => {
                track.record(probe, true);
                return Vec::new();
            }
        };
        vec![PodEvent::about(container, true, "Unhealthy", message)]
    }

    /// What was left of an earlier incarnation has gone, or has not: then it is tried again later.
    pub(super) fn removed(
        &mut self,
        container: &str,
        attempt: u32,
        outcome: ActionOutcome,
        now: Timestamp,
    ) -> Vec<PodEvent> {
        let ActionOutcome::Failed(failure) = outcome else {
            self.removable.remove(&attempt);
            self.removal = Backoff::NEW;
            return Vec::new();
        };
        self.removal.fail(now);
        vec![PodEvent::about(container, true, failure.reason, failure.message)]
    }
}
