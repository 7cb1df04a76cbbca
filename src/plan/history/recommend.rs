//! Recommends the requests of a container from the hourly demand of its busiest instance.
//!
//! The percentile, the margin and the half-life are the defaults of the Vertical Pod Autoscaler's recommender.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::query::HourlyDemand;
use super::{SLOT_SECONDS, SLOTS_PER_HOUR};
use shoal_model::SharedSort as _;

/// Less history gives no recommendation.
pub const MIN_HISTORY: Duration = Duration::from_secs(5 * 60);
/// Less history may lack the daily peak.
pub const FULL_HISTORY: Duration = Duration::from_secs(24 * 3600);
pub const MEBIBYTE: i64 = 1 << 20;

const PERCENTILE: f64 = 0.9;
const MARGIN_PERCENT: u64 = 15;
const SLOTS_PER_DAY: u32 = 24 * SLOTS_PER_HOUR;
const HALF_LIFE_SLOTS: u32 = SLOTS_PER_DAY;
/// Lower than the VPA's 25m and 250 MB, which would fill a small machine with a dozen idle containers.
const MIN_CPU_MILLIS: i64 = 10;
const MIN_MEMORY_BYTES: i64 = 16 * MEBIBYTE;
/// A node whose last reading is older has stopped recording the container.
const CURRENT_SLOTS: u32 = 4;

/// The demand of one container of a workload on all nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerDemand {
    hours: BTreeMap<u32, HourlyDemand>,
    current_nodes: BTreeSet<String>,
}

/// The recommended requests of a container. A value is `None` if there is too little data.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RecommendedRequests {
    pub cpu_millis: Option<i64>,
    pub memory_bytes: Option<i64>,
    /// The time for which there are readings.
    pub history: Duration,
}

impl ContainerDemand {
    /// Adds the answer that `node` gave in the slot `now`.
    pub fn add(&mut self, node: &str, demand: &[HourlyDemand], now: u32) {
        for &HourlyDemand(last, samples, cpu, memory) in demand {
            if last.abs_diff(now) <= CURRENT_SLOTS && cpu.is_some() {
                self.current_nodes.insert(node.to_owned());
            }
            // Nodes record at the same time, so their samples do not add up to a longer history.
            let hour = self.hours.entry(last / SLOTS_PER_HOUR).or_insert(HourlyDemand(last, 0, None, None));
            *hour = HourlyDemand(hour.0.max(last), hour.1.max(samples), hour.2.max(cpu), hour.3.max(memory));
        }
    }

    /// Whether `node` is recording the container now.
    pub fn is_current_on(&self, node: &str) -> bool {
        self.current_nodes.contains(node)
    }

    /// CPU follows the hourly 90th percentiles, and memory the daily peaks.
    pub fn recommend(&self) -> RecommendedRequests {
        let samples: u64 = self.hours.values().map(|hour| u64::from(hour.1)).sum();
        let history = Duration::from_secs(samples * u64::from(SLOT_SECONDS));
        if history < MIN_HISTORY {
            return RecommendedRequests { history, ..RecommendedRequests::default() };
        }
        let newest = self.hours.values().map(|hour| hour.0).max().unwrap_or(0);
        let decay = |age: u32| (-f64::from(age) / f64::from(HALF_LIFE_SLOTS)).exp2();
        let mut cpu = Vec::new();
        let mut daily_peaks = BTreeMap::new();
        for &HourlyDemand(last, samples, microcores, bytes) in self.hours.values() {
            cpu.extend(microcores.map(|microcores| (microcores, f64::from(samples) * decay(newest - last))));
            if let Some(bytes) = bytes {
                let peak = daily_peaks.entry((newest - last) / SLOTS_PER_DAY).or_insert(bytes);
                *peak = bytes.max(*peak);
            }
        }
        let memory = daily_peaks.into_iter().map(|(days, bytes)| (bytes, decay(days * SLOTS_PER_DAY))).collect();
        let mebibytes = target(memory, MEBIBYTE as u64);
        RecommendedRequests {
            cpu_millis: target(cpu, 1000).map(|millis| millis.max(MIN_CPU_MILLIS)),
            memory_bytes: mebibytes.map(|mebibytes| mebibytes.saturating_mul(MEBIBYTE).max(MIN_MEMORY_BYTES)),
            history,
        }
    }
}

/// The weighted percentile plus the margin, in whole `unit`s.
fn target(mut weighted: Vec<(u64, f64)>, unit: u64) -> Option<i64> {
    weighted.shared_sort_by_key(|(value, _)| *value);
    let mut remaining = weighted.iter().map(|(_, weight)| weight).sum::<f64>() * PERCENTILE;
    let (value, _) = weighted.into_iter().find(|(_, weight)| {
        remaining -= weight;
        remaining <= 0.0
    })?;
    i64::try_from(value.saturating_mul(100 + MARGIN_PERCENT).div_ceil(100 * unit)).ok()
}
