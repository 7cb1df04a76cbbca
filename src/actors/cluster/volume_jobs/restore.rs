//! Installs saved data on a node.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::{JobResult, VolumeWorker, decode, repository};
use shoal_archive::{ByteMeter, JobLink, JobOutcome, JobVolume, NodeSurvey, SavedContent};
use shoal_runtime::volume::NodeVolume;
use shoal_world::task::spawn_blocking;

/// The area for data that a restore replaces, until the new data is installed.
const REPLACED: &str = "replaced";
/// The area in which a running move keeps a file with the volume's name.
const MOVES: &str = "moves";

impl VolumeWorker {
    pub(super) async fn survey(&self, volumes: Vec<JobVolume>) -> JobResult<NodeSurvey> {
        let local = self.local.clone();
        let measure = move || -> io::Result<u64> { Ok(local.spare_bytes()? + local.trash().bytes()?) };
        let mut survey = NodeSurvey { spare_bytes: spawn_blocking(measure).await??, ..NodeSurvey::default() };
        for job_volume in volumes {
            let has_data = |volume: &NodeVolume| self.local.path(volume).is_ok_and(|path| path.exists());
            let Some(volume) = decode(&job_volume).ok().filter(has_data) else { continue };
            if !self.local.users(&volume).await?.is_empty() {
                survey.in_use.insert(job_volume.name.clone());
            }
            survey.present.insert(job_volume.name);
        }
        Ok(survey)
    }

    pub(super) async fn restore(
        &self,
        job_volume: &JobVolume,
        content: SavedContent,
        overwrite: bool,
        link: &JobLink,
    ) -> JobResult<JobOutcome> {
        let volume = decode(job_volume)?;
        let path = self.local.path(&volume)?;
        match (path.try_exists()?, overwrite) {
            (true, false) => return Ok(JobOutcome::Kept),
            (false, true) => return Err("the volume has left the node since the restore began".into()),
            _ => {}
        }
        self.check_not_moving(&volume)?;
        if overwrite && !self.local.users(&volume).await?.is_empty() {
            return Err("a pod uses the volume; stop it before you overwrite the data".into());
        }
        let local = self.local.clone();
        // This may delete data from the trash.
        spawn_blocking(move || local.check_space(content.disk_bytes)).await??;
        let repository = repository(job_volume, link)?;
        let staged = self.local.stage(&volume).await?;
        let destination = staged.clone();
        let meter = self.space_meter(link);
        let restored = async {
            spawn_blocking(move || repository.restore(&content, &destination, &meter)).await??;
            self.check_not_moving(&volume)?;
            self.install(&volume, &staged, overwrite).await
        };
        let restored = restored.await;
        if restored.is_err() {
            self.remove(&staged).await;
        }
        restored.map(|()| JobOutcome::Restored)
    }

    /// The old data is deleted only after the new data is durable under the volume's name.
    async fn install(&self, volume: &NodeVolume, staged: &Path, overwrite: bool) -> JobResult<()> {
        let old = self.local.area_path(REPLACED).join(staged.file_name().unwrap_or_default());
        let is_replacing = overwrite && self.local.path(volume)?.try_exists()?;
        if is_replacing {
            self.local.area(REPLACED)?;
            self.local.remove(&old).await?;
            self.local.set_aside(volume, &old).await?;
        }
        if let Err(error) = self.local.install(volume, staged).await {
            if is_replacing && let Err(error) = self.local.install(volume, &old).await {
                tracing::error!(%error, path = %old.display(), "failed to put back the data that a restore set aside");
            }
            return Err(error.into());
        }
        self.remove(&old).await;
        Ok(())
    }

    /// A move stages its copy at the same path as a restore, and then deletes the source.
    fn check_not_moving(&self, volume: &NodeVolume) -> JobResult<()> {
        if self.local.area_path(MOVES).join(&volume.handle).try_exists()? {
            return Err("the volume is moving".into());
        }
        Ok(())
    }

    /// Stops a restore before it brings the node into disk pressure.
    fn space_meter(&self, link: &JobLink) -> ByteMeter {
        let meter = link.meter();
        let local = self.local.clone();
        Arc::new(move |bytes| meter(bytes).and_then(|()| local.check_space(bytes)))
    }
}
