//! Queries of a node's history, its answers, and their sum over nodes. Answers travel as JSON.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::table::{HistoryTable, Packed, StoredSeries};
use super::{BUSIEST_CPU, KEPT_HOURS, LARGEST_MEMORY, Reading, SLOTS_PER_HOUR, SeriesKey, SeriesKind};

/// The node page that answers a query. The query follows as JSON.
pub const HISTORY_PAGE: &str = "shoal/history/";

/// Selects series and their points.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryQuery {
    pub kind: SeriesKind,
    /// Empty for all, like `name`.
    pub namespace: String,
    pub name: String,
    /// The length of the range, which ends now. Up to an hour has one point per slot, and more has one per hour.
    pub slots: u32,
    /// Earlier points are left out. They belong to a deleted namespace of the same name.
    pub not_before: u32,
    pub detail: HistoryDetail,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryDetail {
    /// One span for the whole range.
    Summary,
    /// One span per point.
    Points,
    /// The hourly demand of a workload's containers.
    Demand,
}

/// The part of a series that a query selected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeriesExcerpt {
    pub key: SeriesKey,
    #[serde(default)]
    pub spans: Vec<UsageSpan>,
    #[serde(default)]
    pub demand: Vec<HourlyDemand>,
}

/// The usage during a range of slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageSpan {
    pub first: u32,
    pub last: u32,
    /// The slots from `first` to `last` that have a reading.
    pub samples: u32,
    pub mean: Reading,
    pub peak: Reading,
}

/// The last slot with a reading, the number of readings, the 90th percentile of the busiest instance's CPU usage, and
/// the peak of the largest working set. A tuple, because an answer can have tens of thousands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HourlyDemand(pub u32, pub u32, pub Option<u64>, pub Option<u64>);

/// The sum of several series over time, such as those of one workload on several nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SpanSum(BTreeMap<u32, UsageSpan>);

impl HistoryQuery {
    /// The query for the recommendations of a workload, of a namespace or of the cluster.
    pub fn demand(namespace: &str, name: &str) -> Self {
        Self {
            kind: SeriesKind::Workload,
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            slots: KEPT_HOURS * SLOTS_PER_HOUR,
            not_before: 0,
            detail: HistoryDetail::Demand,
        }
    }

    /// The slots per point.
    pub fn step(&self) -> u32 {
        if self.slots <= SLOTS_PER_HOUR { 1 } else { SLOTS_PER_HOUR }
    }

    /// Answers the query in the slot `now`.
    pub fn run(&self, table: &HistoryTable, now: u32) -> Vec<SeriesExcerpt> {
        let matches = |wanted: &str, actual: &str| wanted.is_empty() || wanted == actual;
        let mut excerpts = Vec::new();
        for (key, series) in &table.series {
            if key.kind != self.kind || !matches(&self.namespace, &key.namespace) || !matches(&self.name, &key.name) {
                continue;
            }
            let spans = self.spans(series, now);
            let Some(summary) = UsageSpan::concatenate(&spans) else { continue };
            let (spans, demand) = match self.detail {
                HistoryDetail::Summary => (vec![summary], Vec::new()),
                HistoryDetail::Points => (spans, Vec::new()),
                HistoryDetail::Demand => (Vec::new(), spans.iter().map(UsageSpan::demand).collect()),
            };
            excerpts.push(SeriesExcerpt { key: key.clone(), spans, demand });
        }
        excerpts
    }

    fn spans(&self, series: &StoredSeries, now: u32) -> Vec<UsageSpan> {
        let mut spans: Vec<UsageSpan> = if self.step() == 1 {
            let spans = series.slots.iter().map(|point| {
                let values = point.values.map(Packed::get);
                UsageSpan { first: point.slot, last: point.slot, samples: 1, mean: values, peak: values }
            });
            spans.collect()
        } else {
            let spans = series.hours.iter().map(|point| UsageSpan {
                first: point.slot(point.first),
                last: point.slot(point.last),
                samples: point.samples.into(),
                mean: point.mean.map(Packed::get),
                peak: point.peak.map(Packed::get),
            });
            spans.collect()
        };
        spans
            .retain(|span| (self.not_before..=now).contains(&span.first) && span.last.saturating_add(self.slots) > now);
        spans
    }
}

impl UsageSpan {
    /// Joins spans that follow each other. `None` if there are none.
    pub fn concatenate(spans: &[Self]) -> Option<Self> {
        let mean = std::array::from_fn(|column| {
            let known = spans.iter().filter_map(|span| Some(((*span.mean.get(column)?)?, span.samples)));
            let (sum, samples) = known.fold((0, 0), |(sum, count): (u128, u128), (value, samples)| {
                (sum + u128::from(value) * u128::from(samples), count + u128::from(samples))
            });
            u64::try_from(sum.checked_div(samples)?).ok()
        });
        Some(Self {
            first: spans.iter().map(|span| span.first).min()?,
            last: spans.iter().map(|span| span.last).max()?,
            samples: spans.iter().map(|span| span.samples).fold(0, u32::saturating_add),
            mean,
            peak: std::array::from_fn(|column| spans.iter().filter_map(|span| *span.peak.get(column)?).max()),
        })
    }

    /// Adds the usage of another series in the same period.
    ///
    /// Means are weighted by the time that they cover, so a pod that moved between nodes counts once. The peaks of
    /// spans that overlap are added, which gives an upper bound. `samples` is the most slots that the two can cover.
    fn add(&mut self, other: &Self, samples: u32) {
        let overlaps = self.first <= other.last && other.first <= self.last;
        self.first = self.first.min(other.first);
        self.last = self.last.max(other.last);
        let length = self.last.saturating_sub(self.first).saturating_add(1);
        let samples = samples.clamp(1, length);
        let share = |mean: Option<u64>, own: u32| Some(mean?.saturating_mul(own.into()) / u64::from(samples));
        for (mean, added) in self.mean.iter_mut().zip(other.mean) {
            *mean = sum(share(*mean, self.samples), share(added, other.samples));
        }
        for (peak, added) in self.peak.iter_mut().zip(other.peak) {
            *peak = if overlaps { sum(*peak, added) } else { (*peak).max(added) };
        }
        self.samples = samples;
    }

    fn demand(&self) -> HourlyDemand {
        let peak = |column: usize| self.peak.get(column).copied().flatten();
        HourlyDemand(self.last, self.samples, peak(BUSIEST_CPU), peak(LARGEST_MEMORY))
    }
}

impl SpanSum {
    /// Adds the spans with which one node answered `query`.
    pub fn add(&mut self, query: &HistoryQuery, spans: &[UsageSpan]) {
        for span in spans {
            let step = query.step();
            let start = if query.detail == HistoryDetail::Summary { 0 } else { span.first / step * step };
            let add = |sum: &mut UsageSpan| sum.add(span, sum.samples.saturating_add(span.samples));
            self.0.entry(start).and_modify(add).or_insert(*span);
        }
    }

    /// Adds another part of the same object. The containers of a pod have readings, and gaps, at the same times.
    pub fn add_part(&mut self, part: &Self) {
        for (start, span) in &part.0 {
            self.0.entry(*start).and_modify(|sum| sum.add(span, sum.samples.max(span.samples))).or_insert(*span);
        }
    }

    /// The spans, by the first slot of their points.
    pub fn points(&self) -> &BTreeMap<u32, UsageSpan> {
        &self.0
    }

    pub fn spans(&self) -> Vec<UsageSpan> {
        self.0.values().copied().collect()
    }
}

fn sum(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    one.zip(other).map(|(one, other)| one.saturating_add(other)).or(one).or(other)
}
