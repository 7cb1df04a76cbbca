//! Decisions over time: reaction, stabilization, faults, zero and the pace of writes.

use serde_json::{Value, json};

use super::rig::{Rig, at, cpu, external, per_pod, pod, total};
use crate::horizontal::pods::TargetPods;
use crate::horizontal::reading::MetricReading;

fn on_cpu(replicas: i32) -> Rig {
    Rig::new(replicas, json!({ "metrics": [cpu(50)] }))
}

/// An autoscaler that scales down at once.
fn hasty(replicas: i32, min: i32, metrics: &[Value]) -> Rig {
    let behavior = json!({ "scaleDown": { "stabilizationWindowSeconds": 0 } });
    Rig::new(replicas, json!({ "minReplicas": min, "metrics": metrics, "behavior": behavior }))
}

#[test]
fn hpa_follows_a_step_with_its_third_sample() {
    for (load, expected) in [(600, 2), (1400, 3)] {
        let mut rig = on_cpu(1);
        rig.run(60, &|rig| vec![rig.shared(if rig.second < 30 { 10 } else { load })]);
        assert_eq!(rig.rescales, [(32, expected)]);
        assert_eq!(rig.events, ["SuccessfulRescale"]);
        assert_eq!(rig.stored["status"]["lastScaleTime"], at(32).wall.rfc3339());
    }
}

#[test]
fn hpa_ignores_spikes_and_noise() {
    let mut rig = on_cpu(2);
    let noise = |second: u64| (second * 7919 % 601) as i64 - 300;
    rig.run(900, &|rig| vec![rig.shared(if rig.second % 40 > 37 { 8000 } else { 900 + noise(rig.second) })]);
    assert_eq!(rig.rescales, []);
}

#[test]
fn hpa_doubles_once_per_period_without_behavior() {
    let mut rig = on_cpu(1);
    rig.run(50, &|rig| vec![rig.shared(10_000)]);
    assert_eq!(rig.rescales, [(2, 4), (17, 8), (32, 16), (47, 20)]);
}

#[test]
fn hpa_waits_for_a_sample_from_after_the_last_change() {
    let mut rig = Rig::new(2, json!({ "metrics": [external("value")] }));
    let sample = |second| MetricReading { total: 15_000, sampled_at: Some(at(second).wall), ..Default::default() };
    rig.second = 10;
    rig.run(70, &|rig| vec![Some(Ok(sample(rig.second / 60 * 60)))]);
    assert_eq!(rig.rescales, [(10, 3), (60, 5)]);
}

#[test]
fn hpa_ignores_the_start_up_of_new_pods() {
    let mut rig = hasty(2, 1, &[cpu(50)]);
    let sample = |usage: &[i64], second| vec![Some(Ok(MetricReading { is_instant: true, ..per_pod(usage, second) }))];
    rig.run(20, &|rig| sample(&[450, 450], rig.second));
    rig.pods = Some(TargetPods(vec![pod(0, 'R', -3600), pod(1, 'R', 20), pod(2, 'R', 20)]));
    rig.run(12, &|rig| sample(&[200, 2000, 2000], rig.second));
    rig.pods = Some(TargetPods(vec![pod(0, 'R', 20), pod(1, 'R', 20)]));
    rig.run(60, &|rig| sample(&[450, 450], rig.second));
    assert_eq!((rig.rescales, rig.events), (vec![], vec![]));
}

#[test]
fn hpa_scales_down_after_a_whole_window_of_its_own_leader() {
    let mut rig = on_cpu(8);
    rig.run(200, &|rig| vec![rig.shared(900)]);
    assert_eq!(rig.condition("AbleToScale"), "True ScaleDownStabilized");
    rig.change_leader();
    rig.run(320, &|rig| vec![rig.shared(900)]);
    assert_eq!(rig.rescales, [(504, 2)]);
}

#[test]
fn hpa_rate_policy_survives_a_leader_change() {
    let policy = json!({ "type": "Pods", "value": 1, "periodSeconds": 60 });
    let behavior = json!({ "scaleDown": { "stabilizationWindowSeconds": 0, "policies": [policy] } });
    let mut rig = Rig::new(8, json!({ "metrics": [external("averageValue")], "behavior": behavior }));
    rig.run(70, &|_| vec![total(10)]);
    assert_eq!(rig.condition("ScalingLimited"), "True ScaleDownLimit");
    rig.change_leader();
    rig.run(70, &|_| vec![total(10)]);
    assert_eq!(rig.rescales, [(0, 7), (60, 6), (130, 5)]);
}

#[test]
fn hpa_never_scales_down_on_missing_data() {
    let partial = MetricReading { incomplete: Some("node b is silent".into()), ..Default::default() };
    for (readings, reason) in [
        ([Some(Err("dead".to_owned())), total(0)], "FailedGetResourceMetric"),
        ([Some(Ok(per_pod(&[], 0))), total(0)], "FailedGetResourceMetric"),
        ([Some(Ok(per_pod(&[0, 0, 0, -1], 0))), total(0)], "FailedGetResourceMetric"),
        ([Some(Ok(per_pod(&[0; 4], 0))), Some(Err("dead".to_owned()))], "FailedGetExternalMetric"),
        ([Some(Ok(per_pod(&[0; 4], 0))), Some(Ok(partial))], "FailedGetExternalMetric"),
    ] {
        let mut rig = hasty(4, 1, &[cpu(50), external("averageValue")]);
        rig.run(100, &|_| readings.to_vec());
        assert_eq!(rig.rescales, []);
        assert_eq!(rig.condition("ScalingActive"), format!("False {reason}"));
        assert_eq!(rig.events, [reason, "FailedComputeMetricsReplicas"]);
        assert_eq!(rig.status_writes, 2);
    }
}

#[test]
fn hpa_scales_up_by_one_metric_while_another_fails() {
    let mut rig = hasty(4, 1, &[cpu(50), external("averageValue")]);
    rig.run(10, &|_| vec![Some(Err("dead".to_owned())), total(60)]);
    assert_eq!(rig.rescales, [(0, 6)]);
}

#[test]
fn hpa_enforces_its_bounds_unless_it_has_a_rival() {
    for (replicas, rivals, expected) in [(1, 0, vec![(0, 3)]), (200, 0, vec![(0, 100)]), (200, 1, vec![])] {
        let mut rig = hasty(replicas, 3, &[cpu(50)]);
        rig.rivals = vec!["other".to_owned(); rivals];
        rig.run(3, &|_| vec![None]);
        assert_eq!(rig.rescales, expected);
        assert_eq!(rig.condition("ScalingActive") == "False AmbiguousSelector", rivals > 0);
    }
}

#[test]
fn hpa_returns_from_its_own_zero_only() {
    let mut rig = hasty(2, 0, &[external("averageValue")]);
    rig.run(5, &|_| vec![total(0)]);
    rig.change_leader();
    rig.run(5, &|_| vec![total(25)]);
    assert_eq!(rig.rescales, [(0, 0), (5, 3)]);
    assert_eq!(rig.condition("ScaledToZero"), "False NotScaledToZero");
    rig.replicas = 0;
    rig.run(5, &|_| vec![total(25)]);
    assert_eq!((rig.replicas, rig.condition("ScalingActive").as_str()), (0, "False ScalingDisabled"));
}

#[test]
fn hpa_keeps_a_woken_workload_until_it_is_ready() {
    let mut rig = hasty(1, 0, &[external("averageValue")]);
    rig.run(5, &|_| vec![total(0)]);
    rig.replicas = 1;
    rig.pods = Some(TargetPods(vec![pod(0, 'P', 5)]));
    rig.run(60, &|_| vec![total(0)]);
    rig.pods = None;
    rig.run(1, &|_| vec![total(0)]);
    assert_eq!(rig.rescales, [(0, 0), (65, 0)]);
}

#[test]
fn hpa_leaves_the_last_replica_to_sleep_after() {
    let mut rig = hasty(3, 0, &[external("averageValue")]);
    rig.sleeps = true;
    rig.run(30, &|_| vec![total(0)]);
    assert_eq!(rig.rescales, [(0, 1)]);
}

#[test]
fn hpa_retries_a_rejected_write_once_per_period() {
    let mut rig = hasty(1, 1, &[external("averageValue")]);
    rig.rejects = true;
    rig.run(31, &|_| vec![total(20)]);
    assert_eq!(rig.rescales, [(0, 2), (15, 2), (30, 2)]);
    assert_eq!(rig.condition("AbleToScale"), "False FailedUpdateScale");
    assert_eq!((rig.status_writes, rig.events), (1, vec!["FailedRescale".to_owned()]));
}

#[test]
fn hpa_status_rests_under_idle_and_steady_load() {
    for (replicas, base, spread) in [(1, 0, 15), (4, 1800, 200)] {
        let mut rig = on_cpu(replicas);
        let load = |rig: &Rig| vec![rig.shared(base + (rig.second * 7919 % spread) as i64)];
        rig.run(40, &load);
        let written = rig.status_writes;
        rig.run(900, &load);
        assert_eq!(rig.status_writes, written, "{base}");
        assert_eq!(rig.condition("ScalingActive"), "True ValidMetricFound");
        assert!(rig.stored["status"]["currentMetrics"][0]["resource"]["current"]["averageUtilization"].is_i64());
    }
}
