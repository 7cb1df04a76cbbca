//! Keeps a controller's long computations from blocking the threads that serve the API.

use std::time::Duration;

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::time::Instant;

/// Handing a thread's other tasks to another thread costs a few percent of this.
const LONG: Duration = Duration::from_millis(2);

/// One repeated computation. Its last duration predicts the next.
#[derive(Clone, Copy, Default)]
pub(super) struct Computation {
    was_long: bool,
}

impl Computation {
    /// Calls `compute`, and returns its result with the state for the next call.
    ///
    /// A long computation first leaves the runtime, so the kernel shares the CPU between it and the other tasks. It takes no
    /// slot of `world::pool`, because large requests would then delay the controllers.
    pub fn run<T>(self, compute: impl FnOnce() -> T) -> (T, Self) {
        let timed = || {
            let started = Instant::now();
            let result = compute();
            (result, Self { was_long: started.elapsed() >= LONG })
        };
        let is_threaded = || Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread;
        if self.was_long && is_threaded() { tokio::task::block_in_place(timed) } else { timed() }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_during_a_long_computation() {
        let mut controller = JoinSet::new();
        controller.spawn(async {
            let ((), computation) = Computation::default().run(|| std::thread::sleep(LONG));
            let ((sender, receiver), mut other) = (mpsc::channel(), JoinSet::new());
            other.spawn(async move { sender.send(()) });
            computation.run(|| receiver.recv_timeout(Duration::from_mins(1))).0
        });
        assert_eq!(controller.join_all().await, [Ok(())]);
    }
}
