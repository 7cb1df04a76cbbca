//! Server-side apply as clients see it.

use super::*;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

async fn apply(api: &TestApi, path: &str, query: &str, config: &str) -> TestResponse {
    let kind = [("content-type", "application/apply-patch+yaml")];
    api.with("PATCH", &format!("{path}?{query}"), &kind, config.to_owned()).await
}

fn managers(object: &Value) -> Vec<String> {
    let entries = object["metadata"]["managedFields"].as_array().cloned().unwrap_or_default();
    let name =
        |entry: &Value| format!("{} {}", entry["manager"].as_str().unwrap(), entry["operation"].as_str().unwrap());
    entries.iter().map(name).collect()
}

#[tokio::test]
async fn a_configuration_creates_changes_and_takes_back_and_others_are_asked_first() {
    let api = TestApi::start().await;
    let path = format!("{MAPS}/a");
    let config = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\ndata: {x: '1', y: '1'}\n";
    assert_eq!(apply(&api, &path, "", config).await.code, 422, "who manages it must be said");
    assert_eq!(apply(&api, &path, "fieldManager=one&dryRun=All", config).await.code, 201);
    let made = apply(&api, &path, "fieldManager=one", config).await;
    assert_eq!((made.code, managers(&made.body)), (201, vec!["one Apply".to_owned()]), "{}", made.text);
    let again = apply(&api, &path, "fieldManager=one", config).await;
    assert_eq!((again.code, &again.body["metadata"]), (200, &made.body["metadata"]), "nothing was written");
    let patch = api
        .with(
            "PATCH",
            &format!("{path}?fieldManager=editor"),
            &[("content-type", "application/merge-patch+json")],
            r#"{"data":{"x":"2"}}"#,
        )
        .await;
    assert_eq!(managers(&patch.body), ["one Apply", "editor Update"]);
    let refused = apply(&api, &path, "fieldManager=one", config).await;
    assert_eq!(
        (refused.code, &refused.body["details"]["causes"][0]["field"]),
        (409, &json!(".data.x")),
        "{}",
        refused.text
    );
    let less = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\ndata: {x: '1'}\n";
    let forced = apply(&api, &path, "fieldManager=one&force=true", less).await;
    assert_eq!((&forced.body["data"], managers(&forced.body)), (&json!({ "x": "1" }), vec!["one Apply".to_owned()]));
}

#[tokio::test]
async fn a_client_manages_what_it_writes_under_the_name_that_it_gives() {
    let api = TestApi::start().await;
    let made = api.ok("POST", MAPS, config_map("a", "1")).await;
    assert_eq!(made["metadata"].get("managedFields"), None);
    let made = api.with("POST", MAPS, &[("user-agent", "tool/v1")], config_map("c", "1").to_string()).await;
    assert_eq!(managers(&made.body), ["tool Update"]);
    let named = api.ok("POST", &format!("{MAPS}?fieldManager=kubectl-create"), config_map("b", "1")).await;
    assert_eq!(managers(&named), ["kubectl-create Update"]);
    let headers = [("content-type", "application/merge-patch+json"), ("user-agent", "tool/v1 (linux)")];
    let changed = api.with("PATCH", &format!("{MAPS}/b"), &headers, r#"{"data":{"new":"1"}}"#).await;
    assert_eq!(managers(&changed.body), ["kubectl-create Update", "tool Update"]);
    let fields = &changed.body["metadata"]["managedFields"][1]["fieldsV1"];
    assert_eq!(*fields, json!({ "f:data": { "f:new": {} } }));
}

#[tokio::test]
async fn a_key_that_comes_twice_is_refused_with_its_line() {
    let api = TestApi::start().await;
    let config = "apiVersion: v1\nkind: ConfigMap\ndata:\n  x: a\n  x: b\n";
    let refused = apply(&api, &format!("{MAPS}/a"), "fieldManager=one&fieldValidation=Strict", config).await;
    assert!(refused.code == 400 && refused.text.contains(r#"line 5: key \"x\" already set"#), "{}", refused.text);
}

#[tokio::test]
async fn the_namespace_of_a_cluster_scoped_object_is_ignored() {
    let api = TestApi::start().await;
    let path = "/apis/rbac.authorization.k8s.io/v1/clusterroles/a";
    let config = "apiVersion: rbac.authorization.k8s.io/v1\nkind: ClusterRole\nmetadata: {name: a, namespace: b}\n";
    let applied = apply(&api, path, "fieldManager=one", config).await;
    let replaced = api.with("PUT", path, &[("content-type", "application/yaml")], config).await;
    assert_eq!((applied.code, replaced.code), (201, 200), "{} {}", applied.text, replaced.text);
    assert!(applied.body["metadata"]["namespace"].is_null() && replaced.body["metadata"]["namespace"].is_null());
}
