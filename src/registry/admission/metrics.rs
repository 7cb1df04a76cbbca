//! The metrics of webhooks and policies, with Kubernetes' names and labels.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

/// Maximum number of series of one metric. Labels contain names that users choose, so a full metric is reset, which
/// also drops the series of deleted objects.
const MAX_SERIES: usize = 1000;
/// Upper bounds of the latency buckets, in seconds.
const BUCKETS: [f64; 10] = [0.000_5, 0.001, 0.005, 0.025, 0.1, 0.5, 1.0, 2.5, 10.0, 25.0];

type Labels = Vec<(&'static str, String)>;

/// The metrics of one node.
#[derive(Default)]
pub struct AdmissionMetrics {
    pub webhook_requests: BoundedCounter,
    pub webhook_rejections: UnsuffixedCounter,
    pub webhook_fail_open: UnsuffixedCounter,
    pub webhook_duration: BoundedHistogram,
    pub condition_errors: BoundedCounter,
    pub condition_exclusions: BoundedCounter,
    pub condition_duration: BoundedHistogram,
    pub validating_policy_checks: BoundedCounter,
    pub validating_policy_duration: BoundedHistogram,
    pub mutating_policy_checks: BoundedCounter,
    pub mutating_policy_duration: BoundedHistogram,
}

/// A counter with a limited number of series.
#[derive(Default)]
pub struct BoundedCounter(Bounded<Counter>);

/// A counter whose name in Kubernetes does not end in `_total`. The encoder allows such a name only for a gauge.
#[derive(Default)]
pub struct UnsuffixedCounter(Bounded<Gauge>);

/// A histogram of durations with a limited number of series.
pub struct BoundedHistogram(Bounded<Histogram>);

struct Bounded<M> {
    family: Family<Labels, M>,
    series: AtomicUsize,
}

impl AdmissionMetrics {
    /// Adds the metrics to `registry`, which appends `_total` to the names of counters.
    pub fn register(&self, registry: &mut Registry) {
        let counters = [
            (&self.webhook_requests, "admission_webhook_request", "Number of calls to admission webhooks"),
            (
                &self.condition_errors,
                "admission_match_condition_evaluation_errors",
                "Number of failed match conditions",
            ),
            (&self.condition_exclusions, "admission_match_condition_exclusions", "Number of false match conditions"),
            (&self.validating_policy_checks, "validating_admission_policy_check", "Number of validating policy checks"),
            (&self.mutating_policy_checks, "mutating_admission_policy_check", "Number of mutating policy checks"),
        ];
        for (counter, name, help) in counters {
            registry.register(format!("apiserver_{name}"), help, counter.0.family.clone());
        }
        let unsuffixed = [
            (&self.webhook_rejections, "rejection", "Number of requests that an admission webhook rejected"),
            (&self.webhook_fail_open, "fail_open", "Number of ignored failures of admission webhooks"),
        ];
        for (counter, name, help) in unsuffixed {
            registry.register(format!("apiserver_admission_webhook_{name}_count"), help, counter.0.family.clone());
        }
        let histograms = [
            (&self.webhook_duration, "admission_webhook_admission_duration", "a call to an admission webhook"),
            (&self.condition_duration, "admission_match_condition_evaluation", "the evaluation of match conditions"),
            (
                &self.validating_policy_duration,
                "validating_admission_policy_check_duration",
                "a validating policy check",
            ),
            (&self.mutating_policy_duration, "mutating_admission_policy_check_duration", "a mutating policy check"),
        ];
        for (histogram, name, subject) in histograms {
            let help = format!("Duration of {subject} in seconds");
            registry.register(format!("apiserver_{name}_seconds"), help, histogram.0.family.clone());
        }
    }
}

impl BoundedCounter {
    /// Adds one to the series with these label names and values.
    pub fn increment(&self, labels: &[(&'static str, &str)]) {
        self.0.update(labels, Counter::inc);
    }
}

impl UnsuffixedCounter {
    /// Adds one to the series with these label names and values.
    pub fn increment(&self, labels: &[(&'static str, &str)]) {
        self.0.update(labels, Gauge::inc);
    }
}

impl BoundedHistogram {
    /// Records `duration` in the series with these label names and values.
    pub fn observe(&self, labels: &[(&'static str, &str)], duration: Duration) {
        self.0.update(labels, |histogram| histogram.observe(duration.as_secs_f64()));
    }
}

impl Default for BoundedHistogram {
    fn default() -> Self {
        let family = Family::<Labels, Histogram>::new_with_constructor(|| Histogram::new(BUCKETS));
        Self(Bounded { family, series: AtomicUsize::new(0) })
    }
}

impl<M: Default> Default for Bounded<M> {
    fn default() -> Self {
        Self { family: Family::default(), series: AtomicUsize::new(0) }
    }
}

impl<M> Bounded<M> {
    fn update<R>(&self, labels: &[(&'static str, &str)], change: impl FnOnce(&M) -> R) -> R {
        // The encoder does not escape label values.
        let labels: Labels =
            labels.iter().map(|(name, value)| (*name, value.replace(['"', '\\', '\n'], "_"))).collect();
        if let Some(metric) = self.family.get(&labels) {
            return change(&metric);
        }
        if self.series.fetch_add(1, Ordering::Relaxed) >= MAX_SERIES {
            self.series.store(1, Ordering::Relaxed);
            self.family.clear();
        }
        change(&self.family.get_or_create(&labels))
    }
}
