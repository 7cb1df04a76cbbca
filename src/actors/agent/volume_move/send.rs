//! The source's end of a transfer: copies ahead, fences the volume, and sends the last changes.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::link::{ACTOR, Checkpoint, EXTENDED, LinkMessage, TransferControl, TransferLink, TransferOffer, VERSION};
use super::marker;
use super::mover::{MovingVolume, VolumeMover};
use crate::agent::mounter;
use shoal_mesh::address::{Address, CallError, Class, Rejection};
use shoal_mesh::fabric::Duplex;
use shoal_model::NodeId;
use shoal_procedure::volume_move::record::{MarkerRole, MoveMarker, MovePhase, MoveProgress, MoveRecord};
use shoal_runtime::Error;
use shoal_runtime::volume::LocalVolumes;
use shoal_transfer::{CopySource, PassReport};
use shoal_world::task::spawn_blocking;

const OPEN_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the source waits for a target whose node process is restarting.
const RESTART_TIMEOUT: Duration = Duration::from_mins(1);
const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);
/// The most passes between the verification and the stop.
const MAX_CATCH_UP_PASSES: u32 = 5;
/// After a pass this short, another one would not shorten the stop noticeably.
const SHORT_PASS: Duration = Duration::from_millis(500);
/// The pause between passes while the move waits for other volumes, images or a PodDisruptionBudget.
const IDLE_PAUSE: Duration = Duration::from_secs(3);
/// The interval of reports about the bytes that were copied.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// A transfer fails after this long without progress. A sync of the target's disk counts as none.
const STALL_TIMEOUT: Duration = Duration::from_mins(5);
/// After a last pass that read at most this much, the target reads the changed files back as a whole. After a larger
/// one, that would lengthen the stop by seconds, so only the blocks that were written are read back.
const MAX_LAST_VERIFIED_BYTES: u64 = 256 << 20;

struct Sender<'a> {
    mover: &'a VolumeMover,
    state: &'a MovingVolume,
    record: &'a MoveRecord,
    control: Arc<TransferControl>,
    progress: watch::Sender<MoveProgress>,
}

/// The part of a transfer that works on a blocking thread.
struct SourceEnd {
    source: CopySource,
    link: TransferLink,
    control: Arc<TransferControl>,
}

/// Runs until the move is committed or has failed. A failure of the transfer is reported, not returned.
pub(super) async fn run(mover: &VolumeMover, state: &MovingVolume) -> Result<(), Error> {
    let Some(record) = &state.view.record else { return Ok(()) };
    let progress = watch::Sender::new(MoveProgress::Copying { sent_bytes: 0, total_bytes: 0 });
    let sender = Sender { mover, state, record, control: Arc::default(), progress };
    let stop_threads = sender.control.cancel.clone().drop_guard();
    let failure = tokio::select! {
        biased;
        () = mover.wait_while(state, MovePhase::can_fail) => return Ok(()),
        Err(failure) = sender.transfer() => failure,
        failure = sender.watch_for_stall() => failure,
        never = sender.publish() => match never {},
    };
    drop(stop_threads);
    mover.report_failure(state, &failure.to_string()).await
}

impl Sender<'_> {
    async fn transfer(&self) -> io::Result<Infallible> {
        let mut end = self.copy_ahead(self.open().await?).await?;
        let is_copying = |phase| phase == MovePhase::Copying;
        while timeout(IDLE_PAUSE, self.mover.wait_while(self.state, is_copying)).await.is_err() {
            end = end.run(SourceEnd::catch_up).await?.0;
        }
        // The marker of a move that has just failed would block the pods until the quorum confirms the failure.
        if self.mover.phase(self.state) == Some(MovePhase::Stopping) {
            // The link stays open: closing it could drop the end of the stream.
            let _end = self.finish(end).await?;
            return std::future::pending().await;
        }
        std::future::pending().await
    }

    async fn open(&self) -> io::Result<SourceEnd> {
        let volume = &self.state.volume;
        let path = self.mover.local.path(volume).map_err(io::Error::other)?;
        let data = self.mover.local.label(&path).await.map_err(io::Error::other)?.map(|label| label.data);
        let is_image = LocalVolumes::is_image(volume);
        let survey = move || {
            let bytes = if is_image { path.metadata()?.len() } else { shoal_transfer::used_bytes(&path)? };
            Ok((CopySource::open(&path)?, bytes))
        };
        let unreadable = |error: io::Error| io::Error::other(format!("failed to read the volume's data: {error}"));
        let (source, needed_bytes) = spawn_blocking(survey).await?.map_err(unreadable)?;
        self.progress.send_replace(MoveProgress::Copying { sent_bytes: 0, total_bytes: needed_bytes });
        let offer = TransferOffer {
            volume: volume.handle.clone(),
            id: self.record.id.clone(),
            needed_bytes,
            is_extended: true,
            data,
        };
        let (grant, duplex) = self.connect(&offer).await?;
        let source = source.with_legacy_peer(grant != EXTENDED);
        let end =
            SourceEnd { source, link: TransferLink::new(duplex, self.control.clone())?, control: self.control.clone() };
        Ok(end.run(|end| end.link.read_ack(&end.source)).await?.0)
    }

    /// Opens the stream to the target. A node stays Ready while its process restarts, so a move may begin then.
    async fn connect(&self, offer: &TransferOffer) -> io::Result<(Bytes, Duplex)> {
        let target = &self.record.target;
        let to = Address::new(&NodeId(target.as_str().into()), ACTOR);
        let deadline = Instant::now() + RESTART_TIMEOUT;
        loop {
            let head = serde_json::to_vec(offer)?.into();
            let message = match self.mover.mesh.open(&to, Class::Bulk, VERSION, head, OPEN_TIMEOUT).await {
                Ok(opened) => return Ok(opened),
                Err(CallError::Refused(Rejection::UnknownActor(_))) => {
                    format!("node {target} cannot receive volumes; it is still starting, or may run an older release")
                }
                Err(
                    error @ CallError::Refused(
                        Rejection::Forbidden(_) | Rejection::UnknownMessage(_) | Rejection::Version { .. },
                    ),
                ) => {
                    return Err(io::Error::other(format!("failed to connect to node {target}: {error}")));
                }
                Err(error) => format!("failed to connect to node {target}: {error}"),
            };
            if Instant::now() >= deadline {
                return Err(io::Error::other(message));
            }
            sleep(RECONNECT_INTERVAL).await;
        }
    }

    /// Copies and verifies everything, and then repeats passes until they stop getting shorter.
    async fn copy_ahead(&self, end: SourceEnd) -> io::Result<SourceEnd> {
        let (end, ()) = end.run(SourceEnd::catch_up).await?;
        self.progress.send_replace(MoveProgress::Verifying);
        let (mut end, ()) = end.run(|end| end.checkpoint(true, false)).await?;
        let mut took = Duration::MAX;
        for _ in 0..MAX_CATCH_UP_PASSES {
            let began = Instant::now();
            end = end.run(SourceEnd::catch_up).await?.0;
            let previous = std::mem::replace(&mut took, began.elapsed());
            if took < SHORT_PASS || took > previous / 2 {
                break;
            }
        }
        self.progress.send_replace(MoveProgress::Ready { pass_ms: took.as_millis().try_into().unwrap_or(u64::MAX) });
        Ok(end)
    }

    async fn finish(&self, end: SourceEnd) -> io::Result<SourceEnd> {
        let (parts, volume) = (&self.mover.parts, &self.state.volume);
        let mark = |role| marker::write(&self.mover.local, MoveMarker::new(&self.record.id, role), volume);
        let fence = async {
            let lock = mounter::exclusive(parts, volume).await?;
            mark(MarkerRole::Fenced).await?;
            drop(lock);
            self.progress.send_replace(MoveProgress::Fenced);
            let _lock = mounter::exclusive_when_unused(parts, volume).await?;
            mark(MarkerRole::Sealed).await
        };
        fence.await.map_err(io::Error::other)?;
        let began = Instant::now();
        let (end, report) = end.run(SourceEnd::pass).await?;
        let pass = began.elapsed();
        self.progress.send_replace(MoveProgress::Complete { digest: end.source.digest().to_string() });
        let verifies = report.read_bytes <= MAX_LAST_VERIFIED_BYTES;
        let (end, ()) = end.run(move |end| end.checkpoint(verifies, true)).await?;
        let PassReport { read_bytes, sent_bytes, .. } = report;
        let with_sync = began.elapsed();
        tracing::info!(
            volume = volume.handle,
            read_bytes,
            sent_bytes,
            ?pass,
            ?with_sync,
            "copied the last changes of a volume"
        );
        Ok(end)
    }

    /// Writes each new state at once, and the copied bytes at intervals. The transfer never waits for a write.
    async fn publish(&self) -> Infallible {
        let mut changes = self.progress.subscribe();
        let mut written = None;
        loop {
            let mut progress = changes.borrow_and_update().clone();
            if let MoveProgress::Copying { sent_bytes, .. } = &mut progress {
                *sent_bytes = self.control.sent_bytes.load(Ordering::Relaxed);
            }
            if written.as_ref() != Some(&progress) {
                written = self.mover.report(self.state, progress.clone()).await.ok().map(|()| progress);
            }
            let _ = timeout(PROGRESS_INTERVAL, changes.changed()).await;
        }
    }

    /// Once the pods stop, the controller's deadline applies instead.
    async fn watch_for_stall(&self) -> io::Error {
        loop {
            let before = self.control.activity.load(Ordering::Relaxed);
            sleep(STALL_TIMEOUT).await;
            let is_copying = self.mover.phase(self.state) == Some(MovePhase::Copying);
            if is_copying && self.control.activity.load(Ordering::Relaxed) == before {
                return io::Error::other(format!("the copy made no progress for {} s", STALL_TIMEOUT.as_secs()));
            }
        }
    }
}

impl SourceEnd {
    async fn run<T: Send + 'static>(
        mut self,
        job: impl FnOnce(&mut Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<(Self, T)> {
        spawn_blocking(move || job(&mut self).map(|result| (self, result))).await?
    }

    fn pass(&mut self) -> io::Result<PassReport> {
        self.source.pass(&mut self.link, &|| self.control.is_cancelled())
    }

    fn catch_up(&mut self) -> io::Result<()> {
        self.pass().and_then(|_| self.checkpoint(false, false))
    }

    fn checkpoint(&mut self, verifies: bool, is_last: bool) -> io::Result<()> {
        self.link.write(&LinkMessage::Checkpoint(Checkpoint { digest: self.source.digest(), verifies, is_last }))?;
        self.link.read_ack(&self.source)
    }
}
