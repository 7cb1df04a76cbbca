//! Admission webhooks, served over real TLS.

mod faults;
mod lockout;
mod patches;
pub(super) mod stalls;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::webhook_server::{Reply, WebhookServer};
use super::*;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::Command;
use shoal_registry::options::WriteOptions;
use shoal_registry::{AuditAnnotations, Caller, row};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const PODS: &str = "/api/v1/namespaces/default/pods";
const MUTATING: &str = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations";
const VALIDATING: &str = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";

/// The response to `review`. It allows the request unless `fields` deny it.
fn reply(review: &Value, fields: Value) -> Reply {
    let response = with(json!({ "uid": review["request"]["uid"], "allowed": true }), fields);
    Reply::Json(json!({ "apiVersion": review["apiVersion"], "kind": "AdmissionReview", "response": response }))
}

fn allow(review: &Value) -> Reply {
    reply(review, json!({}))
}

fn patch_fields(operations: &Value) -> Value {
    json!({ "patchType": "JSONPatch", "patch": STANDARD.encode(operations.to_string()) })
}

fn add(review: &Value, path: &str, value: Value) -> Reply {
    reply(review, patch_fields(&json!([{ "op": "add", "path": path, "value": value }])))
}

fn with(mut object: Value, fields: Value) -> Value {
    let Value::Object(fields) = fields else { unreachable!() };
    object.as_object_mut().unwrap().extend(fields);
    object
}

fn rule(operations: &[&str], group: &str, version: &str, resources: &[&str]) -> Value {
    json!([{ "operations": operations, "apiGroups": [group], "apiVersions": [version], "resources": resources }])
}

/// The webhook `NAME.example.com` at the path `/NAME`, for every request unless `fields` has rules.
fn webhook(server: &WebhookServer, name: &str, fields: Value) -> Value {
    let webhook = json!({
        "name": format!("{name}.example.com"), "clientConfig": server.client_config(&format!("/{name}")),
        "rules": rule(&["*"], "*", "*", &["*/*"]), "sideEffects": "None", "admissionReviewVersions": ["v1"],
    });
    with(webhook, fields)
}

/// Replaces the configuration `test` in `collection`.
async fn configure(api: &TestApi, collection: &str, webhooks: &[Value]) {
    api.send("DELETE", &format!("{collection}/test"), Value::Null).await;
    let created = api.send("POST", collection, json!({ "metadata": { "name": "test" }, "webhooks": webhooks })).await;
    assert_eq!((created.code, warnings(&created)), (201, vec![]), "{created:?}");
}

fn warnings(response: &TestResponse) -> Vec<&str> {
    response.headers.get_all("warning").iter().map(|value| value.to_str().unwrap()).collect()
}

fn message(response: &TestResponse) -> &str {
    response.body["message"].as_str().unwrap_or_default()
}

fn paths(server: &WebhookServer) -> Vec<String> {
    server.take_calls().into_iter().map(|(path, _)| path).collect()
}

fn only_request(server: &WebhookServer) -> Value {
    let mut calls = server.take_calls();
    assert_eq!(calls.len(), 1, "{calls:?}");
    calls.remove(0).1["request"].take()
}

async fn send_as(api: &TestApi, identity: &Identity, method: &str, path: &str, sent: &Value) -> TestResponse {
    let content_type = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
    let request = Request::builder().method(method).uri(path).header(CONTENT_TYPE, content_type);
    read(api.raw(request.body(body::full(sent.to_string())).unwrap(), Some(identity.clone())).await).await
}

/// Binds `user` to a ClusterRole with all verbs on `resource`, which may be `*`.
async fn grant(api: &TestApi, user: &str, resource: &str) -> Identity {
    let rbac = "/apis/rbac.authorization.k8s.io/v1";
    let rules = json!([{ "verbs": ["*"], "apiGroups": ["*"], "resources": [resource] }]);
    api.ok("POST", &format!("{rbac}/clusterroles"), json!({ "metadata": { "name": user }, "rules": rules })).await;
    let binding = json!({
        "metadata": { "name": user }, "subjects": [{ "kind": "User", "name": user }],
        "roleRef": { "kind": "ClusterRole", "name": user },
    });
    api.ok("POST", &format!("{rbac}/clusterrolebindings"), binding).await;
    api.look();
    Identity::new(user, &[])
}

async fn execute(api: &TestApi, identity: Identity, command: Command) -> Result<(), Status> {
    api.service.registry.execute(&Caller::new(identity, 0), command).await.map(drop)
}

fn create_pod(namespace: &str, name: &str) -> Command {
    Command::Create { resource: id::PODS, namespace: namespace.into(), body: pod(name) }
}

#[tokio::test]
async fn webhooks_mutate_in_order_and_validate_the_final_object() {
    let server = WebhookServer::start(|path, review| match path {
        "/inject" => add(review, "/spec/containers/-", json!({ "name": "sidecar", "image": "i", "unknown": 1 })),
        // Like many real webhooks, it relies on fields that Go always encodes and on a lenient `replace`.
        "/limit" => reply(
            review,
            patch_fields(&json!([
                { "op": "add", "path": "/spec/containers/1/resources/limits", "value": { "cpu": 0.5 } },
                { "op": "replace", "path": "/metadata/labels", "value": { "a": "b" } },
            ])),
        ),
        _ => reply(review, json!({ "warnings": ["careful"] })),
    })
    .await;
    let api = TestApi::start().await;
    server.expose(&api).await;
    let by_service =
        json!({ "clientConfig": server.service_config("/limit"), "admissionReviewVersions": ["v9", "v1beta1"] });
    configure(&api, MUTATING, &[webhook(&server, "inject", json!({})), webhook(&server, "limit", by_service)]).await;
    configure(&api, VALIDATING, &[webhook(&server, "check", json!({}))]).await;

    let created = api.send("POST", PODS, pod("a")).await;
    assert_eq!((created.code, warnings(&created)), (201, vec!["299 - \"careful\""]), "{created:?}");
    let sidecar = &created.body["spec"]["containers"][1];
    assert_eq!((&sidecar["resources"]["requests"]["cpu"], &sidecar["unknown"]), (&json!("500m"), &Value::Null));
    assert_eq!(sidecar["volumeMounts"].as_array().unwrap().len(), 1, "built-in plugins ran again");
    assert_eq!(created.body["metadata"]["labels"]["a"], "b");

    let [(_, inject), (_, limit), (_, check)] = <[_; 3]>::try_from(server.take_calls()).unwrap();
    assert_eq!(
        (&inject["apiVersion"], &limit["apiVersion"]),
        (&json!("admission.k8s.io/v1"), &json!("admission.k8s.io/v1beta1"))
    );
    let request = &inject["request"];
    assert_eq!(request["kind"], json!({ "group": "", "version": "v1", "kind": "Pod" }));
    assert_eq!((&request["operation"], &request["oldObject"]), (&json!("CREATE"), &Value::Null));
    assert_eq!(
        (&request["object"]["kind"], &request["userInfo"]["username"]),
        (&json!("Pod"), &json!("kubernetes-admin"))
    );
    assert_eq!(limit["request"]["object"]["spec"]["containers"][1]["terminationMessagePolicy"], "File");
    assert_eq!(check["request"]["object"]["spec"], created.body["spec"]);
    assert_ne!(request["uid"], check["request"]["uid"]);
    let metrics = api.service.metrics.text(&[]);
    let series = r#"apiserver_admission_webhook_request_total{code="200",name="limit.example.com",operation="CREATE",rejected="false",type="admit"} 1"#;
    assert!(metrics.contains(series), "{metrics}");
}

#[tokio::test]
async fn webhook_denial_keeps_its_code_reason_causes_and_warnings() {
    let details = json!({ "kind": "Thing", "causes": [{ "reason": "Custom", "message": "m", "field": "data.k" }] });
    let cases = [
        (json!({ "code": 418, "reason": "Teapot", "message": "no", "details": details }), 418, ": no"),
        (json!({ "code": 200, "reason": "Because" }), 400, ": Because"),
        (Value::Null, 400, " without explanation"),
    ];
    let statuses: Vec<Value> = cases.iter().map(|case| case.0.clone()).collect();
    let server = WebhookServer::start(move |_, review| {
        let case: usize = review["request"]["object"]["data"]["k"].as_str().unwrap().parse().unwrap();
        reply(review, json!({ "allowed": false, "status": statuses[case], "warnings": ["one", "two"] }))
    })
    .await;
    let api = TestApi::start().await;
    configure(&api, VALIDATING, &[webhook(&server, "deny", json!({ "failurePolicy": "Ignore" }))]).await;
    for (case, (status, code, suffix)) in cases.iter().enumerate() {
        let denied = api.send("POST", MAPS, config_map("a", &case.to_string())).await;
        assert_eq!((denied.code, &denied.body["details"]), (*code, &status["details"]));
        assert_eq!(denied.body["reason"], status["reason"].as_str().unwrap_or_default());
        assert_eq!(message(&denied), format!("admission webhook \"deny.example.com\" denied the request{suffix}"));
        assert_eq!(warnings(&denied), ["299 - \"one\"", "299 - \"two\""]);
    }
    let series = r#"apiserver_admission_webhook_rejection_count{error_type="no_error",name="deny.example.com",operation="CREATE",rejection_code="400",type="validating"} 2"#;
    assert!(api.service.metrics.text(&[]).contains(series));
    assert_eq!(api.service.registry.admission_status().failing_webhooks, []);
}

#[tokio::test]
async fn webhook_is_reinvoked_only_if_needed_and_at_most_once() {
    let server = WebhookServer::start(|path, review| match path {
        "/idle" => allow(review),
        _ => add(review, &format!("/data{path}"), review["request"]["uid"].clone()),
    })
    .await;
    let api = TestApi::start().await;
    let cases: [(&[(&str, &str)], &[&str]); 4] = [
        (&[("a", "IfNeeded"), ("b", "Never")], &["/a", "/b", "/a"]),
        (&[("a", "Never"), ("b", "IfNeeded")], &["/a", "/b"]),
        (&[("a", "IfNeeded"), ("idle", "Never")], &["/a", "/idle"]),
        (&[("a", "IfNeeded"), ("b", "IfNeeded")], &["/a", "/b", "/a", "/b"]),
    ];
    for (case, (policies, expected)) in cases.into_iter().enumerate() {
        let webhooks: Vec<_> = policies
            .iter()
            .map(|(name, policy)| webhook(&server, name, json!({ "reinvocationPolicy": policy })))
            .collect();
        configure(&api, MUTATING, &webhooks).await;
        api.ok("POST", MAPS, config_map(&format!("case-{case}"), "v")).await;
        assert_eq!(paths(&server), expected, "{policies:?}");
    }
}

#[tokio::test]
async fn webhook_sees_deletes_dry_runs_connects_and_controllers() {
    let server = WebhookServer::start(|_, review| match review["request"]["operation"].as_str() {
        Some("CONNECT") => reply(review, json!({ "allowed": false, "status": { "code": 403 } })),
        _ => allow(review),
    })
    .await;
    let api = TestApi::start().await;
    configure(&api, VALIDATING, &[webhook(&server, "all", json!({}))]).await;

    execute(&api, Identity::controller("daemonset-controller"), create_pod("default", "a")).await.unwrap();
    let user = only_request(&server)["userInfo"].take();
    assert_eq!(user["username"], "system:serviceaccount:kube-system:daemon-set-controller");
    assert!(user["groups"].as_array().unwrap().contains(&json!("system:serviceaccounts:kube-system")));

    let stored = api.get(&format!("{PODS}/a")).await;
    let uid = stored["metadata"]["uid"].as_str().unwrap().to_owned();
    let bind = Command::Bind { key: ObjectKey::new(id::PODS, "default", "a"), uid, node: "n1".into() };
    execute(&api, Identity::controller("default-scheduler"), bind).await.unwrap();
    let binding = only_request(&server);
    assert_eq!(
        (&binding["userInfo"]["username"], &binding["object"]["kind"]),
        (&json!("system:kube-scheduler"), &json!("Binding"))
    );

    assert_eq!(api.send("POST", &format!("{PODS}/a/attach?container=c&stdin=true"), Value::Null).await.code, 403);
    let attach = only_request(&server);
    assert_eq!((&attach["subResource"], &attach["name"]), (&json!("attach"), &json!("a")));
    assert_eq!(
        attach["object"],
        json!({ "apiVersion": "v1", "kind": "PodAttachOptions", "container": "c", "stdin": true })
    );

    api.ok("DELETE", &format!("{PODS}/a?dryRun=All"), Value::Null).await;
    let delete = only_request(&server);
    assert_eq!((&delete["dryRun"], &delete["object"]), (&json!(true), &Value::Null));
    assert_eq!(delete["oldObject"]["spec"]["nodeName"], "n1");
}

#[tokio::test]
async fn webhook_gets_the_equivalent_version_that_its_rule_names() {
    let server = WebhookServer::start(|_, review| match review["request"]["kind"]["kind"].as_str() {
        Some("Car") => add(review, "/seen", review["request"]["oldObject"]["apiVersion"].clone()),
        _ => add(review, "/spec/targetCPUUtilizationPercentage", 42.into()),
    })
    .await;
    let api = TestApi::start().await;
    let schema = json!({ "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } });
    let versions =
        ["v1", "v2"].map(|name| json!({ "name": name, "served": true, "storage": name == "v2", "schema": schema }));
    let spec = json!({ "group": "example.com", "scope": "Cluster", "names": { "plural": "cars", "kind": "Car" }, "versions": versions });
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let mut definition =
        api.ok("POST", definitions, json!({ "metadata": { "name": "cars.example.com" }, "spec": spec })).await;
    definition["status"]["conditions"] = json!([{ "type": "Established", "status": "True" }]);
    api.ok("PUT", &format!("{definitions}/cars.example.com/status"), definition).await;
    let car = json!({ "apiVersion": "example.com/v2", "kind": "Car", "metadata": { "name": "a" } });
    api.ok("POST", "/apis/example.com/v2/cars", car).await;
    let cars = rule(&["*"], "example.com", "v1", &["cars"]);
    let webhooks = [
        webhook(&server, "cars", json!({ "rules": cars })),
        webhook(&server, "exact", json!({ "rules": cars, "matchPolicy": "Exact" })),
        webhook(&server, "autoscalers", json!({ "rules": rule(&["*"], "autoscaling", "v1", &["*"]) })),
    ];
    configure(&api, MUTATING, &webhooks).await;

    let car = api.patch("/apis/example.com/v2/cars/a", "merge-patch", json!({ "color": "red" })).await.body;
    assert_eq!((&car["apiVersion"], &car["seen"]), (&json!("example.com/v2"), &json!("example.com/v1")), "{car}");
    let request = only_request(&server);
    assert_eq!(
        (&request["object"]["apiVersion"], &request["requestKind"]["version"]),
        (&json!("example.com/v1"), &json!("v2"))
    );

    let spec =
        json!({ "scaleTargetRef": { "apiVersion": "apps/v1", "kind": "Deployment", "name": "a" }, "maxReplicas": 2 });
    let path = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers";
    let autoscaler = api.ok("POST", path, json!({ "metadata": { "name": "a" }, "spec": spec })).await;
    assert_eq!(autoscaler["spec"]["metrics"][0]["resource"]["target"]["averageUtilization"], 42);
    assert_eq!(only_request(&server)["object"]["apiVersion"], "autoscaling/v1");
}

#[tokio::test]
async fn webhook_selectors_and_match_conditions_decide_the_call() {
    let server = WebhookServer::start(|_, review| allow(review)).await;
    let api = TestApi::start().await;
    let condition = |expression: &str| json!([{ "name": "c", "expression": expression }]);
    let cases = [
        (json!({ "objectSelector": { "matchLabels": { "v": "1" } } }), 1, 201),
        (json!({ "objectSelector": { "matchLabels": { "v": "2" } } }), 0, 201),
        (json!({ "namespaceSelector": { "matchLabels": { "kubernetes.io/metadata.name": "other" } } }), 0, 201),
        (json!({ "matchConditions": condition("object.data.k == '1'") }), 1, 201),
        (json!({ "matchConditions": condition("request.userInfo.username == 'jane'") }), 0, 201),
        (json!({ "matchConditions": condition("object.data.missing == '1'") }), 0, 403),
        (json!({ "matchConditions": condition("object.data.missing == '1'"), "failurePolicy": "Ignore" }), 0, 201),
    ];
    for (case, (fields, calls, code)) in cases.into_iter().enumerate() {
        configure(&api, VALIDATING, &[webhook(&server, "a", fields)]).await;
        let response = api.send("POST", MAPS, config_map(&format!("case-{case}"), "1")).await;
        assert_eq!((paths(&server).len(), response.code), (calls, code), "case {case}: {response:?}");
    }
}

#[tokio::test]
async fn webhook_calls_are_annotated_for_the_audit_log() {
    let server = WebhookServer::start(|path, review| match path {
        "/broken" => Reply::Raw(500, Bytes::new()),
        "/patch" => add(review, "/data/x", "y".into()),
        _ => reply(review, json!({ "auditAnnotations": { "key": "value" } })),
    })
    .await;
    let api = TestApi::start().await;
    configure(&api, MUTATING, &[webhook(&server, "note", json!({})), webhook(&server, "patch", json!({}))]).await;
    configure(&api, VALIDATING, &[webhook(&server, "broken", json!({ "failurePolicy": "Ignore" }))]).await;
    let caller = Caller { audit: AuditAnnotations::enabled(true), ..Caller::new(Identity::admin(), 0) };
    let (maps, options) = (row(id::CONFIG_MAPS).unwrap(), WriteOptions::default());
    api.service.registry.create(&caller, maps, "default", config_map("a", "1"), &options).await.unwrap();
    let annotations: Vec<String> =
        caller.audit.to_vec().into_iter().map(|(key, value)| format!("{key} {value}")).collect();
    let expected = [
        "failed-open.validating.webhook.admission.k8s.io/round_0_index_0 broken.example.com",
        r#"mutation.webhook.admission.k8s.io/round_0_index_0 {"configuration":"test","mutated":false,"webhook":"note.example.com"}"#,
        r#"mutation.webhook.admission.k8s.io/round_0_index_1 {"configuration":"test","mutated":true,"webhook":"patch.example.com"}"#,
        "note.example.com/key value",
        r#"patch.webhook.admission.k8s.io/round_0_index_1 {"configuration":"test","patch":[{"op":"add","path":"/data/x","value":"y"}],"patchType":"JSONPatch","webhook":"patch.example.com"}"#,
    ];
    assert_eq!(annotations, expected);
}
