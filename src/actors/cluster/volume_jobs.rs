//! A node's part in backups, restores and imports of its local volumes. Each job arrives on a stream of the mesh.

mod holder;
mod host_files;
mod host_paths;
mod import;
mod node_pods;
mod recover;
mod restore;
mod save;
#[cfg(test)]
mod tests;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::{Mutex, Semaphore};

use self::holder::CopyHolder;
use self::node_pods::NodePods;
use crate::pushed_images::PushedImages;
use crate::pushed_images::backup::ImageJobs;
use shoal_archive::{ImportJob, ImportLink, JobStream, holds_host_path, receive_job, serve_received_job};
use shoal_archive::{JOB_VERSION, JobLink, JobOutcome, JobVolume, VolumeJob, VolumeRepository, VolumeScan};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_mesh::address::{Address, CallError, Class, Rejection};
use shoal_mesh::fabric::Duplex;
use shoal_mesh::handle::Mesh;
use shoal_mesh::router::{Stream, Streams};
use shoal_mesh::sender::Senders;
use shoal_model::{NodeId, ObjectKey, Revision};
use shoal_plan::storage::local::PROVISIONER;
use shoal_plan::storage::node_volume;
use shoal_runtime::volume::{LocalVolumes, NodeVolume, TrashRequest};
use shoal_store::level;
use shoal_transfer::{ImportMessage, MAX_OPEN_IMPORTS};
use shoal_world::clock::Clock;
use shoal_world::task::{spawn_blocking, spawn_bounded};

const ACTOR: &str = "volume-jobs";
/// The leader runs the schedule, and the API of a voter has authorized an administrator.
const SENDERS: Senders = Senders::Voters;
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// The area of the volumes directory for the temporary copies of a backup.
const COPIES: &str = "backup";

type JobResult<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The backup and restore jobs of one node.
#[derive(Clone)]
pub struct VolumeJobs {
    /// `None` on a node without a data disk, such as a hollow one.
    worker: Option<Arc<VolumeWorker>>,
    images: Arc<ImageJobs>,
    pods: NodePods,
}

/// The stream of one job.
struct OpenJob {
    jobs: VolumeJobs,
    /// The feature level, which a worker knows only from the voter. Zero from an older release.
    cluster_level: u32,
}

struct VolumeWorker {
    local: Arc<LocalVolumes>,
    clock: Arc<dyn Clock>,
    /// A node transfers one job at a time, which limits its memory and the space for copies.
    turn: Mutex<()>,
    /// Imports take no turn, because each stays open until all volumes are copied.
    imports: Semaphore,
    holder: Arc<CopyHolder>,
}

/// Accepts jobs from the voters, and removes the copies that an earlier node process left.
pub fn export(
    mesh: &Mesh,
    local: Option<Arc<LocalVolumes>>,
    clock: Arc<dyn Clock>,
    images: Arc<PushedImages>,
) -> VolumeJobs {
    let imports = Semaphore::new(MAX_OPEN_IMPORTS);
    let worker = local.map(|local| {
        let holder = CopyHolder::new(local.clone());
        Arc::new(VolumeWorker { local, clock, turn: Mutex::default(), imports, holder })
    });
    if let Some(worker) = worker.clone().filter(|worker| worker.local.area_path(COPIES).exists()) {
        spawn_bounded(async move {
            let _turn = worker.turn.lock().await;
            worker.remove(&worker.local.area_path(COPIES)).await;
        });
    }
    let pods = NodePods { store: images.store.clone(), node: mesh.me().clone() };
    let jobs = VolumeJobs { worker, images: Arc::new(ImageJobs::new(images)), pods };
    mesh.exports().serve_streams(ACTOR, JOB_VERSION..=JOB_VERSION, SENDERS, Arc::new(jobs.clone()));
    jobs
}

/// Opens a stream for one job on `node`.
pub async fn open(mesh: &Mesh, node: &str, cluster_level: u32) -> Result<Duplex, Status> {
    let header = Bytes::copy_from_slice(&cluster_level.to_be_bytes());
    let address = Address::new(&NodeId(node.into()), ACTOR);
    let message = match mesh.open(&address, Class::Bulk, JOB_VERSION, header, OPEN_TIMEOUT).await {
        Ok((_, stream)) => return Ok(stream),
        Err(CallError::Refused(Rejection::UnknownActor(_))) => "the node is starting, or runs an older release".into(),
        Err(error) => error.to_string(),
    };
    Err(Status::new(Reason::ServiceUnavailable, message))
}

impl VolumeJobs {
    /// Whether a job is transferring a volume.
    pub fn is_busy(&self) -> bool {
        self.images.is_busy() || self.worker.as_deref().is_some_and(VolumeWorker::is_busy)
    }
}

#[async_trait]
impl Streams for VolumeJobs {
    async fn open(&self, _: &NodeId, _: u16, header: Bytes) -> Result<Box<dyn Stream>, Rejection> {
        let cluster_level = header.first_chunk::<4>().copied().map_or(0, u32::from_be_bytes);
        Ok(Box::new(OpenJob { jobs: self.clone(), cluster_level }))
    }
}

#[async_trait]
impl Stream for OpenJob {
    async fn serve(self: Box<Self>, duplex: Duplex) {
        let stream = Box::new(tokio::io::join(duplex.receive, duplex.send));
        // This future is dropped with the connection, and the job must still clean up.
        if let Ok(Err(error)) = spawn_bounded((*self).run(stream)).await {
            tracing::warn!(%error, "a backup or restore of a volume was interrupted");
        }
    }
}

impl OpenJob {
    async fn run(self, mut stream: Box<dyn JobStream>) -> io::Result<()> {
        let mut job = receive_job(&mut *stream).await?;
        // A host path is saved and restored only after a survey has reported it.
        if let VolumeJob::Survey(volumes) = &mut job {
            volumes.retain(|volume| self.cluster_level >= level::CLOSED_DEFAULTS || !holds_host_path(&volume.name));
        }
        if let VolumeJob::Import(job) = job {
            Box::pin(self.serve_import(job, ImportLink::new(stream))).await;
            return Ok(());
        }
        let VolumeJobs { worker, images, pods } = self.jobs;
        if let (VolumeJob::Hold { repository, is_pruning }, Some(worker)) = (&job, &worker) {
            return worker.holder.clone().serve(repository, *is_pruning, stream).await;
        }
        let work = move |job: VolumeJob, link| async move {
            if job.is_for_images() {
                return Box::pin(images.run(job, link)).await.map_err(|error| error.to_string());
            }
            match (worker, job) {
                (Some(worker), job) => worker.run(job, &pods, link).await.map_err(|error| error.to_string()),
                (None, VolumeJob::Inventory) => Ok(JobOutcome::Inventory(Vec::new())),
                (None, VolumeJob::Holdings { .. }) => Ok(JobOutcome::Holdings(None)),
                (None, _) => Err("this node stores no volume data".into()),
            }
        };
        serve_received_job(stream, job, work).await
    }

    async fn serve_import(&self, job: ImportJob, mut link: ImportLink) {
        let last = match run_import(self.jobs.worker.as_deref(), self.cluster_level, &job, &mut link).await {
            Ok(trash_entry) => {
                tracing::info!(volume = job.volume.name, "installed the data of an imported volume");
                ImportMessage::Installed { trash_entry }
            }
            Err(error) => {
                tracing::warn!(volume = job.volume.name, %error, "failed to import a volume");
                ImportMessage::Failed(error.to_string())
            }
        };
        link.close_with(&last).await;
    }
}

impl VolumeWorker {
    async fn run(&self, job: VolumeJob, pods: &NodePods, link: JobLink) -> JobResult<JobOutcome> {
        match job {
            VolumeJob::Survey(volumes) => self.survey(volumes, pods).await.map(JobOutcome::Surveyed),
            VolumeJob::Save { backup_id, volumes } => {
                let _turn = unless_cancelled(&link, self.turn.lock()).await?;
                let saved = self.save(&backup_id, &volumes, pods, &link).await;
                self.remove(&self.local.area_path(COPIES)).await;
                saved.map(JobOutcome::Saved)
            }
            VolumeJob::Restore { volume, content, overwrite, options } => {
                let _turn = unless_cancelled(&link, self.turn.lock()).await?;
                if holds_host_path(&volume.name) {
                    return self.restore_host_path(&volume, content, overwrite, pods, &link).await;
                }
                self.restore(&volume, content, overwrite, options, &link).await
            }
            VolumeJob::CheckTrash(volumes) => {
                let volumes = volumes.iter().map(decode).collect::<JobResult<Vec<_>>>()?;
                Ok(JobOutcome::FitsTrash(self.local.fits_trash(&volumes).await?))
            }
            VolumeJob::RestoreImages(_) => Err("the job is not for a volume".into()),
            VolumeJob::Import(_) | VolumeJob::Hold { .. } => Err("the job needs its own stream".into()),
            VolumeJob::Holdings { repository, expendable } => {
                let holder = self.holder.clone();
                let holdings = spawn_blocking(move || holder.holdings(&repository, &expendable)).await??;
                Ok(JobOutcome::Holdings(Some(holdings)))
            }
            VolumeJob::Scan(volumes) => self.scan(&volumes).await.map(JobOutcome::Scanned),
            VolumeJob::ProbeDirectory(path) => import::probe(&self.local, &path).await.map(JobOutcome::Probed),
            VolumeJob::CheckImported(volume) => {
                let path = self.local.path(&decode(&volume)?)?;
                import::is_unchanged(&self.local, &volume, &path).await.map(JobOutcome::IsUnchangedImport)
            }
            VolumeJob::Inventory => Ok(JobOutcome::Inventory(self.local.inventory().await?)),
            VolumeJob::Recover { volume, claim, entry, accept_data_loss } => {
                let _turn = unless_cancelled(&link, self.turn.lock()).await?;
                let volume = decode(&volume)?;
                self.check_not_moving(&volume)?;
                let request = TrashRequest { claim, now: self.clock.now(), accepts_loss: accept_data_loss };
                Ok(JobOutcome::Recovered(recover::run(&self.local, &volume, entry, request).await?))
            }
        }
    }

    async fn scan(&self, volumes: &[JobVolume]) -> JobResult<VolumeScan> {
        let mut stamps = Vec::new();
        for volume in volumes {
            let volume = decode(volume)?;
            if !self.local.path(&volume)?.try_exists()? {
                return Err(
                    "the volume's data is missing; if it has a copy, `shoal volume restore` brings it back".into()
                );
            }
            stamps.push(self.local.stamp(&volume).await?.map(|stamp| stamp.to_string()));
        }
        Ok(VolumeScan { stamps, frozen_for: self.local.frozen_for() })
    }

    fn is_busy(&self) -> bool {
        self.turn.try_lock().is_err() || self.imports.available_permits() < MAX_OPEN_IMPORTS
    }

    async fn remove(&self, path: &Path) {
        if let Err(error) = self.local.remove(path).await {
            tracing::warn!(%error, path = %path.display(), "failed to remove temporary volume data");
        }
    }
}

/// Returns the trash entry of the data that was replaced.
async fn run_import(
    worker: Option<&VolumeWorker>,
    cluster_level: u32,
    job: &ImportJob,
    link: &mut ImportLink,
) -> JobResult<Option<i64>> {
    if cluster_level < level::RETURNING_NODES {
        return Err("the cluster's upgrade is not finalized".into());
    }
    let worker = worker.ok_or("this node stores no volume data")?;
    let too_many = |_| format!("a node imports at most {MAX_OPEN_IMPORTS} volumes at once; use --namespace");
    let _permit = worker.imports.try_acquire().map_err(too_many)?;
    let volume = decode(&job.volume)?;
    let check_not_moving = &|| worker.check_not_moving(&volume);
    let incoming =
        import::IncomingVolume { local: &worker.local, clock: &*worker.clock, volume: &volume, job, check_not_moving };
    incoming.run(link).await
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
