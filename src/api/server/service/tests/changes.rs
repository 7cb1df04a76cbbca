//! The change log: what the write pipeline records, and who may read it.

use super::*;

const CHANGES: &str = "/shoal/v1/explain/changes";
const WEB: &str = "/apis/apps/v1/namespaces/default/deployments/web";
const OF_WEB: &str = "resource=deployments.apps&namespace=default&name=web";

async fn with_deployment() -> TestApi {
    let api = TestApi::start().await;
    let labels = json!({ "app": "web" });
    let template = json!({ "metadata": { "labels": labels }, "spec": pod("web")["spec"] });
    let spec = json!({ "selector": { "matchLabels": labels }, "template": template });
    let deployment = json!({ "metadata": { "name": "web" }, "spec": spec });
    api.ok("POST", "/apis/apps/v1/namespaces/default/deployments", deployment).await;
    api
}

/// One line for each change, oldest first.
async fn changes(api: &TestApi, query: &str) -> Vec<String> {
    let found = api.get(&format!("{CHANGES}?{query}")).await;
    let line = |change: &Value| {
        let fields = change["fields"].as_array().unwrap().iter();
        let fields = fields.map(|field| format!("{} {} {}", field["path"], field["before"], field["after"]));
        let words: Vec<_> =
            ["user", "verb", "name"].map(|name| change[name].to_string()).into_iter().chain(fields).collect();
        words.join(" ").replace('"', "")
    };
    found["items"].as_array().unwrap().iter().rev().map(line).collect()
}

async fn code_as(api: &TestApi, user: &str, query: &str) -> u16 {
    let request = Request::builder().uri(format!("{CHANGES}?{query}")).body(body::empty()).unwrap();
    api.raw(request, Some(Identity::new(user, &[]))).await.status().as_u16()
}

#[tokio::test]
async fn change_log_records_committed_writes_with_user_and_fields() {
    let api = with_deployment().await;
    let image = json!({ "spec": { "template": { "spec": { "containers": [{ "name": "c", "image": "j" }] } } } });
    let replicas = |count: i32| json!({ "spec": { "replicas": count } });
    for (suffix, body, code) in [
        ("", image.clone(), 200),
        ("/scale", replicas(3), 200),
        // None of these is a change.
        ("", image, 200),
        ("?dryRun=All", replicas(4), 200),
        ("", replicas(-1), 422),
        ("/status", json!({ "status": { "replicas": 1 } }), 200),
    ] {
        assert_eq!(api.patch(&format!("{WEB}{suffix}"), "strategic-merge-patch", body).await.code, code, "{suffix}");
    }
    api.ok("DELETE", &format!("{WEB}?dryRun=All"), Value::Null).await;
    api.ok("DELETE", WEB, Value::Null).await;
    let expected = [
        "kubernetes-admin create web",
        "kubernetes-admin update web spec.template.spec.containers[c].image i j",
        "kubernetes-admin update web spec.replicas 1 3",
        "kubernetes-admin delete web",
    ];
    assert_eq!(changes(&api, OF_WEB).await, expected);
}

#[tokio::test]
async fn change_log_records_evictions() {
    let api = TestApi::start().await;
    api.ok("POST", "/api/v1/namespaces/default/pods", pod("web-1")).await;
    let eviction = json!({ "apiVersion": "policy/v1", "kind": "Eviction", "metadata": { "name": "web-1" } });
    api.ok("POST", "/api/v1/namespaces/default/pods/web-1/eviction", eviction).await;
    let found = changes(&api, "resource=pods&namespace=default&namePrefix=web-").await;
    assert_eq!(found, ["kubernetes-admin create web-1", "kubernetes-admin evict web-1"]);
}

#[tokio::test]
async fn change_log_requires_the_permission_to_read_the_objects() {
    let api = with_deployment().await;
    let rbac = "/apis/rbac.authorization.k8s.io/v1/namespaces/default";
    let rule =
        json!({ "apiGroups": ["apps"], "resources": ["deployments"], "resourceNames": ["web"], "verbs": ["get"] });
    api.ok("POST", &format!("{rbac}/roles"), json!({ "metadata": { "name": "web" }, "rules": [rule] })).await;
    let subjects = json!([{ "kind": "User", "name": "jane" }]);
    let role = json!({ "kind": "Role", "name": "web" });
    let binding = json!({ "metadata": { "name": "web" }, "subjects": subjects, "roleRef": role });
    api.ok("POST", &format!("{rbac}/rolebindings"), binding).await;
    api.look();
    for (user, query, code) in [
        ("jane", OF_WEB, 200),
        ("john", OF_WEB, 403),
        ("jane", "resource=deployments.apps&namespace=default&name=other", 403),
        ("jane", "resource=deployments.apps&namespace=default&namePrefix=web", 403),
        ("jane", "resource=deployments.apps&namespace=other&name=web", 403),
        ("jane", "resource=nodes&name=n1", 403),
        ("jane", "resource=secrets&namespace=default&name=web", 400),
        ("jane", "resource=deployments.apps&name=web", 400),
        ("jane", "resource=nodes&namespace=default&name=n1", 400),
        ("jane", "resource=pods&namespace=default&name=a&namePrefix=a", 400),
        ("jane", "resource=pods&namespace=default&watch=true", 400),
    ] {
        assert_eq!(code_as(&api, user, query).await, code, "{user}: {query}");
    }
}

#[tokio::test]
async fn change_log_hides_an_earlier_namespace_of_the_same_name() {
    let api = with_deployment().await;
    api.ok("DELETE", WEB, Value::Null).await;
    assert_eq!(changes(&api, OF_WEB).await.len(), 2);
    let key = shoal_model::ObjectKey::new(shoal_kube::resource::id::NAMESPACES, "", "default");
    let delete = shoal_store::Op { key, expect: shoal_store::Expect::Any, action: shoal_store::OpAction::Delete };
    api.service.registry.store().commit(shoal_store::Txn { ops: vec![delete], fence: None, cause: 0 }).await.unwrap();
    api.ok("POST", "/api/v1/namespaces", json!({ "metadata": { "name": "default" } })).await;
    assert!(changes(&api, OF_WEB).await.is_empty());
}
