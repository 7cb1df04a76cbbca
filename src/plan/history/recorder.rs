//! Turns the cumulative counters of consecutive usage reports into readings.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{
    BUSIEST_CPU, CPU, ERRORS, INSTANCES, LARGEST_MEMORY, MEMORY, RECEIVED, REQUESTS, Reading, SENT, SeriesKey,
    SeriesKind,
};
use crate::usage::{IngressSample, NetworkBytes, PodSample, UsageReport, UsageSample};
use shoal_model::CollectTree as _;

/// Counters that are further apart do not describe one slot.
const MAX_INTERVAL: Duration = Duration::from_secs(300);
/// The most by which the times of two reports can differ from the monotonic clock without a clock jump.
const MAX_CLOCK_DIFFERENCE: Duration = Duration::from_secs(5);

/// Two consecutive reports.
pub struct ReportInterval<'a> {
    before: Option<&'a UsageReport>,
    after: &'a UsageReport,
    length: Duration,
}

impl<'a> ReportInterval<'a> {
    /// `elapsed` is the time between the reports by the monotonic clock.
    pub fn new(before: Option<&'a UsageReport>, after: &'a UsageReport, elapsed: Duration) -> Self {
        let stated = before.map(|before| after.at.since(before.at));
        let length = stated.filter(|stated| stated.abs_diff(elapsed) <= MAX_CLOCK_DIFFERENCE).unwrap_or(elapsed);
        Self { before: before.filter(|_| length <= MAX_INTERVAL), after, length }
    }

    /// The readings of the interval. `workload_of` returns `None` for a pod that no longer exists.
    pub fn readings(&self, workload_of: &dyn Fn(&PodSample) -> Option<String>) -> BTreeMap<SeriesKey, Reading> {
        let mut readings = BTreeMap::new();
        for pod in &self.after.pods {
            self.add_pod(pod, workload_of(pod).as_deref(), &mut readings);
        }
        let network = self.network(self.before.and_then(|before| before.network), self.after.network);
        let machine = self.before.and_then(|before| before.machine.as_ref());
        let mut node = self.after.machine.map_or([None; _], |after| self.usage(machine, &after, network));
        for (route, reading) in self.ingresses() {
            for column in [REQUESTS, ERRORS] {
                combine(&mut node, column, value(&reading, column), u64::saturating_add);
            }
            let key = SeriesKey::new(SeriesKind::Ingress, &route.namespace, &route.ingress, &route.service);
            readings.insert(key, reading);
        }
        readings.insert(SeriesKey::new(SeriesKind::Node, "", &self.after.node, ""), node);
        readings.retain(|_, reading| reading.iter().any(Option::is_some));
        readings
    }

    fn add_pod(&self, pod: &PodSample, workload: Option<&str>, readings: &mut BTreeMap<SeriesKey, Reading>) {
        let before = self.before.and_then(|before| before.pod(&pod.uid));
        let mut network = self.network(before.and_then(|before| before.network), pod.network);
        for container in &pod.containers {
            let mut earlier = before.iter().flat_map(|before| &before.containers);
            let earlier =
                earlier.find(|earlier| earlier.name == container.name && earlier.attempt == container.attempt);
            let reading = self.usage(earlier.map(|one| &one.usage), &container.usage, std::mem::take(&mut network));
            readings.insert(SeriesKey::new(SeriesKind::Pod, &pod.namespace, &pod.name, &container.name), reading);
            let Some(workload) = workload else { continue };
            let key = SeriesKey::new(SeriesKind::Workload, &pod.namespace, workload, &container.name);
            let sum = readings.entry(key).or_default();
            for (column, value) in reading.into_iter().enumerate() {
                combine(sum, column, value, u64::saturating_add);
            }
            combine(sum, INSTANCES, Some(1000), u64::saturating_add);
            combine(sum, BUSIEST_CPU, value(&reading, CPU), u64::max);
            combine(sum, LARGEST_MEMORY, value(&reading, MEMORY), u64::max);
        }
    }

    fn usage(&self, before: Option<&UsageSample>, after: &UsageSample, network: [Option<u64>; 2]) -> Reading {
        let rate = |counter: fn(&UsageSample) -> u64| self.rate(counter(before?), counter(after), 1);
        // The sampler withholds its rate after an absurd value, which must not enter the history either.
        let nanocores = after.cpu.map(|recent| rate(|sample| sample.cpu_nanos).unwrap_or(recent.nanocores));
        let [received, sent] = network;
        let read = rate(|sample| sample.read_bytes);
        let written = rate(|sample| sample.written_bytes);
        [
            nanocores.map(|nanocores| nanocores / 1000),
            after.memory_bytes,
            received,
            sent,
            read,
            written,
            None,
            None,
            None,
        ]
    }

    fn network(&self, before: Option<NetworkBytes>, after: Option<NetworkBytes>) -> [Option<u64>; 2] {
        let Some((before, after)) = before.zip(after) else { return [None; 2] };
        [self.rate(before.received, after.received, 1), self.rate(before.sent, after.sent, 1)]
    }

    fn ingresses(&self) -> Vec<(&'a IngressSample, Reading)> {
        fn route(sample: &IngressSample) -> (&str, &str, &str) {
            (&sample.namespace, &sample.ingress, &sample.service)
        }
        let Some(before) = self.before.and_then(|before| before.traffic.ingresses.as_ref()) else { return Vec::new() };
        let before: BTreeMap<_, _> = before.iter().map(|sample| (route(sample), sample)).collect_tree();
        let mut readings = Vec::new();
        // Every node has every route. Those that it has never served must not displace the history of its pods.
        for after in self.after.traffic.ingresses.iter().flatten().filter(|route| route.requests > 0) {
            // A route that was absent had no request.
            let earlier = before.get(&route(after)).copied();
            let mut reading = Reading::default();
            let mut set = |column, counter: fn(&IngressSample) -> u64, seconds| {
                let rate = self.rate(earlier.map_or(0, counter), counter(after), seconds);
                combine(&mut reading, column, rate, u64::max);
            };
            set(REQUESTS, |sample| sample.requests, 1000);
            set(ERRORS, |sample| sample.errors, 1000);
            set(RECEIVED, |sample| sample.received_bytes, 1);
            set(SENT, |sample| sample.sent_bytes, 1);
            readings.push((after, reading));
        }
        readings
    }

    /// The increase per `seconds`. `None` if the counter was reset.
    fn rate(&self, before: u64, after: u64, seconds: u128) -> Option<u64> {
        let increase = u128::from(after.checked_sub(before)?);
        (increase * seconds * 1000).checked_div(self.length.as_millis())?.try_into().ok()
    }
}

fn value(reading: &Reading, column: usize) -> Option<u64> {
    *reading.get(column)?
}

fn combine(reading: &mut Reading, column: usize, value: Option<u64>, operation: fn(u64, u64) -> u64) {
    if let Some((stored, value)) = reading.get_mut(column).zip(value) {
        *stored = Some(stored.map_or(value, |stored| operation(stored, value)));
    }
}
