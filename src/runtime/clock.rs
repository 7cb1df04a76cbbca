//! The machine's monotonic clock.

use std::time::Duration;

use nix::time::{ClockId, clock_gettime};

/// Time since the machine started, suspends included.
pub fn uptime() -> Duration {
    // The clock is there since Linux 2.6.39.
    clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(Duration::ZERO, Duration::from)
}
