//! Saves a node's volumes and host paths to a repository.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use super::host_paths::declared_path;
use super::node_pods::NodePods;
use super::{COPIES, JobResult, VolumeWorker, decode, repository, unless_cancelled};
use shoal_archive::{JobLink, JobVolume, PendingSnapshot, SavedContent, VolumeCapture, VolumeRepository};
use shoal_model::Timestamp;
use shoal_runtime::volume::{LocalVolumes, NodeVolume};
use shoal_transfer::{OmittedFiles, Stamp, TreeDigest, quiet_stamp};
use shoal_world::task::spawn_blocking;

/// Holes and further names of a file take no space but must be read. A volume may have this many bytes of them, or
/// [`EXCESS_FACTOR`] times its size.
const MIN_EXCESS_BYTES: u64 = 256 << 30;
const EXCESS_FACTOR: u64 = 4;
/// A copy fails if a pod starts, stops or takes a lease during it.
const COPY_ATTEMPTS: usize = 3;

/// Returns the UIDs of the pods that may write to the job's host paths now.
type FindWriters<'a> = &'a (dyn Fn() -> std::io::Result<BTreeSet<String>> + Sync);

/// A volume of a job that is saved.
struct SavedSource {
    name: String,
    /// `None` for a host path.
    volume: Option<NodeVolume>,
    path: PathBuf,
    repository: Arc<VolumeRepository>,
}

impl VolumeWorker {
    pub(super) async fn save(
        &self,
        backup_id: &str,
        volumes: &[JobVolume],
        pods: &NodePods,
        link: &JobLink,
    ) -> JobResult<Vec<SavedContent>> {
        let mut sources = Vec::new();
        let mut identities = Vec::new();
        let mut is_cached_above = false;
        let mut host_paths = Vec::new();
        for job_volume in volumes {
            let name = job_volume.name.clone();
            let repository = Arc::new(repository(job_volume, link)?);
            if shoal_archive::holds_host_path(&name) {
                host_paths.push(declared_path(job_volume)?);
                identities.push(None);
                sources.push(SavedSource {
                    name,
                    volume: None,
                    path: self.host_files(job_volume).await?.0,
                    repository,
                });
                continue;
            }
            let volume = decode(job_volume)?;
            let path = self.local.path(&volume)?;
            if !path.try_exists()? {
                return Err(format!("{} does not exist", path.display()).into());
            }
            identities.push(self.local.label(&path).await.ok().flatten().map(|label| label.data));
            // The image lacks recent writes until its file system or its loop device is flushed, as a copy does.
            is_cached_above |= LocalVolumes::is_image(&volume) && !self.local.users(&volume).await?.is_empty();
            sources.push(SavedSource { name, volume: Some(volume), path, repository });
        }
        let in_place = if is_cached_above { None } else { self.save_in_place(backup_id, &sources, link).await };
        let snapshots = match in_place {
            Some(snapshots) => snapshots,
            None => self.save_copies(backup_id, &sources, &|| pods.writers(&host_paths), link).await?,
        };
        let commit = move || snapshots.into_iter().map(PendingSnapshot::commit).collect::<Result<Vec<_>, _>>();
        let contents = spawn_blocking(commit).await??;
        Ok(contents.into_iter().zip(identities).map(|(content, data)| SavedContent { data, ..content }).collect())
    }

    /// Saves idle volumes without a copy. `None` if any of them is written to, which can also cause an error here.
    async fn save_in_place(
        &self,
        backup_id: &str,
        sources: &[SavedSource],
        link: &JobLink,
    ) -> Option<Vec<PendingSnapshot>> {
        let began = self.clock.now();
        let before = stamps(sources).await?;
        let mut snapshots = Vec::new();
        for source in sources {
            let capture = source.capture(source.path.clone(), began, link);
            snapshots.push(source.save(backup_id, capture).await.ok()?);
        }
        (stamps(sources).await? == before).then_some(snapshots)
    }

    /// Stores the files that are at rest from the live volumes, and the others from a consistent copy.
    async fn save_copies(
        &self,
        backup_id: &str,
        sources: &[SavedSource],
        writers: FindWriters<'_>,
        link: &JobLink,
    ) -> JobResult<Vec<PendingSnapshot>> {
        self.remove(&self.local.area_path(COPIES)).await;
        let area = self.local.area(COPIES)?;
        let copy_of = |source: &SavedSource| area.join(&source.name);
        let copies: Vec<_> = sources.iter().map(|source| (source.path.clone(), copy_of(source))).collect();
        let volumes = sources.iter().filter_map(|source| source.volume.clone()).collect();
        let began = self.clock.now();
        let mut started = Vec::new();
        let mut stored = BTreeSet::new();
        for source in sources {
            let (repository, live) = (source.repository.clone(), source.capture(source.path.clone(), began, link));
            let save = spawn_blocking(move || repository.save_ahead(&live)).await??;
            stored.extend(save.stamps());
            started.push(save);
        }
        let omitted = self.copy_for_backup(copies, volumes, writers, Arc::new(stored), link).await?;
        let mut snapshots = Vec::new();
        for ((source, save), omitted) in sources.iter().zip(started).zip(omitted) {
            let (backup_id, capture) = (backup_id.to_owned(), source.capture(copy_of(source), began, link));
            snapshots.push(spawn_blocking(move || save.finish(&backup_id, &capture, &omitted)).await??);
        }
        Ok(snapshots)
    }

    async fn copy_for_backup(
        &self,
        copies: Vec<(PathBuf, PathBuf)>,
        volumes: Vec<NodeVolume>,
        writers: FindWriters<'_>,
        mut stored: Arc<BTreeSet<Stamp>>,
        link: &JobLink,
    ) -> JobResult<Vec<OmittedFiles>> {
        let mut attempts = 1;
        loop {
            let frozen = writers()?;
            let copy = self.local.copy_omitting(copies.clone(), volumes.clone(), frozen.clone(), stored.clone());
            match unless_cancelled(link, copy).await? {
                Ok((_, omitted)) if writers()?.is_subset(&frozen) => return Ok(omitted),
                Ok(_) => return Err("a pod of a host path started during the copy".into()),
                Err(shoal_runtime::Error::Busy(_)) if attempts < COPY_ATTEMPTS => attempts += 1,
                // An omitted file that is first written just before the freeze must be copied in full during it.
                Err(_) if !stored.is_empty() => stored = Arc::default(),
                Err(error) => return Err(format!("failed to copy the volume, which is in use: {error}").into()),
            }
        }
    }
}

impl SavedSource {
    fn capture(&self, path: PathBuf, began: Timestamp, link: &JobLink) -> VolumeCapture {
        let size_bytes = self.volume.as_ref().map_or(0, |volume| volume.size_bytes);
        let max_excess_bytes = size_bytes.saturating_mul(EXCESS_FACTOR).max(MIN_EXCESS_BYTES);
        VolumeCapture { is_copy: path != self.path, path, began, max_excess_bytes, meter: link.meter() }
    }

    async fn save(&self, backup_id: &str, capture: VolumeCapture) -> JobResult<PendingSnapshot> {
        let repository = self.repository.clone();
        let backup_id = backup_id.to_owned();
        Ok(spawn_blocking(move || repository.save(&backup_id, capture)).await??)
    }
}

/// `None` unless all volumes are idle.
async fn stamps(sources: &[SavedSource]) -> Option<Vec<TreeDigest>> {
    let paths: Vec<_> = sources.iter().map(|source| source.path.clone()).collect();
    spawn_blocking(move || paths.iter().map(|path| quiet_stamp(path).ok()?).collect::<Option<Vec<_>>>()).await.ok()?
}
