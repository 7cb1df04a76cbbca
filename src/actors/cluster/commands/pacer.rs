//! Keeps a burst of workers' requests from filling the runtime's run queue.
//!
//! The runtime polls tasks in order of arrival, so an API request would wait at each step for a thousand status writes.

use tokio::sync::Semaphore;

/// How many requests may be in progress before further ones are paced.
const UNPACED: usize = 32;
/// How many paced requests start in one pass over the run queue.
const STARTS_PER_PASS: usize = 8;

/// Limits how fast requests start, and not how many are in progress: one that waits for a webhook delays no other.
pub struct Pacer {
    unpaced: Semaphore,
    starts: Semaphore,
}

impl Default for Pacer {
    fn default() -> Self {
        Self { unpaced: Semaphore::new(UNPACED), starts: Semaphore::new(STARTS_PER_PASS) }
    }
}

impl Pacer {
    /// Waits for the request's turn. The caller keeps the result until the request ends.
    pub async fn admit(&self) -> impl Send {
        let unpaced = self.unpaced.try_acquire().ok();
        if unpaced.is_none() {
            let _start = self.starts.acquire().await;
            tokio::task::yield_now().await;
        }
        unpaced
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn other_tasks_overtake_a_burst_and_stalled_requests_block_none() {
        let (pacer, started) = (Arc::new(Pacer::default()), Arc::new(AtomicUsize::new(0)));
        let (mut burst, mut other) = (JoinSet::new(), JoinSet::new());
        for _ in 0..1000 {
            let (pacer, started) = (pacer.clone(), started.clone());
            burst.spawn(async move {
                let _turn = pacer.admit().await;
                started.fetch_add(1, Ordering::Relaxed);
                std::future::pending::<()>().await;
            });
        }
        let seen = started.clone();
        other.spawn(async move { seen.load(Ordering::Relaxed) });
        assert_eq!(other.join_all().await, [UNPACED]);
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(started.load(Ordering::Relaxed), 1000);
    }
}
