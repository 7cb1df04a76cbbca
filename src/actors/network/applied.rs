//! Waiting until a task has taken everything in that was there when it was asked.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{Notify, watch};
use tokio::time::Interval;

/// Shared by the task and those who wait for it.
pub struct AppliedRules {
    asked: AtomicU64,
    answered: watch::Sender<u64>,
    /// Wakes the task.
    pub wake: Arc<Notify>,
}

impl Default for AppliedRules {
    fn default() -> Self {
        Self { asked: AtomicU64::new(0), answered: watch::channel(0).0, wake: Arc::default() }
    }
}

impl AppliedRules {
    /// Waits until the task is woken, or `ticks` ticks; gives whether it was that. A wake that comes with a tick is kept.
    pub async fn wait_or(&self, ticks: &mut Interval) -> bool {
        tokio::select! {
            biased;
            _ = ticks.tick() => true,
            () = self.wake.notified() => false,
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
        let mut answered = self.answered.subscribe();
        let turn = self.asked.fetch_add(1, Ordering::SeqCst) + 1;
        self.wake.notify_one();
        // The sender lives in `self`, so waiting cannot fail.
        let _ = answered.wait_for(|answered| *answered >= turn).await;
    }
}
