//! Turns a metric's value into a number of replicas, as Kubernetes' `replica_calculator.go` does.
//!
//! The results differ only while the number of pods is not `spec.replicas`. Kubernetes then counts the surge of a rollout
//! as demand. Here the replicas move only in the direction of the ratio, and the surge does not count.

use super::spec::MetricGoal;

/// The pods of a per-pod metric. Amounts are in thousandths.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodGroups {
    /// The sum of the values of `ready`.
    pub usage: i64,
    pub ready: PodGroup,
    pub unready: PodGroup,
    /// Running pods without a value.
    pub missing: PodGroup,
    /// One of the missing pods that is Ready.
    pub unmeasured: Option<String>,
    /// Whether an unready pod is Ready, and so takes a share of the load that is not counted.
    pub is_warming_up: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PodGroup {
    pub count: i64,
    /// Zero unless the goal is a utilization.
    pub requests: i64,
}

#[derive(Debug, Clone, Copy)]
pub struct Calculator {
    /// `spec.replicas` of the target.
    pub current: i32,
    pub goal: MetricGoal,
    pub up_tolerance: f64,
    pub down_tolerance: f64,
}

impl PodGroup {
    /// The usage in percent of the requests, rounded down.
    pub fn utilization(self, usage: i64) -> i64 {
        i64::try_from(i128::from(usage) * 100 / i128::from(self.requests.max(1))).unwrap_or(i64::MAX)
    }

    fn plus(self, other: Self) -> Self {
        Self { count: self.count + other.count, requests: self.requests.saturating_add(other.requests) }
    }
}

impl Calculator {
    /// The replicas for a per-pod metric whose ready pods use `usage` together.
    pub fn of_pods(self, groups: &PodGroups, usage: i64) -> i32 {
        let first = self.ratio(usage, groups.ready);
        // Pods without a usable value are assumed to contradict the others.
        let (usage, counted) = if first > 1.0 {
            (usage, groups.ready.plus(groups.missing).plus(groups.unready))
        } else if first < 1.0 {
            (usage.saturating_add(self.full_usage(groups.missing)), groups.ready.plus(groups.missing))
        } else {
            return self.current;
        };
        let ratio = self.ratio(usage, counted);
        if self.tolerates(ratio) || (first > 1.0) != (ratio > 1.0) {
            return self.current;
        }
        let mut needed = ratio * counted.count as f64;
        if ratio < 1.0 {
            return round_up(needed).min(self.current);
        }
        let current = f64::from(self.current);
        if groups.ready.count > i64::from(self.current) {
            needed = needed * current / groups.ready.count as f64;
        }
        // Pods that a rollout has deleted and not yet replaced count as idle, like the unready ones.
        let is_short = counted.count < i64::from(self.current);
        if is_short && needed <= current * (1.0 + self.up_tolerance) {
            return self.current;
        }
        round_up(needed).max(self.current)
    }

    /// The replicas for an Object or External metric.
    pub fn of_total(self, total: i64, ready_pods: i64) -> i32 {
        let current = f64::from(self.current);
        let (MetricGoal::AverageValue(goal) | MetricGoal::Value(goal)) = self.goal else { return self.current };
        let ratio = total as f64 / goal as f64;
        match self.goal {
            _ if self.current == 0 => round_up(ratio),
            MetricGoal::AverageValue(_) if self.tolerates(ratio / current) => self.current,
            MetricGoal::AverageValue(_) => round_up(ratio),
            _ if self.tolerates(ratio) => self.current,
            _ if ratio > 1.0 => round_up(ratio * current.min(ready_pods as f64)).max(self.current),
            _ => round_up(ratio * current),
        }
    }

    fn ratio(self, usage: i64, pods: PodGroup) -> f64 {
        match self.goal {
            MetricGoal::Utilization(percent) => pods.utilization(usage) as f64 / percent as f64,
            MetricGoal::AverageValue(goal) => (usage / pods.count.max(1)) as f64 / goal as f64,
            MetricGoal::Value(_) | MetricGoal::Unset => 1.0,
        }
    }

    /// The usage that is assumed of pods without a value on the way down.
    fn full_usage(self, pods: PodGroup) -> i64 {
        match self.goal {
            MetricGoal::Utilization(percent) => pods.requests.saturating_mul(percent.max(100)) / 100,
            MetricGoal::AverageValue(goal) => goal.saturating_mul(pods.count),
            MetricGoal::Value(_) | MetricGoal::Unset => 0,
        }
    }

    fn tolerates(self, ratio: f64) -> bool {
        (1.0 - self.down_tolerance..=1.0 + self.up_tolerance).contains(&ratio)
    }
}

/// The cast saturates.
fn round_up(replicas: f64) -> i32 {
    replicas.ceil() as i32
}
