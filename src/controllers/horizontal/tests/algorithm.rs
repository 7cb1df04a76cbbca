//! The replica calculation and the rate policies.

use std::time::Duration;

use serde_json::json;

use super::rig::{START, cpu, per_pod, pod};
use crate::horizontal::behavior::ScalingHistory;
use crate::horizontal::calculator::Calculator;
use crate::horizontal::pods::TargetPods;
use crate::horizontal::spec::{AutoscalerSpec, MetricGoal};

fn calculator(current: i32, goal: MetricGoal) -> Calculator {
    Calculator { current, goal, up_tolerance: 0.1, down_tolerance: 0.1 }
}

#[test]
fn hpa_utilization_follows_kubernetes() {
    let rows: &[(&str, i32, i64, &str, &[i64], i32)] = &[
        ("up", 3, 30, "RRR", &[300, 500, 700], 5),
        ("unready pods damp a rise", 3, 30, "URR", &[300, 500, 700], 4),
        ("unready pods cancel a rise", 3, 30, "RUU", &[400, 500, 700], 3),
        ("down", 5, 50, "RRRRR", &[100, 300, 500, 250, 250], 3),
        ("down ignores unready pods", 5, 50, "RRRUU", &[100, 300, 500, 250, 250], 2),
        ("down ignores pending pods", 5, 50, "RPPPP", &[100, -1, -1, -1, -1], 1),
        ("tolerance", 3, 100, "RRR", &[1010, 1030, 1020], 3),
        ("missing pods count as full", 4, 100, "RRRR", &[400, 95, -1, -1], 3),
        ("missing pods count as the target above 100 %", 4, 300, "RRRR", &[1000, 1000, -1, -1], 3),
        ("missing pods cancel a rise", 2, 100, "RR", &[1900, -1], 2),
        ("missing pods cancel a fall", 2, 100, "RR", &[900, -1], 2),
        ("missing and unready pods on the way up", 3, 50, "URR", &[100, 2000, -1], 4),
        ("surge with a missing pod", 2, 50, "RRR", &[100, 100, -1], 2),
        // Kubernetes scales up in these three.
        ("surge below the target", 4, 50, "RRRRRR", &[400; 6], 4),
        ("surge above the target", 4, 50, "RRRRRR", &[600; 6], 5),
        ("unavailable pods of a rollout", 10, 50, "RRRRRRRR", &[660; 8], 10),
    ];
    for (name, current, percent, states, usage, expected) in rows {
        let spec = AutoscalerSpec::read(&json!({ "spec": { "metrics": [cpu(*percent)] } }));
        let pods = TargetPods((0..).zip(states.chars()).map(|(index, state)| pod(index, state, -3600)).collect());
        let groups = pods.group(&spec.metrics[0], &per_pod(usage, 0).pods, None, START).unwrap();
        assert_eq!(calculator(*current, spec.metrics[0].goal).of_pods(&groups, groups.usage), *expected, "{name}");
    }
}

#[test]
fn hpa_object_and_external_metrics_follow_kubernetes() {
    use MetricGoal::{AverageValue, Value};
    for (current, ready, goal, total, expected) in [
        (3, 3, Value(15_000), 20_000, 4),
        (3, 1, Value(10_000), 50_000, 5),
        (5, 5, Value(20_000), 12_000, 3),
        (3, 3, Value(20_000), 20_666, 3),
        (0, 0, Value(10_000), 25_000, 3),
        (3, 3, AverageValue(5_000), 20_000, 4),
        (5, 5, AverageValue(20_000), 60_000, 3),
        (4, 4, AverageValue(5_000), 20_166, 4),
        (0, 0, AverageValue(5_000), 1, 1),
        (3, 3, AverageValue(1), i64::MAX, i32::MAX),
        // Kubernetes scales down to zero if no pod is Ready.
        (3, 0, Value(10_000), 50_000, 3),
    ] {
        assert_eq!(calculator(current, goal).of_total(total, ready), expected, "{current} {goal:?} {total}");
    }
}

#[test]
fn hpa_tolerance_is_set_by_direction() {
    let behavior = json!({ "scaleUp": { "tolerance": "10m" }, "scaleDown": { "tolerance": "0.5" } });
    let spec = AutoscalerSpec::read(&json!({ "spec": { "behavior": behavior } }));
    let (up_tolerance, down_tolerance) = (spec.up.tolerance, spec.down.tolerance);
    let calculator = Calculator { current: 10, goal: MetricGoal::Value(100), up_tolerance, down_tolerance };
    assert_eq!([105, 101, 50, 40].map(|total| calculator.of_total(total, 10)), [11, 10, 10, 4]);
}

#[test]
fn hpa_rate_policies_count_the_changes_of_their_period() {
    // The direction, selectPolicy, the change 30 s ago, and the replicas: current, wanted and expected.
    for (direction, select, change, current, wanted, expected) in [
        ("scaleUp", "Max", 0, 10, 500, 15),
        ("scaleUp", "Min", 0, 10, 500, 14),
        ("scaleUp", "Disabled", 0, 10, 500, 10),
        ("scaleUp", "Max", 3, 10, 500, 11),
        ("scaleUp", "Max", 8, 10, 500, 10),
        ("scaleUp", "Max", -4, 10, 500, 21),
        ("scaleUp", "Max", 0, 90, 500, 100),
        ("scaleDown", "Max", 0, 21, 0, 10),
        ("scaleDown", "Min", 0, 21, 0, 17),
        ("scaleDown", "Disabled", 0, 21, 0, 21),
        ("scaleDown", "Max", -10, 20, 0, 15),
        ("scaleDown", "Max", 0, 3, 0, 2),
    ] {
        let policy = |kind, value| json!({ "type": kind, "value": value, "periodSeconds": 60 });
        let rules = json!({ "selectPolicy": select, "policies": [policy("Pods", 4), policy("Percent", 50)] });
        let spec = json!({ "minReplicas": 2, "maxReplicas": 100, "behavior": { direction: rules } });
        let spec = AutoscalerSpec::read(&json!({ "spec": spec }));
        let mut history = ScalingHistory::default();
        history.record_change(1, 50, Duration::ZERO);
        history.record_change(current - change, current, Duration::from_secs(70));
        let (replicas, limit) = history.limit(&spec, current, wanted, Duration::from_secs(100));
        assert_eq!((replicas, limit.is_some()), (expected, true), "{direction} {select} {change} {current}");
    }
}

#[test]
fn hpa_utilization_needs_requests() {
    let of_container = json!({ "name": "cpu", "container": "other", "target": { "averageUtilization": 50 } });
    let of_memory = json!({ "name": "memory", "target": { "averageUtilization": 50 } });
    for (metric, expected) in [
        (
            json!({ "type": "ContainerResource", "containerResource": of_container }),
            "container other not found in Pod pod-0",
        ),
        (
            json!({ "type": "Resource", "resource": of_memory }),
            "missing request for memory in container app of Pod pod-0",
        ),
    ] {
        let spec = AutoscalerSpec::read(&json!({ "spec": { "metrics": [metric] } }));
        let groups = TargetPods(vec![pod(0, 'R', 0)]).group(&spec.metrics[0], &per_pod(&[1], 0).pods, None, START);
        assert_eq!(groups.unwrap_err(), expected);
    }
}
