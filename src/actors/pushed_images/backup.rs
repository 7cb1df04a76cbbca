//! A voter's part in backups and restores of pushed images. A repository holds the blobs of a namespace like a volume.

use std::collections::BTreeSet;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use tokio::sync::Mutex;

use super::PushedImages;
use super::record::StoredCatalog;
use shoal_archive::{JobLink, JobOutcome, JobVolume, SavedContent, VolumeCapture, VolumeJob, VolumeRepository};
use shoal_model::json_text;
use shoal_procedure::image_catalog::{BlobRef, ImageCatalog, ImageOwner, PushedImage};
use shoal_procedure::image_upkeep::{describe, is_same, merge_restored};
use shoal_runtime::directory;
use shoal_store::level;
use shoal_world::task::spawn_blocking;

/// How often a restore repeats its write if the catalog has changed.
const MAX_CONFLICTS: usize = 10;
/// The most nodes besides an image's holders from which a blob is requested.
const MAX_OTHER_SOURCES: usize = 8;

type JobResult<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The jobs for pushed images. The `object` of their volume is an [`ImageCatalog`].
pub struct ImageJobs {
    images: Arc<PushedImages>,
    /// Guards the staging directory.
    turn: Mutex<()>,
}

impl ImageJobs {
    /// Removes the files that an interrupted job has staged.
    pub fn new(images: Arc<PushedImages>) -> Self {
        // After a failure, the next job removes them.
        let _ = directory::remove(&images.blobs.staging());
        Self { images, turn: Mutex::default() }
    }

    pub fn is_busy(&self) -> bool {
        self.turn.try_lock().is_err()
    }

    /// Runs a job for which [`VolumeJob::is_for_images`] holds.
    pub async fn run(&self, job: VolumeJob, link: JobLink) -> JobResult<JobOutcome> {
        if self.images.store.level() < level::RETURNING_NODES {
            return Err("the cluster's upgrade is not finalized".into());
        }
        let _turn = self.turn.lock().await;
        let outcome = match job {
            VolumeJob::Save { backup_id, volumes } => {
                self.save(backup_id, volumes.first().ok_or("the job is empty")?, &link).await
            }
            VolumeJob::Restore { volume, content, .. } => self.restore_blobs(&volume, content, &link).await,
            VolumeJob::RestoreImages(catalogs) => self.restore_catalogs(catalogs).await,
            _ => Err("the job is not for pushed images".into()),
        };
        let staging = self.images.blobs.staging();
        spawn_blocking(move || directory::remove(&staging)).await??;
        outcome
    }

    /// An image that no node has does not keep the others out of the backup.
    async fn save(&self, backup_id: String, volume: &JobVolume, link: &JobLink) -> JobResult<JobOutcome> {
        let catalog: ImageCatalog = json_text::read(&volume.object)?;
        let path = self.create_staging()?;
        let mut problem = None;
        for image in &catalog.images {
            link.meter()(0)?;
            // A user cannot remove an untagged image, so its loss must not make every later backup partial.
            if let Err(error) = self.stage(&catalog.owner, image, &path).await
                && (!image.tags.is_empty() || self.images.candidates().iter().any(|node| image.nodes.contains(node)))
            {
                problem = Some(format!("it lacks {}: {error}", describe(&catalog, image)));
            }
        }
        let began = self.images.world.clock.now();
        let capture = VolumeCapture { path, is_copy: true, began, max_excess_bytes: u64::MAX, meter: link.meter() };
        let repository = VolumeRepository::new(Arc::new(link.clone()), &volume.name, &volume.key)?;
        let content = spawn_blocking(move || repository.save(&backup_id, capture)?.commit()).await??;
        Ok(match problem {
            Some(problem) => JobOutcome::SavedInPart(content, problem),
            None => JobOutcome::Saved(vec![content]),
        })
    }

    /// Links intact blobs into `staging`, which also protects them from a sweep.
    async fn stage(&self, owner: &ImageOwner, image: &PushedImage, staging: &Path) -> JobResult<()> {
        for blob in image.blobs() {
            let source = self.images.blobs.path(owner, &blob.digest)?;
            let staged = staging.join(source.file_name().unwrap_or_default());
            if staged.exists() {
                continue;
            }
            if source.exists() {
                let (blobs, owner, digest) = (self.images.blobs.clone(), owner.clone(), blob.digest.clone());
                spawn_blocking(move || blobs.verify(&owner, &digest)).await??;
            }
            self.images.fetch(owner, &[blob], &self.sources(image)).await?;
            fs::hard_link(source, staged)?;
        }
        Ok(())
    }

    /// Installs the saved blobs on this node, under their owner in the backup.
    async fn restore_blobs(&self, volume: &JobVolume, content: SavedContent, link: &JobLink) -> JobResult<JobOutcome> {
        let catalog: ImageCatalog = json_text::read(&volume.object)?;
        let staging = self.create_staging()?;
        let repository = VolumeRepository::new(Arc::new(link.clone()), &volume.name, &volume.key)?;
        let blobs = self.images.blobs.clone();
        let meter = link.meter();
        let install = move || -> JobResult<JobOutcome> {
            blobs.check_space(content.disk_bytes)?;
            repository.restore(&content, &staging, &meter)?;
            for (digest, size) in catalog.blob_sizes() {
                let staged = staging.join(blobs.path(&catalog.owner, &digest)?.file_name().unwrap_or_default());
                // A partial backup lacks some, and a forged one may have a link or a device in their place.
                if staged.symlink_metadata().is_ok_and(|metadata| metadata.is_file()) {
                    blobs.adopt(&catalog.owner, &BlobRef { digest, size }, &staged)?;
                    fs::remove_file(staged)?;
                }
            }
            Ok(JobOutcome::Restored)
        };
        spawn_blocking(install).await?
    }

    /// Merges the catalogs of one namespace into its current one, in one write. No tag moves to an image without blobs.
    async fn restore_catalogs(&self, mut catalogs: Vec<ImageCatalog>) -> JobResult<JobOutcome> {
        let store = &self.images.store;
        let namespace = catalogs.first().ok_or("the job is empty")?.owner.namespace.clone();
        store.barrier().await?;
        let current = StoredCatalog::read(store, &namespace)?.catalog;
        let mut missing = Vec::new();
        let mut adopted = BTreeSet::new();
        for saved in &mut catalogs {
            for image in std::mem::take(&mut saved.images) {
                match self.provide(&saved.owner, &image, &current, &mut adopted).await {
                    Ok(nodes) => saved.images.push(PushedImage { nodes, ..image }),
                    Err(error) => missing.push(format!("pushed image {}: {error}", describe(saved, &image))),
                }
            }
        }
        for _ in 0..MAX_CONFLICTS {
            store.barrier().await?;
            let mut stored = StoredCatalog::read(store, &namespace)?;
            let mut displaced = Vec::new();
            for saved in &catalogs {
                displaced.extend(merge_restored(&mut stored.catalog, saved, self.images.world.clock.now()));
            }
            let is_done = stored.catalog.images.is_empty();
            if stored.catalog.owner == current.owner && (is_done || stored.write(store).await?) {
                return Ok(JobOutcome::ImagesRestored { displaced, missing });
            }
        }
        Err("the namespace's images keep changing".into())
    }

    /// Makes sure that a node has the blobs of `image` for the owner of `current`. Returns the new holders.
    async fn provide(
        &self,
        saved_owner: &ImageOwner,
        image: &PushedImage,
        current: &ImageCatalog,
        adopted: &mut BTreeSet<String>,
    ) -> JobResult<Vec<String>> {
        let blobs = image.blobs();
        let present = current.images.iter().find(|present| is_same(present, image));
        for holder in present.map_or_default(|present| present.nodes.clone()) {
            if self.images.candidates().contains(&holder)
                && self.images.missing_on(&holder, &current.owner, &blobs).await.is_ok_and(|missing| missing.is_empty())
            {
                return Ok(vec![holder]);
            }
        }
        self.images.fetch(saved_owner, &blobs, &self.sources(image)).await?;
        for blob in blobs {
            if *saved_owner != current.owner && !adopted.contains(&blob.digest) {
                let source = self.images.blobs.path(saved_owner, &blob.digest)?;
                let (store, owner, digest) = (self.images.blobs.clone(), current.owner.clone(), blob.digest.clone());
                spawn_blocking(move || store.adopt(&owner, &blob, &source)).await??;
                adopted.insert(digest);
            }
        }
        Ok(vec![self.images.mesh.me().to_string()])
    }

    /// The copies may have moved since the catalog was saved.
    fn sources(&self, image: &PushedImage) -> Vec<String> {
        let (mut holders, others): (Vec<_>, Vec<_>) =
            self.images.candidates().into_iter().partition(|node| image.nodes.contains(node));
        holders.extend(others.into_iter().take(MAX_OTHER_SOURCES));
        holders
    }

    fn create_staging(&self) -> io::Result<PathBuf> {
        let staging = self.images.blobs.staging();
        directory::remove(&staging)?;
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&staging)?;
        Ok(staging)
    }
}
