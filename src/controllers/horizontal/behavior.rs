//! Stabilization windows and rate policies, and the history that they need.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::spec::{AutoscalerSpec, RatePolicy, RateStep, SelectPolicy};

/// The longest `stabilizationWindowSeconds` and `periodSeconds` that validation accepts. They limit the history.
const MAX_WINDOW: Duration = Duration::from_hours(1);
const MAX_PERIOD: Duration = Duration::from_mins(30);
/// After this long without a recommendation, the stabilization windows start again.
const MAX_GAP: Duration = Duration::from_mins(2);

/// Times are monotonic.
#[derive(Debug, Clone, Default)]
pub struct ScalingHistory {
    /// The latest time at which each number of replicas was recommended.
    recommendations: BTreeMap<i32, Duration>,
    /// The autoscaler's own changes of the replicas.
    changes: VecDeque<(Duration, i64)>,
    inherited: Option<InheritedHistory>,
}

/// Stands for the changes of an earlier leader. Their sizes are unknown, so each may have used up a policy.
#[derive(Debug, Clone, Copy)]
pub struct InheritedHistory {
    /// When this history began.
    pub since: Duration,
    /// The age of `status.lastScaleTime` at that time.
    pub last_change_age: Option<Duration>,
}

/// Why the replicas are not the stabilized recommendation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScalingLimit {
    ScaleUpLimit,
    ScaleDownLimit,
    TooManyReplicas,
    TooFewReplicas,
}

impl ScalingHistory {
    pub fn new(inherited: Option<InheritedHistory>) -> Self {
        Self { inherited, ..Self::default() }
    }

    pub fn recommend(&mut self, replicas: i32, now: Duration) {
        self.recommendations.retain(|_, at| *at + MAX_WINDOW > now);
        self.recommendations.insert(replicas, now);
    }

    pub fn record_change(&mut self, from: i32, to: i32, now: Duration) {
        self.changes.retain(|(at, _)| *at + MAX_PERIOD > now);
        self.changes.push_back((now, i64::from(to) - i64::from(from)));
    }

    /// Records `proposed`, and moves `current` only as far as all recommendations in the window agree.
    pub fn stabilize(&mut self, spec: &AutoscalerSpec, current: i32, proposed: i32, now: Duration) -> i32 {
        // The unknown recommendations of an earlier leader, or of an outage of the metrics, count as `current`.
        if self.recommendations.values().all(|at| *at + MAX_GAP <= now) {
            self.recommend(current, now);
        }
        let within = |window: Duration| {
            self.recommendations.iter().filter(move |(_, at)| **at + window > now).map(|(replicas, _)| *replicas)
        };
        let lowest = within(spec.up.window).fold(proposed, i32::min);
        let highest = within(spec.down.window).fold(proposed, i32::max);
        // All recommendations above the maximum have the same effect.
        self.recommend(proposed.min(spec.max_replicas.saturating_add(1)), now);
        current.max(lowest).min(highest)
    }

    /// Applies the rate policies and the bounds to `wanted`.
    pub fn limit(
        &self,
        spec: &AutoscalerSpec,
        current: i32,
        wanted: i32,
        now: Duration,
    ) -> (i32, Option<ScalingLimit>) {
        if wanted > current {
            let reachable = spec.up.policies.iter().map(|policy| self.highest(*policy, current, now));
            let by_rate = match spec.up.select {
                SelectPolicy::Max => reachable.max(),
                SelectPolicy::Min => reachable.min(),
                SelectPolicy::Disabled => Some(current),
            };
            let (most, limit) = match by_rate.filter(|most| *most < spec.max_replicas) {
                Some(most) => (most, ScalingLimit::ScaleUpLimit),
                None => (spec.max_replicas, ScalingLimit::TooManyReplicas),
            };
            return (wanted.min(most), (wanted > most).then_some(limit));
        }
        let reachable = spec.down.policies.iter().map(|policy| self.lowest(*policy, current, now));
        let by_rate = match spec.down.select {
            SelectPolicy::Max => reachable.min(),
            SelectPolicy::Min => reachable.max(),
            SelectPolicy::Disabled => Some(current),
        };
        let (least, limit) = match by_rate.filter(|least| *least > spec.min_replicas) {
            Some(least) => (least, ScalingLimit::ScaleDownLimit),
            None => (spec.min_replicas, ScalingLimit::TooFewReplicas),
        };
        (wanted.max(least), (wanted < least).then_some(limit))
    }

    fn highest(&self, policy: RatePolicy, current: i32, now: Duration) -> i32 {
        let age = self.inherited.and_then(|history| Some(history.last_change_age? + now.saturating_sub(history.since)));
        if current > 0 && age.is_some_and(|age| age < policy.period) {
            return current;
        }
        let start = self.period_start(policy, current, now);
        let highest = match policy.step {
            RateStep::Pods(pods) => start + pods,
            // Unlike in Kubernetes, a percentage lets a workload leave zero.
            RateStep::Percent(percent) => ((start.saturating_mul(100 + percent).saturating_add(99)) / 100).max(1),
            RateStep::Double => (start * 2).max(4),
        };
        i32::try_from(highest).unwrap_or(i32::MAX).max(current)
    }

    fn lowest(&self, policy: RatePolicy, current: i32, now: Duration) -> i32 {
        // `lastScaleTime` is not trusted here: the earlier leader may have failed before it wrote the status.
        if self.inherited.is_some_and(|history| history.since + policy.period > now) {
            return current;
        }
        let start = self.period_start(policy, current, now);
        let lowest = match policy.step {
            RateStep::Pods(pods) => start - pods,
            RateStep::Percent(percent) => start.saturating_mul(100 - percent) / 100,
            RateStep::Double => 0,
        };
        i32::try_from(lowest.max(0)).unwrap_or(i32::MAX).min(current)
    }

    /// The replicas at the start of the policy's period.
    fn period_start(&self, policy: RatePolicy, current: i32, now: Duration) -> i64 {
        let recent = self.changes.iter().filter(|(at, _)| *at + policy.period > now);
        (i64::from(current) - recent.map(|(_, change)| change).sum::<i64>()).max(0)
    }
}

impl ScalingLimit {
    /// The reason and the message of the condition `ScalingLimited`.
    pub fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::ScaleUpLimit => {
                ("ScaleUpLimit", "the desired replica count is increasing faster than the maximum scale rate")
            }
            Self::ScaleDownLimit => {
                ("ScaleDownLimit", "the desired replica count is decreasing faster than the maximum scale rate")
            }
            Self::TooManyReplicas => {
                ("TooManyReplicas", "the desired replica count is more than the maximum replica count")
            }
            Self::TooFewReplicas => {
                ("TooFewReplicas", "the desired replica count is less than the minimum replica count")
            }
        }
    }
}
