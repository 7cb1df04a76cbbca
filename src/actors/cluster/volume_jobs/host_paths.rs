//! A node's part in the backup and the restore of [host paths](crate::cluster::backups::host_paths).

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::host_files::HostFiles;
use super::node_pods::NodePods;
use super::{JobResult, VolumeWorker, repository};
use shoal_archive::{ByteMeter, HostPathState, JobLink, JobOutcome, JobVolume, NodeSurvey, SavedContent};
use shoal_model::json_text;
use shoal_runtime::volume::space;
use shoal_world::task::spawn_blocking;

/// The path may be on a network file system that hangs.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(30);

impl VolumeWorker {
    pub(super) async fn survey_host_path(
        &self,
        volume: &JobVolume,
        pods: &NodePods,
        survey: &mut NodeSurvey,
    ) -> JobResult<()> {
        let state = async {
            let files = self.host_files(volume).await?;
            spawn_blocking(move || files.state()).await?
        };
        let state = match timeout(SURVEY_TIMEOUT, state).await.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(state) => state,
            Err(error) if error.kind() == io::ErrorKind::Unsupported => HostPathState::Refused(error.to_string()),
            Err(error) => HostPathState::Unreadable(error.to_string()),
        };
        survey.host_paths.insert(volume.name.clone(), state);
        if !pods.writers(&[declared_path(volume)?])?.is_empty() {
            survey.in_use.insert(volume.name.clone());
        }
        Ok(())
    }

    pub(super) async fn restore_host_path(
        &self,
        volume: &JobVolume,
        content: SavedContent,
        overwrite: bool,
        pods: &NodePods,
        link: &JobLink,
    ) -> JobResult<JobOutcome> {
        let files = self.host_files(volume).await?;
        let repository = repository(volume, link)?;
        let declared = [declared_path(volume)?];
        let replaced_at = overwrite.then(|| self.clock.now());
        let (local, pods, report) = (self.local.clone(), pods.clone(), link.meter());
        let restore = move || -> JobResult<JobOutcome> {
            if files.state()? == HostPathState::Present && !overwrite {
                return Ok(JobOutcome::Kept);
            }
            // A pod that starts during the transfer creates the directory, and would keep the old one after a rename.
            let is_used = || -> io::Result<bool> { Ok(files.0.try_exists()? && !pods.writers(&declared)?.is_empty()) };
            let refusal = || io::Error::other("a pod uses the volume; stop it before you restore the data");
            if is_used()? {
                return Err(refusal().into());
            }
            let is_on_data_disk = space::is_same_disk(files.disk(), local.root())?;
            if is_on_data_disk {
                local.check_space(content.disk_bytes)?;
            } else if space::measure(&files.0)?.free_bytes < content.disk_bytes {
                return Err(format!("the disk of {} has no space for the data", files.0.display()).into());
            }
            // The restore must not bring the node into disk pressure.
            let meter: ByteMeter = Arc::new(move |bytes| {
                report(bytes).and_then(|()| if is_on_data_disk { local.check_space(bytes) } else { Ok(()) })
            });
            files.restore(replaced_at, |destination| {
                repository.restore(&content, destination, &meter).map_err(io::Error::other)?;
                if is_used()? { Err(refusal()) } else { Ok(()) }
            })?;
            Ok(JobOutcome::Restored)
        };
        spawn_blocking(restore).await?
    }

    pub(super) async fn host_files(&self, volume: &JobVolume) -> io::Result<HostFiles> {
        let path = declared_path(volume)?;
        let volumes = self.local.root().to_owned();
        // The volumes directory may be a link to another disk.
        spawn_blocking(move || HostFiles::resolve(&path, &[volumes.parent().unwrap_or(&volumes), &volumes])).await?
    }
}

/// The path as the pods spell it.
pub(super) fn declared_path(volume: &JobVolume) -> io::Result<PathBuf> {
    json_text::read(&volume.object).map_err(io::Error::other)
}
