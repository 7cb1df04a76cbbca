//! Side stores: the objects of one resource, kept off the log, within bounds of age and size, on every replica.
//!
//! The node that leads orders the writes and answers from its memory; the other replicas pull its changes, and each writes them
//! to its own disk afterwards. What only a lost replica had is lost. `docs/internals/store.md` has the argument.
//!
//! Rooms: `copy` what one replica has, `files` that on its disk, `orderer` the leader's work, `follower` the others', `requests`
//! what they ask of each other.

mod copy;
mod files;
mod follower;
mod orderer;
mod requests;
mod usage;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use self::copy::SideCopy;
use self::files::SideFiles;
pub use self::requests::{SideAnswer, SideRequest};
use super::background::Background;
use super::forward::Forward;
use super::handle::Inner;
use super::history_marks::HistoryMarks;
use super::mvcc::Mvcc;
use super::raft::LogId;
use super::raft::machine::StateMachine;
use super::{Error, StoreOptions, level};
use shoal_model::{Backoff, ResourceId, Revision};
use shoal_world::World;
use shoal_world::clock::Clock;

/// Bound on a write, and on a read's wait for the orderer. Longer than elections take.
const PATIENCE: Duration = Duration::from_secs(2);
/// What a write waits for a copy that has been behind for all of [`PATIENCE`] already.
const SHORT_PATIENCE: Duration = Duration::from_millis(50);
/// Pause before ordering or following is begun again.
const RETRY: Duration = Duration::from_millis(100);
/// Bound on history, in bytes: a replica that is further behind gets a whole copy.
const HISTORY_BYTES: u64 = 8 << 20;
/// Least time between two writes to the disk, and the longest after failures, between which it doubles.
const FLUSH_PAUSE: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(16));
/// Bound on changes that the table lacks because the disk refuses; the copy is thrown away then.
const UNWRITTEN_MAX: u64 = 1 << 18;

/// What a side store keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// The objects of this resource. Every replica of a feature level must name the same resources.
    pub resource: ResourceId,
    /// For so long after they were last written.
    pub keep: Duration,
    /// Maximum bytes of values. Above it, the oldest objects of the namespace with the most bytes are deleted.
    pub max_bytes: u64,
}

impl Retention {
    /// Of events, as shipped.
    pub const EVENTS: Self =
        Self { resource: ResourceId::new("", "events"), keep: Duration::from_hours(72), max_bytes: 64 << 20 };
}

/// Figures of a side store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SideStats {
    /// Whose it is.
    pub resource: ResourceId,
    /// Objects that this replica has.
    pub objects: usize,
    /// Bytes of their values.
    pub bytes: u64,
    /// The node that orders writes, where one is known.
    pub orderer: Option<String>,
}

/// One side store of this replica.
pub(crate) struct SideStore {
    pub retention: Retention,
    history_age: Duration,
    pub copy: Mutex<SideCopy>,
    /// Locked before the copy is.
    files: Mutex<SideFiles>,
    /// Why the copy must be thrown away.
    spoiled: watch::Sender<Option<Error>>,
    /// Whether what the disk had is in the copy.
    loaded: watch::Sender<bool>,
    /// While this node orders: an entry of the log that it made as leader.
    leadership: Mutex<Option<LogId>>,
    /// Counts requests to bring the copy up to date.
    asked: watch::Sender<u64>,
    /// The last of them that was met.
    met: watch::Sender<u64>,
    /// Since when one is not.
    behind_since: Mutex<Option<Instant>>,
    forward: Forward,
    /// The state that the log makes.
    logged: Arc<RwLock<Mvcc>>,
    failed: Arc<watch::Sender<Option<Error>>>,
    clock: Arc<dyn Clock>,
}

/// Stops the ordering of writes when the task of a side store panics.
struct ResignOnDrop<'a>(&'a SideStore);

impl Drop for ResignOnDrop<'_> {
    fn drop(&mut self) {
        *self.0.leadership.lock() = None;
    }
}

impl SideStore {
    /// Starts it beside `store`, with which it ends. It does nothing before [`level::SIDE_STORES`].
    pub fn start(store: &Inner, retention: Retention, options: &StoreOptions, world: &World) -> Arc<Self> {
        let spoiled = watch::Sender::default();
        let this = Arc::new(Self {
            retention,
            history_age: options.history_age,
            copy: Mutex::new(SideCopy::new(options.history_bytes.min(HISTORY_BYTES))),
            files: Mutex::new(SideFiles::new(retention.resource, options, world, spoiled.clone())),
            spoiled,
            loaded: watch::Sender::default(),
            leadership: Mutex::default(),
            asked: watch::Sender::default(),
            met: watch::Sender::default(),
            behind_since: Mutex::default(),
            forward: store.forward.clone(),
            logged: store.state.clone(),
            failed: store.failed.clone(),
            clock: world.clock.clone(),
        });
        let running = this.clone();
        Background::new(&world.tasks, &store.failed).spawn("store/side-store", move || {
            let running = running.clone();
            async move { running.run().await }
        });
        this
    }

    /// Whether the resource's objects are here, and no longer in the log.
    pub fn is_in_use(&self) -> bool {
        self.machine().level() >= level::SIDE_STORES
    }

    /// Waits until they are.
    pub async fn comes_into_use(&self) {
        let mut applied = self.machine().revision().subscribe();
        while !self.is_in_use() {
            // The machine holds the sender.
            let _ = applied.changed().await;
        }
    }

    /// The newest revision here; 0 before anything was copied.
    pub fn revision(&self) -> Revision {
        self.copy.lock().revision()
    }

    /// Waits until the copy has all that the orderer had when this was called.
    ///
    /// # Errors
    /// [`Error::Unavailable`] after [`PATIENCE`].
    pub async fn catch_up(&self) -> Result<(), Error> {
        self.catch_up_by(|now, _| now + PATIENCE).await
    }

    /// The same for a write, which does not wait for a copy that has long been behind: controllers and agents wait for it.
    async fn catch_up_soon(&self) -> Result<(), Error> {
        self.catch_up_by(|now, since| (since + PATIENCE).max(now + SHORT_PATIENCE)).await
    }

    async fn catch_up_by(&self, deadline: fn(Instant, Instant) -> Instant) -> Result<(), Error> {
        let mut turn = 0;
        self.asked.send_modify(|asked| {
            *asked += 1;
            turn = *asked;
        });
        // After the request is counted: who begins to order meets all that were counted before.
        if self.orders().is_some() {
            return Ok(());
        }
        let (now, mut met) = (Instant::now(), self.met.subscribe());
        let since = *self.behind_since.lock().get_or_insert(now);
        let in_time = timeout_at(deadline(now, since), met.wait_for(|met| *met >= turn)).await.is_ok();
        if in_time { Ok(()) } else { Err(Error::Unavailable) }
    }

    /// The copy is up to date for the requests up to `turn`.
    fn meet(&self, turn: u64) {
        *self.behind_since.lock() = None;
        self.met.send_replace(turn);
    }

    /// Figures of now.
    pub fn stats(&self, orderer: Option<String>) -> SideStats {
        let copy = self.copy.lock();
        let objects = copy.state.read().objects();
        SideStats { resource: self.retention.resource, objects, bytes: copy.bytes(), orderer }
    }

    /// Writes what the disk lacks, and lets go of the files.
    pub async fn close(self: &Arc<Self>) {
        let this = self.clone();
        let close = move || {
            let mut files = this.files.lock();
            let flushed = files.flush(&this.copy);
            files.close();
            flushed
        };
        let _ = self.machine().blocking(close).await;
    }

    async fn run(self: &Arc<Self>) {
        self.comes_into_use().await;
        if !*self.loaded.borrow() {
            let this = self.clone();
            if let Err(error) = self.machine().blocking(move || this.files.lock().load(&this.copy)).await {
                self.discard(&error);
            }
            self.loaded.send_replace(true);
        }
        let _resign = ResignOnDrop(self);
        tokio::select! {
            biased;
            () = self.take_part() => {}
            () = self.keep_flushed() => {}
        }
    }

    /// Orders or follows, anew under each leader.
    async fn take_part(self: &Arc<Self>) {
        let consensus = &self.forward.consensus;
        let (mut leads, mut spoiled) = (consensus.leads_news(), self.spoiled.subscribe());
        loop {
            let lead = leads.now();
            let work = async {
                let ended = if consensus.leads() { self.order().await } else { self.follow().await };
                *self.leadership.lock() = None;
                tracing::debug!(resource = %self.retention.resource, ?ended, "restarting replication of a side store");
                sleep(RETRY).await;
            };
            tokio::select! {
                biased;
                _ = spoiled.wait_for(Option::is_some) => {}
                () = leads.other_than(lead) => {}
                () = work => {}
            }
            *self.leadership.lock() = None;
            if let Some(error) = self.spoiled.send_replace(None) {
                self.discard(&error);
            }
        }
    }

    fn discard(&self, cause: &Error) {
        let resource = self.retention.resource;
        tracing::warn!(%resource, %cause, "discarding this replica's side store; it will be copied from another replica if possible");
        let mut copy = self.copy.lock();
        let empty = copy.emptied();
        copy.replace(empty);
        self.spoiled.send_replace(None);
    }

    /// Sleeps while nothing changes.
    async fn keep_flushed(self: &Arc<Self>) {
        let mut pause = FLUSH_PAUSE.first;
        let mut marks = HistoryMarks::new(self.history_age);
        loop {
            let known = self.revision();
            let Err(error) = self.flush().await else {
                pause = FLUSH_PAUSE.first;
                let due = self.expire_history(&mut marks).await;
                tokio::select! {
                    biased;
                    () = self.moves_from(known) => {}
                    () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
                }
                sleep(pause).await;
                continue;
            };
            tracing::warn!(resource = %self.retention.resource, %error, "failed to persist a side store; keeping it in memory");
            if self.copy.lock().unwritten > UNWRITTEN_MAX {
                self.spoiled.send_replace(Some(error));
            }
            pause = FLUSH_PAUSE.after(pause);
            sleep(pause).await;
        }
    }

    /// Compacts a large history by age, and frees its memory and disk space. Returns when to call again.
    async fn expire_history(self: &Arc<Self>, marks: &mut HistoryMarks) -> Option<Instant> {
        let now = Instant::now();
        let state = {
            let mut copy = self.copy.lock();
            let history = copy.state.read().history_extent();
            if !history.is_large {
                return None;
            }
            marks.mark(history, now);
            marks.expired(now).into_iter().for_each(|revision| copy.compact(revision));
            copy.state.clone()
        };
        if state.read().has_garbage() {
            let this = self.clone();
            if let Err(error) = self.machine().blocking(move || this.files.lock().reclaim(&this.copy)).await {
                tracing::warn!(resource = %self.retention.resource, %error, "failed to free the disk space of a side store");
            }
        }
        let history = state.read().history_extent();
        marks.next_due(history)
    }

    async fn flush(self: &Arc<Self>) -> Result<(), Error> {
        let this = self.clone();
        self.machine().blocking(move || this.files.lock().flush(&this.copy)).await
    }

    /// Waits until the copy is at another revision than `known`, or is replaced.
    async fn moves_from(&self, known: Revision) {
        let mut told = self.copy.lock().subscribe();
        let _ = told.wait_for(|now| *now != known).await;
    }

    async fn ended(&self) {
        let _ = self.failed.subscribe().wait_for(Option::is_some).await;
    }

    fn machine(&self) -> &StateMachine {
        self.forward.consensus.machine()
    }
}
