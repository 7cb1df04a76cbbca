//! Turns readings of a cumulative counter into rates. A doubtful reading gives no rate rather than a wrong one.

use std::collections::VecDeque;
use std::time::Duration;

use super::CpuRate;

/// The shortest window: five CFS periods, so that a throttled container shows its mean and not a burst.
pub const MIN_WINDOW: Duration = Duration::from_millis(500);
/// The longest window. A mean over more time does not describe the present.
pub const MAX_WINDOW: Duration = Duration::from_secs(45);
/// A working set of this many bytes (1 PiB) or more is a kernel counter that has underflowed.
pub const MAX_MEMORY: u64 = 1 << 50;
/// The window is the shortest one of at least this length. It is below a second to allow for the jitter of a caller
/// that polls every second.
const PREFERRED_WINDOW: Duration = Duration::from_millis(900);
/// Readings are at least [`MIN_WINDOW`] apart, so two span the preferred window.
const MAX_READINGS: usize = 2;

/// The recent readings of one counter.
#[derive(Debug, Clone, Default)]
pub struct CounterRate {
    /// Monotonic time and value, oldest first.
    readings: VecDeque<(Duration, u64)>,
}

/// The growth of a counter during a window.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Increase {
    pub amount: u64,
    pub window: Duration,
}

impl CounterRate {
    /// Records a reading at the monotonic time `at`. Returns `None` if no earlier reading gives a valid window. A value
    /// below the previous one is a reset, which discards the earlier readings.
    pub fn observe(&mut self, at: Duration, value: u64) -> Option<Increase> {
        if self.readings.back().is_some_and(|(then, before)| value < *before || at < *then) {
            self.readings.clear();
        }
        self.readings.retain(|(then, _)| at.saturating_sub(*then) <= MAX_WINDOW);
        let increases = self
            .readings
            .iter()
            .rev()
            .map(|(then, before)| Increase { amount: value.saturating_sub(*before), window: at.saturating_sub(*then) });
        let newest = |least: Duration| increases.clone().find(|increase| increase.window >= least);
        // A long window would hide a step in the load that a short one shows.
        let preferred = newest(PREFERRED_WINDOW).filter(|increase| increase.window <= PREFERRED_WINDOW * 2);
        let increase = preferred.or_else(|| newest(MIN_WINDOW));
        if self.readings.back().is_none_or(|(then, _)| at.saturating_sub(*then) >= MIN_WINDOW) {
            if self.readings.len() == MAX_READINGS {
                self.readings.pop_front();
            }
            self.readings.push_back((at, value));
        }
        increase
    }

    /// Like [`Self::observe`], for nanoseconds of CPU time on a machine with `cpus` CPUs. More than twice the machine's
    /// capacity is absurd, and counts as a reset.
    pub fn observe_cpu(&mut self, at: Duration, nanos: u64, cpus: u64) -> Option<CpuRate> {
        let Increase { amount, window } = self.observe(at, nanos)?;
        let nanocores = u128::from(amount) * 1_000_000_000 / window.as_nanos().max(1);
        if nanocores > u128::from(cpus) * 2_000_000_000 {
            self.readings = VecDeque::from([(at, nanos)]);
            return None;
        }
        Some(CpuRate { nanocores: u64::try_from(nanocores).ok()?, window_ms: u64::try_from(window.as_millis()).ok()? })
    }
}

impl Increase {
    pub fn per_second(self) -> f64 {
        self.amount as f64 / self.window.as_secs_f64()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The time in ms, the CPU time in ms, and the expected millicores and window in ms.
    type Step = (u64, u64, Option<(u64, u64)>);

    #[test]
    fn usage_rates_follow_the_counter() {
        let cases: [(&str, &[Step]); 8] = [
            ("steady", &[(0, 0, None), (1_000, 250, Some((250, 1_000))), (2_000, 500, Some((250, 1_000)))]),
            ("step", &[(0, 0, None), (1_000, 0, Some((0, 1_000))), (2_000, 1_500, Some((1_500, 1_000)))]),
            ("short window", &[(0, 0, None), (100, 100, None), (500, 250, Some((500, 500)))]),
            ("fast polling", &[(0, 0, None), (500, 0, Some((0, 500))), (1_000, 500, Some((500, 1_000)))]),
            ("after a pause", &[(0, 0, None), (30_000, 0, Some((0, 30_000))), (30_500, 500, Some((1_000, 500)))]),
            ("stale", &[(0, 0, None), (46_000, 100, None), (47_000, 200, Some((100, 1_000)))]),
            ("reset", &[(0, 900, None), (1_000, 10, None), (2_000, 110, Some((100, 1_000)))]),
            ("absurd", &[(0, 0, None), (500, 9_000, None), (1_000, 9_050, Some((100, 500)))]),
        ];
        for (name, steps) in cases {
            let mut counter = CounterRate::default();
            for (at_ms, cpu_ms, expected) in steps {
                let rate = counter.observe_cpu(Duration::from_millis(*at_ms), cpu_ms * 1_000_000, 2);
                let rate = rate.map(|rate| (rate.nanocores / 1_000_000, rate.window_ms));
                assert_eq!(rate, *expected, "{name} at {at_ms} ms");
            }
        }
    }
}
