//! How what happens changes what is known: an action begins, an action ends, a container ends. `container` is about one
//! container.

mod container;

use k8s_openapi::api::core::v1::Pod;

use super::action::{ActionOutcome, EndSignal, PodAction, PodEvent};
use super::backoff::Backoff;
use super::containers;
use super::observed::{Hook, IncarnationPhase, Observed, Part, Stop, Terminated};
use shoal_model::Timestamp;

impl Observed {
    /// `action` begins. Answers what to tell.
    pub fn began(&mut self, pod: &Pod, action: &PodAction, now: Timestamp) -> Vec<PodEvent> {
        if !action.is_note() {
            self.in_flight.push(action.clone());
        }
        match action {
            PodAction::BeginEnd => self.ending_since = Some(now),
            PodAction::BeginRestartOfAll => self.begin_restart_of_all(pod),
            PodAction::BeginStop { container, grace, message, .. } => {
                let stop = Stop {
                    since: now,
                    grace: *grace,
                    pre_stop: Hook::Waiting,
                    asked_at: None,
                    ask_again_at: None,
                    killed_at: None,
                };
                let view = self.view_mut(container);
                view.stop = Some(stop);
                view.restarts_for_image =
                    containers::find(pod, container).is_some_and(|slot| containers::has_new_image(&slot, view));
                return vec![PodEvent::about(container, false, "Killing", message.clone())];
            }
            PodAction::TellBackoff { container, attempt, image } => {
                self.view_mut(container).backoff_told = Some(*attempt);
                return vec![told_backoff(pod, container, image.as_deref())];
            }
            PodAction::CreateContainer { container, .. } | PodAction::StartContainer { container, .. } => {
                let is_main = containers::find(pod, container).is_some_and(|slot| slot.role == containers::Role::Main);
                self.begins_anew &= !is_main;
                self.view_mut(container).note_restart(now);
            }
            PodAction::RunHook { container, hook, .. } => self.view_mut(container).set_hook(*hook, Hook::Running),
            PodAction::Probe { container, kind, .. } => {
                let probe = containers::find(pod, container).and_then(|slot| kind.of(slot.container));
                if let Some(probe) = probe {
                    self.view_mut(container).probes.entry(*kind).or_default().begin(probe, now);
                }
            }
            PodAction::Signal { container, signal, .. } => self.view_mut(container).note_signal(*signal, now),
            PodAction::MeasureDisk => self.measures(now),
            PodAction::ImageVolume { volume, step } => return self.image_volume_began(pod, volume, step),
            _ => {}
        }
        Vec::new()
    }

    /// The period with which `action` may be repeated, if it is a settled probe that has begun.
    pub fn repeat_period(&self, action: &PodAction) -> Option<std::time::Duration> {
        let PodAction::Probe { container, kind, .. } = action else { return None };
        self.view(container).probes.get(kind)?.repeats_every
    }

    /// The last run of the repeated probe `action` began at `began`. Call it before [`Self::finished`].
    pub fn repeated(&mut self, action: &PodAction, began: Timestamp) {
        if let PodAction::Probe { container, attempt, kind } = action
            && self.view(container).is_at(*attempt)
            && let Some(track) = self.view_mut(container).probes.get_mut(kind)
        {
            track.last_run = Some(began);
        }
    }

    /// `action` has ended. Answers what to tell.
    pub fn finished(&mut self, pod: &Pod, action: &PodAction, outcome: ActionOutcome, now: Timestamp) -> Vec<PodEvent> {
        if let Some(at) = self.in_flight.iter().position(|one| one == action) {
            self.in_flight.swap_remove(at);
        }
        if outcome == ActionOutcome::SandboxGone {
            return self.sandbox_missed(pod, now);
        }
        match action {
            PodAction::SetUpVolume { volume, generation } => {
                self.volume_mut(volume).set_up_ended(*generation, outcome, now)
            }
            PodAction::ImageVolume { volume, step } => self.image_volume_ended(volume, step, outcome, now),
            PodAction::TearDownVolume { volume } => self.volume_mut(volume).tear_down_ended(outcome, now),
            PodAction::LeaveServices => {
                self.left_services = true;
                Vec::new()
            }
            PodAction::AttachNetwork => {
                if let ActionOutcome::Attached(addresses) = &outcome {
                    self.addresses.clone_from(addresses);
                }
                part_made(&mut self.network, outcome, now)
            }
            PodAction::PrepareClaims | PodAction::UnprepareClaims => self.claims.finished(action, outcome, now),
            PodAction::CreateSandbox => part_made(&mut self.sandbox, outcome, now),
            PodAction::RemoveSandbox => part_removed(&mut self.sandbox, &mut self.removal, outcome, now),
            PodAction::DetachNetwork => part_removed(&mut self.network, &mut self.removal, outcome, now),
            PodAction::RemoveDirectory => part_removed(&mut self.directory, &mut self.removal, outcome, now),
            PodAction::MeasureDisk => match outcome {
                ActionOutcome::Measured(usage) => self.measured(pod, Some(&usage), now),
                _ => self.measured(pod, None, now),
            },
            PodAction::Resize { generation, target } => self.resize_ended(pod, (*generation, target), outcome, now),
            PodAction::DeletePod => {
                if outcome == ActionOutcome::Done {
                    self.deleted = true;
                } else {
                    self.removal.fail(now);
                }
                Vec::new()
            }
            _ => self.container_finished(pod, action, outcome, now),
        }
    }

    /// An action has found no sandbox. Where containers run the news is old: there is another one by now, or their own
    /// ends are about to be told; making it again is safe.
    fn sandbox_missed(&mut self, pod: &Pod, now: Timestamp) -> Vec<PodEvent> {
        if self.any_running() {
            self.sandbox = Part::Absent;
            return Vec::new();
        }
        self.sandbox_gone(pod, now)
    }

    /// A container has ended.
    pub fn exited(&mut self, name: &str, attempt: u32, end: Terminated) -> Vec<PodEvent> {
        let view = self.view_mut(name);
        if let Some(current) = view.current.as_mut().filter(|current| current.attempt == attempt)
            && !matches!(current.phase, IncarnationPhase::Exited(_))
        {
            current.phase = IncarnationPhase::Exited(end);
        }
        Vec::new()
    }

    /// An object has changed that containers have their environment from: what failed for want of it is tried again at once.
    pub fn environment_changed(&mut self) {
        for view in self.containers.values_mut() {
            if view.failure.as_ref().is_some_and(|failure| failure.reason == "CreateContainerConfigError") {
                view.image_backoff = Backoff::NEW;
            }
        }
    }

    fn container_finished(
        &mut self,
        pod: &Pod,
        action: &PodAction,
        outcome: ActionOutcome,
        now: Timestamp,
    ) -> Vec<PodEvent> {
        match (action, outcome) {
            (PodAction::EnsureImage { container, image, .. }, _)
                if super::image_change::is_superseded(pod, container, image) =>
            {
                Vec::new()
            }
            (PodAction::EnsureImage { container, attempt, image, .. }, outcome) => {
                self.view_mut(container).image_ready(container, *attempt, image, outcome, now)
            }
            (PodAction::CreateContainer { container, attempt, .. }, outcome) => {
                self.view_mut(container).created(container, *attempt, outcome, now)
            }
            (PodAction::StartContainer { container, attempt }, outcome) => {
                self.view_mut(container).start_ended(container, *attempt, outcome, now)
            }
            (PodAction::RunHook { container, attempt, hook }, outcome) => {
                self.view_mut(container).hook_ended(container, *attempt, *hook, outcome)
            }
            (PodAction::Probe { container, attempt, kind }, ActionOutcome::Probed(result)) => {
                self.view_mut(container).probed(pod, container, (*attempt, *kind), result)
            }
            (PodAction::Signal { container, signal: EndSignal::Ask, .. }, ActionOutcome::Failed(failure)) => {
                self.view_mut(container).note_failed_stop_signal(now);
                vec![PodEvent::about(container, true, failure.reason, failure.message)]
            }
            (PodAction::RemoveContainer { container, attempt }, outcome) => {
                self.view_mut(container).removed(container, *attempt, outcome, now)
            }
            _ => Vec::new(),
        }
    }
}

impl PodEvent {
    /// An event about a container; about the pod where `container` is empty.
    pub fn about(container: &str, warning: bool, reason: &'static str, message: String) -> Self {
        Self { container: container.to_owned(), warning, reason, message }
    }
}

fn part_made(part: &mut Part, outcome: ActionOutcome, now: Timestamp) -> Vec<PodEvent> {
    let ActionOutcome::Failed(failure) = outcome else {
        *part = Part::Present;
        return Vec::new();
    };
    let before = match part {
        Part::Failed { backoff, .. } => *backoff,
        _ => Backoff::NEW,
    };
    let backoff = before.raised(before.raised_at.unwrap_or(now), now);
    *part = Part::Failed { message: failure.message.clone(), backoff };
    vec![PodEvent::about("", true, failure.reason, failure.message)]
}

fn part_removed(part: &mut Part, removal: &mut Backoff, outcome: ActionOutcome, now: Timestamp) -> Vec<PodEvent> {
    let ActionOutcome::Failed(failure) = outcome else {
        *part = Part::Gone;
        return Vec::new();
    };
    removal.fail(now);
    vec![PodEvent::about("", true, failure.reason, failure.message)]
}

fn told_backoff(pod: &Pod, container: &str, image: Option<&str>) -> PodEvent {
    let message = match image {
        Some(image) => format!("Back-off pulling image {image:?}"),
        None => {
            format!("Back-off restarting failed container {container} in pod {}", super::status::printed_name(pod))
        }
    };
    PodEvent::about(container, image.is_none(), "BackOff", message)
}
