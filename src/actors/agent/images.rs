//! Image administration on this node: imports, pulls on request, and pruning.
//!
//! `folder` loads the archives in `DATA/images`; `upload` receives archives through the API; `index` records which
//! images came from an archive. Such an image may be the only copy in the cluster, so garbage collection skips it.

pub mod folder;
mod index;
pub(super) mod upload;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::parts::NodeSettings;
use super::puller::ImagePuller;
use super::pushed;
use crate::executor::Executor;
use index::ImportIndex;
use shoal_model::CollectTree as _;
use shoal_plan::pod::{containers, image::BUILT_IN};
use shoal_runtime::volume::{DiskSpace, Volumes};
use shoal_runtime::{ContainerRuntime, Error, Image};
use shoal_view::{Objects, Stored as _};
use shoal_world::clock::Clock;

/// The state of image imports that the agent's parts share.
#[derive(Default)]
pub struct ImageImports {
    /// The data directory. Unset in the simulator, which imports nothing.
    data: OnceLock<PathBuf>,
    index: Mutex<ImportIndex>,
    /// Whether archives of the folder are being loaded. Receivers are notified before each archive and after the last.
    loading: watch::Sender<bool>,
    uploads: upload::Uploads,
}

/// The dependencies of image imports and pruning.
#[derive(Clone)]
pub struct ImageServices {
    pub(super) node: Arc<NodeSettings>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) runtime: Arc<dyn ContainerRuntime>,
    pub(super) volumes: Arc<dyn Volumes>,
    pub(super) objects: Arc<dyn Objects>,
    pub(super) executor: Arc<dyn Executor>,
    pub(super) puller: Arc<ImagePuller>,
    pub(super) images: Arc<ImageImports>,
}

/// The operations of `shoal image` on a running node.
#[derive(Clone)]
pub struct NodeImages(ImageServices);

/// The result of [`NodeImages::prune`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PruneReport {
    /// The names of the removed images.
    pub removed: Vec<String>,
    /// Their sizes. Shared layers count once per image.
    pub removed_bytes: u64,
    /// The number of unused images that were kept because no registry is known to have them.
    pub kept_imported: usize,
    /// One message for each image that could not be removed.
    pub failures: Vec<String>,
}

impl ImageImports {
    /// Whether a registry or a push delivered the image and no archive did, so that it can be pulled again.
    pub(super) fn is_replaceable(&self, image: &Image) -> bool {
        (!image.digests.is_empty() || pushed::is_only_pushed(image)) && !self.index.lock().imported.contains(&image.id)
    }

    /// Changes the index and saves it. After a failed write it still applies until the node restarts.
    fn update_index(&self, change: impl FnOnce(&mut ImportIndex)) {
        let mut index = self.index.lock();
        let before = index.clone();
        change(&mut index);
        if let Some(data) = self.data.get().filter(|_| *index != before)
            && let Err(error) = index.save(data)
        {
            tracing::warn!(%error, "failed to save the list of imported images");
        }
    }
}

impl NodeImages {
    /// The images of the node whose agent has these services.
    pub fn new(services: ImageServices) -> Self {
        Self(services)
    }

    /// Enables pushed images. A node calls it once, before its agent starts.
    pub fn use_pushed(&self, source: Arc<dyn pushed::PushedSource>) {
        self.0.puller.use_pushed(source);
    }

    /// Imports an archive and exempts its images from garbage collection.
    pub async fn import(&self, archive: &Path) -> Result<Vec<Image>, Error> {
        let images = self.0.runtime.import(archive).await?;
        self.0.images.update_index(|index| index.imported.extend(images.iter().map(|image| image.id.clone())));
        self.0.puller.note_imported(&images).await?;
        Ok(images)
    }

    /// Pulls an image with the node's registry settings and credentials.
    pub async fn pull(&self, reference: &str) -> Result<Image, Error> {
        let image = self.0.puller.pull(reference, &[]).await?;
        self.0.puller.note_use(&image.id);
        Ok(image)
    }

    /// Removes unused images that can be pulled again; with `all`, also imported ones. The built-in image and the images
    /// of the folder's archives are always kept.
    pub async fn prune(&self, all: bool, dry_run: bool) -> Result<PruneReport, Error> {
        let parts = &self.0;
        let mut report = PruneReport::default();
        for image in parts.runtime.images().await? {
            let is_built_in = image
                .references
                .iter()
                .any(|name| name.starts_with(BUILT_IN) && pushed::digest_reference(name).is_none());
            let is_pinned = is_built_in || parts.images.index.lock().is_in_folder(&image.id);
            // Checked for each image: pods arrive while earlier images are being removed.
            if is_pinned || used_images(parts).await?.contains(&image.id) {
                continue;
            }
            if !all && !parts.images.is_replaceable(&image) {
                report.kept_imported += 1;
                continue;
            }
            let removed = if dry_run { Ok(()) } else { parts.runtime.remove_image(&image.id).await };
            match removed {
                Ok(()) | Err(Error::NotFound(_)) => {
                    report.removed.extend(display_names(&image));
                    report.removed_bytes += image.size_bytes;
                }
                Err(error) => report.failures.push(format!("{}: {error}", display_names(&image).join(", "))),
            }
        }
        Ok(report)
    }
}

/// The IDs of the images of all containers and of all pods that are bound to this node.
async fn used_images(parts: &ImageServices) -> Result<BTreeSet<String>, Error> {
    let failed = |error: &dyn std::fmt::Display| Error::System(format!("failed to read this node's pods: {error}"));
    let pods = parts.objects.pods_near(&parts.node.name).map_err(|error| failed(&error))?;
    let mut references = BTreeSet::new();
    let mut own_pods = Vec::new();
    // A voter stores all pods of the cluster; most need not be decoded.
    let quoted_name = format!("\"{}\"", parts.node.name);
    for record in pods.iter().filter(|record| memchr::memmem::find(&record.value, quoted_name.as_bytes()).is_some()) {
        let pod = record.object().view::<Pod>().map_err(|error| failed(&error))?;
        if pod.spec.as_ref().and_then(|spec| spec.node_name.as_ref()) == Some(&parts.node.name) {
            own_pods.push(Arc::clone(&pod));
            references.extend(containers::slots(&pod).filter_map(|slot| slot.container.image.clone()));
        }
    }
    for pod in own_pods {
        references.extend(super::volume_images::needed(&*parts.volumes, &pod).await?);
    }
    let containers = parts.runtime.containers().await?;
    let mut used: BTreeSet<String> = containers.into_iter().map(|container| container.image_id).collect_tree();
    for reference in references {
        match parts.runtime.image(&reference).await {
            Err(Error::InvalidReference(_)) => {}
            found => used.extend(found?.map(|image| image.id)),
        }
    }
    Ok(used)
}

/// Fails if writing `bytes` would put the node under disk pressure, which evicts pods.
async fn check_free_space(parts: &ImageServices, bytes: u64) -> Result<(), String> {
    let disks = [parts.volumes.disk().await, parts.volumes.image_disk().await];
    disks.into_iter().flatten().try_for_each(|disk| check_disk(parts, disk, bytes))
}

fn check_disk(parts: &ImageServices, disk: DiskSpace, bytes: u64) -> Result<(), String> {
    let after = DiskSpace { free_bytes: disk.free_bytes.saturating_sub(bytes), ..disk };
    let percent = parts.node.reserves.least_free_disk;
    if after.lacks(percent).is_none() && (disk.bytes == 0 || after.free_bytes > 0) {
        return Ok(());
    }
    Err(format!(
        "not enough disk space: the import needs about {} MiB, {} MiB are free, and pods are evicted below {percent} %; \
         free space, for example with `shoal image prune`",
        bytes.div_ceil(1 << 20),
        disk.free_bytes >> 20
    ))
}

fn display_names(image: &Image) -> Vec<String> {
    let names = [&image.references, &image.digests].into_iter().find(|names| !names.is_empty());
    names.cloned().unwrap_or_else(|| vec![image.id.clone()])
}
