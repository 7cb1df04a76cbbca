//! An autoscaler's status and events, and the pace at which they are written.
//!
//! Metrics change with every sample, and each status write is an entry of the Raft log. So a change is written at once
//! only if it concerns the replicas or a failure. A small change is never written by itself.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use super::reading::DecisionTime;
use super::spec::{AutoscalerSpec, MetricGoal, MetricSpec, SYNC_PERIOD, milli_value};
use shoal_kube::json::{at, list, number, set, text};
use shoal_kube::object::Object;
use shoal_plan::Command;
use shoal_plan::write::{self, Condition};

pub const ABLE_TO_SCALE: &str = "AbleToScale";
pub const SCALING_ACTIVE: &str = "ScalingActive";
pub const SCALING_LIMITED: &str = "ScalingLimited";
pub const SCALED_TO_ZERO: &str = "ScaledToZero";

/// The interval of repeated minor changes and of repeated warnings.
const SLOW_INTERVAL: Duration = Duration::from_mins(5);
/// Changes of a metric, as fractions of its target.
const MAJOR_CHANGE: f64 = 0.2;
const MINOR_CHANGE: f64 = 0.05;
/// Idle processes vary by a few millicores, which is a large part of a small request.
const MIN_CPU_CHANGE_MILLIS: u64 = 5;

/// The part of the status that one decision determines. The rest stays as it is stored.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct StatusDraft {
    pub current_replicas: Option<i32>,
    pub desired_replicas: Option<i32>,
    /// One for each metric of the `spec`. `None` keeps the stored entry.
    pub metrics: Vec<Option<Value>>,
    pub conditions: Vec<Condition>,
    /// Reasons and messages of events.
    pub warnings: Vec<(&'static str, String)>,
    /// The message of the event for a change of the replicas.
    pub rescaled: Option<String>,
}

#[derive(Debug, Clone, Default)]
pub struct StatusPacer {
    /// The last write's time, and whether its change was minor.
    written: Option<(Duration, bool)>,
    /// The time of the last event, by reason.
    warned: BTreeMap<&'static str, Duration>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Significance {
    None,
    Minor,
    Major,
    Urgent,
}

impl StatusDraft {
    pub fn set_condition(&mut self, name: &'static str, holds: bool, reason: &'static str, message: impl Into<String>) {
        self.conditions.retain(|(other, ..)| *other != name);
        self.conditions.push((name, holds, reason, message.into()));
    }

    /// Sets a condition to false, and warns with the same reason.
    pub fn fail(&mut self, name: &'static str, reason: &'static str, message: String) {
        self.set_condition(name, false, reason, message.clone());
        self.warnings.push((reason, message));
    }

    /// The fields to apply to the `stored` status.
    fn fields(&self, stored: &Value, spec: &AutoscalerSpec, now: DecisionTime) -> Value {
        let before = list(stored, "/conditions");
        let mut conditions = before.to_vec();
        for condition in &self.conditions {
            let new = write::condition(condition, before, now.wall);
            match conditions.iter_mut().find(|old| text(old, "/type") == condition.0) {
                Some(old) => *old = new,
                None => conditions.push(new),
            }
        }
        let count = |own: Option<i32>, pointer| own.map_or_else(|| number(stored, pointer), i64::from);
        let mut fields = json!({ "desiredReplicas": count(self.desired_replicas, "/desiredReplicas") });
        // Kubernetes omits a count of zero.
        set(&mut fields, "currentReplicas", Some(count(self.current_replicas, "/currentReplicas")).filter(|n| *n > 0));
        set(&mut fields, "conditions", conditions);
        if !self.metrics.is_empty() {
            let entry = |(index, (metric, new)): (usize, (&MetricSpec, &Option<Value>))| {
                let old = list(stored, "/currentMetrics").get(index).filter(|old| is_entry_of(old, metric));
                new.as_ref().or(old).cloned().unwrap_or_else(unknown_metric)
            };
            let entries: Vec<Value> = spec.metrics.iter().zip(&self.metrics).enumerate().map(entry).collect();
            set(&mut fields, "currentMetrics", entries);
        }
        if self.rescaled.is_some() {
            set(&mut fields, "lastScaleTime", now.wall.rfc3339());
        }
        fields
    }
}

impl StatusPacer {
    /// The events and the status write that are due.
    pub fn commands(
        &mut self,
        object: &Object,
        stored: &Value,
        spec: &AutoscalerSpec,
        draft: &StatusDraft,
        now: DecisionTime,
    ) -> Vec<Command> {
        let mut commands = Vec::new();
        let mut fields = draft.fields(stored, spec, now);
        set(&mut fields, "observedGeneration", object.meta.generation);
        let is_new_spec = object.meta.generation.unwrap_or(0) != number(stored, "/observedGeneration");
        let is_urgent = draft.rescaled.is_some() || is_new_spec;
        let significance = if is_urgent { Significance::Urgent } else { compare(stored, &fields, spec) };
        let has_waited = |(at, was_minor): (Duration, bool)| {
            let is_repeated = was_minor && significance == Significance::Minor;
            at + if is_repeated { SLOW_INTERVAL } else { SYNC_PERIOD } <= now.monotonic
        };
        if significance == Significance::Urgent
            || (significance > Significance::None && self.written.is_none_or(has_waited))
        {
            self.written = Some((now.monotonic, significance == Significance::Minor));
            commands.push(apply(object, fields));
        }
        commands.extend(draft.rescaled.iter().map(|message| write::event(object, false, "SuccessfulRescale", message)));
        for (reason, message) in &draft.warnings {
            if self.warned.get(reason).is_none_or(|at| *at + SLOW_INTERVAL <= now.monotonic) {
                self.warned.insert(*reason, now.monotonic);
                commands.push(write::event(object, true, *reason, message));
            }
        }
        commands
    }
}

/// Applies fields of the status to this incarnation of the autoscaler.
pub fn apply(object: &Object, fields: Value) -> Command {
    Command::Apply {
        key: object.key.clone(),
        subresource: Some("status"),
        uid: Some(object.uid().to_owned()),
        revision: None,
        body: json!({ "status": fields }),
    }
}

/// A condition of a status; null if it has none of that type.
pub fn condition<'a>(status: &'a Value, name: &str) -> &'a Value {
    list(status, "/conditions").iter().find(|condition| text(condition, "/type") == name).unwrap_or(&Value::Null)
}

/// Kubernetes' entry for a metric that has no value.
pub fn unknown_metric() -> Value {
    json!({ "type": "" })
}

fn is_entry_of(entry: &Value, metric: &MetricSpec) -> bool {
    let name = if metric.source.is_resource() { "name" } else { "metric/name" };
    text(entry, &format!("/{}/{name}", metric.source.field())) == metric.name
}

fn compare(stored: &Value, new: &Value, spec: &AutoscalerSpec) -> Significance {
    if ["/currentReplicas", "/desiredReplicas"].iter().any(|count| number(stored, count) != number(new, count)) {
        return Significance::Urgent;
    }
    let conditions =
        list(new, "/conditions").iter().map(|new| compare_conditions(condition(stored, text(new, "/type")), new));
    let metrics = spec.metrics.iter().zip(list(new, "/currentMetrics")).enumerate().map(|(index, (metric, new))| {
        compare_metrics(metric, list(stored, "/currentMetrics").get(index).unwrap_or(&Value::Null), new)
    });
    conditions.chain(metrics).max().unwrap_or(Significance::None)
}

fn compare_conditions(old: &Value, new: &Value) -> Significance {
    let differs = |field| text(old, field) != text(new, field);
    if text(new, "/type") == SCALING_LIMITED && !old.is_null() {
        // An idle workload at its minimum alternates between these two.
        let is_idle = text(old, "/reason") == "TooFewReplicas" && text(new, "/status") == "False";
        return if differs("/reason") && !is_idle { Significance::Minor } else { Significance::None };
    }
    let has_failed = text(new, "/status") == "False";
    if differs("/status") || (has_failed && differs("/reason")) {
        Significance::Urgent
    } else if differs("/reason") || (has_failed && differs("/message")) {
        Significance::Minor
    } else {
        Significance::None
    }
}

fn compare_metrics(metric: &MetricSpec, old: &Value, new: &Value) -> Significance {
    let (field, goal) = match metric.goal {
        MetricGoal::Utilization(percent) => ("averageUtilization", percent.saturating_mul(1000)),
        MetricGoal::AverageValue(goal) => ("averageValue", goal),
        MetricGoal::Value(goal) => ("value", goal),
        MetricGoal::Unset => return Significance::None,
    };
    let read = |entry: &Value, field: &str| {
        let value = at(entry, &format!("/{}/current/{field}", metric.source.field()));
        milli_value(value).filter(|_| is_entry_of(entry, metric))
    };
    let change = |field: &str| Some(read(old, field)?.abs_diff(read(new, field)?));
    if read(old, field).is_some() != read(new, field).is_some() {
        return if read(new, field).is_some() { Significance::Urgent } else { Significance::Major };
    }
    if metric.is_cpu() && change("averageValue").is_some_and(|millis| millis < MIN_CPU_CHANGE_MILLIS) {
        return Significance::None;
    }
    match change(field).unwrap_or(0) as f64 / goal as f64 {
        fraction if fraction > MAJOR_CHANGE => Significance::Major,
        fraction if fraction > MINOR_CHANGE => Significance::Minor,
        _ => Significance::None,
    }
}
