//! The authorization webhook behind `authorizer`, the access to parameters, and the explain endpoints.

use std::time::Duration;

use serde_json::{Value, json};

use super::fixtures::{CONFIG_MAPS, GROUP, PODS, install, message, policy, post_as_jane, uninstall};
use crate::auth_webhooks::{ReviewSettings, ReviewSetup, ReviewVersion};
use crate::server::service::tests::auth_webhooks::write_kubeconfig;
use crate::server::service::tests::webhook_server::{Reply, WebhookServer};
use crate::server::service::tests::{TestApi, TestResponse, config_map, pod};

/// Allows every create, and any verb on names that start with `yes`. Fails for the name `broken`. Nothing is cached.
async fn start() -> (TestApi, WebhookServer) {
    let server = WebhookServer::start(|_, review| {
        let attributes = &review["spec"]["resourceAttributes"];
        let name = attributes["name"].as_str().unwrap_or_default();
        if name == "broken" {
            return Reply::Raw(400, "".into());
        }
        let is_allowed = attributes["verb"] == "create" || name.starts_with("yes");
        Reply::Json(json!({ "status": { "allowed": is_allowed, "reason": "on call" } }))
    })
    .await;
    let api = TestApi::start().await;
    let directory = tempfile::tempdir().unwrap();
    let settings = ReviewSettings {
        config_file: write_kubeconfig(directory.path(), &server, "/authz"),
        version: ReviewVersion::V1,
        timeout: Duration::from_secs(30),
        ..ReviewSettings::default()
    };
    api.service.auth_webhooks.install(
        None,
        ReviewSetup::load("setting", &settings).unwrap(),
        api.service.registry.store(),
    );
    (api, server)
}

fn check(name: &str) -> String {
    format!("authorizer.group('').resource('secrets').name('{name}').check('use')")
}

/// The attributes of the reviews that `check` has caused since the last call.
fn take_checks(server: &WebhookServer) -> Vec<Value> {
    let attributes = server.take_calls().into_iter().map(|(_, review)| review["spec"]["resourceAttributes"].clone());
    attributes.filter(|attributes| attributes["verb"] == "use").collect()
}

async fn create_under(api: &TestApi, spec: Value) -> TestResponse {
    install(api, "validating", "p", "configmaps", spec, "{}").await;
    let response = post_as_jane(api, &format!("{CONFIG_MAPS}?dryRun=All"), &config_map("a", "b")).await;
    uninstall(api, "validating").await;
    response
}

#[tokio::test]
async fn auth_webhook_decides_the_checks_of_a_policy() {
    let (api, server) = start().await;
    let [yes, no, broken] = ["yes", "no", "broken"].map(check);
    for (expression, calls) in [
        (format!("{yes}.allowed() && {yes}.reason() == 'on call'"), 1),
        (format!("{yes}.allowed() && !{no}.allowed()"), 2),
        (format!("!{no}.errored()"), 1),
        (format!("!{broken}.allowed() && {broken}.error().contains('400')"), 1),
        (format!("{}.error().contains('too large')", check(&"y".repeat(20_000))), 0),
    ] {
        let response = create_under(&api, json!({ "validations": [{ "expression": expression }] })).await;
        assert_eq!(response.code, 201, "{}", message(&response));
        assert_eq!(take_checks(&server).len(), calls, "{expression}");
    }
    let spec = json!({ "validations": [{ "expression": format!("{no}.allowed()") }] });
    assert_eq!(create_under(&api, spec.clone()).await.code, 422);
    assert_eq!(take_checks(&server), [json!({ "verb": "use", "version": "*", "resource": "secrets", "name": "no" })]);

    install(&api, "validating", "p", "configmaps", spec, "{}").await;
    api.ok("POST", CONFIG_MAPS, config_map("by-an-administrator", "b")).await;
    assert!(server.take_calls().is_empty());
}

#[tokio::test]
async fn auth_webhook_gets_a_limited_chain_of_dependent_checks() {
    let (api, server) = start().await;
    for (length, code) in [(16, 201), (17, 422)] {
        let variable = |at: usize| {
            let previous = at.checked_sub(1).map_or("true".to_owned(), |previous| format!("variables.v{previous}"));
            let expression = format!("{previous} && {}.allowed()", check(&format!("yes{at}")));
            json!({ "name": format!("v{at}"), "expression": expression })
        };
        let variables: Vec<Value> = (0..length).map(variable).collect();
        let validations = json!([{ "expression": format!("variables.v{}", length - 1) }]);
        let response = create_under(&api, json!({ "variables": variables, "validations": validations })).await;
        assert_eq!((response.code, take_checks(&server).len()), (code, 16), "{}", message(&response));
    }
}

#[tokio::test]
async fn auth_webhook_decides_the_match_conditions_of_an_admission_webhook() {
    let (api, _server) = start().await;
    let condition = "!authorizer.requestResource.check('skip').allowed()";
    let webhook = json!({
        "name": "w.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "clientConfig": { "service": { "namespace": "default", "name": "none" } },
        "rules": [{ "apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"] }],
        "matchConditions": [{ "name": "c", "expression": condition }],
    });
    let configuration = json!({ "metadata": { "name": "a" }, "webhooks": [webhook] });
    api.ok("POST", &format!("{GROUP}/validatingwebhookconfigurations"), configuration).await;
    assert_eq!(post_as_jane(&api, CONFIG_MAPS, &config_map("yes", "b")).await.code, 201);
    let called = post_as_jane(&api, CONFIG_MAPS, &config_map("no", "b")).await;
    assert!(message(&called).contains("failed calling webhook"), "{called:?}");
}

#[tokio::test]
async fn auth_webhook_authorizes_access_to_parameters() {
    let (api, _server) = start().await;
    let spec =
        json!({ "paramKind": { "apiVersion": "v1", "kind": "ConfigMap" }, "validations": [{ "expression": "true" }] });
    api.ok("POST", &format!("{GROUP}/validatingadmissionpolicies"), policy("validating", "p", "pods", spec)).await;
    for (name, code) in [("yes", 201), ("no", 422)] {
        let reference = json!({ "name": name, "namespace": "default", "parameterNotFoundAction": "Deny" });
        let spec = json!({ "policyName": "p", "paramRef": reference, "validationActions": ["Deny"] });
        let binding = json!({ "metadata": { "name": name }, "spec": spec });
        let response = post_as_jane(&api, &format!("{GROUP}/validatingadmissionpolicybindings"), &binding).await;
        assert_eq!(response.code, code, "{response:?}");
    }
}

#[tokio::test]
async fn auth_webhook_authorizes_the_explain_endpoints() {
    let (api, _server) = start().await;
    // The test server has no planner, so a preview that is authorized gets 503.
    for (name, code) in [("yes", 503), ("no", 403), ("broken", 500)] {
        let object = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "namespace": "default", "name": name } });
        let response = post_as_jane(&api, "/shoal/v1/explain/plan", &json!({ "objects": [object] })).await;
        assert_eq!(response.code, code, "{response:?}");
    }
    for (name, address) in [("yes", "10.42.0.2"), ("yes-peer", "10.42.0.3"), ("hidden-peer", "10.42.0.4")] {
        let mut sent = pod(name);
        sent["spec"]["nodeName"] = "n1".into();
        api.ok("POST", PODS, sent).await;
        let status = json!({ "status": { "phase": "Running", "podIP": address, "podIPs": [{ "ip": address }] } });
        assert_eq!(api.patch(&format!("{PODS}/{name}/status"), "merge-patch", status).await.code, 200);
    }
    for (to, peer, is_shown) in [("10.42.0.3", "yes-peer", true), ("10.42.0.4", "hidden-peer", false)] {
        let request =
            json!({ "namespace": "default", "pod": "yes", "to": to, "port": 80, "protocol": "TCP", "domain": "local" });
        let trace = post_as_jane(&api, "/shoal/v1/explain/trace", &request).await;
        assert_eq!((trace.code, trace.text.contains(peer)), (200, is_shown), "{trace:?}");
    }
}

#[tokio::test]
async fn auth_webhook_failure_is_an_evaluation_error_of_an_access_review() {
    let (api, server) = start().await;
    let attributes =
        json!({ "verb": "use", "resource": "pods", "name": "broken", "fieldSelector": { "rawSelector": "a=b" } });
    let review = json!({ "spec": { "user": "joe", "resourceAttributes": attributes } });
    let status = api.ok("POST", "/apis/authorization.k8s.io/v1/subjectaccessreviews", review).await["status"].take();
    let error = "failed to call the authorization webhook: the webhook returned 400 Bad Request";
    assert_eq!(status, json!({ "allowed": false, "evaluationError": error }));
    let requirement = json!({ "key": "a", "operator": "In", "values": ["b"] });
    assert_eq!(take_checks(&server)[0]["fieldSelector"], json!({ "requirements": [requirement] }));
}
