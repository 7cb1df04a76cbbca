//! Batches the changes for a controller while many arrive and none concerns it.
//!
//! Some twenty controllers watch pods, and waking one costs more than checking a pod.

use std::time::Duration;

use tokio::time::Instant;

/// The longest delay of a change.
const WINDOW: Duration = Duration::from_millis(10);
/// More than the writes of one pod's start, which are therefore never delayed.
const IDLE_WAKEUPS: u32 = 8;

/// Counts the consecutive wake-ups that led to no plan, each within [`WINDOW`] of the one before.
#[derive(Default)]
pub(super) struct WakeupPacing {
    idle_wakeups: u32,
    last: Option<Instant>,
}

impl WakeupPacing {
    /// Waits until the controller should take the changes.
    pub async fn wait(&mut self) {
        match self.last.map(|last| last + WINDOW).filter(|end| *end > Instant::now()) {
            Some(end) if self.idle_wakeups >= IDLE_WAKEUPS => tokio::time::sleep_until(end).await,
            Some(_) => self.idle_wakeups += 1,
            None => self.idle_wakeups = 0,
        }
        self.last = Some(Instant::now());
    }

    /// Ends the batching, because the controller has work.
    pub fn reset(&mut self) {
        self.idle_wakeups = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn is_delayed(pacing: &mut WakeupPacing, wakeups: u32) -> bool {
        let started = Instant::now();
        for _ in 0..wakeups {
            pacing.wait().await;
        }
        started.elapsed() >= WINDOW
    }

    #[tokio::test(start_paused = true)]
    async fn pacing_delays_only_a_burst_without_work() {
        let mut pacing = WakeupPacing::default();
        assert!(!is_delayed(&mut pacing, IDLE_WAKEUPS).await);
        assert!(is_delayed(&mut pacing, 2).await);
        pacing.reset();
        assert!(!is_delayed(&mut pacing, IDLE_WAKEUPS).await);
        tokio::time::sleep(WINDOW).await;
        assert!(!is_delayed(&mut pacing, IDLE_WAKEUPS).await);
    }
}
