//! Exponential back-off: a delay that doubles after each failure, up to a maximum.

use std::time::Duration;

/// A back-off policy. It has no state: the caller keeps the failure count or the last delay, and
/// adds jitter from its own source of randomness. No method can overflow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    /// The first delay. Must not be zero.
    pub first: Duration,
    /// The longest delay. It takes precedence if it is shorter than `first`.
    pub max: Duration,
}

impl Backoff {
    /// Delays that double from `first` up to `max`.
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { first, max }
    }

    /// Returns the delay before retry number `retry`, counted from zero.
    pub fn delay(self, retry: u32) -> Duration {
        let nanos = self.first.as_nanos().saturating_mul(2_u128.saturating_pow(retry));
        Duration::from_nanos_u128(nanos.min(self.max.as_nanos()))
    }

    /// Returns the delay that follows `previous`. The first delay follows zero.
    pub fn after(self, previous: Duration) -> Duration {
        previous.saturating_mul(2).max(self.first).min(self.max)
    }

    /// Returns the endless sequence of delays.
    pub fn delays(self) -> impl Iterator<Item = Duration> + Send {
        std::iter::successors(Some(self.delay(0)), move |previous| Some(self.after(*previous)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

    #[test]
    fn backoff_doubles_up_to_its_maximum() {
        let expected = [100, 200, 400, 800, 1000, 1000].map(Duration::from_millis);
        assert_eq!([0, 1, 2, 3, 4, 5].map(|retry| BACKOFF.delay(retry)), expected);
        assert_eq!(BACKOFF.delays().take(6).collect::<Vec<_>>(), expected);
        assert_eq!(BACKOFF.after(Duration::ZERO), BACKOFF.first);
    }

    #[test]
    fn backoff_saturates_instead_of_overflowing() {
        let unlimited = Backoff::new(Duration::from_nanos(1), Duration::MAX);
        for retry in [31, 32, 64, 127, 128, u32::MAX] {
            assert_eq!(BACKOFF.delay(retry), BACKOFF.max, "{retry}");
        }
        assert_eq!(unlimited.delay(40), Duration::from_nanos(1 << 40));
        assert_eq!(unlimited.delay(u32::MAX), Duration::MAX);
        assert_eq!(unlimited.after(Duration::MAX), Duration::MAX);
    }

    #[test]
    fn backoff_maximum_overrides_a_longer_first_delay() {
        let backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(1));
        assert_eq!([backoff.delay(0), backoff.after(Duration::ZERO)], [backoff.max; 2]);
    }
}
