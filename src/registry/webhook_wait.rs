//! Measures how long a request waits for admission webhooks. Kubernetes excludes that time from its latency indicator.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::Instant;

tokio::task_local! {
    static WAIT: Cell<Wait>;
}

#[derive(Clone, Copy, Default)]
struct Wait {
    pending_calls: usize,
    /// The start of the current period with a pending call. Concurrent calls count once.
    since: Option<Instant>,
    total: Duration,
}

/// Counts as waiting until it is dropped. It does nothing outside [`measure`].
pub(crate) struct PendingCall(());

/// Runs `work`, and returns its output with the time during which it had a pending call.
pub async fn measure<F: Future + Unpin>(work: F) -> (F::Output, Duration) {
    WAIT.scope(Cell::default(), async { (work.await, WAIT.try_with(|wait| wait.get().total).unwrap_or_default()) })
        .await
}

impl PendingCall {
    pub fn begin() -> Self {
        update(|wait| {
            wait.pending_calls += 1;
            wait.since.get_or_insert_with(Instant::now);
        });
        Self(())
    }
}

impl Drop for PendingCall {
    fn drop(&mut self) {
        update(|wait| {
            wait.pending_calls = wait.pending_calls.saturating_sub(1);
            if wait.pending_calls == 0 {
                wait.total += wait.since.take().map_or(Duration::ZERO, |since| since.elapsed());
            }
        });
    }
}

fn update(change: impl FnOnce(&mut Wait)) {
    let _ = WAIT.try_with(|cell| {
        let mut wait = cell.get();
        change(&mut wait);
        cell.set(wait);
    });
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn webhook_wait_counts_concurrent_calls_once() {
        let call = async |seconds| {
            let _pending = PendingCall::begin();
            sleep(Duration::from_secs(seconds)).await;
        };
        let request = Box::pin(async {
            call(1).await;
            sleep(Duration::from_secs(8)).await;
            tokio::join!(call(2), call(4));
        });
        assert_eq!(measure(request).await.1.as_secs(), 5);
    }
}
