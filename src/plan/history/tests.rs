//! Recording, downsampling, limits, clock jumps, the file format, merging and recommendations.

use std::collections::BTreeMap;
use std::time::Duration;

use super::format::{self, HistoryFileError};
use super::query::{HistoryDetail, HistoryQuery, SpanSum, UsageSpan};
use super::recommend::{ContainerDemand, MEBIBYTE};
use super::recorder::ReportInterval;
use super::table::{HistoryTable, Packed};
use super::*;
use crate::usage::{ContainerSample, CpuRate, IngressSample, NetworkBytes, PodSample, UsageReport, UsageSample};

/// The first slot of an hour in 2027.
const START: u32 = 60_000_000;
const WEEK: u32 = KEPT_HOURS * SLOTS_PER_HOUR;

fn web() -> SeriesKey {
    SeriesKey::new(SeriesKind::Workload, "default", "deployment.web", "main")
}

fn reading(cpu: u64, memory: u64) -> Reading {
    [Some(cpu), Some(memory), None, None, None, None, Some(1000), Some(cpu), Some(memory)]
}

fn record(table: &mut HistoryTable, slots: impl Iterator<Item = u32>, value: impl Fn(u32) -> Reading) {
    slots.for_each(|slot| table.record(slot, BTreeMap::from([(web(), value(slot))]), usize::MAX));
}

fn points(slots: u32) -> HistoryQuery {
    HistoryQuery { slots, detail: HistoryDetail::Points, ..HistoryQuery::demand("default", "") }
}

fn spans(table: &HistoryTable, slots: u32, now: u32) -> Vec<UsageSpan> {
    points(slots).run(table, now).into_iter().flat_map(|excerpt| excerpt.spans).collect()
}

#[test]
fn history_values_are_packed_within_a_twentieth_of_a_percent() {
    assert_eq!(Packed::new(None).get(), None);
    assert_eq!(Packed::new(Some(u64::MAX)).get(), Some(1 << 60));
    for value in (0..60).flat_map(|bits| [(1u64 << bits) - 1, 1 << bits, (1 << bits) / 3 * 2]) {
        assert!(Packed::new(Some(value)).get().unwrap().abs_diff(value) <= value / 2000, "{value}");
    }
}

#[test]
fn history_sums_the_pods_of_a_workload_and_skips_reset_counters() {
    let report = |seconds: u64, attempt: u32| {
        let pod = |uid: &str, millicores: u64, attempt| {
            let cpu = Some(CpuRate { nanocores: 5_000_000, window_ms: 1000 });
            let cpu_nanos = seconds * millicores * 1_000_000;
            let usage =
                UsageSample { cpu, cpu_nanos, memory_bytes: Some(100), read_bytes: 0, written_bytes: seconds * 8 };
            let containers = vec![ContainerSample { name: "main".into(), attempt, usage }];
            let network = Some(NetworkBytes { received: seconds * 10, sent: 1000 - seconds });
            PodSample { namespace: "default".into(), name: uid.into(), uid: uid.into(), containers, network }
        };
        let pods = vec![pod("a", 100, 0), pod("b", 300, 0), pod("c", 900, attempt)];
        let mut report = UsageReport { node: "n1".into(), pods, ..UsageReport::default() };
        // The clock jumps by a day between the reports.
        report.at = Timestamp::default() + Duration::from_secs(seconds * 3000);
        let route = IngressSample { ingress: "site".into(), requests: seconds * 2, ..IngressSample::default() };
        report.traffic.ingresses =
            Some(vec![route, IngressSample { ingress: "unused".into(), ..IngressSample::default() }]);
        report
    };
    let (before, after) = (report(30, 0), report(60, 1));
    let interval = ReportInterval::new(Some(&before), &after, Duration::from_secs(30));
    let readings = interval.readings(&|_| Some("deployment.web".to_owned()));
    let sum = [Some(405_000), Some(300), Some(30), None, Some(0), Some(16), Some(3000), Some(300_000), Some(100)];
    assert_eq!(readings[&web()], sum);
    assert_eq!(readings[&SeriesKey::new(SeriesKind::Pod, "default", "a", "main")][CPU], Some(100_000));
    assert_eq!(readings[&SeriesKey::new(SeriesKind::Ingress, "", "site", "")][REQUESTS], Some(2000));
    assert!(!readings.contains_key(&SeriesKey::new(SeriesKind::Ingress, "", "unused", "")));
    assert_eq!(readings[&SeriesKey::new(SeriesKind::Node, "", "n1", "")][REQUESTS], Some(2000));
}

#[test]
fn history_keeps_an_hour_of_slots_and_a_week_of_means_and_peaks() {
    let mut table = HistoryTable::default();
    let now = START + WEEK + 10 * SLOTS_PER_HOUR - 1;
    record(&mut table, (START..now - 119).step_by(10), |slot| reading(if slot % 120 == 0 { 1300 } else { 100 }, 1));
    record(&mut table, now - 119..=now, |_| reading(7, 1));
    assert_eq!(spans(&table, SLOTS_PER_HOUR, now).len(), 120);
    let week = spans(&table, WEEK, now);
    assert_eq!((week.len(), table.series[&web()].hours.len()), (168, 168));
    assert_eq!((week[0].mean[CPU], week[0].peak[CPU], week[0].mean[SENT]), (Some(200), Some(1300), None));
}

#[test]
fn history_of_a_short_lived_pod_has_no_allocation_and_long_names_stay_whole() {
    let mut table = HistoryTable::default();
    let pod = |name: &str| SeriesKey::new(SeriesKind::Pod, "default", name, "main");
    for slot in START..START + 4 {
        let names = ["backup-29012345-x7k2p", &"z".repeat(253)];
        table.record(slot, names.map(|name| (pod(name), reading(1, 1))).into(), usize::MAX);
    }
    let (key, series) = table.series.first_key_value().unwrap();
    assert_eq!([key.name.spilled(), series.slots.spilled(), series.hours.spilled()], [false; 3]);
    let sent = serde_json::to_value(table.series.keys().last()).unwrap();
    let expected = serde_json::json!({"kind": "Pod", "namespace": "default", "name": "z".repeat(253), "part": "main"});
    assert_eq!(sent, expected);
    assert_eq!(serde_json::from_value::<SeriesKey>(sent).unwrap(), pod(&"z".repeat(253)));
}

#[test]
fn history_stays_within_its_limit_by_dropping_deleted_pods_first() {
    let mut table = HistoryTable::default();
    let pod = |slot: u32| SeriesKey::new(SeriesKind::Pod, "default", &format!("web-{slot}"), "main");
    for slot in START..START + 400 {
        table.record(slot, BTreeMap::from([(web(), reading(1, 1)), (pod(slot), reading(1, 1))]), 20_000);
        assert!(table.bytes() <= 20_000 && table.series.contains_key(&pod(slot)));
    }
    assert_eq!((table.series[&web()].hours.len(), table.series.contains_key(&pod(START))), (4, false));
    let mut file = Vec::new();
    table.series.iter().for_each(|(key, series)| format::encode(key, series, &mut file));
    assert!(file.len() < table.bytes());
    table.reduce(START + 400, 0);
    assert_eq!(table.bytes(), 0);
}

#[test]
fn history_survives_a_short_excursion_of_the_clock() {
    for wrong in [0, START + 100 * WEEK, START + 10] {
        let mut table = HistoryTable::default();
        record(&mut table, START..START + 240, |_| reading(100, 1));
        record(&mut table, wrong..wrong + 20, |_| reading(900, 1));
        record(&mut table, START + 240..START + 250, |_| reading(100, 1));
        let hours: Vec<_> =
            spans(&table, WEEK, START + 250).iter().map(|span| (span.samples, span.mean[CPU])).collect();
        assert_eq!(hours, [(120, Some(100)), (120, Some(100)), (10, Some(100))], "{wrong}");
    }
}

#[test]
fn history_expires_once_the_clock_is_steady() {
    let mut table = HistoryTable::default();
    record(&mut table, START..START + 10, |_| reading(1, 1));
    (START + 2 * WEEK..=START + 2 * WEEK + 120).for_each(|slot| table.record(slot, BTreeMap::new(), usize::MAX));
    assert!(table.series.is_empty());
}

#[test]
fn history_file_of_version_1_is_read_and_any_damage_is_detected() {
    let file: &[u8] = include_bytes!("version-1.bin");
    let mut table = HistoryTable::default();
    assert_eq!(format::decode(file, &mut table), Ok(()));
    let point = table.series[&SeriesKey::new(SeriesKind::Pod, "default", "web-1", "main")].slots[0];
    let expected = [Some(500), Some(1 << 20), Some(1), Some(2), Some(3), Some(4), None, None, None];
    assert_eq!((point.slot, point.values.map(Packed::get)), (START + 5, expected));
    let mut written = format::HEADER.to_vec();
    table.series.iter().for_each(|(key, series)| format::encode(key, series, &mut written));
    assert_eq!(written, file);
    for index in 0..file.len() {
        let mut damaged = file.to_vec();
        damaged[index] ^= 0x40;
        let mut rest = HistoryTable::default();
        let error = format::decode(&damaged, &mut rest).unwrap_err();
        assert_eq!(error == HistoryFileError::UnknownFormat, index < format::HEADER.len());
        assert!(rest.series.iter().all(|(key, series)| table.series[key] == *series));
    }
}

#[test]
fn history_of_two_nodes_adds_parallel_pods_and_counts_a_moved_pod_once() {
    for (first, second, expected) in [(0..120, 0..120, 200), (0..60, 60..120, 100)] {
        let mut sum = SpanSum::default();
        for slots in [first, second] {
            let mut table = HistoryTable::default();
            record(&mut table, slots.map(|slot| START + slot), |_| reading(100, 1));
            sum.add(&points(WEEK), &spans(&table, WEEK, START + 120));
        }
        let hour = sum.points()[&START];
        assert_eq!((hour.mean[CPU], hour.peak[CPU], hour.samples), (Some(expected), Some(expected), 120));
    }
}

#[test]
fn history_adds_the_containers_of_a_workload_that_runs_intermittently() {
    let mut table = HistoryTable::default();
    record(&mut table, (START..START + 120).step_by(10), |_| reading(100, 1));
    let mut container = SpanSum::default();
    container.add(&points(WEEK), &spans(&table, WEEK, START + 120));
    let mut total = container.clone();
    total.add_part(&container);
    assert_eq!(total.points()[&START].mean[CPU], Some(200));
}

#[test]
fn history_recommends_the_percentile_of_cpu_and_the_peak_of_memory() {
    let recommend = |slots: Vec<u32>, value: &dyn Fn(u32) -> (u64, u64)| {
        let mut table = HistoryTable::default();
        let now = START + slots.last().unwrap();
        record(&mut table, slots.into_iter().map(|slot| START + slot), |slot| {
            let (millicores, mebibytes) = value(slot - START);
            reading(millicores * 1024, mebibytes << 20)
        });
        let mut demand = ContainerDemand::default();
        demand.add("n1", &HistoryQuery::demand("", "").run(&table, now)[0].demand, now);
        assert!(demand.is_current_on("n1") && !demand.is_current_on("n2"));
        let found = demand.recommend();
        (found.cpu_millis, found.memory_bytes.map(|bytes| bytes / MEBIBYTE))
    };
    assert_eq!(recommend((0..9).collect(), &|_| (100, 100)), (None, None));
    assert_eq!(recommend((0..10).collect(), &|_| (0, 1)), (Some(10), Some(16)));
    let spike = |slot: u32| if slot == 7 { (1000, 200) } else { (100, 100) };
    assert_eq!(recommend((0..120).collect(), &spike), (Some(118), Some(230)));
    let busy_day = |slot: u32| if slot < 2880 { (1000, 200) } else { (100, 100) };
    assert_eq!(recommend((0..2 * 2880).step_by(60).collect(), &busy_day), (Some(1178), Some(230)));
    assert_eq!(recommend((0..6 * 2880).step_by(60).collect(), &busy_day), (Some(118), Some(115)));
}

#[test]
fn history_names_the_workload_of_a_pod() {
    for (kind, owner, expected) in [
        ("ReplicaSet", "my-web-5d8f", "deployment.my-web"),
        ("ReplicaSet", "my-web", "replicaset.my-web"),
        ("Job", "backup-29971234", "cronjob.backup"),
        ("Job", "migrate-2", "job.migrate-2"),
        ("", "", "pod.p"),
    ] {
        let reference = serde_json::json!({ "apiVersion": "v1", "kind": kind, "name": owner, "uid": "u", "controller": !kind.is_empty() });
        let metadata = serde_json::json!({ "name": "p", "labels": { "pod-template-hash": "5d8f" }, "ownerReferences": [reference] });
        let key = shoal_model::ObjectKey::new(shoal_kube::resource::id::PODS, "default", "p");
        let body = serde_json::json!({ "metadata": metadata }).to_string();
        assert_eq!(workload_name(&Object::new(key, shoal_model::Revision(1), body.into()).unwrap()), expected);
    }
}
