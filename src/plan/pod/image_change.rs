//! A change of a container's `image` in an existing pod.
//!
//! As under a kubelet, a running app container or sidecar is stopped and started again with the new image, whatever
//! its restart policy is. A running init container finishes first, and a completed container stays completed.

use std::time::Duration;

use k8s_openapi::api::core::v1::{ContainerStatus, Pod};

use super::action::PodAction;
use super::backoff::Backoff;
use super::containers::{self, ContainerSlot, Role};
use super::observed::{ContainerView, Observed};
use shoal_model::Timestamp;
pub use shoal_node::image::IMAGE_LABEL;

/// How long a container keeps running after its image has changed. A kubelet needs about this long to report the stop, and
/// clients that read the status right after their change rely on that, including a conformance test.
const SETTLE_TIME: Duration = Duration::from_secs(1);

impl Observed {
    /// Notes a new version of the pod. The failures of the previous image do not delay the new one.
    pub fn note_images(&mut self, before: &Pod, pod: &Pod, now: Timestamp) {
        for (old, new) in containers::slots(before).zip(containers::slots(pod)) {
            if old.container.image != new.container.image {
                let view = self.view_mut(new.name());
                view.image_settles_at = Some(now + SETTLE_TIME);
                view.failure = None;
                view.backoff = Backoff::NEW;
                view.image_backoff = Backoff::NEW;
                view.backoff_told = None;
            }
        }
    }
}

impl ContainerView {
    /// Completes an adopted container. `reported` is its last stored status.
    pub(super) fn adopt_image(&mut self, slot: &ContainerSlot<'_>, reported: Option<&ContainerStatus>) {
        // The image of a container without the label is unknown, and an upgrade must not restart it.
        if self.current.is_some() && self.image_reference.is_none() {
            self.image_reference.clone_from(&slot.container.image);
            self.restarts_for_image = reported.is_some_and(|reported| self.shows_image_change(slot, reported));
            return;
        }
        // The previous process may have stopped the container without creating the next one.
        let state = reported.and_then(|reported| reported.state.as_ref());
        let has_completed = state.is_some_and(|state| state.terminated.is_some());
        self.restarts_for_image = !has_completed && self.exited().is_some() && containers::has_new_image(slot, self);
    }

    /// Whether the stored status shows that the container has exited to be replaced, and not on its own.
    fn shows_image_change(&self, slot: &ContainerSlot<'_>, reported: &ContainerStatus) -> bool {
        let (Some(end), Some(state)) = (self.exited(), &reported.state) else { return false };
        if !matches!(slot.role, Role::Main | Role::Sidecar) {
            return false;
        }
        let id = Some(&end.printed_id);
        if state.running.is_some() {
            return reported.container_id.as_ref() == id && Some(&reported.image) != slot.container.image.as_ref();
        }
        let last = reported.last_state.as_ref().and_then(|last| last.terminated.as_ref());
        state.waiting.as_ref().is_some_and(|waiting| waiting.reason.as_deref() != Some("CrashLoopBackOff"))
            && last.is_some_and(|last| last.container_id.as_ref() == id)
    }
}

/// Postpones the pull of a new image while its container is being created from the previous one.
pub(super) fn postpone_pulls(observed: &Observed, out: &mut Vec<PodAction>) {
    let is_creating = |name: &str| {
        let mut running = observed.in_flight.iter();
        running.any(|action| matches!(action, PodAction::CreateContainer { container, .. } if container == name))
    };
    out.retain(|action| !matches!(action, PodAction::EnsureImage { container, .. } if is_creating(container)));
}

/// Whether the pod has changed the image of the container `name` since a pull of `image` began.
pub(super) fn is_superseded(pod: &Pod, name: &str, image: &str) -> bool {
    containers::find(pod, name).is_some_and(|slot| slot.container.image.as_deref().unwrap_or_default() != image)
}
