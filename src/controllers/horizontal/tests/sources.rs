//! Adapters' responses and nodes' reports.

use std::sync::Arc;

use serde_json::{Value, json};

use super::rig::{at, cpu, external, pod};
use crate::horizontal::adapter;
use crate::horizontal::built_in::{self, NodeReports, REQUEST_RATE, REQUESTS_IN_FLIGHT};
use crate::horizontal::pods::TargetPods;
use crate::horizontal::spec::{AutoscalerSpec, MetricSpec};
use shoal_kube::catalog::Catalog;
use shoal_kube::status::Status;

fn metric(metric: Value) -> MetricSpec {
    AutoscalerSpec::read(&json!({ "spec": { "metrics": [metric] } })).metrics.remove(0)
}

fn object(api_version: &str, kind: &str, name: &str) -> MetricSpec {
    let described = json!({ "apiVersion": api_version, "kind": kind, "name": "web" });
    metric(json!({ "type": "Object", "object": { "describedObject": described, "metric": { "name": name } } }))
}

fn reports(nodes: &[(&str, Value)]) -> NodeReports {
    let read = |report: &Value| match report {
        Value::Null => Err(Status::internal("silent")),
        _ => Ok(Arc::new(serde_json::from_value(report.clone()).unwrap())),
    };
    nodes.iter().map(|(node, report)| ((*node).to_owned(), read(report))).collect()
}

#[test]
fn hpa_requests_the_paths_of_the_metrics_apis() {
    let series = json!({ "name": "qps", "selector": { "matchLabels": { "a": "b" } } });
    for (metric, expected) in [
        (metric(cpu(50)), "pods?labelSelector=app=web"),
        (
            metric(json!({ "type": "Pods", "pods": { "metric": series } })),
            "pods/%2A/qps?labelSelector=app=web&metricLabelSelector=a=b",
        ),
        (metric(json!({ "type": "External", "external": { "metric": series } })), "qps?labelSelector=a=b"),
        (object("v1", "Service", "qps"), "services/web/qps?metricLabelSelector="),
        (object("apps/v1", "Deployment", "qps"), "deployments.apps/web/qps?metricLabelSelector="),
        (object("v1", "Namespace", "qps"), "metrics/qps?metricLabelSelector="),
    ] {
        let path = adapter::request_path(&metric, "ns", "app=web", Catalog::built_in(), str::to_owned);
        assert_eq!(path.unwrap(), format!("namespaces/ns/{expected}"));
    }
}

#[test]
fn hpa_rejects_stale_and_absurd_values() {
    let item = |value: &str, second| json!({ "value": value, "timestamp": at(second).wall.rfc3339() });
    for (items, expected) in [
        (vec![item("1500m", 990), item("2", 800)], Ok(3500)),
        (vec![], Err("no metrics returned")),
        (vec![item("1", 990), item("1", 600)], Err("stale")),
        (vec![item("1", 990), item("-9223372036854775808m", 990)], Err("negative")),
        (vec![item("9223372036854775807m", 990)], Err("too large")),
        (vec![item("NaN", 990)], Err("not a quantity")),
    ] {
        let reading = adapter::decode(&metric(external("value")), &json!({ "items": items }), at(1000).wall);
        match expected {
            Ok(total) => assert_eq!(reading.unwrap().total, total),
            Err(cause) => assert!(reading.unwrap_err().contains(cause), "{cause}"),
        }
    }
}

#[test]
fn hpa_sums_the_containers_of_pod_metrics() {
    let container = |usage: Value| json!({ "name": "app", "usage": usage });
    let item = |name, second: Value| {
        let containers = [container(json!({ "cpu": "100000000n" })), container(second)];
        json!({ "metadata": { "name": name }, "window": "1m0.5s", "containers": containers })
    };
    let response = json!({ "items": [item("a", json!({ "cpu": "50m" })), item("b", json!({}))] });
    let pods = adapter::decode(&metric(cpu(50)), &response, at(0).wall).unwrap().pods;
    assert_eq!((pods.len(), pods["a"].value, pods["a"].window.as_millis()), (1, 150, 60_500));
}

#[test]
fn hpa_reads_pods_from_reports_by_uid() {
    let container = json!({ "name": "app", "usage": { "cpu": { "nanocores": 250_000_000, "window_ms": 1000 } } });
    let samples = [json!({ "uid": "uid-0", "containers": [container] }), json!({ "uid": "uid-9", "name": "pod-1" })];
    let pods = TargetPods(vec![pod(0, 'R', 0), pod(1, 'R', 0)]);
    let reading = built_in::resource(&metric(cpu(50)), &pods, &reports(&[("a", json!({ "pods": samples }))])).unwrap();
    assert_eq!((reading.pods.len(), reading.pods["pod-0"].value), (1, 250));
    assert!(built_in::resource(&metric(cpu(50)), &pods, &reports(&[("a", Value::Null)])).is_err());
}

#[test]
fn hpa_sums_traffic_over_nodes_and_routes() {
    let route = |namespace, ingress, service| {
        json!({
            "namespace": namespace, "ingress": ingress, "service": service,
            "in_flight": 0, "concurrency": 2.0, "requests_per_second": 0.5,
        })
    };
    let routes = [route("ns", "web", "web"), route("ns", "web", "api"), route("other", "web", "web")];
    let report = json!({ "traffic": { "ingresses": routes } });
    for (metric, other, expected) in [
        (object("networking.k8s.io/v1", "Ingress", REQUEST_RATE), &report, (2000, false)),
        (object("v1", "Service", REQUESTS_IN_FLIGHT), &report, (4000, false)),
        (object("v1", "Service", REQUESTS_IN_FLIGHT), &Value::Null, (2000, true)),
        (object("v1", "Service", REQUEST_RATE), &json!({}), (500, true)),
    ] {
        let key = built_in::described_key(&metric, "ns").unwrap();
        let reading =
            built_in::traffic(&metric, &key, &reports(&[("a", report.clone()), ("b", other.clone())])).unwrap();
        assert_eq!((reading.total, reading.incomplete.is_some()), expected);
    }
    assert!(built_in::described_key(&object("apps/v1", "Deployment", REQUEST_RATE), "ns").is_err());
}

#[test]
fn hpa_traffic_without_a_route_is_missing() {
    let metric = object("v1", "Service", REQUEST_RATE);
    let key = built_in::described_key(&metric, "ns").unwrap();
    let reading = built_in::traffic(&metric, &key, &reports(&[("a", json!({ "traffic": { "ingresses": [] } }))]));
    assert_eq!(reading.unwrap_err(), r#"the built-in Ingress has no route for Service "web""#);
}
