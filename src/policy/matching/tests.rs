//! Tests of rules, selectors and `matchPolicy`.

use serde_json::{Value, json};

use super::MatchResources;
use crate::attributes::AdmissionAttributes;
use shoal_kube::catalog::Catalog;
use shoal_kube::status::Status;

/// Parses `OPERATION GROUP/VERSION/RESOURCE[/SUBRESOURCE]`.
fn request(line: &'static str) -> AdmissionAttributes<'static> {
    let (operation, path) = line.split_once(' ').unwrap();
    let parts: Vec<&str> = path.split('/').collect();
    let catalog = Catalog::built_in();
    let resource = catalog.find(parts[0], parts[1], parts[2]).unwrap();
    let namespace = if resource.namespaced { "shop" } else { "" };
    let subresource = parts.get(3).copied().unwrap_or_default();
    AdmissionAttributes { operation, resource, subresource, namespace, name: "web", catalog }
}

/// Parses `OPERATION GROUP VERSION RESOURCE SCOPE`.
fn rule(line: &str) -> Value {
    let words: Vec<&str> = line.split(' ').collect();
    json!({ "operations": [words[0]], "apiGroups": [words[1]], "apiVersions": [words[2]], "resources": [words[3]], "scope": words[4] })
}

fn matched_version(resources: &Value, line: &'static str) -> Option<&'static str> {
    let resources = MatchResources::of_policy(resources);
    let request = request(line);
    let matched = resources.matches(&request, &Value::Null, &Value::Null, &|| Ok(&Value::Null)).unwrap();
    assert!(matched.is_none() || resources.may_match(request.operation, request.resource, request.subresource));
    matched.map(|matched| matched.version())
}

#[test]
fn matching_follows_rules_and_scopes() {
    let cases = [
        ("CREATE  v1 pods *", "CREATE /v1/pods", Some("v1")),
        ("CREATE  v1 pods *", "UPDATE /v1/pods", None),
        ("* * * * *", "UPDATE /v1/pods/status", None),
        ("* * * */* *", "UPDATE /v1/pods", Some("v1")),
        ("* * * pods/* *", "CONNECT /v1/pods/exec", Some("v1")),
        ("* * * */scale *", "UPDATE apps/v1/deployments/scale", Some("v1")),
        ("* apps * pods *", "CREATE /v1/pods", None),
        ("* * * * Namespaced", "UPDATE /v1/namespaces", None),
        ("* * * * Cluster", "UPDATE /v1/namespaces", Some("v1")),
        ("* * * * Cluster", "CREATE /v1/pods", None),
        ("* autoscaling v1 * *", "CREATE autoscaling/v2/horizontalpodautoscalers", Some("v1")),
        ("*  v1 events *", "CREATE events.k8s.io/v1/events", Some("v1")),
        ("* apps v1beta1 * *", "CREATE apps/v1/deployments", None),
    ];
    for (written, line, expected) in cases {
        assert_eq!(matched_version(&json!({ "resourceRules": [rule(written)] }), line), expected, "{written}: {line}");
    }
}

#[test]
fn matching_obeys_exact_policy_names_and_exclusions() {
    let line = "CREATE autoscaling/v2/horizontalpodautoscalers";
    let first = rule("* autoscaling v1 * *");
    let named = |name: &str| {
        let mut rule = rule("* * * * *");
        rule["resourceNames"] = json!([name]);
        rule
    };
    let cases = [
        (json!({ "resourceRules": [first], "matchPolicy": "Exact" }), None),
        (json!({ "resourceRules": [first, rule("* * v2 * *")] }), Some("v2")),
        (json!({ "excludeResourceRules": [first] }), None),
        (json!({ "excludeResourceRules": [first], "matchPolicy": "Exact" }), Some("v2")),
        (json!({ "resourceRules": [named("web")] }), Some("v2")),
        (json!({ "resourceRules": [named("db")] }), None),
    ];
    for (resources, expected) in cases {
        assert_eq!(matched_version(&resources, line), expected, "{resources}");
    }
    assert!(!MatchResources::of_webhook(&json!({})).may_match("CREATE", request(line).resource, ""));
}

#[test]
fn matching_applies_selectors() {
    let labelled = json!({ "metadata": { "labels": { "a": "b" } } });
    let plain = json!({ "metadata": {} });
    let selector = json!({ "matchLabels": { "a": "b" } });
    let by_object = MatchResources::of_policy(&json!({ "objectSelector": selector }));
    let by_namespace = MatchResources::of_policy(&json!({ "namespaceSelector": selector }));
    let cases = [
        (&by_object, "UPDATE /v1/pods", &plain, &labelled, &plain, true),
        (&by_object, "UPDATE /v1/pods", &plain, &plain, &labelled, false),
        (&by_namespace, "UPDATE /v1/pods", &plain, &plain, &labelled, true),
        (&by_namespace, "UPDATE /v1/pods", &labelled, &labelled, &plain, false),
        (&by_namespace, "UPDATE /v1/nodes", &plain, &plain, &plain, true),
        (&by_namespace, "UPDATE /v1/namespaces", &plain, &labelled, &labelled, false),
        (&by_namespace, "DELETE /v1/namespaces", &Value::Null, &labelled, &plain, true),
    ];
    for (index, (resources, line, object, old, namespace, expected)) in cases.into_iter().enumerate() {
        let matched = resources.matches(&request(line), object, old, &|| Ok(namespace)).unwrap();
        assert_eq!(matched.is_some(), expected, "case {index}");
    }
    let missing = || Err(Status::not_found("", "namespaces", "shop"));
    assert_eq!(by_namespace.matches(&request("CREATE /v1/pods"), &plain, &plain, &missing).unwrap_err().code, 404);
}
