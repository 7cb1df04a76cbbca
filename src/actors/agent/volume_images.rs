//! Records which image each image volume has, in a file of the pod's directory.
//!
//! The record outlives the node process. A pod therefore keeps its image if the tag moves or the registry is down, and
//! garbage collection spares an image that has lost its tag. The pushed image that a pod used last is recorded likewise.

use k8s_openapi::api::core::v1::Pod;

use shoal_plan::pod::{containers, image_volumes};
use shoal_procedure::image_catalog::PushedReference;
use shoal_runtime::Error;
use shoal_runtime::images::Digest;
use shoal_runtime::volume::{PayloadFile, Volumes};

/// Longer than any image ID.
const MAX_ID_BYTES: usize = 256;

/// The ID of the image that was recorded for `volume`.
pub async fn pinned(volumes: &dyn Volumes, pod_uid: &str, volume: &str) -> Result<Option<String>, Error> {
    let bytes = volumes.read(pod_uid, &file_name(volume), MAX_ID_BYTES).await?;
    // A power loss can leave the file empty or full of zeros. The mount is gone then, too.
    Ok(String::from_utf8(bytes).ok().filter(|id| !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_graphic())))
}

/// Records the image of `volume`.
pub async fn pin(volumes: &dyn Volumes, pod_uid: &str, volume: &str, image_id: &str) -> Result<(), Error> {
    let file = PayloadFile { bytes: image_id.as_bytes().to_vec(), mode: 0o600, owner: None };
    volumes.write(pod_uid, &file_name(volume), &file).await.map(drop)
}

/// Removes the record of `volume`.
pub async fn unpin(volumes: &dyn Volumes, pod_uid: &str, volume: &str) -> Result<(), Error> {
    volumes.remove_file(pod_uid, &file_name(volume)).await
}

/// The images that the volumes of `pod` need: the recorded ID of each, or else its reference. Also the IDs of its
/// containers' pushed images, which the runtime does not know by their references.
pub async fn needed(volumes: &dyn Volumes, pod: &Pod) -> Result<Vec<String>, Error> {
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    let sources: Vec<_> = image_volumes::sources(pod).collect();
    let mut images = Vec::new();
    for (volume, source) in sources {
        images.extend(pinned(volumes, uid, volume).await?.or_else(|| source.reference.clone()));
    }
    for key in pushed_keys(pod) {
        images.extend(pinned(volumes, uid, &key).await?);
    }
    Ok(images)
}

/// Takes the place of a volume's name in the record of a pushed image. No volume has a dot in its name.
pub fn pushed_key(reference: &str) -> String {
    format!("{}.pushed", Digest::of(reference.as_bytes()).hex())
}

fn pushed_keys(pod: &Pod) -> Vec<String> {
    let references = containers::slots(pod).filter_map(|slot| slot.container.image.as_deref());
    references.filter(|reference| PushedReference::parse(reference).is_some()).map(pushed_key).collect()
}

fn file_name(volume: &str) -> String {
    format!("{volume}.image")
}
