//! Averages one-second samples over Kubernetes' 15 s, yet follows a step in the load within three samples.

use std::collections::VecDeque;
use std::time::Duration;

use super::spec::SYNC_PERIOD;

/// A spike of one second can fall into two samples, so a third has to confirm a rise.
pub const RISE_SAMPLES: usize = 3;
/// The samples that a scale-down needs.
pub const FALL_SAMPLES: usize = 5;

/// The samples of the last [`SYNC_PERIOD`], oldest first.
#[derive(Debug, Clone, Default)]
pub struct SampleWindow(VecDeque<(Duration, i64)>);

impl SampleWindow {
    pub fn push(&mut self, now: Duration, value: i64) {
        self.0.retain(|(at, _)| *at + SYNC_PERIOD > now);
        self.0.push_back((now, value));
        // The samples before a step describe a load that no longer exists.
        if let Some(level) = self.step() {
            self.0.drain(..self.0.len() - RISE_SAMPLES);
            self.0.iter_mut().for_each(|(_, value)| *value = level);
        }
    }

    pub fn samples(&self) -> usize {
        self.0.len()
    }

    pub fn mean(&self) -> i64 {
        self.capped_mean(i64::MAX)
    }

    /// The estimate for a scale-up: the mean, with the two highest samples lowered to the third.
    pub fn sustained(&self) -> i64 {
        let mut values: Vec<i64> = self.values().collect();
        values.sort_unstable();
        self.capped_mean(values.iter().rev().nth(RISE_SAMPLES - 1).copied().unwrap_or(i64::MAX))
    }

    /// The estimate for a scale-down: the mean, or the latest sample if the load is rising.
    pub fn cautious(&self) -> i64 {
        self.mean().max(self.values().next_back().unwrap_or(0))
    }

    /// The new level, if the latest samples exceed all earlier ones by more than those differ from each other.
    fn step(&self) -> Option<i64> {
        let earlier = self.0.len().checked_sub(RISE_SAMPLES).filter(|earlier| *earlier >= RISE_SAMPLES)?;
        let lowest = self.values().take(earlier).min()?;
        let highest = self.values().take(earlier).max()?;
        let mut latest: Vec<i64> = self.values().skip(earlier).collect();
        latest.sort_unstable();
        let [least, median, most] = *latest.as_slice() else { return None };
        let rise = least - highest;
        // The first sample of a step covers only a part of it.
        (rise > highest - lowest && rise >= (most - highest) / 4).then_some(median)
    }

    /// Rounds up, so that a single request is not averaged to zero.
    fn capped_mean(&self, cap: i64) -> i64 {
        let sum: u128 = self.values().map(|value| u128::from(value.min(cap).unsigned_abs())).sum();
        i64::try_from(sum.div_ceil(self.0.len().max(1) as u128)).unwrap_or(i64::MAX)
    }

    fn values(&self) -> impl DoubleEndedIterator<Item = i64> {
        self.0.iter().map(|(_, value)| *value)
    }
}
