//! Schedules, and traces of CronJobs.

use serde_json::{Value, json};

use crate::tests::TestCluster;
use crate::tests::workloads::manifest;
use shoal_kube::cron::CronSchedule;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Timestamp};

fn start(more: Value) -> (TestCluster, ObjectKey) {
    let mut spec =
        json!({ "schedule": "* * * * *", "jobTemplate": { "spec": manifest("Job", "tick", json!({}))["spec"] } });
    json_patch::merge(&mut spec, &more);
    TestCluster::with(json!({
        "apiVersion": "batch/v1", "kind": "CronJob", "metadata": { "name": "tick", "namespace": "default" }, "spec": spec,
    }))
}

#[test]
fn schedules_name_the_right_times() {
    let at = |text: &str| Timestamp::parse(&format!("{text}:00Z"));
    for (text, zone, after, next) in [
        ("*/15 * * * *", "UTC", "2026-12-31T23:45", "2027-01-01T00:00"),
        ("0 0 13 * fri", "UTC", "2026-12-11T00:00", "2026-12-13T00:00"),
        ("@weekly", "UTC", "2026-12-01T00:00", "2026-12-06T00:00"),
        ("0 0 29 2 *", "UTC", "2096-03-01T00:00", "2104-02-29T00:00"),
        ("0 0 30 2 *", "UTC", "2026-01-01T00:00", "never"),
        (", * * * *", "UTC", "2026-01-01T00:00", "never"),
        ("@every 1.5h", "UTC", "2026-01-01T00:07", "2026-01-01T01:37"),
        ("0 9 * * *", "Asia/Kathmandu", "2026-01-01T00:00", "2026-01-01T03:15"),
        ("30 2 * * *", "Europe/Berlin", "2026-03-28T01:30", "2026-03-30T00:30"),
        ("30 2 * * *", "Europe/Berlin", "2026-10-25T00:30", "2026-10-25T01:30"),
    ] {
        let (schedule, after) = (CronSchedule::parse(text, Some(zone)).unwrap(), at(after).unwrap());
        assert_eq!(schedule.next(after), at(next), "{text}");
        let now = after + std::time::Duration::from_hours(1000);
        let all = std::iter::successors(schedule.next(after), |at| schedule.next(*at));
        assert_eq!(schedule.latest(after, now), all.take_while(|at| *at <= now).last(), "{text}");
    }
}

#[test]
fn policies_and_deadlines_decide_which_times_run() {
    let first = crate::tests::START.0 / 60_000_000;
    for (spec, steps, minutes, event) in [
        (json!({}), [60, 60], vec![1, 2], "SuccessfulCreate"),
        (json!({ "concurrencyPolicy": "Forbid" }), [60, 60], vec![1], "JobAlreadyActive"),
        (json!({ "concurrencyPolicy": "Replace" }), [60, 60], vec![2], "SuccessfulDelete"),
        (json!({ "startingDeadlineSeconds": 10 }), [71, 59], vec![2], "MissSchedule"),
        (json!({}), [86_400, 59], vec![1440], "TooManyMissedTimes"),
        (json!({ "schedule": "0 0 31 4 *" }), [60, 60], vec![], "InvalidSchedule"),
        (json!({ "timeZone": "Gone/Zone" }), [60, 60], vec![], "UnparseableSchedule"),
    ] {
        let (mut cluster, key) = start(spec);
        steps.into_iter().for_each(|seconds| cluster.after(seconds));
        let names: Vec<_> = minutes.iter().map(|minute| format!("tick-{}", first + minute)).collect();
        assert_eq!(cluster.names(id::JOBS), names, "{event}");
        assert_eq!(cluster.value(&key)["status"]["active"].as_array().map_or(0, Vec::len), names.len());
        assert!(cluster.said(event) > 0, "{event}");
    }
}

#[test]
fn a_pause_is_made_up_once_history_is_bounded_and_a_clock_set_back_repeats_nothing() {
    let (mut cluster, key) = start(json!({ "suspend": true, "successfulJobsHistoryLimit": 2 }));
    cluster.after(2 * 86_400);
    assert_eq!(cluster.live(), []);
    cluster.patch(&key, json!({ "spec": { "suspend": false } }));
    for _ in 0..4 {
        cluster.exit(&cluster.live()[0], 0);
        cluster.after(60);
    }
    let jobs = cluster.names(id::JOBS);
    assert_eq!((jobs.len(), cluster.said("SawCompletedJob")), (3, 4));
    cluster.now.0 -= 86_400_000_000;
    cluster.patch(&key, json!({}));
    assert_eq!((cluster.names(id::JOBS), cluster.said("ClockSkew")), (jobs, 1));
}
