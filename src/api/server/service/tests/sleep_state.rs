//! The annotation of a sleeping Deployment under the writes of clients.

use serde_json::{Value, json};

use super::TestApi;

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";

#[tokio::test]
async fn a_rollback_keeps_a_deployment_asleep_and_removing_the_annotation_stops_it() {
    let api = TestApi::start().await;
    let image = json!({ "op": "replace", "path": "/spec/template/spec/containers/0/image", "value": "web:1" });
    let annotations = json!({ "op": "replace", "path": "/metadata/annotations", "value": {} });
    let scale = json!({ "op": "replace", "path": "/spec/replicas", "value": 1 });
    let cases = [
        ("undo", json!([image, annotations]), json!("3")),
        ("stop", json!([annotations]), Value::Null),
        ("replace", json!([image, annotations, scale]), Value::Null),
    ];
    for (name, patch, expected) in cases {
        let labels = json!({ "app": name });
        let pod = json!({ "metadata": { "labels": labels }, "spec": { "containers": [{ "name": "web", "image": "web:2" }] } });
        let spec = json!({ "replicas": 0, "selector": { "matchLabels": labels }, "template": pod });
        let state = json!({ "shoal.dev/asleep": "3", "shoal.dev/sleep-deadline": "2020-01-01T00:00:00Z" });
        let metadata = json!({ "name": name, "annotations": state });
        api.ok("POST", DEPLOYMENTS, json!({ "metadata": metadata, "spec": spec })).await;
        let path = format!("{DEPLOYMENTS}/{name}");
        assert_eq!(api.patch(&path, "json-patch", patch).await.code, 200, "{name}");
        let kept = &api.get(&path).await["metadata"]["annotations"];
        assert_eq!(kept["shoal.dev/asleep"], expected, "{name}");
        assert_eq!(kept["shoal.dev/sleep-deadline"].is_null(), expected.is_null(), "{name}");
    }
}
