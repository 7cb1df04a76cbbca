//! What control actors may write: what the compiled-in roles say, whatever objects there are.

use super::*;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::Command;
use shoal_registry::Caller;

#[tokio::test]
async fn the_scheduler_binds_pods_and_writes_no_secret_whatever_roles_are_stored() {
    let api = TestApi::start().await;
    let (pods, secrets) = ("/api/v1/namespaces/default/pods", "/api/v1/namespaces/default/secrets");
    let uid = api.ok("POST", pods, pod("a")).await["metadata"]["uid"].as_str().unwrap().to_owned();
    let before = api.ok("POST", secrets, json!({ "metadata": { "name": "kept" } })).await;
    let (rbac, user) = ("/apis/rbac.authorization.k8s.io/v1", "system:controller:default-scheduler");
    let rules = json!([{ "verbs": ["*"], "apiGroups": [""], "resources": ["secrets"] }]);
    api.ok("POST", &format!("{rbac}/clusterroles"), json!({ "metadata": { "name": user }, "rules": rules })).await;
    let named = |kind: &str| json!({ "apiGroup": "rbac.authorization.k8s.io", "kind": kind, "name": user });
    let binding = json!({ "metadata": { "name": user }, "roleRef": named("ClusterRole"), "subjects": [named("User")] });
    api.ok("POST", &format!("{rbac}/clusterrolebindings"), binding).await;
    api.look();

    let scheduler = Caller::new(Identity::controller("default-scheduler"), 0);
    let key = || ObjectKey::new(id::SECRETS, "default", "kept");
    let body = || json!({ "metadata": { "name": "new" } });
    for command in [
        Command::Create { resource: id::SECRETS, namespace: "default".into(), body: body() },
        Command::Create { resource: id::PODS, namespace: "default".into(), body: pod("b") },
        Command::Patch { key: key(), subresource: None, body: json!({ "data": { "a": "Yg==" } }) },
        shoal_plan::write::annotations_at(key(), None, json!({ "a": "b" })),
        Command::Delete { key: key(), uid: None, revision: None, propagation: None, grace_seconds: None },
    ] {
        let refused = api.service.registry.execute(&scheduler, command).await.expect_err("it has no such right");
        assert!(refused.code == 403 && refused.message.contains(user), "{refused:?}");
    }
    assert_eq!(api.get(secrets).await["items"], json!([before]));
    let request = Request::builder().uri(secrets).body(body::empty()).unwrap();
    assert_eq!(api.raw(request, Some(scheduler.identity.clone())).await.status(), 403);

    let bind = Command::Bind { key: ObjectKey::new(id::PODS, "default", "a"), uid, node: "n".into() };
    let stranger = Caller::new(Identity::controller("stranger"), 0);
    assert_eq!(api.service.registry.execute(&stranger, bind.clone()).await.unwrap_err().code, 403);
    api.service.registry.execute(&scheduler, bind).await.unwrap();
}
