//! Webhook authentication and authorization, against a real TLS server.

use std::path::{Path, PathBuf};

use futures::FutureExt as _;

use super::webhook_server::{Reply, WebhookServer};
use super::*;
use crate::auth_webhooks::{ReviewSettings, ReviewSetup, ReviewVersion};
use crate::credentials::tokens::ISSUER;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const TOKEN_REVIEWS: &str = "/apis/authentication.k8s.io/v1/tokenreviews";
const ACCESS_REVIEWS: &str = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
const LONG: Duration = Duration::from_secs(30);

/// Writes a kubeconfig for a path of `server`.
pub fn write_kubeconfig(directory: &Path, server: &WebhookServer, path: &str) -> PathBuf {
    let cluster = json!({ "server": server.url(path), "certificate-authority-data": server.ca_bundle() });
    let file = directory.join("webhook.kubeconfig");
    std::fs::write(&file, json!({ "clusters": [{ "name": "c", "cluster": cluster }] }).to_string()).unwrap();
    file
}

async fn start(server: &WebhookServer, version: ReviewVersion, timeout: Duration) -> TestApi {
    let api = TestApi::start().await;
    let directory = tempfile::tempdir().unwrap();
    let load = |path| {
        let config_file = write_kubeconfig(directory.path(), server, path);
        let settings = ReviewSettings { config_file, version, timeout, accepted_ttl: LONG, rejected_ttl: LONG };
        ReviewSetup::load("setting", &settings).unwrap()
    };
    api.service.auth_webhooks.install(load("/authn"), load("/authz"), api.service.registry.store());
    api
}

/// Knows the token `good` as jane. She can list, patch and impersonate, and must not delete.
fn policy(path: &str, review: &Value) -> Reply {
    let user = json!({ "username": "jane", "uid": "7", "groups": ["dev"], "extra": { "team": ["a"] } });
    let spec = &review["spec"];
    let subject = if path == "/authn" { &spec["token"] } else { &spec["resourceAttributes"]["verb"] };
    let status = match subject.as_str().unwrap_or_default() {
        "good" => json!({ "authenticated": true, "user": user }),
        "foreign" => json!({ "authenticated": true, "user": user, "audiences": ["vault"] }),
        "nameless" => json!({ "authenticated": true }),
        "garbage" => return Reply::Raw(200, "<html>".into()),
        "endless" => return Reply::Endless,
        "list" | "patch" | "impersonate" => json!({ "allowed": true, "reason": "on call" }),
        "create" => json!({ "allowed": spec["resourceAttributes"]["name"] == "permitted" }),
        "delete" => json!({ "denied": true, "reason": "frozen" }),
        "deletecollection" => json!({ "allowed": true, "denied": true }),
        _ => json!({}),
    };
    Reply::Json(json!({ "status": status }))
}

async fn send(api: &TestApi, token: &str, request: http::request::Builder, body: &str) -> TestResponse {
    let request = request.header("authorization", format!("Bearer {token}"));
    read(api.raw(request.body(body::full(body.to_owned())).unwrap(), None).await).await
}

async fn account_token(api: &TestApi) -> String {
    let issued =
        api.ok("POST", "/api/v1/namespaces/default/serviceaccounts/default/token", json!({ "spec": {} })).await;
    issued["status"]["token"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn auth_webhooks_get_reviews_once_and_decide() {
    for (version, name, groups) in [(ReviewVersion::V1, "v1", "groups"), (ReviewVersion::V1Beta1, "v1beta1", "group")] {
        let server = WebhookServer::start(policy).await;
        let api = start(&server, version, LONG).await;
        for _ in 0..2 {
            assert_eq!(send(&api, "good", Request::get(MAPS), "").await.code, 200);
        }
        let calls = server.take_calls();
        assert_eq!(calls.len(), 2);
        assert_eq!(calls[0].1["apiVersion"], format!("authentication.k8s.io/{name}"));
        assert_eq!(calls[0].1["spec"], json!({ "token": "good", "audiences": [ISSUER] }));
        let expected = json!({
            "user": "jane", "uid": "7", groups: ["dev", "system:authenticated"], "extra": { "team": ["a"] },
            "resourceAttributes": { "namespace": "default", "verb": "list", "version": "v1", "resource": "configmaps" },
        });
        assert_eq!(calls[1].1["spec"], expected);
    }
}

#[tokio::test]
async fn auth_webhook_rejects_unless_the_response_is_valid_and_positive() {
    let server = WebhookServer::start(policy).await;
    let api = start(&server, ReviewVersion::V1, LONG).await;
    for token in ["unknown", "foreign", "nameless", "garbage", "endless"] {
        assert_eq!(send(&api, token, Request::get(MAPS), "").await.code, 401, "{token}");
    }
    assert_eq!(send(&api, "good", Request::get(format!("{MAPS}/a")), "").await.code, 403);
    let denied = send(&api, "good", Request::delete(format!("{MAPS}/a")), "").await;
    assert!(denied.code == 403 && denied.text.contains(": frozen"), "{denied:?}");
    let contradictory = send(&api, "good", Request::delete(MAPS), "").await;
    assert!(contradictory.code == 500 && contradictory.text.contains("both allow and deny"), "{contradictory:?}");
}

#[tokio::test]
async fn auth_webhook_authorizes_impersonation_and_an_apply_that_creates() {
    let server = WebhookServer::start(policy).await;
    let api = start(&server, ReviewVersion::V1, LONG).await;
    assert_eq!(send(&api, "good", Request::get(MAPS).header("impersonate-user", "joe"), "").await.code, 200);
    for (name, code) in [("permitted", 201), ("other", 403)] {
        let request = Request::patch(format!("{MAPS}/{name}?fieldManager=m"));
        let request = request.header(CONTENT_TYPE, "application/apply-patch+yaml");
        let body = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": name } });
        assert_eq!(send(&api, "good", request, &body.to_string()).await.code, code);
    }
}

#[tokio::test]
async fn auth_webhooks_answer_review_objects() {
    let server = WebhookServer::start(policy).await;
    let api = start(&server, ReviewVersion::V1, LONG).await;
    for (token, audiences, user) in
        [("good", json!([]), "jane"), ("good", json!(["vault"]), ""), ("foreign", json!(["vault"]), "jane")]
    {
        let review = api.ok("POST", TOKEN_REVIEWS, json!({ "spec": { "token": token, "audiences": audiences } })).await;
        assert_eq!(shoal_kube::json::text(&review, "/status/user/username"), user, "{review}");
    }
    let spec =
        json!({ "user": "joe", "extra": { "a": ["b"] }, "resourceAttributes": { "verb": "list", "resource": "pods" } });
    let review = api.ok("POST", ACCESS_REVIEWS, json!({ "spec": spec })).await;
    assert_eq!(review["status"], json!({ "allowed": true, "reason": "on call" }));
    assert_eq!(server.take_calls().last().unwrap().1["spec"]["extra"], spec["extra"]);
}

#[tokio::test]
async fn auth_webhooks_are_not_called_for_what_the_cluster_allows() {
    let server = WebhookServer::start(|_, _| Reply::Hang).await;
    let api = start(&server, ReviewVersion::V1, LONG).await;
    let token = account_token(&api).await;
    api.look();
    assert_eq!(send(&api, &token, Request::get("/api"), "").await.code, 200);
    assert_eq!(send(&api, &format!("{token}x"), Request::get("/api"), "").await.code, 401);
    api.ok("POST", TOKEN_REVIEWS, json!({ "spec": { "token": token, "audiences": ["other"] } })).await;
    let own_node = Request::get("/api/v1/nodes/n1").body(body::empty()).unwrap();
    assert_eq!(api.raw(own_node, Some(Identity::node("n1"))).await.status(), 404);
    assert!(server.take_calls().is_empty());
}

#[tokio::test]
async fn auth_webhook_that_hangs_holds_one_request_at_a_time() {
    let server = WebhookServer::start(|_, _| Reply::Hang).await;
    let api = start(&server, ReviewVersion::V1, Duration::from_millis(20)).await;
    let list = || api.raw(Request::get(MAPS).body(body::empty()).unwrap(), Some(Identity::account("default", "a")));
    for _ in 0..3 {
        let refused = read(list().await).await;
        assert!(refused.code == 500 && refused.text.contains("webhook: the request timed out"), "{refused:?}");
    }
    let mut probe = list().boxed();
    assert!((&mut probe).now_or_never().is_none());
    assert_eq!(list().now_or_never().unwrap().status(), 500);
    let impersonation = Request::get(MAPS).header("impersonate-user", "joe").body(body::empty()).unwrap();
    assert_eq!(api.raw(impersonation, Some(Identity::account("default", "a"))).await.status(), 403);
}

#[tokio::test]
async fn auth_webhook_authorizes_bind_and_escalate() {
    let server = WebhookServer::start(|_, review| {
        let attributes = &review["spec"]["resourceAttributes"];
        let is_allowed = attributes["verb"] == "create" || attributes["name"] == "permitted";
        Reply::Json(json!({ "status": { "allowed": is_allowed } }))
    })
    .await;
    let api = start(&server, ReviewVersion::V1, LONG).await;
    let rules = json!([{ "apiGroups": [""], "resources": ["secrets"], "verbs": ["get"] }]);
    for (plural, name, code, verb) in [
        ("rolebindings", "permitted", 201, "bind"),
        ("rolebindings", "other", 404, "bind"),
        ("roles", "permitted", 201, "escalate"),
        ("roles", "other", 403, "escalate"),
    ] {
        let role = json!({ "apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": name });
        let (field, value) = if plural == "roles" { ("rules", &rules) } else { ("roleRef", &role) };
        let body = json!({ "metadata": { "name": name }, field: value }).to_string();
        let request = Request::post(format!("/apis/rbac.authorization.k8s.io/v1/namespaces/default/{plural}"));
        let response = api.raw(request.body(body::full(body)).unwrap(), Some(Identity::new("jane", &[]))).await;
        assert_eq!(response.status(), code, "{plural} {name}");
        assert_eq!(server.take_calls().last().unwrap().1["spec"]["resourceAttributes"]["verb"], verb);
    }
}

#[tokio::test]
async fn auth_webhook_authorizes_a_signer() {
    use base64::Engine as _;

    const PATH: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
    let server = WebhookServer::start(|_, review| {
        let attributes = &review["spec"]["resourceAttributes"];
        let is_allowed = attributes["verb"] == "update" || attributes["name"] == "permitted.example/*";
        Reply::Json(json!({ "status": { "allowed": is_allowed } }))
    })
    .await;
    let api = start(&server, ReviewVersion::V1, LONG).await;
    let (_, pem) = shoal_mesh::identity::request_in_groups("joe", &[]).unwrap();
    let pem = base64::engine::general_purpose::STANDARD.encode(pem);
    for (name, code) in [("permitted", 200), ("other", 403)] {
        let spec = json!({ "signerName": format!("{name}.example/a"), "usages": ["client auth"], "request": pem });
        let mut csr = api.ok("POST", PATH, json!({ "metadata": { "name": name }, "spec": spec })).await;
        csr["status"] = json!({ "conditions": [{ "type": "Approved", "status": "True" }] });
        let request = Request::put(format!("{PATH}/{name}/approval")).body(body::full(csr.to_string())).unwrap();
        assert_eq!(api.raw(request, Some(Identity::new("jane", &[]))).await.status(), code, "{name}");
    }
}
