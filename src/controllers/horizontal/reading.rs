//! The latest value of a metric, from any source. Values are in thousandths.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_model::Timestamp;

/// `None` until the first response has arrived. An error is the cause for conditions and events.
pub type LatestReading = Option<Result<MetricReading, String>>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MetricReading {
    /// The values of a per-pod metric, by the pod's name.
    pub pods: BTreeMap<String, PodValue>,
    /// The value of an Object or External metric.
    pub total: i64,
    /// The time of an adapter's oldest sample, if it states one.
    pub sampled_at: Option<Timestamp>,
    /// Whether the value covers about one second, so that it has to be averaged.
    pub is_instant: bool,
    /// Why `total` is only a lower bound.
    pub incomplete: Option<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PodValue {
    pub value: i64,
    /// The end of `window`.
    pub at: Timestamp,
    pub window: Duration,
}

/// The two clocks of a decision.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DecisionTime {
    pub wall: Timestamp,
    /// Time since any fixed start. Windows and periods use it, so that a step of the wall clock shortens none.
    pub monotonic: Duration,
}
