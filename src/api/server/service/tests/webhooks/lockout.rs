//! A dead webhook that matches everything: what keeps working, what the status reports, and the bypass.

use super::*;
use crate::handlers::cluster_admin::bypass::PATH;
use shoal_plan::write::status_at;

const SYSTEM_MAPS: &str = "/api/v1/namespaces/kube-system/configmaps";

/// Starts an API with the pod `a` on the node `n1`. The Service of its webhook does not exist until the server is exposed.
async fn with_dead_webhook(handler: fn(&str, &Value) -> Reply) -> (TestApi, WebhookServer) {
    let server = WebhookServer::start(handler).await;
    let api = TestApi::start().await;
    api.set_time(0);
    api.create_system_namespaces().await;
    api.ok("POST", "/api/v1/namespaces/kube-system/serviceaccounts", json!({ "metadata": { "name": "default" } }))
        .await;
    let mut bound = pod("a");
    bound["spec"]["nodeName"] = "n1".into();
    api.ok("POST", PODS, bound).await;
    grant(&api, "jane", "configmaps").await;
    grant(&api, "root", "*").await;
    let dead = [webhook(&server, "dead", json!({ "clientConfig": server.service_config("/dead") }))];
    configure(&api, MUTATING, &dead).await;
    configure(&api, VALIDATING, &dead).await;
    (api, server)
}

fn deny(_: &str, review: &Value) -> Reply {
    reply(review, json!({ "allowed": false }))
}

fn create(resource: shoal_model::ResourceId, namespace: &str, name: &str) -> Command {
    Command::Create { resource, namespace: namespace.into(), body: json!({ "metadata": { "name": name } }) }
}

fn endpoints(name: &str) -> Command {
    create(id::ENDPOINTS, "default", name)
}

#[tokio::test]
async fn webhook_never_sees_the_clusters_own_writes() {
    let (api, server) = with_dead_webhook(deny).await;
    server.expose(&api).await;
    let node = ObjectKey::new(id::NODES, "", "n1");
    let patch = |key: &ObjectKey, subresource, body| Command::Patch { key: key.clone(), subresource, body };
    let annotation = json!({ "metadata": { "annotations": { "a": "b" } } });
    let pod = ObjectKey::new(id::PODS, "default", "a");
    let (agent, controller) = (|| Identity::node("n1"), Identity::controller);
    let writes = [
        (agent(), create(id::NODES, "", "n1")),
        (agent(), status_at(node.clone(), None, json!({ "phase": "Running" }))),
        (agent(), create(id::LEASES, "kube-node-lease", "n1")),
        (agent(), status_at(pod.clone(), None, json!({ "phase": "Running" }))),
        (controller("shoal"), create(id::NODES, "", "n2")),
        (controller("shoal"), create(id::CONFIG_MAPS, "kube-system", "shoal-authorities")),
        (controller("shoal"), create(id::SECRETS, "kube-system", "join-token")),
        (controller("service-account-controller"), create(id::CONFIG_MAPS, "kube-system", "kube-root-ca.crt")),
        (controller("shoal"), create(id::LEASES, "kube-system", "placed")),
        (
            controller("placement"),
            patch(&ObjectKey::new(id::LEASES, "kube-system", "placed"), None, annotation.clone()),
        ),
        (controller("node-lifecycle"), patch(&node, Some("status"), json!({ "status": { "phase": "Pending" } }))),
        (controller("pod-failure-policy-controller"), patch(&pod, None, annotation.clone())),
    ];
    for (identity, command) in writes {
        let described = format!("{} {command:?}", identity.user);
        assert_eq!(execute(&api, identity, command).await, Ok(()), "{described}");
    }
    api.ok("DELETE", &format!("{MUTATING}/test"), Value::Null).await;
    assert!(paths(&server).is_empty());

    // A client with the same name and groups has no exemption.
    let impostors = [
        Identity::new("system:node:n1", &["system:nodes", "system:masters"]),
        Identity::new("system:controller:shoal", &["system:controllers", "system:masters"]),
    ];
    for impostor in impostors {
        let response = send_as(&api, &impostor, "PATCH", "/api/v1/nodes/n1", &annotation).await;
        assert!(message(&response).contains("denied the request"), "{response:?}");
    }
}

#[tokio::test]
async fn webhook_sees_the_token_request_of_a_user_with_its_default_lifetime() {
    let (api, server) = with_dead_webhook(deny).await;
    server.expose(&api).await;
    let path = "/api/v1/namespaces/kube-system/serviceaccounts/default/token";
    for (sent, seconds) in [(json!({}), 3600), (json!({ "spec": { "expirationSeconds": 600 } }), 600)] {
        assert_eq!(api.send("POST", path, sent).await.code, 400);
        assert_eq!(only_request(&server)["object"]["spec"]["expirationSeconds"], seconds);
    }
}

#[tokio::test]
async fn webhook_failure_does_not_block_endpoints_but_a_denial_does() {
    shoal_world::test_clock::exclude_stalls();
    let (api, server) = with_dead_webhook(deny).await;
    let controller = || Identity::controller("endpoint-controller");
    assert_eq!(execute(&api, controller(), endpoints("a")).await, Ok(()));
    let blocked = execute(&api, Identity::controller("replicaset-controller"), create_pod("default", "b")).await;
    assert!(blocked.unwrap_err().message.ends_with("service \"hook\" not found"));
    server.expose(&api).await;
    assert_eq!(execute(&api, controller(), endpoints("b")).await.unwrap_err().code, 400);
}

#[tokio::test]
async fn webhook_failure_does_not_block_eviction_but_a_denial_does() {
    shoal_world::test_clock::exclude_stalls();
    let (api, server) = with_dead_webhook(deny).await;
    let delete = |controller, grace_seconds| {
        let key = ObjectKey::new(id::PODS, "default", "a");
        let command = Command::Delete { key, uid: None, revision: None, propagation: None, grace_seconds };
        execute(&api, Identity::controller(controller), command)
    };
    assert_eq!(delete("replicaset-controller", None).await.unwrap_err().code, 500);
    assert_eq!(delete("taint-eviction-controller", None).await, Ok(()));
    assert!(api.get(&format!("{PODS}/a")).await["metadata"]["deletionTimestamp"].is_string());
    assert_eq!(delete("pod-garbage-collector", Some(0)).await, Ok(()));
    assert_eq!(api.send("GET", &format!("{PODS}/a"), Value::Null).await.code, 404);

    api.ok("POST", PATH, json!({ "seconds": 600 })).await;
    api.ok("POST", PODS, pod("a")).await;
    api.ok("DELETE", PATH, Value::Null).await;
    server.expose(&api).await;
    assert_eq!(delete("taint-eviction-controller", None).await.unwrap_err().code, 400);
}

#[tokio::test]
async fn webhook_does_not_block_the_pod_deletions_of_a_restore() {
    use shoal_registry::backup::{Batch, RestoreWrite, restore};
    let (api, _server) = with_dead_webhook(deny).await;
    let batch = Batch(vec![RestoreWrite { key: ObjectKey::new(id::PODS, "default", "a"), value: None }]);
    restore::apply_unannounced(&api.service.registry, &Caller::new(Identity::admin(), 0), &batch).await.unwrap();
    assert!(api.get(&format!("{PODS}/a")).await["metadata"]["deletionTimestamp"].is_string());
}

#[tokio::test]
async fn webhook_failure_does_not_block_api_services() {
    let (api, _server) = with_dead_webhook(deny).await;
    let spec = json!({ "group": "example.com", "version": "v1", "groupPriorityMinimum": 1000, "versionPriority": 100 });
    let body = json!({ "metadata": { "name": "v1.example.com" }, "spec": spec });
    assert_eq!(api.send("POST", "/apis/apiregistration.k8s.io/v1/apiservices", body.clone()).await.code, 500);
    let command = Command::Create { resource: id::API_SERVICES, namespace: String::new(), body };
    assert_eq!(execute(&api, Identity::controller("apiservice-controller"), command).await, Ok(()));
}

#[tokio::test]
async fn webhook_without_endpoints_is_reported_until_it_has_one() {
    let (api, server) = with_dead_webhook(|_, _| Reply::Raw(500, "\x1b[2Jbroken".into())).await;
    let failing = || api.service.registry.admission_status().failing_webhooks;
    let before_any_call = failing();
    assert_eq!(
        before_any_call.iter().map(|one| (one.mutating, one.failed_calls)).collect::<Vec<_>>(),
        [(true, 0), (false, 0)]
    );
    assert_eq!((before_any_call[0].name.as_str(), before_any_call[0].blocking), ("dead.example.com", true));
    assert!(before_any_call[0].error.ends_with("service \"hook\" not found"), "{before_any_call:?}");
    assert_eq!(api.send("POST", MAPS, config_map("a", "1")).await.code, 500);
    assert_eq!(failing()[0].failed_calls, 1);
    server.expose(&api).await;
    assert_eq!(failing(), []);

    assert_eq!(api.send("POST", MAPS, config_map("a", "1")).await.code, 500);
    assert!(failing()[0].error.contains("broken") && !failing()[0].error.contains('\x1b'));
    api.set_time(301);
    assert_eq!(failing(), []);
}

#[tokio::test]
async fn webhook_bypass_applies_to_administrators_and_expires() {
    let (api, _server) = with_dead_webhook(deny).await;
    let (jane, root) = (Identity::new("jane", &[]), Identity::new("root", &[]));
    assert_eq!(api.get(PATH).await, json!({ "bypass": null }));
    assert_eq!(send_as(&api, &jane, "POST", PATH, &json!({ "seconds": 600 })).await.code, 403);
    for invalid in
        [json!({}), json!({ "seconds": 0 }), json!({ "seconds": 3601 }), json!({ "seconds": 1, "dryRun": true })]
    {
        assert_eq!(api.send("POST", PATH, invalid).await.code, 400);
    }
    assert_eq!(api.send("POST", MAPS, config_map("a", "1")).await.code, 500);

    let started = api.ok("POST", PATH, json!({ "seconds": 600 })).await;
    assert_eq!(started, json!({ "bypass": { "user": "kubernetes-admin", "until": "2027-01-01T00:10:00Z" } }));
    assert_eq!(api.get(PATH).await, started);
    assert_eq!(api.service.registry.admission_status().bypass.unwrap().until, "2027-01-01T00:10:00Z");
    let events = api.get("/api/v1/namespaces/kube-system/events").await;
    assert_eq!(events["items"][0]["reason"], "AdmissionBypassStarted");
    for (identity, name) in [(&Identity::admin(), "a"), (&root, "b")] {
        let created = send_as(&api, identity, "POST", MAPS, &config_map(name, "1")).await;
        assert!(created.code == 201 && warnings(&created)[0].contains("admission bypass"), "{created:?}");
    }
    assert_eq!(send_as(&api, &jane, "POST", MAPS, &config_map("c", "1")).await.code, 500);
    let extension = json!({ "data": { "until": "2027-01-01T00:30:00Z" } });
    assert_eq!(api.patch(&format!("{SYSTEM_MAPS}/shoal-admission-bypass"), "merge-patch", extension).await.code, 403);

    api.set_time(600);
    assert_eq!(
        (api.send("POST", MAPS, config_map("c", "1")).await.code, api.get(PATH).await),
        (500, json!({ "bypass": null }))
    );
    api.ok("POST", PATH, json!({ "seconds": 600 })).await;
    api.ok("POST", MAPS, config_map("c", "1")).await;
    api.ok("DELETE", PATH, Value::Null).await;
    assert_eq!(api.send("POST", MAPS, config_map("d", "1")).await.code, 500);
}

#[tokio::test]
async fn webhook_bypass_lets_controllers_replace_its_pods() {
    shoal_world::test_clock::exclude_stalls();
    let (api, server) = with_dead_webhook(deny).await;
    let create =
        |namespace, name| execute(&api, Identity::controller("replicaset-controller"), create_pod(namespace, name));
    assert_eq!(create("kube-system", "b").await.unwrap_err().code, 500);
    api.ok("POST", PATH, json!({ "seconds": 600 })).await;
    assert_eq!(create("kube-system", "b").await, Ok(()));
    // A webhook that responds still decides, except in the namespace of its own Service.
    server.expose(&api).await;
    assert_eq!(create("kube-system", "c").await.unwrap_err().code, 400);
    assert_eq!(create("default", "c").await, Ok(()));
}

#[tokio::test]
async fn webhook_failure_does_not_block_the_usage_of_a_quota_but_a_denial_does() {
    shoal_world::test_clock::exclude_stalls();
    let (api, server) = with_dead_webhook(deny).await;
    let quota = json!({ "metadata": { "name": "a" }, "spec": { "hard": { "pods": "5" } } });
    api.ok("POST", PATH, json!({ "seconds": 600 })).await;
    api.ok("POST", "/api/v1/namespaces/default/resourcequotas", quota).await;
    api.ok("DELETE", PATH, Value::Null).await;
    let report = |pods: &str| {
        let key = ObjectKey::new(id::RESOURCE_QUOTAS, "default", "a");
        let command = status_at(key, None, json!({ "used": { "pods": pods } }));
        execute(&api, Identity::controller("resourcequota-controller"), command)
    };
    assert_eq!(report("1").await, Ok(()));
    server.expose(&api).await;
    assert_eq!(report("2").await.unwrap_err().code, 400);
}
