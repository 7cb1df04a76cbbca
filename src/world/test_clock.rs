//! A tokio clock for tests that use real sockets or threads, and therefore cannot use `start_paused`.
//!
//! Paused time jumps to the next timer whenever the runtime waits for I/O. Real time lets timeouts expire while the
//! machine is stalled. This clock advances in small steps, at most as fast as real time, and only while the runtime runs.

use std::time::Duration;

use tokio::sync::mpsc;

use crate::task::spawn_bounded;

/// The step of the clock, and so the resolution of timers.
const TICK: Duration = Duration::from_millis(2);

/// Stops counting the time for which the current runtime does not run. This lasts until the runtime ends.
///
/// # Panics
/// If the runtime is multi-threaded, or its time is already paused.
pub fn exclude_stalls() {
    tokio::time::pause();
    let (sender, mut ticks) = mpsc::channel(1);
    // Tokio does not advance paused time automatically while a blocking task runs.
    tokio::task::spawn_blocking(move || {
        while sender.blocking_send(()).is_ok() {
            std::thread::sleep(TICK);
        }
    });
    spawn_bounded(async move {
        while ticks.recv().await.is_some() {
            tokio::time::advance(TICK).await;
        }
    });
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;
    use tokio::time::{sleep, timeout};

    use super::*;

    #[tokio::test]
    async fn stall_does_not_expire_a_timeout() {
        exclude_stalls();
        let stalled = async {
            std::thread::sleep(100 * TICK);
            sleep(5 * TICK).await;
        };
        assert!(timeout(50 * TICK, stalled).await.is_ok());
    }

    #[tokio::test]
    async fn waiting_for_another_thread_does_not_skip_time() {
        exclude_stalls();
        let (sender, receiver) = oneshot::channel();
        std::thread::spawn(move || {
            std::thread::sleep(10 * TICK);
            sender.send(())
        });
        assert!(timeout(Duration::from_hours(1), receiver).await.is_ok());
    }
}
