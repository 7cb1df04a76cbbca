//! Restart policies, and the delay before a restart.

use std::time::Duration;

use shoal_model::Backoff;

/// What follows the end of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestartPolicy {
    /// Restart the task when it returns, fails or panics.
    Always,
    /// Restart the task when it fails or panics. Returning `Ok` completes it.
    OnFailure,
    /// An error or a panic ends the node process. Containers keep running and the next process
    /// adopts them. Returning `Ok` completes the task.
    Fatal,
}

/// Exponential back-off between the restarts of one task.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RestartBackoff {
    failures: u32,
}

impl RestartBackoff {
    /// The delay after the first failure.
    pub const FIRST: Duration = Duration::from_millis(100);
    /// The longest delay. A task that ran for this long starts again at [`Self::FIRST`].
    pub const MAX: Duration = Duration::from_secs(10);

    /// Records the failure of a task that ran for `ran`, and returns the delay before its restart.
    pub fn next_delay(&mut self, ran: Duration) -> Duration {
        if ran >= Self::MAX {
            self.failures = 0;
        }
        let delay = Backoff::new(Self::FIRST, Self::MAX).delay(self.failures);
        self.failures = self.failures.saturating_add(1);
        delay
    }

    /// Consecutive failures.
    pub fn failures(&self) -> u32 {
        self.failures
    }
}
