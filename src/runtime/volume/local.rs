//! The driver `local.shoal.dev`: volumes on the node's data disk.
//!
//! ```text
//! <root>/<name>           a directory
//! <root>/<name>.project   the number of its project, where a `quota` bounds it
//! <root>/<name>.img       or an `image`, which is reached through a `loop_device`
//! <root>/.<name>.label    the `label` that identifies its data
//! ```

pub(super) mod contents;
pub(super) mod exchange;
pub(super) mod held;
mod image;
mod inventory;
mod label;
mod loop_device;
mod passes;
mod quota;
pub(super) mod snapshots;
#[cfg(test)]
mod tests;
pub(super) mod trash;
mod trash_entry;
mod unfinished;

use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;

use super::{Growth, MountPaths, NodeVolume, Publication, PublishedVolume, VolumeDriver, VolumeUsage};
use super::{file_system, persistent};
use crate::container::name_of_pod;
use crate::{Error, directory};
use contents::LocalVolumes;
use shoal_procedure::copies::CopyLabel;

pub(super) struct LocalDriver(pub Arc<LocalVolumes>);

/// Detaches the loop devices of a node that is down, by its data directory.
pub fn detach_images(data: &Path) -> io::Result<()> {
    for entry in persistent::unless_missing(fs::read_dir(data.join("volumes")))?.into_iter().flatten() {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "img") {
            loop_device::detach(&path)?;
        }
    }
    Ok(())
}

impl LocalDriver {
    /// Runs `job` with the volume and its directory or image.
    async fn run<T: Send + 'static>(
        &self,
        volume: &NodeVolume,
        job: impl FnOnce(&NodeVolume, &Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let path = self.0.path(volume)?;
        let own = volume.clone();
        self.0.locks.run(&volume.handle, move || job(&own, &path)).await
    }
}

#[async_trait]
impl VolumeDriver for LocalDriver {
    async fn provision(&self, volume: &NodeVolume) -> Result<bool, Error> {
        let volumes = Arc::clone(&self.0);
        let provisioned = self.run(volume, move |volume, path| {
            release_trash_for_image(&volumes, volume, path);
            let is_new = !path.try_exists()?;
            let is_enforced = provision(volume, &volumes.root, path)?;
            if is_new && let Some(found) = label::read(path)? {
                label::write_or_warn(path, path, CopyLabel { origin: format!("new:{}", volume.handle), ..found });
            }
            Ok(is_enforced)
        });
        provisioned.await
    }

    async fn delete(&self, volume: &NodeVolume) -> Result<(), Error> {
        self.0.remove(&self.0.staged_path(volume)?).await?;
        let root = self.0.root.clone();
        let deleted = self.run(volume, move |volume, path| {
            if is_image(volume) {
                image::delete(path)?;
            } else {
                persistent::delete(&root, &volume.handle).and_then(|()| quota::release(path))?;
            }
            label::remove(path)
        });
        deleted.await
    }

    async fn stage(&self, volume: &NodeVolume, first: &Publication) -> Result<(), Error> {
        let staging = first.at.staging.clone();
        let stage = if is_image(volume) { image::stage } else { file_system::stage_directory };
        self.run(volume, move |volume, path| stage(volume, path, &staging)).await
    }

    async fn publish(&self, volume: &NodeVolume, publication: &Publication) -> Result<PublishedVolume, Error> {
        let staging = publication.at.staging.clone();
        let path = self.run(volume, move |volume, path| staged(volume, path, &staging)).await?;
        Ok(PublishedVolume { path, takes_group: true, refresh_at: None })
    }

    async fn unpublish(&self, _: &NodeVolume, _: &MountPaths) -> Result<(), Error> {
        Ok(())
    }

    async fn unstage(&self, volume: &NodeVolume, staging: &Path) -> Result<(), Error> {
        // Such a volume was never staged, and its pod must be able to end.
        if name_of_pod(&volume.handle).is_err() {
            return Ok(());
        }
        let staging = staging.to_owned();
        let unstaged = self.run(volume, move |volume, path| {
            file_system::unmount(&staging)?;
            if is_image(volume) { loop_device::detach(path) } else { Ok(()) }
        });
        unstaged.await
    }

    async fn grow(&self, volume: &NodeVolume, at: &MountPaths) -> Result<Growth, Error> {
        let staging = at.staging.clone();
        let volumes = Arc::clone(&self.0);
        let grown = self.run(volume, move |volume, path| {
            release_trash_for_image(&volumes, volume, path);
            if is_image(volume) {
                image::grow(volume, path, &staging)
            } else {
                quota::limit(path, volume.size_bytes).map(|()| Growth::Done)
            }
        });
        grown.await
    }

    async fn usage(&self, volume: &NodeVolume, at: &MountPaths) -> Result<Option<VolumeUsage>, Error> {
        let (staging, capacity_bytes) = (at.staging.clone(), volume.size_bytes);
        if volume.block {
            return Ok(Some(VolumeUsage { capacity_bytes, ..VolumeUsage::default() }));
        }
        let measured = self.run(volume, move |volume, path| {
            let is_enforced = is_image(volume) || quota::project(path)?.is_some();
            Ok((file_system::usage(&staged(volume, path, &staging)?)?, (!is_enforced).then(|| path.to_owned())))
        });
        let (disk, plain) = measured.await?;
        let Some(plain) = plain else { return Ok(Some(disk)) };
        let used_bytes = directory::disk_usage(plain).await.map_err(|error| Error::System(error.to_string()))?;
        let available_bytes = capacity_bytes.saturating_sub(used_bytes).min(disk.available_bytes);
        Ok(Some(VolumeUsage { capacity_bytes, used_bytes, available_bytes, ..disk }))
    }
}

fn provision(volume: &NodeVolume, root: &Path, path: &Path) -> io::Result<bool> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(root)?;
    if is_image(volume) {
        return image::provision(volume, path).map(|()| true);
    }
    contents::provision_directory(volume, root, path)
}

/// An image is allocated in full, and the trash must not be the reason that it does not fit.
fn release_trash_for_image(volumes: &LocalVolumes, volume: &NodeVolume, path: &Path) {
    let missing_bytes = || volume.size_bytes.saturating_sub(fs::metadata(path).map_or(0, |image| image.len()));
    if is_image(volume)
        && let Err(error) = volumes.release_trash_for(missing_bytes())
    {
        tracing::warn!(%error, "failed to release the data of deleted volumes");
    }
}

/// What pods get of a staged volume.
fn staged(volume: &NodeVolume, path: &Path, staging: &Path) -> io::Result<PathBuf> {
    match (is_image(volume), volume.block) {
        (true, true) => loop_device::attach(path),
        (true, false) => file_system::existing(&staging.join(image::CONTENT)),
        (false, _) => file_system::staged_directory(path, staging),
    }
}

fn is_image(volume: &NodeVolume) -> bool {
    LocalVolumes::is_image(volume)
}
