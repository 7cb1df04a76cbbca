//! Image volumes (KEP-4639): each is pulled like a container's image and then mounted, once for the pod's lifetime.
//!
//! Unlike other volumes, an image volume delays only the containers that mount it, and its pull does not delay the pod's
//! termination. It is torn down like any other volume.

pub mod state;

use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, ImageVolumeSource, Pod};

use super::action::{ActionOutcome, ImageVolumeStep, PodAction, PodEvent, Wake};
use super::observed::{ActionFailure, Observed};
use super::{containers, image, volumes};
use shoal_model::Timestamp;
use state::{PullFailure, VolumeImage};

const PULL_ERROR: &str = "ErrImagePull";
/// How long the status shows a failed pull before it shows the back-off.
const SHOW_FAILURE: Duration = Duration::from_secs(3);

/// Adds the next step of each image volume, and postpones the containers whose image volumes are not mounted.
pub(super) fn actions(pod: &Pod, observed: &Observed, now: Timestamp, wake: &mut Wake, out: &mut Vec<PodAction>) {
    for (volume, source) in sources(pod).filter(|(volume, _)| observed.volume(volume).mounted().is_none()) {
        out.retain(|action| match action {
            PodAction::CreateContainer { container, .. } | PodAction::StartContainer { container, .. } => {
                !containers::find(pod, container).is_some_and(|slot| mounts(slot.container, volume))
            }
            _ => true,
        });
        let step = next_step(observed, volume, source, now, wake);
        out.extend(step.map(|step| PodAction::ImageVolume { volume: volume.to_owned(), step }));
    }
}

/// The names and sources of the image volumes that a container mounts.
pub fn sources(pod: &Pod) -> impl Iterator<Item = (&str, &ImageVolumeSource)> {
    let all = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let images = all.filter_map(|volume| Some((volume.name.as_str(), volume.image.as_ref()?)));
    images.filter(|(name, _)| volumes::used(pod).any(|used| used.name == *name))
}

impl Observed {
    /// Records the start of a step of [`PodAction::ImageVolume`].
    pub(super) fn image_volume_began(&mut self, pod: &Pod, volume: &str, step: &ImageVolumeStep) -> Vec<PodEvent> {
        let failure = self.volume_images.get_mut(volume).and_then(|image| image.failure.as_mut());
        let Some(failure) = failure.filter(|_| *step == ImageVolumeStep::ReportBackoff) else { return Vec::new() };
        let source = sources(pod).find(|(name, _)| *name == volume);
        let reference = source.and_then(|(_, source)| source.reference.as_deref()).unwrap_or_default();
        let message = format!("Back-off pulling image {reference:?}");
        failure.message = format!("{message}: {PULL_ERROR}: {}", failure.message);
        failure.reason = "ImagePullBackOff";
        vec![PodEvent::about("", false, "BackOff", message)]
    }

    /// Records the outcome of a step of [`PodAction::ImageVolume`].
    pub(super) fn image_volume_ended(
        &mut self,
        volume: &str,
        step: &ImageVolumeStep,
        outcome: ActionOutcome,
        now: Timestamp,
    ) -> Vec<PodEvent> {
        let image = self.volume_images.entry(volume.to_owned()).or_default();
        match (step, outcome) {
            (ImageVolumeStep::Pull { reference, .. }, ActionOutcome::Image { id, size_bytes, pulled_in, .. }) => {
                *image = VolumeImage { id: Some(id), ..VolumeImage::default() };
                vec![PodEvent::about("", false, "Pulled", image::pulled_message(reference, size_bytes, pulled_in))]
            }
            (ImageVolumeStep::Pull { .. }, ActionOutcome::Pinned { image_id }) => {
                *image = VolumeImage { id: Some(image_id), ..VolumeImage::default() };
                Vec::new()
            }
            (ImageVolumeStep::Pull { reference, .. }, ActionOutcome::Failed(ActionFailure { reason, message })) => {
                let cause = match reason {
                    PULL_ERROR => image::pull_failed_message(reference, &message),
                    _ => message.clone(),
                };
                image::back_off(&mut image.backoff, &message, now);
                image.failure = Some(PullFailure { reason, message });
                vec![
                    PodEvent::about("", true, image::event_reason(reason), cause),
                    PodEvent::about("", true, "Failed", format!("Error: {reason}")),
                ]
            }
            (ImageVolumeStep::Mount { .. }, outcome) => {
                // The image may have been removed, so a failed mount starts over.
                image.id = None;
                let view = self.volume_mut(volume);
                view.set_up_ended(view.generation, outcome, now)
            }
            _ => Vec::new(),
        }
    }
}

fn next_step(
    observed: &Observed,
    volume: &str,
    source: &ImageVolumeSource,
    now: Timestamp,
    wake: &mut Wake,
) -> Option<ImageVolumeStep> {
    let known = observed.volume_images.get(volume).cloned().unwrap_or_default();
    if let Some(image_id) = known.id {
        return Some(ImageVolumeStep::Mount { image_id });
    }
    let Some(retry_at) = known.backoff.wait(now).or_else(|| observed.volume(volume).set_up.wait(now)) else {
        let as_container = Container {
            image: source.reference.clone(),
            image_pull_policy: source.pull_policy.clone(),
            ..Container::default()
        };
        let policy = image::policy(&as_container);
        return Some(ImageVolumeStep::Pull { reference: as_container.image.unwrap_or_default(), policy });
    };
    wake.at(retry_at);
    known.failure.filter(|failure| failure.reason == PULL_ERROR)?;
    let report_at = known.backoff.raised_at? + SHOW_FAILURE;
    if report_at > now {
        wake.at(report_at);
        return None;
    }
    Some(ImageVolumeStep::ReportBackoff)
}

fn mounts(container: &Container, volume: &str) -> bool {
    container.volume_mounts.iter().flatten().any(|mount| mount.name == volume)
}
