//! The built-in admission plugins and commit guards, through the API.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::Request;
use serde_json::{Value, json};

use super::super::{TestApi, TestResponse, body, pod, read};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::Command;
use shoal_plan::cluster::fencing::{AT_MOST_ONE, FENCED};
use shoal_plan::command::Regarding;
use shoal_registry::Caller;
use shoal_registry::identity::Identity;

const PODS: &str = "/api/v1/namespaces/default/pods";
const EVENTS: &str = "/api/v1/namespaces/default/events";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

async fn send_as(api: &TestApi, identity: Identity, method: &str, path: &str, sent: &Value) -> TestResponse {
    let content_type = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
    let request = Request::builder().method(method).uri(path).header("content-type", content_type);
    read(api.raw(request.body(body::full(Bytes::from(sent.to_string()))).unwrap(), Some(identity)).await).await
}

fn assert_forbidden(response: &TestResponse, reason: &str) {
    assert!(response.code == 403 && response.text.contains(reason), "expected {reason:?}: {response:?}");
}

/// Gives the user `jane` these rules in the whole cluster.
async fn grant_jane(api: &TestApi, name: &str, rules: Value) -> Identity {
    api.ok("POST", &format!("{RBAC}/clusterroles"), json!({ "metadata": { "name": name }, "rules": rules })).await;
    let binding = json!({
        "metadata": { "name": name }, "subjects": [{ "kind": "User", "name": "jane" }],
        "roleRef": { "kind": "ClusterRole", "name": name },
    });
    api.ok("POST", &format!("{RBAC}/clusterrolebindings"), binding).await;
    api.look();
    Identity::new("jane", &[])
}

#[tokio::test]
async fn rbac_finalizer_and_owner_changes_are_not_escalation() {
    let api = TestApi::start().await;
    let rules = json!([{ "verbs": ["patch"], "apiGroups": ["rbac.authorization.k8s.io"], "resources": ["*"] }]);
    let jane = grant_jane(&api, "patcher", rules).await;
    let metadata = json!({ "name": "held", "finalizers": ["example.com/hold"] });
    let role = json!({ "metadata": metadata, "rules": [{ "verbs": ["*"], "apiGroups": ["*"], "resources": ["*"] }] });
    let binding = json!({ "metadata": metadata, "roleRef": { "kind": "ClusterRole", "name": "gone" } });
    let owners = json!([{ "apiVersion": "v1", "kind": "Namespace", "name": "default", "uid": "u" }]);
    for (collection, object, code) in [
        ("namespaces/default/roles", &role, 403),
        ("clusterroles", &role, 403),
        ("namespaces/default/rolebindings", &binding, 404),
        ("clusterrolebindings", &binding, 404),
    ] {
        api.ok("POST", &format!("{RBAC}/{collection}"), object.clone()).await;
        let path = format!("{RBAC}/{collection}/held");
        let labels = json!({ "metadata": { "finalizers": null, "labels": { "a": "b" } } });
        assert_eq!(send_as(&api, jane.clone(), "PATCH", &path, &labels).await.code, code, "{collection}");
        let released = json!({ "metadata": { "finalizers": null, "ownerReferences": owners } });
        let response = send_as(&api, jane.clone(), "PATCH", &path, &released).await;
        assert_eq!(response.code, 200, "{collection}: {response:?}");
    }
}

#[tokio::test]
async fn rbac_aggregation_rule_needs_all_resources_and_all_urls() {
    let api = TestApi::start().await;
    let rules = json!([{ "verbs": ["create", "patch"], "apiGroups": ["*"], "resources": ["*"] }]);
    let jane = grant_jane(&api, "writer", rules).await;
    let aggregation = json!({ "clusterRoleSelectors": [{ "matchLabels": { "a": "b" } }] });
    let role = |name: &str| json!({ "metadata": { "name": name }, "aggregationRule": aggregation });
    let path = format!("{RBAC}/clusterroles");
    assert_forbidden(&send_as(&api, jane.clone(), "POST", &path, &role("new")).await, "cluster-admin privileges");
    api.ok("POST", &path, role("old")).await;
    let removal = json!({ "aggregationRule": null });
    assert_forbidden(&send_as(&api, jane, "PATCH", &format!("{path}/old"), &removal).await, "cluster-admin privileges");
}

#[tokio::test]
async fn mirror_pod_may_not_reference_credentials() {
    let api = TestApi::start().await;
    let mirror = |field: &str, value: Value| {
        let mut pod = pod("mirror");
        pod["metadata"]["annotations"] = json!({ "kubernetes.io/config.mirror": "x" });
        pod["spec"]["nodeName"] = "n1".into();
        pod["spec"][field] = value;
        pod
    };
    let token = json!({ "sources": [{ "serviceAccountToken": { "path": "t" } }] });
    let ceph = json!({ "monitors": ["m"], "secretRef": { "name": "s" } });
    for (field, value, reason) in [
        ("serviceAccountName", json!("default"), "service accounts"),
        ("serviceAccount", json!("default"), "service accounts"),
        ("imagePullSecrets", json!([{ "name": "s" }]), "reference secrets"),
        ("volumes", json!([{ "name": "v", "secret": { "secretName": "s" } }]), "reference secrets"),
        ("volumes", json!([{ "name": "v", "cephfs": ceph }]), "reference secrets"),
        ("volumes", json!([{ "name": "v", "projected": token }]), "ServiceAccountToken"),
    ] {
        assert_forbidden(&api.send("POST", PODS, mirror(field, value)).await, reason);
    }
    api.ok("POST", PODS, mirror("volumes", json!([{ "name": "v", "emptyDir": {} }]))).await;
}

#[tokio::test]
async fn csr_for_system_masters_is_rejected_at_creation() {
    const PATH: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
    const CLIENT: &str = "kubernetes.io/kube-apiserver-client";
    let api = TestApi::start().await;
    let csr = |signer: &str, second_group: &str| {
        let (_, pem) = shoal_mesh::identity::request_in_groups("jane", &["staff".into(), second_group.into()]).unwrap();
        let spec = json!({ "signerName": signer, "usages": ["client auth"], "request": STANDARD.encode(pem) });
        json!({ "metadata": { "generateName": "csr-" }, "spec": spec })
    };
    assert_forbidden(
        &api.send("POST", PATH, csr(CLIENT, "system:masters")).await,
        "system:masters group is not allowed",
    );
    api.ok("POST", PATH, csr(CLIENT, "oncall")).await;
    api.ok("POST", PATH, csr("example.com/other", "system:masters")).await;
}

#[tokio::test]
async fn bound_pod_gets_the_topology_labels_of_its_node() {
    let api = TestApi::start().await;
    let topology = json!({ "topology.kubernetes.io/region": "r", "topology.kubernetes.io/zone": "z" });
    let mut labels = topology.clone();
    labels["topology.kubernetes.io/rack"] = "not-copied".into();
    api.ok("POST", "/api/v1/nodes", json!({ "metadata": { "name": "n1", "labels": labels } })).await;
    let create = async |name: &str, node: &str| {
        let mut pod = pod(name);
        pod["metadata"]["labels"] = json!({ "topology.kubernetes.io/zone": "own" });
        pod["spec"]["nodeName"] = node.into();
        api.ok("POST", PODS, pod).await
    };
    let binding = |name: &str| json!({ "metadata": { "name": name }, "target": { "kind": "Node", "name": "n1" } });
    create("preassigned", "n1").await;
    create("subresource", "").await;
    api.ok("POST", &format!("{PODS}/subresource/binding"), binding("subresource")).await;
    create("resource", "").await;
    api.ok("POST", "/api/v1/namespaces/default/bindings", binding("resource")).await;
    let uid = create("scheduled", "").await["metadata"]["uid"].as_str().unwrap().to_owned();
    let bind = Command::Bind { key: ObjectKey::new(id::PODS, "default", "scheduled"), uid, node: "n1".into() };
    api.service.registry.execute(&Caller::new(Identity::admin(), 0), bind).await.unwrap();
    for name in ["preassigned", "subresource", "resource", "scheduled"] {
        assert_eq!(api.get(&format!("{PODS}/{name}")).await["metadata"]["labels"], topology, "{name}");
    }
    let on_missing_node = create("elsewhere", "n2").await;
    assert_eq!(on_missing_node["metadata"]["labels"], json!({ "topology.kubernetes.io/zone": "own" }));
}

#[tokio::test]
async fn binding_cannot_change_the_fencing_record() {
    let api = TestApi::start().await;
    let mut fenced = pod("p");
    fenced["metadata"]["annotations"] = json!({ AT_MOST_ONE: "true" });
    assert_eq!(api.ok("POST", PODS, fenced).await["metadata"]["annotations"][FENCED], "true");
    let binding =
        json!({ "metadata": { "name": "p", "annotations": { FENCED: "false" } }, "target": { "name": "n1" } });
    api.ok("POST", &format!("{PODS}/p/binding"), binding).await;
    assert_eq!(api.get(&format!("{PODS}/p")).await["metadata"]["annotations"][FENCED], "true");
}

#[tokio::test]
async fn node_may_create_reviews() {
    let api = TestApi::start().await;
    let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    let rules =
        json!([{ "verbs": ["create"], "apiGroups": ["authentication.k8s.io"], "resources": ["selfsubjectreviews"] }]);
    api.ok("POST", &format!("{RBAC}/clusterroles"), json!({ "metadata": { "name": "self" }, "rules": rules })).await;
    let binding = json!({
        "metadata": { "name": "self" }, "subjects": [{ "kind": "Group", "name": "system:nodes" }],
        "roleRef": { "kind": "ClusterRole", "name": "self" },
    });
    api.ok("POST", &format!("{RBAC}/clusterrolebindings"), binding).await;
    api.look();
    assert_eq!(send_as(&api, Identity::node("n1"), "POST", path, &json!({})).await.code, 201);
}

#[tokio::test]
async fn event_above_64_kib_is_rejected() {
    let api = TestApi::start().await;
    let involved = json!({ "kind": "Pod", "namespace": "default", "name": "p" });
    let event =
        |bytes: usize| json!({ "metadata": { "name": "e" }, "involvedObject": involved, "message": "x".repeat(bytes) });
    let refused = api.send("POST", EVENTS, event(65 << 10)).await;
    assert!(refused.code == 413 && refused.text.contains("limit is 65536"), "{refused:?}");
    api.ok("POST", EVENTS, event(63 << 10)).await;
    let growth = json!({ "metadata": { "annotations": { "a": "x".repeat(2048) } } });
    for path in [EVENTS, "/apis/events.k8s.io/v1/namespaces/default/events"] {
        assert_eq!(api.patch(&format!("{path}/e"), "merge-patch", growth.clone()).await.code, 413, "{path}");
    }
}

#[tokio::test]
async fn own_event_with_a_long_message_is_truncated() {
    let api = TestApi::start().await;
    let regarding = Regarding {
        key: ObjectKey::new(id::PODS, "default", "p"),
        kind: "Pod".into(),
        api_version: "v1".into(),
        uid: "u".into(),
        field_path: String::new(),
    };
    // Control characters grow most in JSON, and the cut falls inside a character.
    let message = format!("{}{}", "\u{1}".repeat(8191), "é".repeat(100_000));
    let command = Command::Event { regarding: Box::new(regarding), warning: true, reason: "Failed".into(), message };
    api.service.registry.execute(&Caller::new(Identity::node("n1"), 0), command).await.unwrap();
    let stored = &api.get(EVENTS).await["items"][0]["message"];
    assert_eq!(*stored, format!("{} ... (truncated)", "\u{1}".repeat(8191)));
}
