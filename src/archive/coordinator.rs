//! Runs a backup or a restore on the nodes of a cluster. The command line and the schedule share it.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use rustic_core::Id;

use crate::error::Error;
use crate::held::carry_over;
use crate::job::{JobOutcome, JobStream, JobVolume, NodeSurvey, RestoreOptions, VolumeJob};
use crate::manifest::{BackupManifest, FORMAT, IMAGES_PREFIX, OmittedVolume, SavedContent, SavedVolume};
use crate::manifest::{holds_host_path, holds_images};
use crate::relay::{JobError, run_job};
use crate::repository::{BackupRepository, RepositoryLease};
use crate::volume::VolumeKey;
use shoal_model::{SharedSort as _, Timestamp};
use shoal_procedure::image_catalog::ImageCatalog;
use shoal_world::task::spawn_blocking;

/// The number of nodes that transfer data at the same time.
pub const MAX_PARALLEL_NODES: usize = 4;

/// The coordinator's access to a cluster.
#[async_trait]
pub trait VolumeHosts: Sync {
    /// Opens a connection for one job to `node`.
    async fn connect(&self, node: &str) -> Result<Box<dyn JobStream>, String>;

    /// The node that has the volume now; `None` if the volume is deleted or being deleted.
    async fn locate(&self, volume: &str) -> Result<Option<String>, String>;

    /// The voter that saves and restores pushed images.
    async fn image_node(&self) -> Result<String, String> {
        Err("no node transfers pushed images".into())
    }

    /// Receives the number of bytes of volume data that a node has just processed.
    fn report_progress(&self, _bytes: u64) {}
}

/// A local volume of the cluster.
#[derive(Debug, Clone)]
pub struct HostedVolume {
    pub name: String,
    /// `NAMESPACE/NAME` of its PersistentVolumeClaim; empty if it has none.
    pub claim: String,
    pub node: String,
    /// The PersistentVolume in JSON.
    pub object: Bytes,
}

/// The input of a backup.
pub struct BackupOrder {
    /// The cluster's objects, as an unencrypted backup file.
    pub objects: Bytes,
    /// The volumes to save. Those of one group are on one node, and are captured at the same instant.
    pub groups: Vec<Vec<HostedVolume>>,
    /// The manifest's `time`, `cluster`, `scheduled` and `skipped`. The backup fills in the rest.
    pub manifest: BackupManifest,
}

/// A leased repository and a cluster. End it with [`BackupCoordinator::release`].
pub struct BackupCoordinator<'a> {
    hosts: &'a dyn VolumeHosts,
    repository: Arc<BackupRepository>,
    lease: Arc<RepositoryLease>,
}

enum VolumeResult {
    Saved(SavedVolume),
    Missing(OmittedVolume),
    Deleted(OmittedVolume),
}

impl HostedVolume {
    /// The pushed images of a namespace, as a volume on the voter `node`.
    pub fn of_images(catalog: &ImageCatalog, node: &str) -> io::Result<Self> {
        let namespace = &catalog.owner.namespace;
        Ok(Self {
            name: format!("{IMAGES_PREFIX}{namespace}"),
            claim: format!("{namespace}/pushed images"),
            node: node.to_owned(),
            object: serde_json::to_vec(catalog)?.into(),
        })
    }
}

impl<'a> BackupCoordinator<'a> {
    pub fn new(hosts: &'a dyn VolumeHosts, repository: Arc<BackupRepository>, lease: RepositoryLease) -> Self {
        Self { hosts, repository, lease: Arc::new(lease) }
    }

    /// Saves the volumes and then the objects. A volume whose node fails is recorded as missing. If the repository
    /// fails, no backup is recorded.
    pub async fn back_up(&self, order: BackupOrder) -> Result<BackupManifest, Error> {
        let id = new_backup_id();
        let mut by_node: BTreeMap<String, Vec<Vec<HostedVolume>>> = BTreeMap::new();
        let mut manifest = BackupManifest { format: FORMAT, id: id.clone(), ..order.manifest };
        for group in order.groups {
            let Some(first) = group.first() else { continue };
            if group.len() > 1 {
                manifest.groups.push(group.iter().map(|volume| volume.name.clone()).collect());
            }
            if !manifest.volumes.iter().any(|saved| saved.name == first.name) {
                by_node.entry(first.node.clone()).or_default().push(group);
            }
        }
        let nodes: Vec<_> = by_node.into_values().map(|groups| self.save_node(&id, groups)).collect();
        let results: Vec<_> = stream::iter(nodes).buffer_unordered(MAX_PARALLEL_NODES).try_collect().await?;
        for result in results.into_iter().flatten() {
            match result {
                VolumeResult::Saved(volume) => {
                    manifest.volumes.push(SavedVolume { time: manifest.time.clone(), ..volume });
                }
                VolumeResult::Missing(volume) => manifest.missing.push(volume),
                VolumeResult::Deleted(volume) => manifest.skipped.push(volume),
            }
        }
        manifest.volumes.shared_sort_by(|one, other| (&one.claim, &one.name).cmp(&(&other.claim, &other.name)));
        self.blocking(move |repository, lease| repository.commit(lease, &manifest, order.objects).map(|()| manifest))
            .await
    }

    /// Like [`Self::back_up`]. If the last backup is partial and began after `since`, the new one takes over its volumes
    /// and saves only the groups that lack one.
    pub async fn retry(&self, mut order: BackupOrder, since: Timestamp) -> Result<BackupManifest, Error> {
        // The lease keeps the listed versions from being pruned.
        let backups = self.blocking(|repository, _| repository.list()).await?.backups;
        let manifest = &mut order.manifest;
        let last = backups.iter().rfind(|last| last.has_origin_of(manifest) && last.time < manifest.time);
        if let Some(last) = last.filter(|last| !last.is_complete() && Timestamp::parse(last.began()) > Some(since)) {
            manifest.first_attempt = Some(last.began().to_owned());
            for group in &order.groups {
                // The new objects may list images that the last attempt does not have.
                if group.iter().any(|volume| last.is_saved_alone(&volume.name) || holds_images(&volume.name)) {
                    continue;
                }
                let saved =
                    group.iter().map(|volume| last.volumes.iter().find(|saved| saved.name == volume.name).cloned());
                manifest.volumes.extend(saved.collect::<Option<Vec<_>>>().unwrap_or_default());
            }
        }
        self.back_up(order).await
    }

    /// Saves the volumes of one pod, all or none. They are in no backup until [`Self::add`] gets the result.
    pub async fn save(&self, group: &[HostedVolume], manifest: BackupManifest) -> Result<BackupManifest, Error> {
        let mut manifest = BackupManifest { format: FORMAT, id: new_backup_id(), ..manifest };
        for result in self.save_group(&manifest.id, group).await?.map_err(io::Error::other)? {
            match result {
                VolumeResult::Saved(one) => manifest.volumes.push(SavedVolume { time: manifest.time.clone(), ..one }),
                VolumeResult::Missing(one) | VolumeResult::Deleted(one) => return Err(Error::Invalid(one.reason)),
            }
        }
        Ok(manifest)
    }

    /// Records a backup of the volumes in `manifest` and of the newest version of all others in the repository.
    pub async fn add(&self, mut manifest: BackupManifest, objects: Bytes) -> Result<(), Error> {
        self.blocking(move |repository, lease| {
            carry_over(&mut manifest, &repository.list()?.backups);
            repository.commit(lease, &manifest, objects)
        })
        .await
    }

    /// Returns the spare disk space of `node`, and the names of the `volumes` that have data on it.
    pub async fn survey(&self, node: &str, volumes: &[HostedVolume]) -> Result<NodeSurvey, String> {
        let volumes = volumes.iter().map(|volume| job_volume(volume, VolumeKey::default())).collect();
        match self.run(node, &VolumeJob::Survey(volumes)).await.map_err(|error| error.to_string())? {
            JobOutcome::Surveyed(survey) => Ok(survey),
            _ => Err(UNEXPECTED.into()),
        }
    }

    /// Installs `content` as the data of `volume` on its node. Returns false if existing data was kept.
    pub async fn restore(
        &self,
        volume: &HostedVolume,
        content: &SavedContent,
        overwrite: bool,
        options: RestoreOptions,
    ) -> Result<bool, String> {
        let job = VolumeJob::Restore { volume: self.with_key(volume), content: content.clone(), overwrite, options };
        match self.run(&volume.node, &job).await.map_err(|error| error.to_string())? {
            JobOutcome::Restored => Ok(true),
            JobOutcome::Kept => Ok(false),
            _ => Err(UNEXPECTED.into()),
        }
    }

    /// Releases the lease without blocking an asynchronous thread.
    pub async fn release(self) {
        let lease = self.lease;
        // After a failure, the blocking work for another node may still share the lease when the process exits.
        let _ = spawn_blocking(move || lease.release()).await;
    }

    async fn save_node(&self, id: &str, groups: Vec<Vec<HostedVolume>>) -> Result<Vec<VolumeResult>, Error> {
        let mut results = Vec::new();
        for group in groups {
            match self.save_group(id, &group).await? {
                Ok(saved) => results.extend(saved),
                Err(reason) if group.iter().any(|volume| holds_images(&volume.name)) => {
                    results.extend(missing(&group, &reason));
                }
                Err(reason) => results.extend(self.recover(id, group, &reason).await?),
            }
        }
        Ok(results)
    }

    /// Handles a failed group, whose volumes may have been moved or deleted since the objects were read.
    async fn recover(&self, id: &str, group: Vec<HostedVolume>, reason: &str) -> Result<Vec<VolumeResult>, Error> {
        let mut results = Vec::new();
        let mut is_changed = false;
        let mut by_node: BTreeMap<String, Vec<HostedVolume>> = BTreeMap::new();
        for volume in group {
            // A host path has no local PersistentVolume, and never moves.
            let located = if holds_host_path(&volume.name) { None } else { self.hosts.locate(&volume.name).await.ok() };
            let node = located.unwrap_or_else(|| Some(volume.node.clone()));
            is_changed |= node.as_ref() != Some(&volume.node);
            match node {
                Some(node) => by_node.entry(node.clone()).or_default().push(HostedVolume { node, ..volume }),
                None => results.push(VolumeResult::Deleted(omitted(&volume, "it was deleted during the backup"))),
            }
        }
        for group in by_node.into_values() {
            match if is_changed { self.save_group(id, &group).await? } else { Err(reason.to_owned()) } {
                Ok(saved) => results.extend(saved),
                Err(_) if group.len() > 1 => results.extend(self.isolate(id, group).await?),
                Err(reason) => results.extend(missing(&group, &reason)),
            }
        }
        Ok(results)
    }

    /// Finds the volumes that make a group fail, and saves the others, at one instant if possible.
    async fn isolate(&self, id: &str, group: Vec<HostedVolume>) -> Result<Vec<VolumeResult>, Error> {
        let mut results = Vec::new();
        let mut healthy = Vec::new();
        let mut saved = Vec::new();
        for volume in group {
            match self.save_group(id, std::slice::from_ref(&volume)).await? {
                Ok(alone) => {
                    saved.extend(alone);
                    healthy.push(volume);
                }
                Err(reason) => results.extend(missing(&[volume], &reason)),
            }
        }
        if healthy.len() > 1 {
            match self.save_group(id, &healthy).await? {
                Ok(together) => saved = together,
                Err(reason) => {
                    let reason = format!("it was not copied at the same instant as its pod's other volumes: {reason}");
                    results.extend(missing(&healthy, &reason));
                }
            }
        }
        results.extend(saved);
        Ok(results)
    }

    /// The inner error is a failure of the node or of one volume.
    async fn save_group(&self, id: &str, group: &[HostedVolume]) -> Result<Result<Vec<VolumeResult>, String>, Error> {
        let Some(node) = group.first().map(|volume| &volume.node) else { return Ok(Ok(Vec::new())) };
        for volume in group {
            let name = volume.name.clone();
            match self.blocking(move |repository, lease| repository.prepare_volume(lease, &name)).await {
                Err(Error::Damaged(reason) | Error::Invalid(reason)) => return Ok(Err(reason)),
                result => result?,
            }
        }
        let volumes = group.iter().map(|volume| self.with_key(volume)).collect();
        let mut results = Vec::new();
        let contents = match self.run(node, &VolumeJob::Save { backup_id: id.to_owned(), volumes }).await {
            Ok(JobOutcome::Saved(contents)) if contents.len() == group.len() => contents,
            Ok(JobOutcome::SavedInPart(content, reason)) => {
                results = missing(group, &reason);
                vec![content]
            }
            Ok(_) => return Ok(Err(format!("node {node}: {UNEXPECTED}"))),
            Err(JobError::Node(reason)) => return Ok(Err(format!("node {node}: {reason}"))),
            Err(JobError::Repository(error)) => return Err(error.into()),
        };
        let saved = group.iter().cloned().zip(contents).map(|(HostedVolume { name, claim, node, .. }, content)| {
            VolumeResult::Saved(SavedVolume { name, claim, node, time: String::new(), content })
        });
        results.extend(saved);
        Ok(Ok(results))
    }

    async fn run(&self, node: &str, job: &VolumeJob) -> Result<JobOutcome, JobError> {
        let mut stream = self.hosts.connect(node).await.map_err(JobError::Node)?;
        let store = self.repository.files(&self.lease);
        run_job(&mut *stream, job, &store, &|bytes| self.hosts.report_progress(bytes)).await
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&BackupRepository, &RepositoryLease) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let repository = self.repository.clone();
        let lease = self.lease.clone();
        spawn_blocking(move || work(&repository, &lease)).await.map_err(io::Error::from)?
    }

    fn with_key(&self, volume: &HostedVolume) -> JobVolume {
        job_volume(volume, self.repository.volume_key(&volume.name))
    }
}

const UNEXPECTED: &str = "the node sent an unexpected result";

fn new_backup_id() -> String {
    format!("{:08x}", Id::random().as_u32())
}

fn job_volume(volume: &HostedVolume, key: VolumeKey) -> JobVolume {
    JobVolume { name: volume.name.clone(), object: volume.object.clone(), key }
}

fn missing(volumes: &[HostedVolume], reason: &str) -> Vec<VolumeResult> {
    volumes.iter().map(|volume| VolumeResult::Missing(omitted(volume, reason))).collect()
}

fn omitted(volume: &HostedVolume, reason: &str) -> OmittedVolume {
    OmittedVolume { name: volume.name.clone(), claim: volume.claim.clone(), reason: reason.to_owned() }
}
