//! The pushed images in `shoal restore`. A voter first receives their blobs, and records them once their namespaces exist.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::access::ApiHosts;
use super::progress::describe_size;
use super::report::RestoreReport;
use super::versions::ChosenBackup;
use crate::arguments::backup::RestoreFlags;
use crate::failure::Failure;
use shoal_actors::cluster::backups::volumes::{VolumeInventory, blocking};
use shoal_archive::{BackupCoordinator, BackupRepository, HostedVolume, JobOutcome, RestoreOptions, SavedVolume};
use shoal_archive::{VolumeHosts as _, VolumeJob, request_job};
use shoal_procedure::image_catalog::ImageCatalog;

/// The restore of a backup's pushed images.
pub(super) struct ImageRestore<'a> {
    hosts: &'a ApiHosts<'a>,
    /// `None` for a backup file, whose images return only if the nodes still have their blobs.
    repository: Option<Arc<BackupRepository>>,
    versions: Vec<SavedVolume>,
    /// The backup's catalogs, by namespace.
    saved: BTreeMap<String, ImageCatalog>,
    /// The cluster's catalogs of the namespaces that get another UID, which would otherwise lose their images.
    carried: BTreeMap<String, ImageCatalog>,
    node: String,
}

impl<'a> ImageRestore<'a> {
    pub(super) fn new(hosts: &'a ApiHosts<'a>, backup: Option<&ChosenBackup>) -> Self {
        Self {
            hosts,
            repository: backup.map(|backup| backup.repository.clone()),
            versions: backup.map_or_default(|backup| backup.manifest.volumes.clone()),
            saved: BTreeMap::new(),
            carried: BTreeMap::new(),
            node: String::new(),
        }
    }

    /// Selects the catalogs, and returns notes for the user. Nothing is changed yet.
    pub(super) fn plan(
        &mut self,
        flags: &RestoreFlags,
        saved: &VolumeInventory,
        current: &VolumeInventory,
    ) -> Vec<String> {
        let mut notes = Vec::new();
        for catalog in saved.live_images().filter(|catalog| flags.includes(&catalog.owner.namespace)) {
            let namespace = &catalog.owner.namespace;
            notes.push(format!("pushed images of namespace {namespace} in the backup: {}", catalog.images.len()));
            self.saved.insert(namespace.clone(), catalog.clone());
        }
        // The restore of one namespace retains its UID.
        for catalog in current.images.iter().filter(|_| flags.client.namespace.is_none()) {
            // The catalog of a deleted namespace gives way to the namespace that has its name now.
            let is_latest =
                current.namespaces.get(&catalog.owner.namespace).is_none_or(|uid| *uid == catalog.owner.uid);
            if is_latest && saved.namespaces.get(&catalog.owner.namespace).is_some_and(|uid| *uid != catalog.owner.uid)
            {
                self.carried.insert(catalog.owner.namespace.clone(), catalog.clone());
            }
        }
        notes
    }

    /// Transfers the blobs. After a failure, [`Self::record`] reports the images that the cluster does not have.
    pub(super) async fn transfer(&mut self) -> Result<(), Failure> {
        if self.saved.is_empty() && self.carried.is_empty() {
            return Ok(());
        }
        self.node = self.hosts.image_node().await.map_err(Failure::new)?;
        let Some(repository) = self.repository.clone() else { return Ok(()) };
        let shared = repository.clone();
        let lease = blocking(move || Ok(shared.lease_for_reading())).await?;
        let coordinator = BackupCoordinator::new(self.hosts, repository, lease);
        for (namespace, catalog) in &self.saved {
            let volume = HostedVolume::of_images(catalog, &self.node)?;
            let Some(SavedVolume { content, .. }) = self.versions.iter().find(|saved| saved.name == volume.name) else {
                continue;
            };
            eprintln!("restoring {} of pushed images of namespace {namespace}", describe_size(content.size_bytes));
            let restored = coordinator.restore(&volume, content, false, RestoreOptions::default()).await;
            self.hosts.erase_progress();
            if let Err(error) = restored {
                eprintln!("warning: failed to transfer the pushed images of namespace {namespace}: {error}");
            }
        }
        coordinator.release().await;
        Ok(())
    }

    /// Restores the tags and the sharing. The controllers must still be paused, or pods would start from newer images.
    pub(super) async fn record(self, report: &mut RestoreReport) {
        let mut jobs: BTreeMap<&String, Vec<ImageCatalog>> = BTreeMap::new();
        for (namespace, catalog) in self.carried.iter().chain(&self.saved) {
            jobs.entry(namespace).or_default().push(catalog.clone());
        }
        for (namespace, catalogs) in jobs {
            match self.send(catalogs).await {
                Ok((displaced, missing)) => {
                    report.notes.extend(displaced.iter().map(|image| format!("a newer image is kept as {image}")));
                    report.left_out.extend(missing);
                }
                Err(error) => report.left_out.push(format!("the pushed images of namespace {namespace}: {error}")),
            }
        }
    }

    async fn send(&self, catalogs: Vec<ImageCatalog>) -> Result<(Vec<String>, Vec<String>), String> {
        let mut stream = self.hosts.connect(&self.node).await?;
        match request_job(&mut *stream, &VolumeJob::RestoreImages(catalogs)).await? {
            JobOutcome::ImagesRestored { displaced, missing } => Ok((displaced, missing)),
            _ => Err("the node sent an unexpected result".into()),
        }
    }
}
