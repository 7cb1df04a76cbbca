//! The limit on the work of compiling the regular expressions of one object.

use std::ops::Range;

use serde_json::{Map, Value, json};

use super::TestApi;
use super::unreadable::plant;
use shoal_cel::pattern::TOO_MUCH_WORK;
use shoal_kube::resource::id;

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const ADMISSION: &str = "/apis/admissionregistration.k8s.io/v1";

/// It compiles quickly, but counts as the widest case-insensitive class. The limit permits 28 of them.
fn pattern(number: usize) -> String {
    format!(r"(?i)\p{{Ogham}}|^{number}$")
}

/// A definition with `versions` versions. Each has the properties `p0`, `p1` and so on, with a pattern or a rule.
fn definition(versions: usize, numbers: Range<usize>, has_rules: bool) -> Value {
    let property = |number: usize| {
        let rules = json!([{ "rule": format!("self.matches(r'{}')", pattern(number)) }]);
        let (keyword, check) =
            if has_rules { ("x-kubernetes-validations", rules) } else { ("pattern", pattern(number).into()) };
        (format!("p{number}"), json!({ "type": "string", "maxLength": 9, keyword: check }))
    };
    let properties: Map<String, Value> = numbers.map(property).collect();
    let schema = json!({ "openAPIV3Schema": { "type": "object", "properties": properties } });
    let version = |at: usize| json!({ "name": format!("v{at}"), "served": true, "storage": at == 1, "schema": schema });
    let versions: Vec<Value> = (1..=versions).map(version).collect();
    let names = json!({ "plural": "pools", "kind": "Pool" });
    let spec = json!({ "group": "example.com", "scope": "Cluster", "names": names, "versions": versions });
    json!({ "metadata": { "name": "pools.example.com" }, "spec": spec })
}

async fn assert_limit(api: &TestApi, path: &str, within: Value, beyond: Value) {
    let path = format!("{path}?dryRun=All");
    api.ok("POST", &path, within).await;
    let refused = api.send("POST", &path, beyond).await;
    assert!(refused.code == 422 && refused.text.contains(TOO_MUCH_WORK), "{refused:?}");
}

#[tokio::test]
async fn pattern_limit_covers_all_versions_of_a_definition() {
    let api = TestApi::start().await;
    for has_rules in [false, true] {
        assert_limit(&api, DEFINITIONS, definition(1, 0..20, has_rules), definition(1, 0..40, has_rules)).await;
        assert_limit(&api, DEFINITIONS, definition(2, 0..10, has_rules), definition(4, 0..10, has_rules)).await;
    }
}

#[tokio::test]
async fn pattern_limit_covers_all_webhooks_and_all_expressions_of_a_policy() {
    let api = TestApi::start().await;
    let expression = |number| format!("request.name.matches(r'{}')", pattern(number));
    let webhook = |number: usize| {
        json!({
            "name": format!("w{number}.example.com"), "sideEffects": "None", "admissionReviewVersions": ["v1"],
            "clientConfig": { "service": { "namespace": "default", "name": "none" } },
            "matchConditions": [{ "name": "c", "expression": expression(number) }],
        })
    };
    let webhooks =
        |count: usize| json!({ "metadata": { "name": "a" }, "webhooks": (0..count).map(webhook).collect::<Vec<_>>() });
    assert_limit(&api, &format!("{ADMISSION}/validatingwebhookconfigurations"), webhooks(20), webhooks(40)).await;

    let policy = |count: usize| {
        let rule = json!({ "apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"] });
        let validations: Vec<Value> = (0..count).map(|number| json!({ "expression": expression(number) })).collect();
        let spec = json!({ "matchConstraints": { "resourceRules": [rule] }, "validations": validations });
        json!({ "metadata": { "name": "a" }, "spec": spec })
    };
    assert_limit(&api, &format!("{ADMISSION}/validatingadmissionpolicies"), policy(20), policy(40)).await;
}

#[tokio::test]
async fn pattern_limit_leaves_a_stored_definition_served() {
    let api = TestApi::start().await;
    let path = format!("{DEFINITIONS}/pools.example.com");
    let mut stored = api.ok("POST", DEFINITIONS, definition(1, 0..1, false)).await;
    stored["status"]["conditions"] = json!([{ "type": "Established", "status": "True" }]);
    let mut stored = api.ok("PUT", &format!("{path}/status"), stored).await;
    stored["spec"]["versions"] = definition(1, 10..50, false)["spec"]["versions"].take();
    stored["metadata"]["resourceVersion"] = "@".into();
    plant(&api, id::CUSTOM_RESOURCE_DEFINITIONS, "", "pools.example.com", &stored.to_string()).await;

    // Any write of the definition makes the catalog read it again.
    let labelled = api.patch(&path, "merge-patch", json!({ "metadata": { "labels": { "a": "b" } } })).await;
    assert_eq!(labelled.code, 200, "{labelled:?}");
    for (value, code) in [("x", 422), ("49", 201)] {
        let pool = json!({ "apiVersion": "example.com/v1", "kind": "Pool", "metadata": { "name": "a" }, "p49": value });
        assert_eq!(api.send("POST", "/apis/example.com/v1/pools", pool).await.code, code, "{value}");
    }
    let changed = api.patch(&path, "merge-patch", definition(1, 10..51, false)).await;
    assert!(changed.code == 422 && changed.text.contains(TOO_MUCH_WORK), "{changed:?}");
    assert_eq!(api.patch(&path, "merge-patch", definition(1, 10..20, false)).await.code, 200);
}
