//! The results of probing the edge process of a suspected node.
//!
//! Times are durations on a monotonic clock.

use std::time::Duration;

/// Consecutive failures that withdraw the traffic of a node whose edge process has responded before.
const FAILURE_THRESHOLD: u32 = 2;
/// The most silence that one failed probe shows: its 300 ms and the wait for the next. Any more is the prober's own delay.
const MAX_SILENCE_PER_FAILURE: Duration = Duration::from_millis(400);

/// The state of a suspected node's edge process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EdgeState {
    /// No probe has completed yet. The node keeps its traffic.
    Unprobed,
    /// The edge process responds. The node keeps its traffic.
    Serving,
    /// The edge process does not respond. The node's traffic is withdrawn.
    Failing,
    /// The edge process has not responded for long enough to declare the node dead.
    Gone,
}

/// The probes of one node's edge process since the node was suspected.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EdgeHistory {
    has_responded: bool,
    failures: u32,
    /// The start of the first of the consecutive failed probes.
    failing_since: Duration,
    /// The time from then to the end of the last failed probe, as far as the number of probes covers it.
    failing_for: Duration,
}

impl EdgeState {
    /// Whether the node's pods keep their traffic.
    pub fn keeps_traffic(self) -> bool {
        matches!(self, Self::Unprobed | Self::Serving)
    }
}

impl EdgeHistory {
    /// Records a probe that ran from `started` to `ended`.
    pub fn record(&mut self, has_responded: bool, started: Duration, ended: Duration) {
        if has_responded {
            *self = Self { has_responded, ..Self::default() };
            return;
        }
        if self.failures == 0 {
            self.failing_since = started;
        }
        self.failures = self.failures.saturating_add(1);
        let covered = MAX_SILENCE_PER_FAILURE.saturating_mul(self.failures);
        self.failing_for = ended.saturating_sub(self.failing_since).min(covered);
    }

    /// The state, if an edge process is gone after failing for `timeout`.
    pub fn state(&self, timeout: Duration) -> EdgeState {
        match self.failures {
            failures if self.has_responded && failures < FAILURE_THRESHOLD => EdgeState::Serving,
            0 => EdgeState::Unprobed,
            _ if self.failing_for >= timeout => EdgeState::Gone,
            _ => EdgeState::Failing,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs one probe of `duration_ms` for each character; `+` is a response.
    fn state_after(probes: &str, duration_ms: u64) -> EdgeState {
        let (mut history, duration) = (EdgeHistory::default(), Duration::from_millis(duration_ms));
        for (index, probe) in (0..).zip(probes.chars()) {
            history.record(probe == '+', duration * index, duration * (index + 1));
        }
        history.state(Duration::from_secs(1))
    }

    #[test]
    fn one_lost_probe_does_not_end_the_grace() {
        for (probes, expect) in [
            ("", EdgeState::Unprobed),
            ("-", EdgeState::Failing),
            ("----", EdgeState::Gone),
            ("+-", EdgeState::Serving),
            ("+--", EdgeState::Failing),
            ("+---+-", EdgeState::Serving),
            ("+----", EdgeState::Gone),
        ] {
            assert_eq!(state_after(probes, 300), expect, "{probes}");
        }
    }

    #[test]
    fn a_stall_of_the_prober_does_not_count_as_silence() {
        for (probes, expect) in [("-", EdgeState::Failing), ("+--", EdgeState::Failing), ("---", EdgeState::Gone)] {
            assert_eq!(state_after(probes, 5_000), expect, "{probes}");
        }
    }
}
