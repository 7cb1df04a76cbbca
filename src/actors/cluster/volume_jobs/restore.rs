//! Installs saved data on a node. The staged data of an interrupted restore stays, and the next one continues it.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, sleep};

use super::{JobResult, NodePods, VolumeWorker, decode, repository};
use shoal_archive::RestoreMode;
use shoal_archive::{
    ByteMeter, JobLink, JobOutcome, JobVolume, NodeSurvey, RestoreOptions, SavedContent, VolumeRepository,
};
use shoal_model::Timestamp;
use shoal_procedure::copies::{CopyLabel, CopyPlace, DataIdentity};
use shoal_runtime::volume::{LocalVolumes, NodeVolume, TrashRequest};
use shoal_transfer::used_bytes;
use shoal_world::task::spawn_blocking;

/// The area in which a running move keeps a file with the volume's name.
const MOVES: &str = "moves";
const STOP_TIMEOUT: Duration = Duration::from_mins(10);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(100);

impl VolumeWorker {
    pub(super) async fn survey(&self, volumes: Vec<JobVolume>, pods: &NodePods) -> JobResult<NodeSurvey> {
        let local = self.local.clone();
        let measure = move || -> io::Result<_> { Ok((local.spare_bytes()?, local.trash().bytes()?)) };
        let (free_bytes, trash_bytes) = spawn_blocking(measure).await??;
        let mut survey = NodeSurvey { spare_bytes: free_bytes + trash_bytes, trash_bytes, ..NodeSurvey::default() };
        let mut copies = self.local.inventory().await?;
        copies.retain(|copy| copy.place != CopyPlace::Snapshot);
        for job_volume in volumes {
            if shoal_archive::holds_host_path(&job_volume.name) {
                self.survey_host_path(&job_volume, pods, &mut survey).await?;
            }
            let Some(volume) = decode(&job_volume).ok() else { continue };
            for copy in copies.extract_if(.., |copy| copy.volume == volume.handle) {
                survey.copies.entry(job_volume.name.clone()).or_default().push(copy);
            }
            let Some(path) = self.local.path(&volume).ok().filter(|path| path.exists()) else { continue };
            if !self.local.users(&volume).await?.is_empty() {
                survey.in_use.insert(job_volume.name.clone());
            }
            if fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none()) {
                survey.empty.insert(job_volume.name.clone());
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
        options: RestoreOptions,
        link: &JobLink,
    ) -> JobResult<JobOutcome> {
        let volume = decode(job_volume)?;
        let path = self.local.path(&volume)?;
        let (is_rescue, installed_origin) = match &options.mode {
            Some(RestoreMode::Rescue(version)) => (true, format!("rescue:{}@{version}", content.tree)),
            _ => (false, format!("backup:{}", content.tree)),
        };
        match (path.try_exists()?, overwrite) {
            // The volume has not changed since an interrupted rescue installed this data, so no pod has had it.
            (true, _) if is_rescue && self.has_origin(&path, &installed_origin).await => {
                return Ok(JobOutcome::Restored);
            }
            (true, false) if !is_rescue => return Ok(JobOutcome::Kept),
            (false, true) => return Err("the volume has left the node since the restore began".into()),
            _ => {}
        }
        self.check_not_moving(&volume)?;
        if overwrite {
            self.check_replaceable(&volume, &options).await?;
        }
        let repository = self.source(job_volume, &options, link)?;
        let unrecorded = || DataIdentity { volume: volume.handle.clone(), created: Timestamp(0) };
        let data = content.data.clone().unwrap_or_else(unrecorded);
        let time = options.saved_at.unwrap_or_else(|| self.clock.now());
        let finished = CopyLabel { data: data.clone(), time, origin: installed_origin };
        let origin = format!("{}{}", LocalVolumes::UNFINISHED, content.tree);
        let prepared = CopyLabel { data: data.clone(), time: self.clock.now(), origin: format!("{origin}:complete") };
        let unfinished = CopyLabel { data, time: self.clock.now(), origin };
        let _hold = self.local.hold_unfinished(&volume).await;
        let staged = self.local.staged_path(&volume)?;
        let restored = async {
            if !self.has_origin(&staged, &prepared.origin).await {
                self.stage_or_resume(&volume, &unfinished, content.disk_bytes).await?;
                self.extract(repository, content, &staged, link).await?;
            }
            if options.mode == Some(RestoreMode::Stage) {
                self.local.set_label(&staged, prepared).await?;
            } else {
                self.install(&volume, finished, overwrite, options, link).await?;
            }
            JobResult::Ok(JobOutcome::Restored)
        };
        let restored = restored.await;
        // A failure of the repository also ends the connection. After one of this node, the space is needed more.
        if restored.is_err() && link.is_cancelled() && self.has_origin(&staged, &unfinished.origin).await {
            self.local.set_label(&staged, CopyLabel { time: self.clock.now(), ..unfinished }).await?;
        } else if restored.is_err() {
            self.remove(&staged).await;
        }
        restored
    }

    fn source(&self, volume: &JobVolume, options: &RestoreOptions, link: &JobLink) -> JobResult<VolumeRepository> {
        Ok(match &options.held_repository {
            Some(name) => VolumeRepository::new(Arc::new(self.holder.store(name)?), &volume.name, &volume.key)?,
            None => repository(volume, link)?,
        })
    }

    /// Makes the staged data the volume's.
    async fn install(
        &self,
        volume: &NodeVolume,
        label: CopyLabel,
        overwrite: bool,
        options: RestoreOptions,
        link: &JobLink,
    ) -> JobResult<()> {
        let is_in_use = options.mode == Some(RestoreMode::ReplaceInUse);
        let _fence = if is_in_use { Some(self.wait_for_pods(volume, link).await?) } else { None };
        self.check_not_moving(volume)?;
        if matches!(options.mode, Some(RestoreMode::Rescue(_))) {
            self.local.set_aside(volume, self.clock.now()).await?;
        }
        let staged = self.local.staged_path(volume)?;
        self.local.set_label(&staged, label).await?;
        if overwrite {
            let request =
                TrashRequest { claim: options.claim, now: self.clock.now(), accepts_loss: options.accepts_loss };
            self.local.replace(volume, &staged, request).await?;
        } else {
            self.local.install(volume, &staged).await?;
        }
        Ok(())
    }

    async fn check_replaceable(&self, volume: &NodeVolume, options: &RestoreOptions) -> JobResult<()> {
        if options.mode.is_none() && !self.local.users(volume).await?.is_empty() {
            return Err("a pod uses the volume; stop it before you overwrite the data".into());
        }
        // The pods must not stop for a restore that is then refused.
        let needs_trash = options.mode.is_some() && !options.accepts_loss;
        if needs_trash && !self.local.fits_trash(std::slice::from_ref(volume)).await? {
            return Err("the trash cannot keep the current data; with --accept-data-loss that data is lost".into());
        }
        Ok(())
    }

    async fn extract(
        &self,
        from: VolumeRepository,
        content: SavedContent,
        staged: &Path,
        link: &JobLink,
    ) -> JobResult<()> {
        let (destination, meter) = (staged.to_owned(), self.space_meter(link));
        spawn_blocking(move || from.restore(&content, &destination, &meter)).await??;
        // The flush may take long, and after a crash during it the data must still be resumed or expire.
        let written = File::open(staged)?;
        Ok(spawn_blocking(move || nix::unistd::syncfs(written)).await??)
    }

    /// Keeps new pods from the volume for as long as the result exists, and waits until the others have released it.
    async fn wait_for_pods(&self, volume: &NodeVolume, link: &JobLink) -> JobResult<OwnedMutexGuard<()>> {
        let fence = self.local.fence(volume).await;
        let deadline = Instant::now() + STOP_TIMEOUT;
        while !self.local.users(volume).await?.is_empty() {
            if Instant::now() >= deadline || link.is_cancelled() {
                return Err("the pods of the volume did not stop".into());
            }
            sleep(STOP_POLL_INTERVAL).await;
        }
        Ok(fence)
    }

    async fn stage_or_resume(&self, volume: &NodeVolume, label: &CopyLabel, disk_bytes: u64) -> JobResult<()> {
        let staged = self.local.staged_path(volume)?;
        if !self.has_origin(&staged, &label.origin).await {
            self.local.stage(volume).await?;
            if LocalVolumes::is_image(volume) {
                File::create_new(&staged)?;
            }
        }
        self.local.set_label(&staged, label.clone()).await?;
        let local = self.local.clone();
        // This may delete data from the trash.
        Ok(spawn_blocking(move || local.check_space(disk_bytes.saturating_sub(used_bytes(&staged)?))).await??)
    }

    async fn has_origin(&self, path: &Path, origin: &str) -> bool {
        self.local.label(path).await.ok().flatten().is_some_and(|label| label.origin == origin)
    }

    /// A move stages its copy at the same path as a restore, and then deletes the source.
    pub(super) fn check_not_moving(&self, volume: &NodeVolume) -> JobResult<()> {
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
