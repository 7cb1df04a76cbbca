//! A node's part in backups and restores of its local volumes. Each job arrives on a stream of the mesh.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::Mutex;

use shoal_archive::{ByteMeter, JOB_VERSION, JobLink, JobOutcome, JobVolume, PendingSnapshot, VolumeCapture};
use shoal_archive::{NodeSurvey, SavedContent, VolumeJob, VolumeRepository, serve_job};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_mesh::address::{Address, CallError, Class, Rejection};
use shoal_mesh::fabric::Duplex;
use shoal_mesh::handle::Mesh;
use shoal_mesh::router::{Stream, Streams};
use shoal_mesh::sender::Senders;
use shoal_model::{NodeId, ObjectKey, Revision, Timestamp};
use shoal_plan::storage::local::PROVISIONER;
use shoal_plan::storage::node_volume;
use shoal_runtime::volume::{LocalVolumes, NodeVolume};
use shoal_transfer::{TreeDigest, quiet_stamp};
use shoal_world::clock::Clock;
use shoal_world::task::{spawn_blocking, spawn_bounded};

const ACTOR: &str = "volume-jobs";
/// The leader runs the schedule, and the API of a voter has authorized an administrator.
const SENDERS: Senders = Senders::Voters;
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// The area of the volumes directory for the temporary copies of a backup.
const COPIES: &str = "backup";
/// The area for data that a restore replaces, until the new data is installed.
const REPLACED: &str = "replaced";
/// The area in which a running move keeps a file with the volume's name.
const MOVES: &str = "moves";
/// Holes and further names of a file take no space but must be read. A volume may have this many bytes of them, or
/// [`EXCESS_FACTOR`] times its size.
const MIN_EXCESS_BYTES: u64 = 256 << 30;
const EXCESS_FACTOR: u64 = 4;
/// A copy fails if a pod starts or stops during it.
const COPY_ATTEMPTS: usize = 3;

type JobResult<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

#[derive(Clone)]
struct VolumeJobs {
    /// `None` on a node without a data disk, such as a hollow one.
    worker: Option<Arc<VolumeWorker>>,
}

struct VolumeWorker {
    local: Arc<LocalVolumes>,
    clock: Arc<dyn Clock>,
    /// A node transfers one job at a time, which limits its memory and the space for copies.
    turn: Mutex<()>,
}

/// A volume of a job that is saved.
struct SavedSource {
    volume: NodeVolume,
    path: PathBuf,
    repository: Arc<VolumeRepository>,
}

/// Accepts jobs from the voters, and removes the copies that an earlier node process left.
pub fn export(mesh: &Mesh, local: Option<Arc<LocalVolumes>>, clock: Arc<dyn Clock>) {
    let worker = local.map(|local| Arc::new(VolumeWorker { local, clock, turn: Mutex::default() }));
    if let Some(worker) = worker.clone().filter(|worker| worker.local.area_path(COPIES).exists()) {
        spawn_bounded(async move {
            let _turn = worker.turn.lock().await;
            worker.remove(&worker.local.area_path(COPIES)).await;
        });
    }
    mesh.exports().serve_streams(ACTOR, JOB_VERSION..=JOB_VERSION, SENDERS, Arc::new(VolumeJobs { worker }));
}

/// Opens a stream for one job on `node`.
pub async fn open(mesh: &Mesh, node: &str) -> Result<Duplex, Status> {
    let address = Address::new(&NodeId(node.into()), ACTOR);
    let message = match mesh.open(&address, Class::Bulk, JOB_VERSION, Bytes::new(), OPEN_TIMEOUT).await {
        Ok((_, stream)) => return Ok(stream),
        Err(CallError::Refused(Rejection::UnknownActor(_))) => "the node is starting, or runs an older release".into(),
        Err(error) => error.to_string(),
    };
    Err(Status::new(Reason::ServiceUnavailable, message))
}

#[async_trait]
impl Streams for VolumeJobs {
    async fn open(&self, _: &NodeId, _: u16, _: Bytes) -> Result<Box<dyn Stream>, Rejection> {
        Ok(Box::new(self.clone()))
    }
}

#[async_trait]
impl Stream for VolumeJobs {
    async fn serve(self: Box<Self>, duplex: Duplex) {
        let stream = Box::new(tokio::io::join(duplex.receive, duplex.send));
        let work = move |job, link| async move {
            let worker = self.worker.ok_or("this node stores no volume data")?;
            worker.run(job, link).await.map_err(|error| error.to_string())
        };
        // This future is dropped with the connection, and the job must still clean up.
        if let Ok(Err(error)) = spawn_bounded(serve_job(stream, work)).await {
            tracing::warn!(%error, "a backup or restore of a volume was interrupted");
        }
    }
}

impl VolumeWorker {
    async fn run(&self, job: VolumeJob, link: JobLink) -> JobResult<JobOutcome> {
        match job {
            VolumeJob::Survey(volumes) => self.survey(volumes).await.map(JobOutcome::Surveyed),
            VolumeJob::Save { backup_id, volumes } => {
                let _turn = unless_cancelled(&link, self.turn.lock()).await?;
                let saved = self.save(&backup_id, &volumes, &link).await;
                self.remove(&self.local.area_path(COPIES)).await;
                saved.map(JobOutcome::Saved)
            }
            VolumeJob::Restore { volume, content, overwrite } => {
                let _turn = unless_cancelled(&link, self.turn.lock()).await?;
                self.restore(&volume, content, overwrite, &link).await
            }
        }
    }

    async fn survey(&self, volumes: Vec<JobVolume>) -> JobResult<NodeSurvey> {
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

    async fn save(&self, backup_id: &str, volumes: &[JobVolume], link: &JobLink) -> JobResult<Vec<SavedContent>> {
        let mut sources = Vec::new();
        let mut is_cached_above = false;
        for job_volume in volumes {
            let volume = decode(job_volume)?;
            let path = self.local.path(&volume)?;
            if !path.try_exists()? {
                return Err(format!("{} does not exist", path.display()).into());
            }
            // The image lacks recent writes until its file system or its loop device is flushed, as a copy does.
            is_cached_above |= LocalVolumes::is_image(&volume) && !self.local.users(&volume).await?.is_empty();
            sources.push(SavedSource { volume, path, repository: Arc::new(repository(job_volume, link)?) });
        }
        let in_place = if is_cached_above { None } else { self.save_in_place(backup_id, &sources, link).await };
        let snapshots = match in_place {
            Some(snapshots) => snapshots,
            None => self.save_copies(backup_id, &sources, link).await?,
        };
        let commit = move || snapshots.into_iter().map(PendingSnapshot::commit).collect::<Result<Vec<_>, _>>();
        Ok(spawn_blocking(commit).await??)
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

    async fn save_copies(
        &self,
        backup_id: &str,
        sources: &[SavedSource],
        link: &JobLink,
    ) -> JobResult<Vec<PendingSnapshot>> {
        self.remove(&self.local.area_path(COPIES)).await;
        let area = self.local.area(COPIES)?;
        let copy_of = |source: &SavedSource| area.join(source.path.file_name().unwrap_or_default());
        let copies: Vec<_> = sources.iter().map(|source| (source.volume.clone(), copy_of(source))).collect();
        let began = self.clock.now();
        for remaining in (0..COPY_ATTEMPTS).rev() {
            match unless_cancelled(link, self.local.copy_consistently(copies.clone())).await? {
                Ok(_) => break,
                Err(shoal_runtime::Error::Busy(_)) if remaining > 0 => {}
                Err(error) => return Err(format!("failed to copy the volume, which is in use: {error}").into()),
            }
        }
        let mut snapshots = Vec::new();
        for source in sources {
            let capture = source.capture(copy_of(source), began, link);
            snapshots.push(source.save(backup_id, capture).await?);
        }
        Ok(snapshots)
    }

    async fn restore(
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

    async fn remove(&self, path: &Path) {
        if let Err(error) = self.local.remove(path).await {
            tracing::warn!(%error, path = %path.display(), "failed to remove temporary volume data");
        }
    }
}

impl SavedSource {
    fn capture(&self, path: PathBuf, began: Timestamp, link: &JobLink) -> VolumeCapture {
        let max_excess_bytes = self.volume.size_bytes.saturating_mul(EXCESS_FACTOR).max(MIN_EXCESS_BYTES);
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

async fn unless_cancelled<T>(link: &JobLink, work: impl Future<Output = T>) -> io::Result<T> {
    tokio::select! {
        biased;
        () = link.cancelled() => Err(io::ErrorKind::ConnectionAborted.into()),
        result = work => Ok(result),
    }
}

fn decode(volume: &JobVolume) -> JobResult<NodeVolume> {
    let key = ObjectKey::new(id::PERSISTENT_VOLUMES, "", &volume.name);
    let decoded = node_volume::of_persistent(&Object::read(key, Revision(0), volume.object.clone())).ok();
    Ok(decoded.filter(|decoded| decoded.driver == PROVISIONER).ok_or("the PersistentVolume is not a local volume")?)
}

fn repository(volume: &JobVolume, link: &JobLink) -> Result<VolumeRepository, shoal_archive::Error> {
    VolumeRepository::new(Arc::new(link.clone()), &volume.name, &volume.key)
}
