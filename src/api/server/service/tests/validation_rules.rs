//! Validation rules of custom resources on each kind of write, and definitions that an earlier release stored.

use super::unreadable::plant;
use super::*;
use shoal_kube::resource::id;

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const DEFINITION: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/pools.example.com";
const POOLS: &str = "/apis/example.com/v1/pools";
const POOL: &str = "/apis/example.com/v1/pools/a";

/// A definition whose `spec` and `status` both have the given rules.
fn definition(rules: &[&str]) -> Value {
    let rules: Vec<Value> = rules.iter().map(|rule| json!({ "rule": rule })).collect();
    let slots = json!({ "type": "array", "maxItems": 500, "items": { "type": "integer" } });
    let properties = json!({ "size": { "type": "integer" }, "slots": slots });
    let part = json!({ "type": "object", "properties": properties, "x-kubernetes-validations": rules });
    let scale = json!({ "specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size" });
    let version = json!({
        "name": "v1", "served": true, "storage": true, "subresources": { "status": {}, "scale": scale },
        "schema": { "openAPIV3Schema": { "type": "object", "properties": { "spec": part, "status": part } } },
    });
    let names = json!({ "plural": "pools", "kind": "Pool" });
    let spec = json!({ "group": "example.com", "scope": "Cluster", "names": names, "versions": [version] });
    json!({ "metadata": { "name": "pools.example.com" }, "spec": spec })
}

async fn with_rules(rules: &[&str]) -> TestApi {
    let api = TestApi::start().await;
    let mut created = api.ok("POST", DEFINITIONS, definition(rules)).await;
    created["status"]["conditions"] = json!([{ "type": "Established", "status": "True" }]);
    api.ok("PUT", &format!("{DEFINITION}/status"), created).await;
    api
}

fn pool(spec: Value) -> Value {
    json!({ "apiVersion": "example.com/v1", "kind": "Pool", "metadata": { "name": "a" }, "spec": spec })
}

#[track_caller]
fn assert_rejected(reply: &TestResponse, expected: &str) {
    assert!(reply.code == 422 && reply.text.contains(expected), "{reply:?}");
}

#[track_caller]
fn assert_warned(reply: &TestResponse, expected: &str) {
    let warning = reply.headers.get("warning").map(|text| text.to_str().unwrap());
    assert!(reply.code < 300 && warning.is_some_and(|text| text.contains(expected)), "{reply:?}");
}

#[tokio::test]
async fn validation_rules_apply_to_create_update_status_and_scale() {
    let api = with_rules(&["self.size < 10", "self.size >= oldSelf.size"]).await;
    assert_rejected(&api.send("POST", POOLS, pool(json!({ "size": 10 }))).await, "failed rule: self.size");
    assert_rejected(&api.send("POST", POOLS, pool(json!({ "size": "a" }))).await, "rules were not checked");
    api.ok("POST", POOLS, pool(json!({ "size": 5 }))).await;
    for (path, part, field, rejected) in
        [("", "spec", "size", 4), ("/status", "status", "size", 10), ("/scale", "spec", "replicas", 5)]
    {
        let path = format!("{POOL}{path}");
        assert_rejected(&api.patch(&path, "merge-patch", json!({ part: { field: rejected } })).await, "failed rule");
        assert_eq!(api.patch(&path, "merge-patch", json!({ part: { field: 6 } })).await.code, 200, "{path}");
    }
}

#[tokio::test]
async fn default_status_is_set_after_the_validation_rules_of_a_create() {
    let api = with_rules(&[]).await;
    let mut changed = definition(&["self.size < 10"]);
    let schema = &mut changed["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
    schema["properties"]["status"]["default"] = json!({ "size": 1 });
    schema["x-kubernetes-validations"] = json!([{ "rule": "!has(self.status)" }]);
    assert_eq!(api.patch(DEFINITION, "merge-patch", changed).await.code, 200);
    let mut sent = pool(json!({ "size": 5 }));
    sent["status"] = json!({ "size": 7 });
    assert_eq!(api.ok("POST", POOLS, sent).await["status"], json!({ "size": 1 }));
    assert_eq!(api.get(POOL).await["status"], json!({ "size": 1 }));
}

#[tokio::test(flavor = "multi_thread")]
async fn validation_rules_beyond_the_inline_budget_run_to_the_cost_limit() {
    let api = with_rules(&["self.slots.all(a, self.slots.all(b, a == b))"]).await;
    let reply = api.send("POST", POOLS, pool(json!({ "slots": vec![1; 500] }))).await;
    assert_rejected(&reply, "call cost exceeds limit");
    api.ok("POST", POOLS, pool(json!({ "slots": vec![1; 100] }))).await;
}

#[tokio::test]
async fn validation_rule_estimate_limits_the_length_of_a_name() {
    let api = TestApi::start().await;
    let mut pools = definition(&["true"]);
    // The cost is the square of the length.
    let rules = json!([{ "rule": "self.metadata.name.contains(self.metadata.name)" }]);
    pools["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["x-kubernetes-validations"] = rules;
    api.ok("POST", DEFINITIONS, pools).await;
    let table = api.table(DEFINITIONS).await;
    assert_eq!(table["rows"][0]["cells"].as_array().unwrap()[..3], ["pools.example.com", "Cluster", "v1(storage)"]);
}

#[tokio::test]
async fn validation_rules_never_hold_the_finalizers_of_a_deleted_object() {
    let api = with_rules(&["self.size > oldSelf.size"]).await;
    let mut held = pool(json!({ "size": 1 }));
    held["metadata"]["finalizers"] = json!(["example.com/hold"]);
    api.ok("POST", POOLS, held).await;
    let release = json!({ "metadata": { "finalizers": null } });
    assert_rejected(&api.patch(POOL, "merge-patch", release.clone()).await, "failed rule");
    api.ok("DELETE", POOL, Value::Null).await;
    assert_eq!(api.patch(POOL, "merge-patch", release).await.code, 200);
}

#[tokio::test]
async fn validation_rules_that_an_earlier_release_stored_keep_their_definition_usable() {
    let api = with_rules(&[]).await;
    api.ok("POST", POOLS, pool(json!({ "size": 20 }))).await;
    let faulty = definition(&["self.missing", "self.size < 10"]);
    assert_rejected(&api.patch(DEFINITION, "merge-patch", faulty.clone()).await, "undefined field 'missing'");
    assert_rejected(&api.send("POST", DEFINITIONS, faulty.clone()).await, "undefined field 'missing'");

    let mut stored = api.get(DEFINITION).await;
    stored["spec"]["versions"] = faulty["spec"]["versions"].clone();
    stored["metadata"]["resourceVersion"] = "@".into();
    plant(&api, id::CUSTOM_RESOURCE_DEFINITIONS, "", "pools.example.com", &stored.to_string()).await;

    let label = json!({ "metadata": { "labels": { "a": "b" } } });
    assert_warned(&api.patch(POOL, "merge-patch", label.clone()).await, "failed rule: self.size < 10");
    assert_warned(&api.patch(POOL, "merge-patch", json!({ "spec": { "size": 1 } })).await, "does not compile");
    assert_rejected(&api.patch(POOL, "merge-patch", json!({ "spec": { "size": 10 } })).await, "failed rule");
    assert_warned(&api.patch(DEFINITION, "merge-patch", label).await, "does not compile");
    assert_warned(&api.patch(DEFINITION, "merge-patch", definition(&["self.missing"])).await, "does not compile");
    let status = json!({ "status": { "acceptedNames": { "plural": "pools", "kind": "Pool" } } });
    assert_eq!(api.patch(&format!("{DEFINITION}/status"), "merge-patch", status).await.code, 200);
    api.ok("DELETE", DEFINITION, Value::Null).await;
}
