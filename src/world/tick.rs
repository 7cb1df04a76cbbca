//! Timer coalescing for periodic checks.
//!
//! A node has dozens of checks with periods of a few seconds. Waking a thread costs more than most of them, so their
//! timers expire on a shared grid. A timer expires up to one step of the grid early and never late, and a loop keeps its
//! period after the first round. Do not use these timers for a timeout or a minimum pause.
//!
//! Until [`enable`] is called they are ordinary timers, as in the simulator and in processes that hold many nodes.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, Sleep, Timeout};

/// The step of the grid for periodic checks.
pub const STEP: Duration = Duration::from_secs(1);
/// Keeps a deadline from overflowing.
const MAX_PERIOD: Duration = Duration::from_hours(24 * 365 * 100);

/// Each process has its own origin, so that the nodes of a cluster do not act in step.
static ORIGIN: OnceLock<Instant> = OnceLock::new();

/// Coalesces the timers of this process from now on.
pub fn enable() {
    ORIGIN.get_or_init(Instant::now);
}

/// The last point within `period` of a grid with this `step`, which should divide a second.
pub fn deadline(period: Duration, step: Duration) -> Instant {
    let now = Instant::now();
    let period = period.min(MAX_PERIOD);
    now + ORIGIN.get().map_or(period, |origin| shorten(period, step, now.saturating_duration_since(*origin)))
}

/// Waits for at most `period`.
pub fn sleep(period: Duration) -> Sleep {
    tokio::time::sleep_until(deadline(period, STEP))
}

/// Waits for `change`, for at most `period`.
pub fn wait_for<F: Future>(period: Duration, change: F) -> Timeout<F> {
    tokio::time::timeout_at(deadline(period, STEP), change)
}

/// Ticks once per `period`, and skips missed ticks. The first tick is not immediate.
pub fn interval(period: Duration) -> Interval {
    let mut ticks = tokio::time::interval_at(deadline(period, STEP), period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

/// `elapsed` is the time since the origin. A period below `step` is unchanged, so the result is never zero for a loop.
fn shorten(period: Duration, step: Duration, elapsed: Duration) -> Duration {
    if period < step {
        return period;
    }
    let excess = elapsed.saturating_add(period).as_nanos().checked_rem(step.as_nanos()).unwrap_or(0);
    period.saturating_sub(Duration::from_nanos(excess as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn coalesced_timer_expires_on_the_grid_and_never_late() {
        let ms = Duration::from_millis;
        for (period, step, elapsed, expected) in [
            (1_000, 1_000, 0, 1_000),
            (1_000, 1_000, 7_002, 998),
            (1_000, 1_000, 7_999, 1),
            (5_000, 1_000, 300, 4_700),
            (1_500, 1_000, 600, 1_400),
            (10_000, 250, 620, 9_880),
            (200, 1_000, 900, 200),
            (200, 0, 900, 200),
        ] {
            assert_eq!(shorten(ms(period), ms(step), ms(elapsed)), ms(expected), "{period} ms at {elapsed} ms");
        }
    }
}
