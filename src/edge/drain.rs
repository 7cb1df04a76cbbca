//! Graceful end of a server: it stops accepting work and finishes what it has.

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TrackedFuture;

/// The drain signal of one server, and the work that the drain waits for. Clones share both.
#[derive(Clone, Default)]
pub(crate) struct Drain {
    started: CancellationToken,
    work: TaskTracker,
}

impl Drain {
    /// Starts the drain and waits until all tracked work has ended.
    pub async fn run(&self) {
        self.started.cancel();
        self.work.close();
        self.work.wait().await;
    }

    /// Makes the drain wait for `work`.
    pub fn track<F: Future>(&self, work: F) -> TrackedFuture<F> {
        self.work.track_future(work)
    }

    pub fn has_started(&self) -> bool {
        self.started.is_cancelled()
    }

    /// Waits until the drain starts. Cancel-safe.
    pub async fn started(&self) {
        self.started.cancelled().await;
    }

    /// The output of `accept`, or `None` once the drain has started. An output that was produced is never discarded.
    pub async fn unless_started<T>(&self, accept: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.started() => None,
            output = accept => Some(output),
        }
    }
}
