//! `metrics.k8s.io` over nodes that return prepared reports.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};

use super::TestApi;
use crate::collector::tests::{FakeNodes, Reply};
use crate::server::service::{RequestLimits, Service};
use shoal_plan::usage::{ContainerSample, CpuRate, PodSample, UsageReport, UsageSample};
use shoal_registry::authz;

const BASE: &str = "/apis/metrics.k8s.io/v1beta1";
const API_SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";

/// `n1` reports `web`, `db` and `elsewhere` (which is bound to `n2`), `starting` without a rate, and an earlier pod named
/// `replaced`. `n2` runs a release without reports.
async fn start() -> TestApi {
    let mut api = TestApi::start().await;
    let nodes = Arc::new(FakeNodes::default());
    let (registry, objects) = (api.service.registry.clone(), api.objects.clone());
    api.service =
        Service::new(registry, nodes.clone(), authz::standard(objects.clone()), objects, &RequestLimits::default());
    let cpu = Some(CpuRate { nanocores: 250_000_001, window_ms: 1_500 });
    let usage = UsageSample { cpu, memory_bytes: Some(3 << 20), ..UsageSample::default() };
    let mut report = UsageReport { node: "n1".into(), machine: Some(usage), ..UsageReport::default() };
    for (name, node) in [("web", "n1"), ("db", "n1"), ("starting", "n1"), ("replaced", "n1"), ("elsewhere", "n2")] {
        let spec = json!({ "nodeName": node, "containers": [{ "name": "a", "image": "i" }] });
        let pod = json!({ "metadata": { "name": name, "labels": { "app": name } }, "spec": spec });
        let pod = api.ok("POST", "/api/v1/namespaces/default/pods", pod).await;
        let uid = if name == "replaced" { "old" } else { pod["metadata"]["uid"].as_str().unwrap() };
        let second = UsageSample { cpu: cpu.filter(|_| name != "starting"), ..usage };
        let containers =
            [("a", usage), ("b", second)].map(|(name, usage)| ContainerSample { name: name.into(), attempt: 0, usage });
        report.pods.push(PodSample {
            name: name.into(),
            uid: uid.into(),
            containers: containers.into(),
            ..PodSample::default()
        });
    }
    for name in ["n1", "n2"] {
        api.ok("POST", "/api/v1/nodes", json!({ "metadata": { "name": name } })).await;
    }
    *nodes.replies.lock() = BTreeMap::from([("n1".to_owned(), Reply::Page(serde_json::to_string(&report).unwrap()))]);
    api
}

fn names(list: &Value) -> String {
    let items = list["items"].as_array().unwrap().iter();
    items.map(|item| item["metadata"]["name"].as_str().unwrap()).collect::<Vec<_>>().join(" ")
}

#[tokio::test]
async fn metrics_api_lists_only_complete_samples_of_selected_objects() {
    let api = start().await;
    for (path, expected, is_incomplete) in [
        ("nodes", "n1", true),
        ("pods", "db web", true),
        ("namespaces/default/pods?limit=1", "db web", true),
        ("namespaces/other/pods", "", false),
        ("pods?labelSelector=app%3Dweb", "web", false),
        ("pods?fieldSelector=metadata.name%3Ddb", "db", false),
    ] {
        let response = api.send("GET", &format!("{BASE}/{path}"), Value::Null).await;
        assert_eq!(names(&response.body), expected, "{path}");
        let warning = response.headers.get("warning").map(|warning| warning.to_str().unwrap());
        assert_eq!(warning.is_some_and(|warning| warning.contains("n2")), is_incomplete, "{path}");
    }
}

#[tokio::test]
async fn metrics_api_returns_objects_and_tables() {
    let api = start().await;
    let usage = json!({ "cpu": "250000001n", "memory": "3Mi" });
    let node = api.get("/apis/metrics.k8s.io/v1/nodes/n1").await;
    assert_eq!((&node["apiVersion"], &node["usage"]), (&json!("metrics.k8s.io/v1"), &usage));
    let path = format!("{BASE}/namespaces/default/pods/web");
    let pod = api.with("GET", &path, &[("accept", "application/vnd.kubernetes.protobuf, */*")], "").await.body;
    assert_eq!(pod["containers"][1], json!({ "name": "b", "usage": usage }));
    assert_eq!((&pod["kind"], &pod["metadata"]["labels"]["app"]), (&json!("PodMetrics"), &json!("web")));
    assert_eq!(api.table(&path).await["rows"][0]["cells"], json!(["web", "500000002n", "6Mi", "1.5s"]));
}

#[tokio::test]
async fn metrics_api_rejects_other_requests() {
    let api = start().await;
    for (method, path, code) in [
        ("GET", "namespaces/default/pods/starting", 404),
        ("GET", "namespaces/default/pods/web,metadata.namespace=default", 404),
        ("GET", "namespaces/default/pods/elsewhere", 503),
        ("GET", "namespaces/default/nodes", 404),
        ("GET", "pods/web", 404),
        ("GET", "nodes/n1/status", 404),
        ("GET", "pods?fieldSelector=spec.nodeName%3Dn1", 400),
        ("GET", "pods?labelSelector=a%20in", 400),
        ("GET", "pods?watch=true", 405),
        ("DELETE", "nodes/n1", 405),
    ] {
        let response = api.send(method, &format!("{BASE}/{path}"), Value::Null).await;
        assert_eq!(response.code, code, "{method} {path}: {}", response.text);
    }
}

#[tokio::test]
async fn metrics_api_yields_to_an_api_service() {
    let api = start().await;
    let observe = async || {
        let group = api.get("/apis/metrics.k8s.io").await;
        let v1 = api.send("GET", "/apis/metrics.k8s.io/v1", Value::Null).await.code;
        let beta = api.send("GET", &format!("{BASE}/nodes"), Value::Null).await.code;
        let openapi = api.send("GET", "/openapi/v3/apis/metrics.k8s.io/v1", Value::Null).await.code;
        (group["versions"].as_array().unwrap().len(), v1, beta, openapi)
    };
    assert_eq!(observe().await, (2, 200, 200, 200));
    let spec = json!({
        "group": "metrics.k8s.io", "version": "v1beta1", "groupPriorityMinimum": 100, "versionPriority": 100,
        "insecureSkipTLSVerify": true, "service": { "namespace": "kube-system", "name": "metrics-server" },
    });
    api.ok("POST", API_SERVICES, json!({ "metadata": { "name": "v1beta1.metrics.k8s.io" }, "spec": spec })).await;
    assert_eq!(observe().await, (1, 404, 503, 404));
    api.ok("DELETE", &format!("{API_SERVICES}/v1beta1.metrics.k8s.io"), Value::Null).await;
    assert_eq!(observe().await, (2, 200, 200, 200));
}

#[tokio::test]
async fn metrics_api_is_discovered_after_the_stored_groups_and_cannot_be_watched() {
    let api = start().await;
    let accept = [("accept", "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList")];
    let all = api.with("GET", "/apis", &accept, "").await.body;
    let group = all["items"].as_array().unwrap().last().unwrap();
    assert_eq!(
        (&group["metadata"]["name"], &group["versions"][0]["version"]),
        (&json!("metrics.k8s.io"), &json!("v1"))
    );
    assert_eq!(group["versions"][1]["resources"][1]["verbs"], json!(["get", "list"]));
    assert_eq!(api.get(BASE).await["resources"][1]["kind"], "PodMetrics");
    let definition = &api.get("/openapi/v2").await["definitions"]["io.k8s.metrics.v1beta1.PodMetrics"];
    assert_eq!(definition["properties"]["containers"]["type"], "array");
}

#[tokio::test]
async fn metrics_api_writes_nothing_to_the_store() {
    let api = start().await;
    let before = api.service.registry.store().stats();
    assert_eq!(names(&api.get(&format!("{BASE}/pods")).await), "db web");
    let after = api.service.registry.store().stats();
    assert_eq!((after.revision, after.log_bytes), (before.revision, before.log_bytes));
}
