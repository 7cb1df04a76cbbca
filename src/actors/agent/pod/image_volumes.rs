//! Mounts an image volume. `plan::pod::image_volumes` decides when.

use std::path::PathBuf;

use super::context::PodContext;
use crate::agent::volume_images;
use shoal_plan::pod::volumes::MountedVolume;
use shoal_plan::pod::{ActionFailure, ActionOutcome};
use shoal_runtime::Error;
use shoal_runtime::volume::{VolumeKind, VolumeSpec};

/// The outcome of a pull that is not needed because the volume already has an image.
pub async fn pinned(site: &PodContext, volume: &str) -> Option<ActionOutcome> {
    match volume_images::pinned(&*site.parts.volumes, site.uid(), volume).await {
        Ok(image_id) => image_id.map(|image_id| ActionOutcome::Pinned { image_id }),
        Err(error) => Some(ActionOutcome::Failed(ActionFailure { reason: "ErrImagePull", message: error.to_string() })),
    }
}

/// Mounts the image, or finds its mount again.
pub async fn mount(site: &PodContext, volume: &str, image_id: &str) -> ActionOutcome {
    let mut result = Box::pin(try_mount(site, volume, image_id)).await;
    if matches!(result, Err(Error::NotFound(_))) {
        // The next attempt pulls the image again.
        result = volume_images::unpin(&*site.parts.volumes, site.uid(), volume).await.and(result);
    }
    match result {
        Ok(path) => {
            let image_id = Some(image_id.to_owned());
            ActionOutcome::Mounted(MountedVolume { path, read_only: true, image_id, ..MountedVolume::default() })
        }
        Err(error) => ActionOutcome::Failed(ActionFailure {
            reason: "FailedMount",
            message: format!("MountVolume.SetUp failed for volume {volume:?} : {error}"),
        }),
    }
}

/// Returns an empty path if the runtime mounts the image itself.
async fn try_mount(site: &PodContext, volume: &str, image_id: &str) -> Result<PathBuf, Error> {
    let parts = &site.parts;
    // First, so that garbage collection spares the image, and so that a restarted node finds the pod's remains.
    volume_images::pin(&*parts.volumes, site.uid(), volume, image_id).await?;
    parts.puller.note_use(image_id);
    let Some(layers) = parts.runtime.image_layers(site.uid(), image_id).await? else {
        let image = parts.runtime.image(image_id).await?;
        return image.map(|_| PathBuf::new()).ok_or_else(|| Error::NotFound(format!("image {image_id}")));
    };
    let spec = VolumeSpec { name: volume.to_owned(), kind: VolumeKind::Image { layers }, group: None };
    parts.volumes.prepare(site.uid(), &spec).await
}
