//! The driver of volumes that are written into a pod and need no record: `emptyDir`, `hostPath`, and files made from objects.

use std::sync::Arc;

use async_trait::async_trait;

use super::{MountPaths, NodeVolume, Publication, PublishedVolume, VolumeDriver, VolumeSpec, Volumes};
use crate::Error;

/// Publishes [`Publication::content`] in the pod's directory, with which it goes.
pub struct EphemeralDriver(pub Arc<dyn Volumes>);

#[async_trait]
impl VolumeDriver for EphemeralDriver {
    async fn publish(&self, _: &NodeVolume, publication: &Publication) -> Result<PublishedVolume, Error> {
        let Publication { at, group, content, .. } = publication;
        let kind = content.clone().ok_or_else(|| Error::Config("the volume has no content".to_owned()))?;
        let path = self.0.prepare(&at.pod_uid, &VolumeSpec { name: at.name.clone(), kind, group: *group }).await?;
        Ok(PublishedVolume { path, ..PublishedVolume::default() })
    }

    async fn unpublish(&self, _: &NodeVolume, at: &MountPaths) -> Result<(), Error> {
        self.0.tear_down(&at.pod_uid, &at.name).await
    }
}
