//! Waiting until a task has taken everything in that was there when it was asked.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::FutureExt as _;
use tokio::sync::{Notify, watch};
use tokio::time::{Interval, timeout};

/// Longest wait for the edge process: one that hangs must not delay the termination of pods.
const EDGE_WITHIN: Duration = Duration::from_secs(1);

/// Why the task goes on.
#[derive(Debug, PartialEq, Eq)]
pub struct WakeCause {
    /// Its time for repairs has come.
    pub has_ticked: bool,
    /// Something has changed, or somebody waits.
    pub is_woken: bool,
}

/// Shared by the task and those who wait for it.
pub struct AppliedRules {
    asked: AtomicU64,
    answered: watch::Sender<u64>,
    /// Wakes the task.
    pub wake: Arc<Notify>,
    /// The tables of the edge process, which are waited for too.
    edge: Option<Arc<Self>>,
}

impl Default for AppliedRules {
    fn default() -> Self {
        Self { asked: AtomicU64::new(0), answered: watch::channel(0).0, wake: Arc::default(), edge: None }
    }
}

impl AppliedRules {
    /// Rules that count as applied only when the tables of the edge process are, or after [`EDGE_WITHIN`].
    pub fn with_edge(edge: Option<Arc<Self>>) -> Self {
        Self { edge, ..Self::default() }
    }

    /// Waits until the task is woken, or `ticks` ticks. Gives both where both are so: neither keeps the other waiting.
    pub async fn wait_or(&self, ticks: &mut Interval) -> WakeCause {
        tokio::select! {
            biased;
            _ = ticks.tick() => WakeCause { has_ticked: true, is_woken: self.wake.notified().now_or_never().is_some() },
            () = self.wake.notified() => WakeCause { has_ticked: false, is_woken: true },
        }
    }

    /// The task looks at what there is now: gives what to tell [`end`](Self::end) when all of it has had its effect.
    pub fn begin(&self) -> u64 {
        self.asked.load(Ordering::SeqCst)
    }

    /// The effect is there.
    pub fn end(&self, turn: u64) {
        self.answered.send_replace(turn);
    }

    /// Wakes the task, and returns when what is there now has had its effect.
    pub async fn reached(&self) {
        let edge = async { timeout(EDGE_WITHIN, self.edge.as_ref()?.answer()).await.ok() };
        tokio::join!(self.answer(), edge);
    }

    async fn answer(&self) {
        let mut answered = self.answered.subscribe();
        let turn = self.asked.fetch_add(1, Ordering::SeqCst) + 1;
        self.wake.notify_one();
        // The sender lives in `self`, so waiting cannot fail.
        let _ = answered.wait_for(|answered| *answered >= turn).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn repairs_that_take_longer_than_their_period_keep_no_change_waiting() {
        let (rules, mut ticks) = (AppliedRules::default(), tokio::time::interval(Duration::from_secs(2)));
        assert_eq!(rules.wait_or(&mut ticks).await, WakeCause { has_ticked: true, is_woken: false });
        rules.wake.notify_one();
        tokio::time::sleep(Duration::from_secs(3)).await;
        assert_eq!(rules.wait_or(&mut ticks).await, WakeCause { has_ticked: true, is_woken: true });
        rules.wake.notify_one();
        assert_eq!(rules.wait_or(&mut ticks).await, WakeCause { has_ticked: false, is_woken: true });
    }
}
