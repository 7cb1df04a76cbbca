//! Waiting for a time of day.
//!
//! Timers use the monotonic clock, which ignores a step of the wall clock and stands still while the machine is suspended.
//! Certificates and tokens expire by the wall clock, so a timer alone would renew them too late.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::clock::Clock;
use crate::tick;
use shoal_model::Timestamp;

/// The longest time for which a waiting task does not notice a step of the wall clock.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// A delay that ends as soon as it has passed on either clock. Setting the wall clock back does not extend it.
#[derive(Debug, Clone, Copy)]
pub struct WallTimer {
    at: Timestamp,
    started: Instant,
    delay: Duration,
}

impl WallTimer {
    pub fn after(delay: Duration, now: Timestamp) -> Self {
        Self { at: now + delay, started: Instant::now(), delay }
    }

    /// Zero if the timer is due.
    pub fn time_left(&self, now: Timestamp) -> Duration {
        self.at.since(now).min(self.delay.saturating_sub(self.started.elapsed()))
    }

    /// Completes when the timer is due.
    pub async fn wait(self, clock: &dyn Clock) {
        while self.time_left(clock.now()) > CHECK_INTERVAL {
            tick::sleep(CHECK_INTERVAL).await;
        }
        sleep(self.time_left(clock.now())).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::VirtualClock;

    #[tokio::test(start_paused = true)]
    async fn timer_follows_a_step_forward_and_ignores_a_step_back() {
        for (step_seconds, expected_seconds) in [(0, 3_600), (600, 3_000), (86_400, 20), (-86_400, 3_600)] {
            let clock = VirtualClock::starting_at(Timestamp(1 << 50));
            let started = Instant::now();
            let timer = WallTimer::after(Duration::from_hours(1), clock.now());
            let step = async {
                sleep(Duration::from_secs(15)).await;
                clock.step(step_seconds);
            };
            futures::future::join(timer.wait(&clock), step).await;
            assert_eq!(started.elapsed().as_secs(), expected_seconds, "a step of {step_seconds} s");
            assert!(timer.time_left(clock.now()).is_zero());
        }
    }
}
