//! Back-off as Kubernetes counts it: 10 s, doubling to 5 min, forgotten after 10 quiet minutes.

use std::time::Duration;

use shoal_model::Timestamp;

/// First delay (kubelet's `backOffPeriod`).
pub const FIRST: Duration = Duration::from_secs(10);
/// Longest delay (kubelet's `MaxContainerBackOff`).
pub const LONGEST: Duration = Duration::from_mins(5);
const POLICY: shoal_model::Backoff = shoal_model::Backoff::new(FIRST, LONGEST);
/// A quiet time after which the count starts again.
const FORGET_AFTER: Duration = Duration::from_mins(10);

/// A counter of failures in a row.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Backoff {
    /// The delay that the next try keeps from the last failure.
    pub delay: Duration,
    /// When the delay was last raised.
    pub raised_at: Option<Timestamp>,
}

impl Backoff {
    /// No failure yet.
    pub const NEW: Self = Self { delay: Duration::ZERO, raised_at: None };

    /// When a try may follow a failure at `failed_at`; `None`: at once.
    pub fn until(&self, failed_at: Timestamp) -> Option<Timestamp> {
        let raised_at = self.raised_at?;
        (failed_at.since(raised_at) <= FORGET_AFTER).then(|| failed_at + self.delay)
    }

    /// When the next try may be made, where that is later than `now`.
    pub fn wait(&self, now: Timestamp) -> Option<Timestamp> {
        self.raised_at.map(|at| at + self.delay).filter(|at| *at > now)
    }

    /// Counts one more failure in a row.
    pub fn fail(&mut self, now: Timestamp) {
        *self = self.raised(self.raised_at.unwrap_or(now), now);
    }

    /// The same for what is cheap to try again: the delays are those of `policy`.
    pub fn fail_between(&mut self, policy: shoal_model::Backoff, now: Timestamp) {
        *self = Self { delay: policy.after(self.delay), raised_at: Some(now) };
    }

    /// The counter once a try follows a failure at `failed_at`.
    #[must_use]
    pub fn raised(self, failed_at: Timestamp, now: Timestamp) -> Self {
        let delay = match self.raised_at {
            Some(raised_at) if failed_at.since(raised_at) <= FORGET_AFTER => POLICY.after(self.delay),
            _ => FIRST,
        };
        Self { delay, raised_at: Some(now) }
    }
}

/// A duration as Go prints it, in whole seconds: `10s`, `1m20s`, `5m0s`.
pub fn go_seconds(duration: Duration) -> String {
    let seconds = duration.as_secs();
    match (seconds / 3600, seconds / 60 % 60, seconds % 60) {
        (0, 0, s) => format!("{s}s"),
        (0, m, s) => format!("{m}m{s}s"),
        (h, m, s) => format!("{h}h{m}m{s}s"),
    }
}
