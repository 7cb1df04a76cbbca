//! Counts and times of requests, in Prometheus' text form.

use std::collections::HashSet;
use std::fmt::Write;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

/// Upper bounds of the latency buckets, in seconds.
const BUCKETS: [f64; 14] = [0.000_5, 0.001, 0.002, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 60.0];

/// A subset of kube-apiserver's buckets. The rules of kubernetes-mixin select 1, 5 and 30.
const SLI_BUCKETS: [f64; 11] = [0.05, 0.1, 0.2, 0.4, 0.6, 1.0, 2.0, 5.0, 10.0, 30.0, 60.0];
/// The buckets of kube-apiserver, in hours.
const EXPIRY_BUCKETS: [f64; 14] =
    [0.0, 0.5, 1.0, 2.0, 6.0, 12.0, 24.0, 48.0, 96.0, 168.0, 720.0, 2_160.0, 4_320.0, 8_640.0];

/// The labels of a request, as in kube-apiserver. Every value is from a bounded set.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, EncodeLabelSet)]
pub struct Labels {
    /// The HTTP method, or `LIST`, `WATCH`, `APPLY` or `CONNECT`.
    pub verb: &'static str,
    /// API group.
    pub group: &'static str,
    /// API version.
    pub version: &'static str,
    /// Plural, with the subresource.
    pub resource: &'static str,
    /// Of the subresource; empty for the object.
    pub subresource: &'static str,
    /// `resource`, `namespace` or `cluster`; empty for a request without a resource.
    pub scope: &'static str,
    /// Always `apiserver`.
    pub component: &'static str,
}

/// Each request looks up three series. Few series have the same verb and resource.
impl Hash for Labels {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write(self.verb.as_bytes());
        state.write(self.resource.as_bytes());
    }
}

type LabelsWithCode = (Labels, [(&'static str, u16); 1]);

/// All counts of one API.
#[derive(Clone)]
pub struct Metrics {
    registry: Arc<RwLock<Registry>>,
    requests: Family<LabelsWithCode, Counter<u64, AtomicU64>>,
    terminations: Family<LabelsWithCode, Counter<u64, AtomicU64>>,
    durations: Family<Labels, Histogram>,
    sli_durations: Family<Labels, Histogram>,
    certificate_expiry: Histogram,
    in_flight: Gauge<i64, AtomicI64>,
    watches: Gauge<i64, AtomicI64>,
    custom: Arc<Mutex<CustomSeries>>,
}

/// The series of custom resources. Without their removal, each deleted CRD would take memory until the next restart.
#[derive(Default)]
struct CustomSeries {
    labels: HashSet<LabelsWithCode>,
    /// The generation of the catalog at the last removal.
    generation: u64,
}

/// Counts something while it lasts.
pub struct GaugeGuard(Gauge<i64, AtomicI64>);

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl Metrics {
    /// All at zero.
    pub fn new() -> Self {
        let requests = Family::default();
        let terminations = Family::default();
        let durations = Family::<Labels, Histogram>::new_with_constructor(|| Histogram::new(BUCKETS));
        let sli_durations = Family::<Labels, Histogram>::new_with_constructor(|| Histogram::new(SLI_BUCKETS));
        let certificate_expiry = Histogram::new(EXPIRY_BUCKETS.map(|hours| hours * 3_600.0));
        let (in_flight, watches) = (Gauge::default(), Gauge::default());
        let mut registry = Registry::default();
        registry.register(
            "apiserver_request",
            "Number of API requests by verb, resource and status code",
            Family::clone(&requests),
        );
        let text = "Time from an API request to its response headers in seconds";
        registry.register("apiserver_request_duration_seconds", text, Family::clone(&durations));
        registry.register(
            "apiserver_current_inflight_requests",
            "Number of API requests in flight",
            Gauge::clone(&in_flight),
        );
        registry.register(
            "apiserver_longrunning_requests",
            "Number of open watches and streams",
            Gauge::clone(&watches),
        );
        let text = "Number of API requests that were rejected because of overload";
        registry.register("apiserver_request_terminations", text, Family::clone(&terminations));
        let text = "Duration of an API request in seconds, without the waits for admission webhooks and for a seat";
        registry.register("apiserver_request_sli_duration_seconds", text, Family::clone(&sli_durations));
        let text = "Remaining validity of the client certificate of an API request in seconds";
        registry.register("apiserver_client_certificate_expiration_seconds", text, certificate_expiry.clone());
        let registry = Arc::new(RwLock::new(registry));
        Self {
            registry,
            requests,
            terminations,
            durations,
            sli_durations,
            certificate_expiry,
            in_flight,
            watches,
            custom: Arc::default(),
        }
    }

    /// Lets another part of the node add its own counts.
    pub fn extend(&self, add: impl FnOnce(&mut Registry)) {
        add(&mut self.registry.write());
    }

    /// Counts a request while it is served.
    pub fn hold_request(&self) -> GaugeGuard {
        self.in_flight.inc();
        GaugeGuard(self.in_flight.clone())
    }

    /// Counts a watch or another stream while it lasts.
    pub fn hold_stream(&self) -> GaugeGuard {
        self.watches.inc();
        GaugeGuard(self.watches.clone())
    }

    /// Counts a request that has been answered. `waited` is the part of `took` that was spent in queues and webhooks.
    /// It is `None` if a filter rejected the request, which Kubernetes leaves out of its latency indicator.
    pub fn answered(&self, labels: &Labels, code: u16, took: Duration, waited: Option<Duration>) {
        self.requests.get_or_create(&(*labels, [("code", code)])).inc();
        self.durations.get_or_create(labels).observe(took.as_secs_f64());
        if let Some(waited) = waited {
            self.sli_durations.get_or_create(labels).observe(took.saturating_sub(waited).as_secs_f64());
        }
    }

    /// Counts a request that a limit rejected.
    pub fn count_termination(&self, labels: &Labels, code: u16) {
        self.terminations.get_or_create(&(*labels, [("code", code)])).inc();
    }

    /// Notes that a request for a custom resource was counted. If the catalog has a new `generation`, this also removes
    /// the series of the custom resources that are no longer served.
    pub fn track_custom(&self, labels: &Labels, code: u16, generation: u64, is_served: &dyn Fn(&Labels) -> bool) {
        let mut custom = self.custom.lock();
        custom.labels.insert((*labels, [("code", code)]));
        if generation <= custom.generation {
            return;
        }
        custom.generation = generation;
        custom.labels.retain(|series| {
            let is_retained = is_served(&series.0);
            if !is_retained {
                self.requests.remove(series);
                self.terminations.remove(series);
                self.durations.remove(&series.0);
                self.sli_durations.remove(&series.0);
            }
            is_retained
        });
    }

    /// Records the remaining validity of a client's certificate.
    pub fn observe_client_certificate(&self, remaining: Duration) {
        self.certificate_expiry.observe(remaining.as_secs_f64());
    }

    /// Everything, as text. `more` are gauges that are read now: name, help, value.
    pub fn text(&self, more: &[(&str, &str, f64)]) -> String {
        let mut out = String::new();
        // Writing to a string cannot fail.
        let _ = encode(&mut out, &self.registry.read());
        let mut text = out.trim_end_matches("# EOF\n").to_owned();
        for (name, help, value) in more {
            let _ = write!(text, "# HELP {name} {help}.\n# TYPE {name} gauge\n{name} {value}\n");
        }
        text
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_of_a_deleted_custom_resource_are_removed() {
        let metrics = Metrics::new();
        // The last request has an outdated catalog, which must remove nothing.
        for (resource, generation, served) in
            [("apples", 1, "apples"), ("pears", 2, "apples pears"), ("plums", 4, "pears plums"), ("pears", 3, "pears")]
        {
            let labels = Labels { resource, ..Labels::default() };
            metrics.answered(&labels, 429, Duration::ZERO, Some(Duration::ZERO));
            metrics.count_termination(&labels, 429);
            metrics.track_custom(&labels, 429, generation, &|labels| served.contains(labels.resource));
        }
        let text = metrics.text(&[]);
        assert_eq!(["apples", "pears", "plums"].map(|name| text.contains(name)), [false, true, true]);
    }
}
