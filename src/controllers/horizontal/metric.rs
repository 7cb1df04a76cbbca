//! Evaluates one metric: the replicas that it proposes, and whether it can be trusted in that direction yet.

use serde_json::{Map, Value};

use super::calculator::{Calculator, PodGroups};
use super::pods::TargetPods;
use super::reading::{DecisionTime, LatestReading, MetricReading};
use super::smoothing::{FALL_SAMPLES, RISE_SAMPLES, SampleWindow};
use super::spec::{AutoscalerSpec, MetricGoal, MetricSpec, SYNC_PERIOD};
use shoal_model::quantity::Family;
use shoal_model::{Quantity, Timestamp};

/// The state of the target, which all its metrics share.
pub struct MetricContext<'a> {
    pub spec: &'a AutoscalerSpec,
    pub current: i32,
    pub pods: &'a TargetPods,
    /// The start of the youngest pod when the target was first seen with a Ready one.
    pub established: Option<Timestamp>,
    /// The last change of the replicas, by any writer.
    pub rescaled: Option<DecisionTime>,
    pub now: DecisionTime,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct MetricOutcome {
    /// `None` if the metric cannot support its proposal now. The replicas then do not fall.
    pub replicas: Option<i32>,
    /// The entry of `status.currentMetrics`.
    pub status: Option<Value>,
    pub failure: Option<String>,
}

impl MetricContext<'_> {
    pub fn evaluate(&self, metric: &MetricSpec, reading: &LatestReading, window: &mut SampleWindow) -> MetricOutcome {
        let outcome = match reading {
            _ if metric.goal == MetricGoal::Unset => Err("the target has no value for its type".to_owned()),
            _ if metric.source.is_per_pod() && self.current == 0 => {
                Ok(MetricOutcome { replicas: Some(0), ..MetricOutcome::default() })
            }
            None => Ok(MetricOutcome::default()),
            Some(Err(cause)) => Err(cause.clone()),
            Some(Ok(reading)) if metric.source.is_per_pod() => self.evaluate_pods(metric, reading, window),
            Some(Ok(reading)) => Ok(self.evaluate_total(metric, reading, window)),
        };
        let mut outcome = outcome.unwrap_or_else(|cause| MetricOutcome { failure: Some(cause), ..Default::default() });
        outcome.failure = outcome.failure.map(|cause| format!("failed to get {}: {cause}", metric.description()));
        outcome
    }

    fn evaluate_pods(
        &self,
        metric: &MetricSpec,
        reading: &MetricReading,
        window: &mut SampleWindow,
    ) -> Result<MetricOutcome, String> {
        if self.pods.0.is_empty() {
            return Err("no pods returned by selector while calculating replica count".to_owned());
        }
        let groups = self.pods.group(metric, &reading.pods, self.established, self.now.wall)?;
        let failure = groups.unmeasured.as_ref().map(|pod| format!("did not receive metrics for the Ready Pod {pod}"));
        if groups.ready.count == 0 {
            if groups.is_warming_up {
                return Ok(MetricOutcome { failure, ..MetricOutcome::default() });
            }
            return Err("did not receive metrics for targeted pods (pods might be unready)".to_owned());
        }
        if matches!(metric.goal, MetricGoal::Utilization(_)) && groups.ready.requests == 0 {
            return Err(format!("the pods request no {}", metric.name));
        }
        let calculator = self.calculator(metric);
        let (replicas, usage) = if reading.is_instant {
            // The window has the usage of `current` pods, so that the surge of a rollout does not outlast it there.
            let surge = (groups.ready.count as f64 / f64::from(self.current)).max(1.0);
            window.push(self.now.monotonic, (groups.usage as f64 / surge) as i64);
            let of_all = |usage: i64| (usage as f64 * surge) as i64;
            (self.smoothed(window, &|usage| calculator.of_pods(&groups, of_all(usage))), of_all(window.mean()))
        } else {
            (self.after_settling(calculator.of_pods(&groups, groups.usage), reading), groups.usage)
        };
        let is_rolling_out = groups.ready.count < i64::from(self.current) && self.pods.is_rolling_out();
        let may_fall = failure.is_none() && !groups.is_warming_up && !is_rolling_out;
        Ok(MetricOutcome {
            replicas: replicas.filter(|replicas| may_fall || *replicas >= self.current),
            status: Some(pods_status(metric, &groups, usage)),
            failure,
        })
    }

    fn evaluate_total(&self, metric: &MetricSpec, reading: &MetricReading, window: &mut SampleWindow) -> MetricOutcome {
        let calculator = self.calculator(metric);
        let ready = self.pods.ready();
        let replicas_for = |total| calculator.of_total(total, ready);
        let (mut replicas, total) = if reading.is_instant && self.current > 0 {
            window.push(self.now.monotonic, reading.total);
            (self.smoothed(window, &replicas_for), window.mean())
        } else {
            (Some(replicas_for(reading.total)), reading.total)
        };
        // An average gives the same replicas however often it is applied. A ratio would multiply them each time.
        let (field, value) = if matches!(metric.goal, MetricGoal::Value(_)) {
            replicas = replicas.and_then(|replicas| self.after_settling(replicas, reading));
            ("value", total)
        } else {
            ("averageValue", total.unsigned_abs().div_ceil(self.current.max(1) as u64) as i64)
        };
        MetricOutcome {
            replicas: replicas.filter(|replicas| reading.incomplete.is_none() || *replicas >= self.current),
            status: Some(metric_status(metric, Map::from_iter([(field.to_owned(), amount(metric, value))]))),
            failure: reading.incomplete.clone(),
        }
    }

    /// The replicas for the averaged samples; `None` while they are too few for the direction.
    fn smoothed(&self, window: &SampleWindow, replicas_for: &dyn Fn(i64) -> i32) -> Option<i32> {
        let raised = replicas_for(window.sustained());
        if raised > self.current {
            return (window.samples() >= RISE_SAMPLES).then_some(raised);
        }
        let lowered = replicas_for(window.cautious()).min(self.current);
        (lowered == self.current || window.samples() >= FALL_SAMPLES).then_some(lowered)
    }

    /// Withholds a change while the reading may still describe the pods from before the last one.
    fn after_settling(&self, replicas: i32, reading: &MetricReading) -> Option<i32> {
        let has_settled = self.rescaled.is_none_or(|rescaled| {
            let elapsed = self.now.monotonic.saturating_sub(rescaled.monotonic);
            elapsed >= SYNC_PERIOD && reading.sampled_at.is_none_or(|at| self.now.wall.since(at) < elapsed)
        });
        (has_settled || replicas == self.current || self.current == 0).then_some(replicas)
    }

    fn calculator(&self, metric: &MetricSpec) -> Calculator {
        Calculator {
            current: self.current,
            goal: metric.goal,
            up_tolerance: self.spec.up.tolerance,
            down_tolerance: self.spec.down.tolerance,
        }
    }
}

fn pods_status(metric: &MetricSpec, groups: &PodGroups, usage: i64) -> Value {
    let mut current = Map::from_iter([("averageValue".to_owned(), amount(metric, usage / groups.ready.count.max(1)))]);
    if matches!(metric.goal, MetricGoal::Utilization(_)) {
        let percent = groups.ready.utilization(usage).min(i32::MAX.into());
        current.insert("averageUtilization".to_owned(), percent.into());
    }
    metric_status(metric, current)
}

/// A `MetricStatus` repeats its `MetricSpec`, with `current` in place of `target`.
fn metric_status(metric: &MetricSpec, current: Map<String, Value>) -> Value {
    let mut fields = metric.fields.as_object().cloned().unwrap_or_default();
    fields.remove("target");
    fields.insert("current".to_owned(), current.into());
    let kind = ("type".to_owned(), Value::from(format!("{:?}", metric.source)));
    Map::from_iter([kind, (metric.source.field().to_owned(), fields.into())]).into()
}

fn amount(metric: &MetricSpec, millis: i64) -> Value {
    if metric.source.is_resource() && metric.name == "memory" {
        return Quantity::from_units(millis / 1000).format(Family::Binary).into();
    }
    Quantity::from_millis(millis).format(Family::Decimal).into()
}
