//! Keeps history and log within their bounds, and notices the store's end. Sleeps while nothing is written.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Error;
use super::background::Background;
use super::handle::Inner;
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
/// Marks kept for compaction by age: its precision is the age divided by this.
const MARKS: u32 = 20;

#[derive(Clone)]
struct Compactor {
    consensus: Consensus,
    state: Arc<RwLock<Mvcc>>,
    shared: Arc<WriterState>,
    pins: Arc<Pins>,
    options: StoreOptions,
    /// When each revision was the newest, oldest first.
    marks: VecDeque<(Instant, Revision)>,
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
        marks: VecDeque::new(),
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
            let due = self.marks.front().map(|(at, _)| *at + self.options.history_age);
            tokio::select! {
                biased;
                changed = applied.changed() => if changed.is_err() { return },
                () = tokio::time::sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
            }
        }
    }

    async fn look(&mut self) {
        let now = Instant::now();
        self.mark(now);
        self.pins.expire(now);
        if self.consensus.leads()
            && let Some(revision) = self.compactable(now)
        {
            let _ = self.consensus.while_leading(self.consensus.propose(LogCommand::Compact(revision))).await;
        }
        let is_full = self.shared.space.lock().full;
        let due = if is_full { self.options.segment_bytes } else { u64::MAX }.min(self.options.snapshot_bytes);
        let waits = self.again.is_some_and(|(at, _)| now < at);
        if self.shared.backlog.bytes() > due && !waits {
            self.persist().await;
        }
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

    /// Remembers that what is the newest now is this old; nothing where there is no history.
    fn mark(&mut self, now: Instant) {
        let state = self.state.read();
        let Some(oldest) = state.oldest_change() else {
            self.marks.clear();
            return;
        };
        while self.marks.front().is_some_and(|(_, revision)| *revision < oldest) {
            self.marks.pop_front();
        }
        let spaced = |(at, _): &(Instant, Revision)| now.duration_since(*at) >= self.options.history_age / MARKS;
        if self.marks.back().is_none_or(spaced) {
            self.marks.push_back((now, state.applied()));
        }
    }

    fn compactable(&self, now: Instant) -> Option<Revision> {
        let old = |(at, _): &&(Instant, Revision)| now.duration_since(*at) >= self.options.history_age;
        let by_age = self.marks.iter().take_while(old).last().map(|(_, revision)| *revision);
        let state = self.state.read();
        let by_size = state.excess(self.options.history_bytes).and(state.excess(self.options.history_bytes / 4 * 3));
        by_age.max(by_size).filter(|revision| state.oldest_change().is_some_and(|oldest| oldest <= *revision))
    }
}
