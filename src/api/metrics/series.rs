//! Time series that are stored in their family's table, without allocations of their own.
//!
//! Each custom resource adds series that are never removed. The library's types take one or two allocations per series,
//! and each would keep a page of the allocator resident after the requests around it have ended.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::{MetricType, TypedMetric};

/// A Prometheus counter.
#[derive(Debug, Default)]
pub struct InlineCounter(AtomicU64);

impl InlineCounter {
    /// Adds one.
    pub fn inc(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

impl TypedMetric for InlineCounter {
    const TYPE: MetricType = MetricType::Counter;
}

impl EncodeMetric for InlineCounter {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        encoder.encode_counter::<NoLabelSet, _, u64>(&self.0.load(Ordering::Relaxed), None)
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}

/// A Prometheus histogram with `N` finite buckets.
#[derive(Debug)]
pub struct InlineHistogram<const N: usize> {
    bounds: &'static [f64; N],
    observed: Mutex<Observed<N>>,
}

#[derive(Debug, Clone, Copy)]
struct Observed<const N: usize> {
    sum: f64,
    count: u64,
    /// Not cumulative.
    buckets: [u64; N],
}

impl<const N: usize> InlineHistogram<N> {
    /// `bounds` are the inclusive upper bounds, in ascending order.
    pub fn new(bounds: &'static [f64; N]) -> Self {
        Self { bounds, observed: Mutex::new(Observed { sum: 0.0, count: 0, buckets: [0; N] }) }
    }

    /// Records one value.
    pub fn observe(&self, value: f64) {
        let mut observed = self.observed.lock();
        observed.sum += value;
        observed.count += 1;
        if let Some((_, bucket)) = self.bounds.iter().zip(&mut observed.buckets).find(|(bound, _)| value <= **bound) {
            *bucket += 1;
        }
    }
}

impl<const N: usize> TypedMetric for InlineHistogram<N> {
    const TYPE: MetricType = MetricType::Histogram;
}

impl<const N: usize> EncodeMetric for InlineHistogram<N> {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let Observed { sum, count, buckets } = *self.observed.lock();
        let above = (f64::INFINITY, count - buckets.iter().sum::<u64>());
        let buckets: Vec<_> = self.bounds.iter().copied().zip(buckets).chain([above]).collect();
        encoder.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;
    use prometheus_client::metrics::counter::Counter;
    use prometheus_client::metrics::histogram::Histogram;
    use prometheus_client::registry::{Metric, Registry};

    use super::*;

    fn text(counter: impl Metric, histogram: impl Metric) -> String {
        let (mut registry, mut text) = (Registry::default(), String::new());
        registry.register("requests", "Requests", counter);
        registry.register("duration", "Duration", histogram);
        encode(&mut text, &registry).unwrap();
        text
    }

    #[test]
    fn inline_series_encode_like_those_of_the_library() {
        const BOUNDS: [f64; 3] = [0.5, 1.0, 10.0];
        let (counter, histogram) = (InlineCounter::default(), InlineHistogram::new(&BOUNDS));
        let (library_counter, library_histogram) = (Counter::<u64>::default(), Histogram::new(BOUNDS));
        for value in [0.0, 0.5, 0.75, 10.0, 10.5, 99.0] {
            counter.inc();
            library_counter.inc();
            histogram.observe(value);
            library_histogram.observe(value);
        }
        let ours = text(counter, histogram);
        assert_eq!(ours, text(library_counter, library_histogram));
        assert!(ours.contains("duration_bucket{le=\"10.0\"} 4\nduration_bucket{le=\"+Inf\"} 6\n"), "{ours}");
    }
}
