//! The actions that make an image available to a container or an image volume.

use std::time::Duration;

use super::context::PodContext;
use super::pushed_image::PushedPull;
use crate::agent::images::folder;
use shoal_plan::pod::action::ImageVolumeStep;
use shoal_plan::pod::{ActionFailure, ActionOutcome, PullPolicy};
use shoal_procedure::image_catalog::PushedReference;
use shoal_runtime::{Error, Image};

pub async fn image_volume(site: &PodContext, volume: &str, step: &ImageVolumeStep) -> ActionOutcome {
    match step {
        ImageVolumeStep::Pull { reference, policy } => match super::image_volumes::pinned(site, volume).await {
            Some(outcome) => outcome,
            None => ensure_image(site, "", reference, *policy).await,
        },
        ImageVolumeStep::Mount { image_id } => super::image_volumes::mount(site, volume, image_id).await,
        ImageVolumeStep::ReportBackoff => ActionOutcome::Done,
    }
}

pub async fn ensure_image(site: &PodContext, container: &str, image: &str, policy: PullPolicy) -> ActionOutcome {
    let auths = crate::agent::credentials::of_pod(site, image);
    if let (Some(source), Some(parsed)) = (site.parts.puller.pushed(), PushedReference::parse(image)) {
        let pull = PushedPull { site, source, container, reference: image, parsed, policy, auths: &auths };
        return match Box::pin(pull.run()).await {
            Ok((found, pulled_in)) => image_outcome(found, pulled_in),
            Err(error) => image_failure(image, &error),
        };
    }
    if policy != PullPolicy::Always {
        let found = match site.parts.runtime.image(image).await {
            Ok(found) => found,
            Err(error) => return image_failure(image, &error),
        };
        match found {
            Some(found) if site.parts.puller.may_use(&found, &auths) => return image_outcome(found, None),
            found if policy == PullPolicy::Never => {
                let loaded = folder::wait_for(&site.parts.imports, image).await;
                return loaded
                    .map_or_else(|| never_pulled(image, found.is_some()), |loaded| image_outcome(loaded, None));
            }
            _ => {}
        }
    }
    super::report::tell(site, crate::agent::credentials::warnings(site)).await;
    super::report::pulling(site, container, image).await;
    let began = tokio::time::Instant::now();
    let pull = site.parts.puller.pull(image, &auths);
    let pulled = match policy {
        PullPolicy::Always => pull.await,
        _ => Box::pin(folder::or_pull(&site.parts.imports, image, pull)).await,
    };
    match pulled {
        Ok(found) => image_outcome(found, Some(began.elapsed())),
        Err(error) if policy == PullPolicy::Always && is_imported(site, image).await => {
            let hint = "the image was imported on this node; set imagePullPolicy to IfNotPresent to use it";
            image_failure(image, &Error::System(format!("{error} ({hint})")))
        }
        Err(error) => image_failure(image, &error),
    }
}

async fn is_imported(site: &PodContext, reference: &str) -> bool {
    let Ok(Some(image)) = site.parts.runtime.image(reference).await else { return false };
    !site.parts.imports.images.is_replaceable(&image) && site.parts.puller.may_use(&image, &[])
}

fn never_pulled(image: &str, is_here: bool) -> ActionOutcome {
    let message = if is_here {
        format!(
            "Container image {image:?} is present with pull policy of Never but does not have the proper credentials to access the image"
        )
    } else {
        format!("Container image {image:?} is not present with pull policy of Never")
    };
    ActionOutcome::Failed(ActionFailure { reason: "ErrImageNeverPull", message })
}

/// An image as `imageID` prints it.
pub fn printed_id(image: &Image) -> String {
    image.digests.first().unwrap_or(&image.id).clone()
}

fn image_outcome(image: Image, pulled_in: Option<Duration>) -> ActionOutcome {
    let printed = printed_id(&image);
    ActionOutcome::Image { printed, size_bytes: image.size_bytes, pulled_in, id: image.id }
}

fn image_failure(image: &str, error: &Error) -> ActionOutcome {
    ActionOutcome::Failed(match error {
        Error::InvalidReference(_) => ActionFailure {
            reason: "InvalidImageName",
            message: format!("Failed to apply default image tag {image:?}: {error}"),
        },
        _ => ActionFailure { reason: "ErrImagePull", message: error.to_string() },
    })
}
