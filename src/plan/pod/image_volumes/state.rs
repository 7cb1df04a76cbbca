//! What a pod's supervisor knows of the image of an image volume, and how a failed pull appears in a container's status.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, ContainerState, ContainerStateWaiting};

use crate::pod::backoff::Backoff;

/// The image of one volume.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VolumeImage {
    /// Its ID in the runtime, once it is on the node.
    pub id: Option<String>,
    /// Why the last pull failed.
    pub failure: Option<PullFailure>,
    /// The delay before the next pull.
    pub backoff: Backoff,
}

/// A failed pull, as the containers that mount the volume report it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PullFailure {
    /// `ErrImagePull` and later `ImagePullBackOff`; or `InvalidImageName` or `ErrImageNeverPull`.
    pub reason: &'static str,
    /// The cause.
    pub message: String,
}

/// Replaces the reason of a container that waits for its creation if the image of one of its volumes cannot be pulled.
pub fn explain_wait(
    mut state: ContainerState,
    container: &Container,
    images: &BTreeMap<String, VolumeImage>,
) -> ContainerState {
    let mut mounts = container.volume_mounts.iter().flatten();
    let failure = mounts.find_map(|mount| images.get(&mount.name)?.failure.as_ref());
    if let (Some(failure), Some(waiting)) = (failure, &mut state.waiting)
        && matches!(waiting.reason.as_deref(), Some("ContainerCreating" | "PodInitializing"))
    {
        *waiting =
            ContainerStateWaiting { reason: Some(failure.reason.to_owned()), message: Some(failure.message.clone()) };
    }
    state
}
