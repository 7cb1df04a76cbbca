//! Requests that would change more than their sender means: refused, and nothing is changed.

use super::*;
use shoal_kube::resource::id;
use shoal_plan::Command;
use shoal_plan::flow::{Flow, Flows};
use shoal_registry::Caller;
use shoal_registry::identity::Identity;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const PODS: &str = "/api/v1/namespaces/default/pods";
const DEPLOYMENT: &str = "/apis/apps/v1/namespaces/default/deployments/d";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/default/leases";
const JSON: (&str, &str) = ("content-type", "application/json");

/// Sends a body and compares the code and the fields of the causes; nothing may have been written by a refusal.
async fn refused(api: &TestApi, method: &str, path: &str, sent: Value, code: u16, fields: &[&str]) {
    let before = api.service.registry.store().revision();
    let kind = if method == "PATCH" { "application/merge-patch+json" } else { JSON.1 };
    let bytes = if sent.is_null() { String::new() } else { sent.to_string() };
    let reply = api.with(method, path, &[(JSON.0, kind)], bytes).await;
    let causes = reply.body.pointer("/details/causes").and_then(Value::as_array).cloned().unwrap_or_default();
    let found: Vec<&str> = causes.iter().filter_map(|cause| cause["field"].as_str()).collect();
    assert_eq!((reply.code, found.as_slice()), (code, fields), "{method} {path} {sent}: {}", reply.text);
    assert_eq!(api.service.registry.store().revision(), before, "{method} {path} {sent} wrote something");
}

#[tokio::test]
async fn a_deletion_whose_guards_cannot_be_read_deletes_nothing() {
    let api = TestApi::start().await;
    api.ok("POST", MAPS, config_map("a", "1")).await;
    api.ok("POST", PODS, pod("p")).await;
    let (one, evict) = (format!("{MAPS}/a"), format!("{PODS}/p/eviction"));
    let cases = [
        (json!({ "dryRun": "All" }), 400, vec![]),
        (json!({ "dryRun": [1] }), 400, vec![]),
        (json!({ "dryrun": ["All"] }), 400, vec![]),
        (json!({ "preconditions": { "uid": 5 } }), 400, vec![]),
        (json!({ "preconditions": [{ "uid": "x" }] }), 400, vec![]),
        (json!({ "gracePeriodSeconds": "x" }), 400, vec![]),
        (json!({ "kind": "Pod", "apiVersion": "v1" }), 400, vec![]),
        (json!({ "dryRun": ["Some"] }), 422, vec!["dryRun"]),
        (json!({ "propagationPolicy": "Perhaps" }), 422, vec!["propagationPolicy"]),
        (json!({ "propagationPolicy": "Orphan", "orphanDependents": true }), 422, vec!["propagationPolicy"]),
        (json!({ "preconditions": { "resourceVersion": "1" } }), 409, vec![]),
    ];
    for (options, code, fields) in cases {
        refused(&api, "DELETE", &one, options.clone(), code, &fields).await;
        refused(&api, "DELETE", MAPS, options.clone(), code, &fields).await;
        let eviction = json!({ "metadata": { "name": "p" }, "deleteOptions": options });
        refused(&api, "POST", &evict, eviction, code, &fields).await;
    }
    refused(&api, "DELETE", &one, json!([]), 400, &[]).await;
    let twice = r#"{"dryRun":["All"],"dryRun":[]}"#;
    assert_eq!(api.with("DELETE", &one, &[JSON], twice).await.code, 400);
    for query in
        ["dryrun=All", "labelSelector=a%3Db", "resourceVersion=1", "orphanDependents=1&propagationPolicy=Orphan"]
    {
        let code = if query.starts_with("orphan") { 422 } else { 400 };
        let fields: &[&str] = if code == 422 { &["propagationPolicy"] } else { &[] };
        refused(&api, "DELETE", &format!("{one}?{query}"), Value::Null, code, fields).await;
    }
    let options = json!({ "kind": "DeleteOptions", "apiVersion": "apps/v1", "dryRun": ["All"] });
    assert_eq!(api.send("DELETE", &one, options).await.code, 200, "any group's version will do");
    assert_eq!(api.send("DELETE", &one, json!({ "gracePeriodSeconds": -5 })).await.code, 200);
}

#[tokio::test]
async fn no_path_reaches_further_than_it_says() {
    let api = TestApi::start().await;
    api.ok("POST", "/api/v1/namespaces", json!({ "metadata": { "name": "pods" } })).await;
    api.ok("POST", MAPS, config_map("a", "1")).await;
    for (method, path, code) in [
        ("DELETE", "/api/v1/configmaps", 405),
        ("DELETE", "/api/v1/configmaps?labelSelector=v%3D1", 405),
        ("DELETE", "/api/v1/watch/namespaces/default/configmaps", 405),
        ("DELETE", "/api/v1/watch/namespaces/default/configmaps/a", 405),
        ("DELETE", "/api/v1/namespaces/default/configmaps/", 404),
        ("DELETE", "/api/v1/namespaces//pods", 404),
        ("DELETE", "/api/v1//namespaces/default/configmaps/a", 404),
        ("DELETE", "/api/v1/namespaces/x%2F..%2Fdefault/configmaps/a", 404),
        ("POST", "/api/v1/configmaps", 405),
        ("PUT", "/api/v1/namespaces/default/configmaps", 405),
        ("PURGE", "/api/v1/namespaces/default/configmaps/a", 405),
    ] {
        refused(&api, method, path, Value::Null, code, &[]).await;
    }
    let list = api.get("/api/v1/configmaps").await;
    assert_eq!(list["items"].as_array().unwrap().len(), 1, "reading everywhere is fine");
}

#[tokio::test]
async fn a_scale_that_is_none_scales_nothing() {
    let api = TestApi::start().await;
    let template = json!({ "metadata": { "labels": { "a": "b" } }, "spec": pod("x")["spec"] });
    let spec = json!({ "replicas": 3, "selector": { "matchLabels": { "a": "b" } }, "template": template });
    let deployment = json!({ "metadata": { "name": "d" }, "spec": spec });
    api.ok("POST", "/apis/apps/v1/namespaces/default/deployments", deployment).await;
    let scale = format!("{DEPLOYMENT}/scale");
    let with = |spec: Value| json!({ "metadata": { "name": "d" }, "spec": spec });
    refused(&api, "PUT", &scale, with(json!({ "replicas": "5" })), 400, &[]).await;
    refused(&api, "PUT", &scale, with(json!({ "replicas": 3_000_000_000_i64 })), 400, &[]).await;
    refused(&api, "PUT", &scale, with(json!({ "replicas": -1 })), 422, &["spec.replicas"]).await;
    refused(&api, "PUT", &scale, json!({ "metadata": { "name": "e" }, "spec": { "replicas": 5 } }), 400, &[]).await;
    refused(&api, "PUT", &scale, api.get(DEPLOYMENT).await, 400, &[]).await;
    refused(&api, "PUT", &format!("{scale}?fieldValidation=Strict"), with(json!({ "replica": 5 })), 400, &[]).await;
    refused(&api, "PATCH", &scale, json!({ "spec": { "replicas": "3" } }), 422, &["patch"]).await;
    refused(&api, "PATCH", &scale, json!({ "spec": { "replicas": 3_000_000_000_i64 } }), 422, &["patch"]).await;
    refused(&api, "PATCH", DEPLOYMENT, json!({ "spec": { "replicas": "3" } }), 422, &["patch"]).await;
    refused(&api, "PATCH", &format!("{scale}?force=true"), json!({ "spec": { "replicas": 5 } }), 422, &["force"]).await;
    assert_eq!(api.get(DEPLOYMENT).await["spec"]["replicas"], 3);
    let scaled = api.ok("PUT", &scale, with(json!({ "replicas": 5 }))).await;
    assert_eq!((&scaled["kind"], &scaled["spec"]["replicas"]), (&json!("Scale"), &json!(5)));
}

#[tokio::test]
async fn who_must_name_a_version_and_whom_a_put_creates_is_said_by_each_kind() {
    let api = TestApi::start().await;
    let lease = |holder: &str| json!({ "metadata": { "name": "l" }, "spec": { "holderIdentity": holder } });
    let made = api.send("PUT", &format!("{LEASES}/l"), lease("a")).await;
    assert_eq!(made.code, 201, "{}", made.text);
    refused(&api, "PUT", &format!("{LEASES}/l"), lease("b"), 422, &["metadata.resourceVersion"]).await;
    let mut unset = lease("b");
    unset["metadata"]["resourceVersion"] = "0".into();
    refused(&api, "PUT", &format!("{LEASES}/l"), unset, 422, &["metadata.resourceVersion"]).await;
    let forget = json!({ "metadata": { "resourceVersion": null }, "spec": { "holderIdentity": "b" } });
    refused(&api, "PATCH", &format!("{LEASES}/l"), forget, 422, &["metadata.resourceVersion"]).await;
    let mut taken = made.body.clone();
    taken["spec"]["holderIdentity"] = "b".into();
    api.ok("PUT", &format!("{LEASES}/l"), taken.clone()).await;
    refused(&api, "PUT", &format!("{LEASES}/l"), taken.clone(), 409, &[]).await;
    api.ok("DELETE", &format!("{LEASES}/l"), Value::Null).await;
    refused(&api, "PUT", &format!("{LEASES}/l"), taken, 409, &[]).await;

    api.ok("POST", MAPS, config_map("a", "1")).await;
    let mut plain = config_map("a", "2");
    plain["metadata"]["resourceVersion"] = "0".into();
    api.ok("PUT", &format!("{MAPS}/a"), plain).await;
    let service = json!({ "metadata": { "name": "s" }, "spec": { "ports": [{ "port": 80 }] } });
    assert_eq!(api.send("PUT", "/api/v1/namespaces/default/services/s", service).await.code, 201);
    let slice = json!({ "metadata": { "name": "s" }, "addressType": "IPv4", "endpoints": [] });
    let path = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/s";
    refused(&api, "PUT", path, slice, 404, &[]).await;
    let event = json!({ "metadata": { "name": "e" }, "eventTime": "2026-11-20T08:00:00.000000Z", "action": "a",
        "reason": "r", "reportingController": "c", "reportingInstance": "i", "type": "Normal",
        "regarding": { "namespace": "default" } });
    let made = api.send("PUT", "/apis/events.k8s.io/v1/namespaces/default/events/e", event).await;
    assert_eq!((made.code, &made.body["reportingController"]), (201, &json!("c")), "{}", made.text);
}

#[tokio::test]
async fn a_pod_is_bound_and_evicted_only_by_a_body_that_means_it() {
    let api = TestApi::start().await;
    let made = api.ok("POST", PODS, pod("p")).await;
    let (binding, all) = (format!("{PODS}/p/binding"), "/api/v1/namespaces/default/bindings");
    let to = |kind: &str, name: &str| json!({ "metadata": { "name": name }, "target": { "kind": kind, "name": "n1" } });
    refused(&api, "POST", &binding, to("Pod", "p"), 422, &["target.kind"]).await;
    refused(&api, "POST", &binding, to("Node", "q"), 400, &[]).await;
    refused(&api, "POST", &binding, json!({ "metadata": { "name": "p" } }), 422, &["target.name"]).await;
    refused(&api, "POST", all, to("Node", "q"), 404, &[]).await;
    let mut old = to("Node", "p");
    old["metadata"]["resourceVersion"] = "1".into();
    refused(&api, "POST", &binding, old.clone(), 409, &[]).await;
    old["metadata"]["resourceVersion"] = made["metadata"]["resourceVersion"].clone();
    old["metadata"]["annotations"] = json!({ "device": "gpu0" });
    old["metadata"]["labels"] = json!({ "zone": "a" });
    api.ok("POST", all, old).await;
    let bound = api.get(&format!("{PODS}/p")).await;
    let written =
        [&bound["spec"]["nodeName"], &bound["metadata"]["annotations"]["device"], &bound["metadata"]["labels"]["zone"]];
    assert_eq!(written, ["n1", "gpu0", "a"]);

    let eviction = format!("{PODS}/p/eviction");
    refused(&api, "POST", &eviction, json!({ "metadata": { "name": "q" } }), 400, &[]).await;
    refused(&api, "POST", &eviction, json!({ "kind": "Pod", "metadata": { "name": "p" } }), 400, &[]).await;
    let version = &bound["metadata"]["resourceVersion"];
    let body = json!({ "kind": "Eviction", "apiVersion": "policy/v1beta1", "metadata": { "name": "p" },
        "deleteOptions": { "preconditions": { "resourceVersion": version } } });
    refused(&api, "POST", &format!("{eviction}?dryRun=All"), body.clone(), 201, &[]).await;
    api.ok("POST", &eviction, body).await;
    let leaving = api.get(&format!("{PODS}/p")).await;
    assert!(leaving["metadata"]["deletionTimestamp"].is_string());
    let condition =
        leaving["status"]["conditions"].as_array().unwrap().iter().find(|one| one["type"] == "DisruptionTarget");
    assert_eq!(condition.unwrap()["reason"], "EvictionByEvictionAPI");
}

#[tokio::test]
async fn parameters_are_checked_for_their_form() {
    let api = TestApi::start().await;
    for (method, query, code, fields) in [
        ("POST", "fieldManager=kubectl-edit", 201, vec![]),
        ("POST", "fieldManager=a%07b", 422, vec!["fieldManager"]),
        ("POST", "fieldValidation=Some&dryRun=Some", 422, vec!["dryRun", "fieldValidation"]),
        ("GET", "timeoutSeconds=abc", 400, vec![]),
        ("GET", "limit=abc", 400, vec![]),
        ("GET", "limit=-1&timeoutSeconds=5", 200, vec![]),
        ("GET", "sendInitialEvents=true", 422, vec!["sendInitialEvents"]),
        ("GET", "resourceVersionMatch=Near", 422, vec!["resourceVersionMatch", "resourceVersionMatch"]),
        ("GET", "watch=1&sendInitialEvents=1", 422, vec!["resourceVersionMatch"]),
    ] {
        let sent = if method == "POST" { config_map("a", "1") } else { Value::Null };
        let reply = api.send(method, &format!("{MAPS}?{query}"), sent).await;
        let causes = reply.body.pointer("/details/causes").and_then(Value::as_array).cloned().unwrap_or_default();
        let found: Vec<&str> = causes.iter().filter_map(|cause| cause["field"].as_str()).collect();
        assert_eq!((reply.code, &found), (code, &fields), "{method} {query}: {}", reply.text);
    }
    let long = format!("{MAPS}?fieldManager={}", "x".repeat(129));
    assert_eq!(api.send("POST", &long, config_map("b", "1")).await.body["details"]["kind"], "CreateOptions");
}

#[tokio::test]
async fn what_the_cluster_keeps_about_itself_is_changed_by_nobody_else() {
    let api = TestApi::start().await;
    api.ok("POST", "/api/v1/namespaces", json!({ "metadata": { "name": "kube-system" } })).await;
    let (leases, maps) =
        ("/apis/coordination.k8s.io/v1/namespaces/kube-system/leases", "/api/v1/namespaces/kube-system/configmaps");
    let label = json!({ shoal_plan::cluster::placement::LABEL: "default-scheduler" });
    let placement = json!({ "metadata": { "name": "default-scheduler", "labels": label } });
    let caller = Caller::new(Identity::controller("shoal"), 0);
    for (resource, body) in [(id::LEASES, placement.clone()), (id::CONFIG_MAPS, config_map("shoal-revoked", "1"))] {
        let command = Command::Create { resource, namespace: "kube-system".into(), body };
        api.service.registry.execute(&caller, command).await.unwrap();
    }
    refused(&api, "POST", leases, placement, 403, &[]).await;
    for path in [format!("{leases}/default-scheduler"), format!("{maps}/shoal-revoked")] {
        refused(&api, "DELETE", &path, Value::Null, 403, &[]).await;
        refused(&api, "PATCH", &path, json!({ "metadata": { "labels": null, "annotations": { "a": "b" } } }), 403, &[])
            .await;
    }
    refused(&api, "DELETE", leases, Value::Null, 403, &[]).await;
    api.ok("POST", leases, json!({ "metadata": { "name": "mine" } })).await;
    api.ok("DELETE", &format!("{leases}/mine"), Value::Null).await;
}

#[tokio::test]
async fn bodies_that_would_fill_the_memory_are_asked_to_come_again() {
    let mut api = TestApi::start().await;
    let path = "/api/v1/namespaces/default/configmaps";
    let map = |name: &str, bytes: usize| json!({ "metadata": { "name": name }, "data": { "a": "x".repeat(bytes) } });
    let all = RequestLimits::default().body_bytes / BODY_UNIT_BYTES;
    let (bodies, other) = (UserShares::new(all), Identity::new("other", &[]));
    *Arc::get_mut(&mut api.service).unwrap().filters.last_mut().unwrap() = Box::new(BodyLimit(bodies.clone()));
    let held = bodies.take(&other, all - 4).unwrap();
    assert_eq!(api.send("POST", path, map("small", 100)).await.code, 201);
    let refused = api.send("POST", path, map("large", 8_000)).await;
    assert_eq!((refused.code, refused.headers["retry-after"].as_bytes()), (429, &b"1"[..]));
    // One that does not say how long it is counts as the longest.
    let unknown = body::stream(futures::stream::iter([Ok(Bytes::from(map("unsaid", 1).to_string()))]));
    let request = Request::builder().method("POST").uri(path).body(unknown).unwrap();
    assert_eq!(api.raw(request, Some(Identity::admin())).await.status(), 429);
    assert_eq!(api.get(path).await["items"].as_array().map(Vec::len), Some(1));
    drop(held);
    assert_eq!(api.send("POST", path, map("large", 8_000)).await.code, 201);
    assert!(bodies.take(&other, all).is_ok(), "all was given back");
}

#[tokio::test]
async fn who_asks_without_end_keeps_nobody_else_out() {
    let api = TestApi::start().await;
    let admin = Identity::admin();
    let mut held = Vec::new();
    while let Some(permit) = api.service.seats.take(Flow::of_user(&admin.user), None, &Flows::default()).await {
        held.push(permit);
    }
    assert_eq!(held.len(), RequestLimits::default().in_flight / 2);
    let ask = |who: Identity| {
        let request = Request::builder().uri("/version").body(body::empty()).unwrap();
        api.raw(request, Some(who))
    };
    assert_eq!(ask(admin.clone()).await.status(), 429);
    assert_eq!(ask(Identity::new("jane", &[])).await.status(), 200);
    drop(held);
    assert_eq!(ask(admin).await.status(), 200);
}

#[tokio::test]
async fn requests_are_served_if_a_priority_level_exists_before_any_flow_schema() {
    let api = TestApi::start().await;
    let limited = json!({ "nominalConcurrencyShares": 5, "limitResponse": { "type": "Reject" } });
    let level = json!({ "metadata": { "name": "catch-all" }, "spec": { "type": "Limited", "limited": limited } });
    api.ok("POST", "/apis/flowcontrol.apiserver.k8s.io/v1/prioritylevelconfigurations", level).await;
    api.look();
    let metrics = api.send("GET", "/metrics", Value::Null).await;
    assert_eq!(metrics.code, 200, "{}", metrics.text);
    let all = RequestLimits::default().in_flight;
    let has_all_seats = format!("nominal_limit_seats{{priority_level=\"catch-all\"}} {all}\n");
    assert!(metrics.text.contains(&has_all_seats), "{}", metrics.text);
}

#[tokio::test]
async fn a_flow_schema_without_seats_does_not_lock_out_administrators() {
    let api = TestApi::start().await;
    let group = "/apis/flowcontrol.apiserver.k8s.io/v1";
    let limited =
        json!({ "nominalConcurrencyShares": 0, "borrowingLimitPercent": 0, "limitResponse": { "type": "Reject" } });
    let level = json!({ "metadata": { "name": "none" }, "spec": { "type": "Limited", "limited": limited } });
    api.ok("POST", &format!("{group}/prioritylevelconfigurations"), level).await;
    let rule = json!({
        "subjects": [{ "kind": "User", "user": { "name": "*" } }],
        "nonResourceRules": [{ "verbs": ["*"], "nonResourceURLs": ["*"] }],
    });
    let spec = json!({ "priorityLevelConfiguration": { "name": "none" }, "rules": [rule] });
    api.ok("POST", &format!("{group}/flowschemas"), json!({ "metadata": { "name": "all" }, "spec": spec })).await;
    api.look();
    for (user, code) in [(Identity::new("jane", &[]), 429), (Identity::admin(), 200)] {
        let request = Request::builder().uri("/version").body(body::empty()).unwrap();
        assert_eq!(api.raw(request, Some(user)).await.status(), code);
    }
}
