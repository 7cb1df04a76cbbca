//! The requests for the logs of deleted pods. The harness's gateway responds with text that is no list.

use serde_json::{Value, json};

use super::TestApi;

#[tokio::test]
async fn deleted_logs_report_bad_requests_and_unreachable_nodes() {
    let api = TestApi::start().await;
    let get = async |path: &str| api.send("GET", &format!("/api/v1/namespaces/{path}"), Value::Null).await;
    assert_eq!(get("default/pods/web/log?deleted=true").await.code, 404);
    api.ok("POST", "/api/v1/nodes", json!({ "metadata": { "name": "n1" } })).await;
    for (path, code, expected) in [
        ("default/pods/_/log?deleted=list", 200, r#""unreachableNodes":["n1"]"#),
        ("default/pods/web/log?deleted=true", 503, "; n1 did not respond"),
        ("default/pods/web/log?deleted=true&node=other", 404, "no logs of a deleted pod"),
        ("default/pods/_/log?deleted=true", 400, "the name of a pod is required"),
        ("default/pods/_/log?deleted=list&labelSelector=a%20in", 400, "BadRequest"),
        ("default/pods/web/log?deleted=true&tailLines=-1", 422, "tailLines"),
        ("default/pods/web/log?deleted=false", 404, r#"pods \"web\" not found"#),
        ("gone/pods/web/log?deleted=true", 404, r#"namespaces \"gone\" not found"#),
    ] {
        let response = get(path).await;
        assert!(response.code == code && response.text.contains(expected), "{path}: {response:?}");
    }
}

#[tokio::test]
async fn deleted_logs_are_authorized_as_the_log_subresource() {
    const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/default";
    let api = TestApi::start().await;
    for (user, resource, names) in [("all", "pods/log", &[][..]), ("one", "pods/log", &["web"]), ("pods", "pods", &[])]
    {
        let rule = json!({ "verbs": ["get"], "apiGroups": [""], "resources": [resource], "resourceNames": names });
        api.ok("POST", &format!("{RBAC}/roles"), json!({ "metadata": { "name": user }, "rules": [rule] })).await;
        let binding = json!({
            "metadata": { "name": user }, "subjects": [{ "kind": "User", "name": user }],
            "roleRef": { "kind": "Role", "name": user },
        });
        api.ok("POST", &format!("{RBAC}/rolebindings"), binding).await;
    }
    api.look();
    for (user, path, code) in [
        ("all", "default/pods/_/log?deleted=list", 200),
        ("all", "other/pods/_/log?deleted=list", 403),
        ("one", "default/pods/web/log?deleted=list", 200),
        ("one", "default/pods/db/log?deleted=true", 403),
        ("one", "default/pods/_/log?deleted=list", 403),
        ("pods", "default/pods/web/log?deleted=true", 403),
    ] {
        let response = api.with("GET", &format!("/api/v1/namespaces/{path}"), &[("impersonate-user", user)], "").await;
        assert_eq!(response.code, code, "{user} {path}: {response:?}");
    }
}
