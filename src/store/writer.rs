//! The one writer: takes all that waits, writes it as one unit, syncs once, tells everybody.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::Instant;

use super::backlog::Backlog;
use super::deferred_wake;
use super::encryption::Keyring;
use super::log::Log;
use super::log::frame::{LogRecord, RecordKind};
use super::log::index::Index;
use super::stats::{Latency, Recent};
use super::{Driver, Error, disk_error};
use shoal_world::disk::Disk;
use shoal_world::task::{RestartPolicy, TaskError, Tasks, spawn_bounded};

/// Bound on jobs that wait for the writer; who adds one more waits.
pub const QUEUE: usize = 4096;
/// A unit is closed once its records hold this many bytes.
pub const UNIT_BYTES: usize = 4 * 1024 * 1024;

/// Where there is no room for the next segment, looking for some takes at most one in so many parts of the writer's time:
/// on a disk that is nearly full each look allocates what is left and gives it back.
const LOOK_PART: u32 = 20;

/// Told once its job is durable, or why it is not.
pub type Ack = Box<dyn FnOnce(io::Result<()>) + Send>;

/// Records to make durable, in order with all other jobs.
pub struct Job {
    /// What to write.
    pub records: Vec<LogRecord>,
    /// Index up to which raft knows the log to be committed.
    pub committed: u64,
    /// Who waits.
    pub ack: Option<Ack>,
    /// Whether the writer ends after this one.
    pub end: bool,
}

impl Job {
    /// Ends the writer.
    pub fn end(committed: u64) -> Self {
        Self { records: Vec::new(), committed, ack: None, end: true }
    }
}

/// How far the log is durable.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Durable {
    /// Entries below this index are durable.
    pub next: u64,
    /// Why nothing more will be.
    pub failed: Option<Error>,
}

/// How far the state machine's state is on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Persisted {
    /// Up to this entry.
    pub upto: u64,
    /// A state that a leader sent could not be written.
    pub failed: bool,
}

/// What the writer shows to others.
pub struct WriterState {
    /// Where the durable log lies.
    pub index: Arc<Mutex<Index>>,
    /// How far it reaches.
    pub durable: watch::Sender<Durable>,
    /// Told when `durable` says that it has failed, for who need not wake with each sync.
    pub broken: Notify,
    /// How far the state is: the log may be dropped that far.
    pub persisted: watch::Sender<Persisted>,
    /// How long syncs took.
    pub latency: Mutex<Latency>,
    /// How long they took of late, the one that runs included.
    pub recent: Mutex<Recent>,
    /// Figures of the log's files.
    pub space: Mutex<Space>,
    /// What of them no checkpoint has.
    pub backlog: Backlog,
    /// The size of the table's files after the last checkpoint, in bytes.
    pub table_bytes: AtomicU64,
    /// Files, to read from.
    pub disk: Arc<dyn Disk>,
    /// Where the segments are.
    pub dir: PathBuf,
    /// What Secrets are encrypted with.
    pub keys: Option<Arc<Keyring>>,
}

impl WriterState {
    /// Nothing more will be durable; the first cause stays.
    pub fn fail(&self, cause: Error) {
        self.durable.send_modify(|durable| _ = durable.failed.get_or_insert(cause));
        self.broken.notify_one();
    }
}

/// Figures of the log's files.
#[derive(Debug, Clone, Copy, Default)]
pub struct Space {
    /// Bytes of log on disk.
    pub bytes: u64,
    /// Whether the next segment could not be allocated.
    pub full: bool,
    /// Bytes left in the segment being written.
    pub room: u64,
}

struct Writer {
    log: Log,
    shared: Arc<WriterState>,
    /// No room for the next segment is looked for before.
    look_after: Option<Instant>,
    _lock: Box<dyn Send + Sync>,
}

/// Runs the writer until every sender of the returned queue is gone.
pub fn start(
    log: Log,
    shared: Arc<WriterState>,
    lock: Box<dyn Send + Sync>,
    driver: Driver,
    tasks: &Tasks,
) -> Result<(mpsc::Sender<Job>, WriterEnded), Error> {
    let (jobs, queue) = mpsc::channel(QUEUE);
    let (done, ended) = watch::channel(false);
    let mut writer = Writer { log, shared: shared.clone(), look_after: None, _lock: lock };
    writer.publish();
    match driver {
        Driver::Thread => {
            let thread = std::thread::Builder::new().name("store-writer".into());
            let (finished, has_finished) = oneshot::channel();
            thread
                .spawn(move || {
                    writer.run_blocking(queue);
                    drop(writer);
                    done.send_replace(true);
                    let _ = finished.send(());
                })
                .map_err(|error| disk_error(&error))?;
            supervise(
                tasks,
                shared,
                async move { has_finished.await.map_err(|_| "the writer thread panicked".into()) },
            );
        }
        Driver::Task => supervise(tasks, shared, async move {
            writer.run(queue).await;
            drop(writer);
            done.send_replace(true);
            Ok(())
        }),
    }
    Ok((jobs, WriterEnded(ended)))
}

/// After a panic the state of the last write is unknown, so the store stops and the node process exits.
fn supervise(
    tasks: &Tasks,
    shared: Arc<WriterState>,
    writer: impl Future<Output = Result<(), TaskError>> + Send + 'static,
) {
    let observer = tasks.observe("store/writer", RestartPolicy::Fatal);
    spawn_bounded(async move {
        if let Err(reason) = observer.attempt(writer).await {
            shared.fail(Error::Disk);
            observer.failed(&reason);
        }
    });
}

/// Tells when the writer has ended, which releases the lock of the directory.
#[derive(Clone)]
pub struct WriterEnded(watch::Receiver<bool>);

impl WriterEnded {
    /// Waits for it.
    pub async fn wait(&mut self) {
        let _ = self.0.wait_for(|ended| *ended).await;
    }
}

impl Writer {
    fn run_blocking(&mut self, mut queue: mpsc::Receiver<Job>) {
        let waker = deferred_wake::deferrable(Arc::new(Unpark(std::thread::current())).into());
        while let Some(first) = wait_for_job(&mut queue, &waker) {
            let batch = gather(first, &mut queue);
            let started = Instant::now();
            self.shared.recent.lock().begin(started);
            let result = self.commit(&batch);
            let end = batch.iter().any(|job| job.end);
            self.finish(batch, &result, started.elapsed());
            if end {
                return;
            }
            shoal_world::memory::collect_if_due();
        }
    }

    async fn run(&mut self, mut queue: mpsc::Receiver<Job>) {
        while let Some(first) = queue.recv().await {
            let waits = self.shared.disk.queue_delay();
            if !waits.is_zero() {
                tokio::time::sleep(waits).await;
            }
            let batch = gather(first, &mut queue);
            self.shared.recent.lock().begin(Instant::now());
            let result = self.commit(&batch);
            let took = self.shared.disk.take_delay();
            if !took.is_zero() {
                tokio::time::sleep(took).await;
            }
            let end = batch.iter().any(|job| job.end);
            self.finish(batch, &result, took);
            if end {
                return;
            }
        }
    }

    fn commit(&mut self, batch: &[Job]) -> io::Result<()> {
        let records: Vec<LogRecord> = batch.iter().flat_map(|job| job.records.iter().cloned()).collect();
        let committed = batch.iter().map(|job| job.committed).max().unwrap_or(0);
        if records.is_empty() {
            return self.log.note(committed);
        }
        let before = self.log.bytes();
        self.log.append(&records, committed)?;
        self.shared.backlog.add(self.log.bytes().saturating_sub(before));
        if records.iter().any(|record| record.kind == RecordKind::Purge) {
            self.log.trim()?;
            self.look_after = None;
        }
        Ok(())
    }

    /// Whether the next segment is allocated, or can be.
    fn reserve(&mut self) -> bool {
        let began = Instant::now();
        if self.look_after.is_some_and(|after| began < after) {
            return false;
        }
        let reserved = self.log.allocate_ahead();
        self.log.resize_reserve(self.shared.table_bytes.load(Ordering::Relaxed));
        self.look_after = (!reserved).then(|| Instant::now() + began.elapsed() * LOOK_PART);
        reserved
    }

    fn finish(&mut self, batch: Vec<Job>, result: &io::Result<()>, took: Duration) {
        self.shared.recent.lock().end(Instant::now());
        match result {
            Ok(()) => {
                self.shared.latency.lock().add(took);
                self.publish();
            }
            Err(error) => {
                tracing::error!(%error, "failed to write the Raft log; stopping the store");
                // Also where the disk is full: what was written of it may be found by the next start.
                self.shared.fail(Error::Disk);
            }
        }
        for ack in batch.into_iter().filter_map(|job| job.ack) {
            ack(copy(result));
        }
    }

    /// Shows the durable state, and only it.
    fn publish(&mut self) {
        let full = !self.reserve();
        *self.shared.space.lock() = Space { bytes: self.log.bytes(), full, room: self.log.room() };
        let index = self.shared.index.lock();
        let next =
            index.last().or_else(|| index.purged.as_ref().map(|(place, _)| *place)).map_or(0, |last| last.index + 1);
        drop(index);
        self.shared.durable.send_modify(|durable| durable.next = next);
    }
}

struct Unpark(std::thread::Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Blocks until there is a job; `None` if all senders are gone. `waker` must unpark this thread.
fn wait_for_job(queue: &mut mpsc::Receiver<Job>, waker: &Waker) -> Option<Job> {
    loop {
        if let Poll::Ready(job) = queue.poll_recv(&mut Context::from_waker(waker)) {
            return job;
        }
        std::thread::park();
    }
}

/// All that waits, up to a unit.
fn gather(first: Job, queue: &mut mpsc::Receiver<Job>) -> Vec<Job> {
    let mut size = weigh(&first);
    let mut batch = vec![first];
    while size < UNIT_BYTES {
        let Ok(job) = queue.try_recv() else { break };
        size += weigh(&job);
        batch.push(job);
    }
    batch
}

/// The same result once more; an `io::Error` cannot be cloned.
fn copy(result: &io::Result<()>) -> io::Result<()> {
    match result {
        Ok(()) => Ok(()),
        Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
    }
}

fn weigh(job: &Job) -> usize {
    job.records.iter().map(|record| record.payload.len()).sum()
}
