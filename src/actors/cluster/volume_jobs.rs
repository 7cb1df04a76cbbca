//! A node's part in backups and restores of its local volumes. Each job arrives on a stream of the mesh.

mod recover;
mod restore;
mod save;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::Mutex;

use crate::pushed_images::PushedImages;
use crate::pushed_images::backup::ImageJobs;
use shoal_archive::{JOB_VERSION, JobLink, JobOutcome, JobVolume, VolumeJob, VolumeRepository, serve_job};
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
use shoal_world::clock::Clock;
use shoal_world::task::spawn_bounded;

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
}

struct VolumeWorker {
    local: Arc<LocalVolumes>,
    clock: Arc<dyn Clock>,
    /// A node transfers one job at a time, which limits its memory and the space for copies.
    turn: Mutex<()>,
}

/// Accepts jobs from the voters, and removes the copies that an earlier node process left.
pub fn export(
    mesh: &Mesh,
    local: Option<Arc<LocalVolumes>>,
    clock: Arc<dyn Clock>,
    images: Arc<PushedImages>,
) -> VolumeJobs {
    let worker = local.map(|local| Arc::new(VolumeWorker { local, clock, turn: Mutex::default() }));
    if let Some(worker) = worker.clone().filter(|worker| worker.local.area_path(COPIES).exists()) {
        spawn_bounded(async move {
            let _turn = worker.turn.lock().await;
            worker.remove(&worker.local.area_path(COPIES)).await;
        });
    }
    let jobs = VolumeJobs { worker, images: Arc::new(ImageJobs::new(images)) };
    mesh.exports().serve_streams(ACTOR, JOB_VERSION..=JOB_VERSION, SENDERS, Arc::new(jobs.clone()));
    jobs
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

impl VolumeJobs {
    /// Whether a job is transferring a volume.
    pub fn is_busy(&self) -> bool {
        self.images.is_busy() || self.worker.as_ref().is_some_and(|worker| worker.turn.try_lock().is_err())
    }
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
        let work = move |job: VolumeJob, link| async move {
            if job.is_for_images() {
                return Box::pin(self.images.run(job, link)).await.map_err(|error| error.to_string());
            }
            if self.worker.is_none() && matches!(job, VolumeJob::Inventory) {
                return Ok(JobOutcome::Inventory(Vec::new()));
            }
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
            VolumeJob::Restore { volume, content, overwrite, options } => {
                let _turn = unless_cancelled(&link, self.turn.lock()).await?;
                self.restore(&volume, content, overwrite, options, &link).await
            }
            VolumeJob::CheckTrash(volumes) => {
                let volumes = volumes.iter().map(decode).collect::<JobResult<Vec<_>>>()?;
                Ok(JobOutcome::FitsTrash(self.local.fits_trash(&volumes).await?))
            }
            VolumeJob::RestoreImages(_) => Err("the job is not for a volume".into()),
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

    async fn remove(&self, path: &Path) {
        if let Err(error) = self.local.remove(path).await {
            tracing::warn!(%error, path = %path.display(), "failed to remove temporary volume data");
        }
    }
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
