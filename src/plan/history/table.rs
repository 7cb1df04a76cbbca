//! A node's series in memory: one point per slot for an hour, and one per hour for a week, within a limit in bytes.
//!
//! Points are kept in the order of recording, not of time, and their number is limited. A wrong clock therefore
//! displaces only as many points as it records. Points expire by age only once the clock has been steady for an hour.

use std::collections::BTreeMap;

use super::{BUSIEST_CPU, COLUMNS, KEPT_HOURS, Reading, SLOTS_PER_HOUR, SeriesKey, SeriesKind};
use shoal_model::SharedSort as _;
use shoal_model::inline::InlineList;

/// An estimate of the map entry and the allocator's overhead for one series.
const SERIES_OVERHEAD_BYTES: usize = 320;
/// The number of points by which a list grows. Doubling would waste up to half of the limit.
const GROWTH: usize = 8;
/// The hours to which series are shortened, step by step, while the table is too large.
const SHORTENED_HOURS: [usize; 6] = [144, 96, 48, 24, 6, 1];

/// All series of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HistoryTable {
    pub series: BTreeMap<SeriesKey, StoredSeries>,
    /// The slot of the last recording, and the number of recordings since the start or the last clock jump.
    steady: (u32, u32),
}

/// The points of a series. Short-lived pods have the most series, and theirs need no allocation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoredSeries {
    pub slots: InlineList<SlotPoint, 4>,
    pub hours: InlineList<HourPoint, 1>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SlotPoint {
    pub slot: u32,
    pub values: [Packed; COLUMNS],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HourPoint {
    /// Hours since the Unix epoch.
    pub hour: u32,
    /// The first and the last slot with a reading, counted from the start of the hour.
    pub first: u8,
    pub last: u8,
    /// The number of slots with a reading.
    pub samples: u8,
    pub mean: [Packed; COLUMNS],
    pub peak: [Packed; COLUMNS],
}

/// An optional number as a float with 6 bits of exponent and 10 of mantissa. The error is below 0.05 %.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Packed(pub u16);

impl HistoryTable {
    /// Adds the readings of one slot, and then reduces the table to `max_bytes`.
    pub fn record(&mut self, slot: u32, readings: BTreeMap<SeriesKey, Reading>, max_bytes: usize) {
        let (previous, count) = self.steady;
        // A busy node may miss a few slots.
        let is_steady = (previous..=previous.saturating_add(10)).contains(&slot);
        self.steady = (slot, if is_steady { count.saturating_add(1) } else { 0 });
        for (key, reading) in readings {
            let kind = key.kind;
            self.series.entry(key).or_default().record(kind, SlotPoint { slot, values: reading.map(Packed::new) });
        }
        if self.steady.1 >= SLOTS_PER_HOUR {
            self.series.retain(|_, series| series.expire(slot));
        }
        self.reduce(slot, max_bytes);
    }

    /// The memory that the table takes. Its file is smaller.
    pub fn bytes(&self) -> usize {
        self.series.iter().map(|(key, series)| series.bytes(key)).sum()
    }

    /// Drops data until the table fits, starting with the least useful.
    pub fn reduce(&mut self, slot: u32, max_bytes: usize) {
        let mut excess = self.bytes().saturating_sub(max_bytes);
        let is_pod = |key: &SeriesKey| key.kind == SeriesKind::Pod;
        // These never run again under the same name, and a busy namespace can create any number of them.
        let is_transient = |key: &SeriesKey| {
            is_pod(key)
                || (key.kind == SeriesKind::Workload && ["job.", "pod."].iter().any(|k| key.name.starts_with(k)))
        };
        self.remove(&mut excess, slot, &|key, idle| is_transient(key) && idle > SLOTS_PER_HOUR);
        self.shorten(&mut excess, &is_pod);
        self.remove(&mut excess, slot, &|key, idle| is_transient(key) && idle > 0);
        self.remove(&mut excess, slot, &|_, idle| idle > 24 * SLOTS_PER_HOUR);
        self.shorten(&mut excess, &|key| key.kind != SeriesKind::Node);
        self.remove(&mut excess, slot, &|key, _| is_pod(key));
        self.remove(&mut excess, slot, &|_, _| true);
    }

    /// Removes selected series, the longest idle first. `selects` gets the slots since the last reading.
    fn remove(&mut self, excess: &mut usize, slot: u32, selects: &dyn Fn(&SeriesKey, u32) -> bool) {
        if *excess == 0 {
            return;
        }
        let idle = self.series.iter().map(|(key, series)| (series.last_slot().abs_diff(slot), key));
        let mut candidates: Vec<_> =
            idle.filter(|(idle, key)| selects(key, *idle)).map(|(idle, key)| (idle, key.clone())).collect();
        candidates.shared_sort_by_key(|(idle, _)| std::cmp::Reverse(*idle));
        for (_, key) in candidates {
            if *excess == 0 {
                return;
            }
            *excess = excess.saturating_sub(self.series.remove(&key).map_or(0, |series| series.bytes(&key)));
        }
    }

    fn shorten(&mut self, excess: &mut usize, selects: &dyn Fn(&SeriesKey) -> bool) {
        for hours in SHORTENED_HOURS {
            for (key, series) in self.series.iter_mut().filter(|(key, _)| selects(key)) {
                if *excess == 0 {
                    return;
                }
                let before = series.bytes(key);
                keep_last(&mut series.hours, hours);
                series.hours.shrink_to_fit();
                *excess = excess.saturating_sub(before.saturating_sub(series.bytes(key)));
            }
        }
    }
}

impl StoredSeries {
    fn record(&mut self, kind: SeriesKind, point: SlotPoint) {
        self.slots.retain(|other| other.slot != point.slot);
        push(&mut self.slots, point, SLOTS_PER_HOUR);
        let hour = self.downsample(kind, point.slot / SLOTS_PER_HOUR);
        match self.hours.iter_mut().rfind(|other| other.hour == hour.hour) {
            // After the clock has jumped back, the slots no longer cover the hour that is stored.
            Some(stored) if stored.samples > hour.samples => {}
            Some(stored) => *stored = hour,
            None => push(&mut self.hours, hour, KEPT_HOURS),
        }
    }

    fn downsample(&self, kind: SeriesKind, hour: u32) -> HourPoint {
        let points = || self.slots.iter().filter(move |point| point.slot / SLOTS_PER_HOUR == hour);
        let offsets = || points().map(|point| (point.slot % SLOTS_PER_HOUR) as u8);
        let mut values = Vec::with_capacity(self.slots.len());
        let columns: [(Packed, Packed); COLUMNS] = std::array::from_fn(|column| {
            values.clear();
            values.extend(points().filter_map(|point| point.values.get(column)?.get()));
            let mean = values.iter().copied().fold(0, u64::saturating_add).checked_div(values.len() as u64);
            let peak = if kind == SeriesKind::Workload && column == BUSIEST_CPU {
                values.sort_unstable();
                values.get(values.len() * 9 / 10)
            } else {
                values.iter().max()
            };
            (Packed::new(mean), Packed::new(peak.copied()))
        });
        HourPoint {
            hour,
            first: offsets().min().unwrap_or(0),
            last: offsets().max().unwrap_or(0),
            samples: offsets().count() as u8,
            mean: columns.map(|(mean, _)| mean),
            peak: columns.map(|(_, peak)| peak),
        }
    }

    /// Drops the points that are too old or in the future. Returns whether any remain.
    fn expire(&mut self, slot: u32) -> bool {
        self.slots.retain(|point| slot.checked_sub(point.slot).is_some_and(|age| age < SLOTS_PER_HOUR));
        self.hours.retain(|point| (slot / SLOTS_PER_HOUR).checked_sub(point.hour).is_some_and(|age| age < KEPT_HOURS));
        shrink(&mut self.slots);
        shrink(&mut self.hours);
        !self.hours.is_empty()
    }

    fn last_slot(&self) -> u32 {
        let hour = self.hours.last().map(|point| point.slot(point.last));
        self.slots.last().map(|point| point.slot).or(hour).unwrap_or(0)
    }

    fn bytes(&self, key: &SeriesKey) -> usize {
        let names = key.namespace.len() + key.name.len() + key.part.len();
        SERIES_OVERHEAD_BYTES + names + list_bytes(&self.slots) + list_bytes(&self.hours)
    }
}

impl HourPoint {
    /// The slot at `offset` in this hour.
    pub fn slot(&self, offset: u8) -> u32 {
        self.hour.saturating_mul(SLOTS_PER_HOUR).saturating_add(offset.into())
    }
}

impl Packed {
    pub fn new(value: Option<u64>) -> Self {
        let Some(value) = value.map(|value| value.min(1 << 60)) else { return Self(u16::MAX) };
        let Some(shift) = (64 - value.leading_zeros()).checked_sub(11) else { return Self(value as u16) };
        // The mantissa includes its leading one, which adds one to the exponent. So does a carry from rounding.
        let mantissa = (value + ((1 << shift) >> 1)) >> shift;
        Self(((u64::from(shift) << 10) + mantissa) as u16)
    }

    pub fn get(self) -> Option<u64> {
        let mantissa = u64::from(self.0 & 1023);
        match self.0 >> 10 {
            0 => Some(mantissa),
            exponent @ 1..=51 => Some((1024 | mantissa) << (exponent - 1)),
            _ => None,
        }
    }
}

fn push<T, const N: usize>(points: &mut InlineList<T, N>, point: T, max: u32) {
    keep_last(points, max as usize - 1);
    if points.len() == points.capacity() {
        points.grow((points.len() + 1).next_multiple_of(GROWTH));
    }
    points.push(point);
}

fn keep_last<T, const N: usize>(points: &mut InlineList<T, N>, count: usize) {
    points.drain(..points.len().saturating_sub(count));
}

fn shrink<T, const N: usize>(points: &mut InlineList<T, N>) {
    if points.capacity() - points.len() >= GROWTH {
        points.shrink_to_fit();
    }
}

fn list_bytes<T, const N: usize>(points: &InlineList<T, N>) -> usize {
    size_of::<T>() * if points.spilled() { points.capacity() } else { points.len() }
}
