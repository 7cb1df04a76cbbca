//! Wall-clock time.

use std::sync::atomic::{AtomicI64, Ordering};

use shoal_model::Timestamp;

/// Tells the time of day.
pub trait Clock: Send + Sync + 'static {
    /// Now, in UTC.
    fn now(&self) -> Timestamp;
}

/// The machine's own clock.
#[derive(Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    #[allow(clippy::disallowed_methods, reason = "this file owns the clock")]
    fn now(&self) -> Timestamp {
        let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        Timestamp::default() + since
    }
}

/// Virtual time: an origin plus what the tokio clock has advanced, so that a paused runtime moves both together.
#[derive(Debug)]
pub struct VirtualClock {
    origin_micros: AtomicI64,
    started: tokio::time::Instant,
}

impl VirtualClock {
    /// Starts at `origin`; call inside the runtime whose time it follows.
    pub fn starting_at(origin: Timestamp) -> Self {
        Self { origin_micros: AtomicI64::new(origin.0), started: tokio::time::Instant::now() }
    }

    /// Sets the clock forward, or back if `seconds` is negative. Timers are not affected.
    pub fn step(&self, seconds: i64) {
        self.origin_micros.fetch_add(seconds.saturating_mul(1_000_000), Ordering::Relaxed);
    }
}

impl Clock for VirtualClock {
    fn now(&self) -> Timestamp {
        Timestamp(self.origin_micros.load(Ordering::Relaxed)) + self.started.elapsed()
    }
}
