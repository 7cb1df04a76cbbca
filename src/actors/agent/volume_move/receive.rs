//! The target's end of a transfer. It writes only to the staging area; the copy becomes the volume after the commit.

#[cfg(feature = "fuzz")]
pub mod fuzz;
#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, timeout};

use super::link::{self, Checkpoint, LinkMessage, TransferControl, TransferLink, TransferOffer};
use super::marker;
use super::mover::{MovingVolume, VolumeMover};
use shoal_mesh::address::Rejection;
use shoal_mesh::fabric::Duplex;
use shoal_mesh::router::{Stream, Streams};
use shoal_model::NodeId;
use shoal_procedure::copies::CopyLabel;
use shoal_procedure::volume_move::node::NodeMoveTask;
use shoal_procedure::volume_move::record::{
    ImageNeed, MarkerRole, MoveImage, MoveMarker, MovePhase, MoveProgress, MoveRecord,
};
use shoal_runtime::Error;
use shoal_runtime::volume::LocalVolumes;
use shoal_transfer::{CopyFrame, CopySource, CopyTarget, FrameSink, LimitedTarget, TreeDigest};
use shoal_world::task::spawn_blocking;

const PULL_TIMEOUT: Duration = Duration::from_mins(15);
/// The interval between checks of the free space while frames arrive.
const SPACE_INTERVAL: Duration = Duration::from_millis(20);
/// The interval of [`LinkMessage::Busy`].
const BUSY_INTERVAL: Duration = Duration::from_secs(10);

/// Accepts transfers.
pub(super) struct MoveStreams(pub Arc<VolumeMover>);

struct Receiver {
    mover: Arc<VolumeMover>,
    from: NodeId,
    offer: TransferOffer,
}

/// The part of a transfer that works on a blocking thread.
struct TargetEnd {
    link: TransferLink,
    local: Arc<LocalVolumes>,
    path: PathBuf,
    control: Arc<TransferControl>,
    /// Reads the copy back. After its first pass it reads only the files that have changed.
    verifier: Option<CopySource>,
    /// Whether the source has the extensions of the protocol.
    is_extended: bool,
    /// The thread holds the volume's lock too, so that no later task starts before a cancelled transfer has stopped writing.
    _lock: Arc<OwnedMutexGuard<()>>,
}

struct Discard;

#[async_trait]
impl Streams for MoveStreams {
    async fn open(&self, from: &NodeId, _: u16, header: Bytes) -> Result<Box<dyn Stream>, Rejection> {
        let offer = serde_json::from_slice(&header).map_err(|error| Rejection::UnknownMessage(error.to_string()))?;
        let receiver = Receiver { mover: self.0.clone(), from: from.clone(), offer };
        self.0.confirm().await.map_err(|error| Rejection::Failed(error.to_string()))?;
        if !self.0.record(&receiver.offer.volume).is_some_and(|record| receiver.is_expected(&record)) {
            return Err(Rejection::Forbidden(format!("no move of this volume from node {from} is recorded")));
        }
        Ok(Box::new(receiver))
    }
}

#[async_trait]
impl Stream for Receiver {
    fn grant(&mut self) -> Bytes {
        Bytes::from_static(link::EXTENDED)
    }

    async fn serve(self: Box<Self>, duplex: Duplex) {
        if let Err(error) = Box::pin(self.run(duplex)).await {
            tracing::warn!(volume = self.offer.volume, %error, "failed to receive a volume");
        }
    }
}

impl Receiver {
    fn is_expected(&self, record: &MoveRecord) -> bool {
        record.id == self.offer.id
            && record.phase == MovePhase::Copying
            && record.source == *self.from.0
            && record.target == self.mover.parts.node.name
    }

    async fn run(&self, duplex: Duplex) -> Result<(), Error> {
        let (mover, name) = (&*self.mover, &self.offer.volume);
        let lock = Arc::new(mover.locks.lock(name).await);
        if let Some((task @ (NodeMoveTask::Unfence | NodeMoveTask::DiscardCopy), old)) =
            mover.confirmed_task(name).await?
        {
            mover.perform(task, &old).await?;
        }
        // A move has one transfer. A second one could replace a copy that was reported as complete.
        let is_new = |state: &MovingVolume| state.view.marker.is_none() && state.view.target.is_none();
        let Some(state) = mover.read(name).await?.filter(is_new) else { return Ok(()) };
        let Some(record) = state.view.record.as_ref().filter(|record| self.is_expected(record)) else { return Ok(()) };
        let control = Arc::<TransferControl>::default();
        let _stop_thread = control.cancel.clone().drop_guard();
        // The link outlives the report of a failure, which would otherwise race with the source's less useful one.
        let link = TransferLink::new(duplex, control.clone()).map_err(|error| Error::System(error.to_string()))?;
        let link = parking_lot::Mutex::new(Some(link));
        let transfer = async {
            let path = self.prepare(&state).await.map_err(|error| error.to_string())?;
            let Some(open) = link.lock().take() else { return Ok(()) };
            let local = mover.local.clone();
            let mut end = TargetEnd {
                link: open,
                local,
                path,
                control: control.clone(),
                verifier: None,
                is_extended: self.offer.is_extended,
                _lock: lock.clone(),
            };
            let thread = spawn_blocking(move || (end.receive(), end.into_link()));
            let (received, open) = thread.await.map_err(|error| error.to_string())?;
            *link.lock() = Some(open);
            let digest = received.map_err(|error| format!("failed to store the copy: {error}"))?.to_string();
            self.label_copy(&state).await.map_err(|error| format!("failed to store the copy: {error}"))?;
            mover.report(&state, MoveProgress::Complete { digest }).await.map_err(|error| error.to_string())
        };
        let work = async {
            tokio::try_join!(transfer, self.pull_images(&state, record))?;
            std::future::pending::<Result<(), String>>().await
        };
        tokio::select! {
            biased;
            () = mover.wait_while(&state, MovePhase::can_fail) => Ok(()),
            Err(message) = work => mover.report_failure(&state, &message).await,
        }
    }

    async fn prepare(&self, state: &MovingVolume) -> Result<PathBuf, Error> {
        let (local, volume) = (&self.mover.local, &state.volume);
        if self.mover.has_data(volume).await? {
            let path = local.path(volume)?;
            let cause = "holds data from an earlier time on this node; move it out of the way";
            return Err(Error::Config(format!("{} {cause}", path.display())));
        }
        let (disk, needed_bytes) = (local.clone(), self.offer.needed_bytes);
        blocking(move || disk.check_space(needed_bytes)).await?;
        marker::write(local, MoveMarker::new(&self.offer.id, MarkerRole::Incoming), volume).await?;
        let path = local.stage(volume).await?;
        // The source may not enforce the size. Root's copy is exempt from the quota, but the pod's writes would fail.
        let staged = path.clone();
        if needed_bytes > volume.size_bytes && blocking(move || LocalVolumes::has_quota(&staged)).await? {
            return Err(Error::Config(format!(
                "the volume holds {} MiB, which is more than its size, and this node enforces sizes; expand the claim",
                needed_bytes.div_ceil(1 << 20)
            )));
        }
        Ok(path)
    }

    async fn label_copy(&self, state: &MovingVolume) -> Result<(), Error> {
        let local = &self.mover.local;
        let staged = local.staged_path(&state.volume)?;
        let own = local.label(&staged).await?.unwrap_or_default();
        let data = self.offer.data.clone().unwrap_or(own.data);
        local.set_label(&staged, CopyLabel { data, time: self.mover.parts.clock.now(), origin: state.origin() }).await
    }

    /// A pull after the commit would lengthen the stop, and a failed one would strand the pod.
    async fn pull_images(&self, state: &MovingVolume, record: &MoveRecord) -> Result<(), String> {
        let VolumeMover { runtime, puller, .. } = &*self.mover;
        let namespace = self.mover.claim_namespace(state).unwrap_or_default();
        for MoveImage { name, need } in &record.images {
            let is_pushed = timeout(PULL_TIMEOUT, puller.prefetch_pushed(&namespace, name)).await;
            let is_pushed = is_pushed.unwrap_or_else(|_| Err(Error::System("timed out".to_owned())));
            if is_pushed.map_err(|error| format!("failed to pull image {name}: {error}"))? {
                continue;
            }
            let found =
                runtime.image(name).await.map_err(|error| format!("failed to look up image {name}: {error}"))?;
            if let Some(image) = found {
                puller.note_use(&image.id);
                continue;
            }
            let hint = "pull or import it there first, for example with `shoal image import --all-nodes`";
            if *need == ImageNeed::Present {
                return Err(format!("image {name} is missing, and its pull policy is Never; {hint}"));
            }
            let pulled = timeout(PULL_TIMEOUT, puller.pull(name, &[])).await;
            match pulled.unwrap_or_else(|_| Err(Error::System("timed out".to_owned()))) {
                Ok(image) => puller.note_use(&image.id),
                Err(error) if *need == ImageNeed::Pull => {
                    return Err(format!("failed to pull image {name}: {error}; {hint}"));
                }
                Err(_) => {}
            }
        }
        self.mover.report(state, MoveProgress::Ready { pass_ms: 0 }).await.map_err(|error| error.to_string())
    }
}

impl TargetEnd {
    /// Applies passes until the last, and returns its digest once the copy is durable.
    fn receive(&mut self) -> io::Result<TreeDigest> {
        let mut target = CopyTarget::create(&self.path)?.with_early_writeback();
        let mut checked_at = Instant::now();
        self.link.write(&LinkMessage::Ack)?;
        loop {
            match self.link.read()? {
                LinkMessage::Frame(frame) => {
                    let spare_bytes = || self.local.spare_bytes();
                    LimitedTarget { target: &mut target, spare_bytes: &spare_bytes }.send(frame)?;
                }
                LinkMessage::Checkpoint(checkpoint) => {
                    self.checkpoint(&mut target, checkpoint)?;
                    self.link.write(&LinkMessage::Ack)?;
                    if checkpoint.is_last {
                        return Ok(checkpoint.digest);
                    }
                }
                _ => return Err(link::unexpected()),
            }
            if checked_at.elapsed() >= SPACE_INTERVAL {
                checked_at = Instant::now();
                self.local.check_space(0)?;
            }
        }
    }

    fn into_link(self) -> TransferLink {
        self.link
    }

    fn checkpoint(&mut self, target: &mut CopyTarget, checkpoint: Checkpoint) -> io::Result<()> {
        if !checkpoint.verifies {
            return target.sync();
        }
        // One waits for the disk while the other hashes.
        let (synced, found) = std::thread::scope(|scope| {
            let syncing = std::thread::Builder::new().spawn_scoped(scope, || target.sync());
            let found = self.read_back();
            (
                syncing.and_then(|thread| thread.join().unwrap_or_else(|_| Err(io::Error::other("the sync panicked")))),
                found,
            )
        });
        synced?;
        let found = found?;
        if found == checkpoint.digest {
            return Ok(());
        }
        let difference = match self.first_difference() {
            Some(path) => format!("the first difference from the source is in {path}"),
            None => format!("its checksum is {found}, and the source's is {}", checkpoint.digest),
        };
        Err(io::Error::other(format!(
            "{difference}; the two file systems may differ in their support for timestamps or extended attributes"
        )))
    }

    fn first_difference(&mut self) -> Option<String> {
        let verifier = self.verifier.take().filter(|_| self.is_extended)?;
        self.link.write(&LinkMessage::Mismatch).ok()?;
        let checksums = std::iter::from_fn(|| match self.link.read() {
            Ok(LinkMessage::Checksum(checksum)) => Some(checksum),
            _ => None,
        });
        verifier.first_difference(&mut checksums.fuse())
    }

    fn read_back(&mut self) -> io::Result<TreeDigest> {
        let verifier = self.verifier.take().map_or_else(|| CopySource::open(&self.path), Ok)?;
        let mut verifier = verifier.with_legacy_peer(!self.is_extended);
        let (link, told_at) = (RefCell::new(&mut self.link), Cell::new(Instant::now()));
        let is_cancelled = || {
            let is_due = told_at.get().elapsed() >= BUSY_INTERVAL;
            if is_due {
                told_at.set(Instant::now());
            }
            self.control.is_cancelled() || is_due && link.borrow_mut().write(&LinkMessage::Busy).is_err()
        };
        verifier.pass(&mut Discard, &is_cancelled)?;
        Ok(self.verifier.insert(verifier).digest())
    }
}

impl FrameSink for Discard {
    fn send(&mut self, _: CopyFrame) -> io::Result<()> {
        Ok(())
    }
}

async fn blocking<T: Send + 'static>(job: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T, Error> {
    let done = spawn_blocking(job).await.unwrap_or_else(|error| Err(error.into()));
    done.map_err(|error| Error::System(error.to_string()))
}
