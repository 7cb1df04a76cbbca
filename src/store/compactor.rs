//! Keeps history and log within their bounds, and notices the store's end. Sleeps while nothing is written.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::RwLock;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Error;
use super::background::Background;
use super::handle::Inner;
use super::history_marks::HistoryMarks;
use super::log::MAX_SEGMENT_BYTES;
use super::mvcc::Mvcc;
use super::open::StoreOptions;
use super::pins::Pins;
use super::raft::{Consensus, LogCommand};
use super::writer::WriterState;
use shoal_model::{Backoff, Revision};

/// Least time between two looks, unless writers are about to wait for a checkpoint.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// First and longest wait before the state is persisted again where that failed; it doubles. Each try may write as much as
/// the disk has left.
const AGAIN_AFTER: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(16));

#[derive(Clone)]
struct Compactor {
    consensus: Consensus,
    state: Arc<RwLock<Mvcc>>,
    shared: Arc<WriterState>,
    pins: Arc<Pins>,
    options: StoreOptions,
    marks: HistoryMarks,
    /// Where that failed of late: when it is tried again, and the wait before.
    again: Option<(Instant, Duration)>,
}

/// Starts compaction; it ends with the store.
pub(super) fn start(inner: &Inner, options: &StoreOptions, background: &Background) {
    let compactor = Compactor {
        consensus: inner.consensus.clone(),
        state: inner.state.clone(),
        shared: inner.shared.clone(),
        pins: inner.pins.clone(),
        options: options.clone(),
        marks: HistoryMarks::new(options.history_age),
        again: None,
    };
    let applied = inner.applied.subscribe();
    if inner.consensus.id() != super::WORKER {
        background.spawn("store/compactor", move || compactor.clone().run(applied.clone()));
    }
    let (failed, shared, consensus) = (inner.failed.clone(), inner.shared.clone(), inner.consensus.clone());
    let (told, wakes) = (inner.applied.clone(), inner.wakes.clone());
    background.spawn("store/failure-monitor", move || {
        let (failed, shared, consensus) = (failed.clone(), shared.clone(), consensus.clone());
        let (told, wakes) = (told.clone(), wakes.clone());
        async move {
            let cause = failure(&consensus, &shared).await;
            super::watch::fail(&failed, (&told, &wakes), cause);
        }
    });
}

/// Waits until Raft, the log or the table fails, and returns the cause.
async fn failure(consensus: &Consensus, shared: &WriterState) -> Error {
    let mut unreadable = consensus.machine().home().failed.subscribe();
    tokio::select! {
        biased;
        () = consensus.ended() => {}
        // Consensus is told of writes that it has asked for; the log also writes by itself.
        () = shared.broken.notified() => {}
        _ = unreadable.wait_for(Option::is_some) => {}
    }
    let cause = shared.durable.borrow().failed.clone();
    cause.or_else(|| consensus.machine().unreadable()).unwrap_or(Error::Unavailable)
}

impl Compactor {
    async fn run(mut self, mut applied: watch::Receiver<Revision>) {
        loop {
            self.look().await;
            tokio::select! {
                biased;
                () = self.shared.backlog.urgent() => continue,
                () = tokio::time::sleep(LOOK_EVERY) => {}
            }
            let due = self.marks.next_due(self.state.read().history_extent());
            tokio::select! {
                biased;
                changed = applied.changed() => if changed.is_err() { return },
                () = tokio::time::sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
            }
        }
    }

    async fn look(&mut self) {
        let now = Instant::now();
        self.marks.mark(self.state.read().history_extent(), now);
        self.pins.expire(now);
        if self.consensus.leads()
            && let Some(revision) = self.compactable(now)
        {
            let _ = self.consensus.while_leading(self.consensus.propose(LogCommand::Compact(revision))).await;
        }
        let is_full = self.shared.space.lock().full;
        let segment_bytes = self.options.segment_bytes.min(MAX_SEGMENT_BYTES);
        let due = if is_full { segment_bytes } else { u64::MAX }.min(self.options.snapshot_bytes);
        let waits = self.again.is_some_and(|(at, _)| now < at);
        let has_garbage = self.state.read().has_garbage();
        if waits || !(has_garbage || self.shared.backlog.bytes() > due) {
            return;
        }
        self.persist().await;
        if has_garbage && self.again.is_none() {
            self.reclaim(due / 2).await;
        }
    }

    /// Returns the disk space of a burst whose history has expired.
    async fn reclaim(&self, max_backlog: u64) {
        if let Err(error) = self.consensus.machine().shrink(max_backlog).await {
            tracing::warn!(%error, "failed to rewrite the store's table; its unused disk space is not freed");
        }
        // A snapshot costs a lagging replica less than a log that is larger than the table.
        let expired = self.state.read().compacted();
        self.consensus.purge_expired(expired, self.shared.table_bytes.load(Ordering::Relaxed)).await;
        // The writer resizes the reserve after each job.
        self.consensus.wire().log.settle().await;
    }

    async fn persist(&mut self) {
        match self.shared.backlog.shorten(self.consensus.snapshot(self.options.segment_bytes)).await {
            Ok(()) => self.again = None,
            Err(error) => {
                let wait = self.again.map_or(AGAIN_AFTER.first, |(_, wait)| AGAIN_AFTER.after(wait));
                self.again = Some((Instant::now() + wait, wait));
                tracing::warn!(%error, ?wait, "failed to persist the state; the Raft log is not compacted");
            }
        }
    }

    fn compactable(&self, now: Instant) -> Option<Revision> {
        let by_age = self.marks.expired(now);
        let state = self.state.read();
        let by_size = state.excess(self.options.history_bytes).and(state.excess(self.options.history_bytes / 4 * 3));
        by_age.max(by_size).filter(|revision| state.oldest_change().is_some_and(|oldest| oldest <= *revision))
    }
}
