//! Who may write what of ResourceClaims, ResourceSlices and DeviceTaintRules.

use super::*;

const ROOT: &str = "/apis/resource.k8s.io/v1/namespaces/default";

#[tokio::test]
async fn device_admin_access_needs_a_namespace_label() {
    let api = TestApi::start().await;
    let label = |value: Value| json!({ "metadata": { "labels": { "resource.kubernetes.io/admin-access": value } } });
    let request = json!({ "name": "r", "exactly": { "deviceClassName": "c", "adminAccess": true } });
    let claim = json!({ "metadata": { "name": "a" }, "spec": { "devices": { "requests": [request] } } });
    let template = json!({ "metadata": { "name": "a" }, "spec": { "spec": claim["spec"] } });
    for (value, code) in [("false", 422), ("true", 201)] {
        api.patch("/api/v1/namespaces/default", "merge-patch", label(value.into())).await;
        for (plural, object) in [("resourceclaims", &claim), ("resourceclaimtemplates", &template)] {
            let response = api.send("POST", &format!("{ROOT}/{plural}"), object.clone()).await;
            assert_eq!(response.code, code, "{response:?}");
        }
    }

    api.patch("/api/v1/namespaces/default", "merge-patch", label(Value::Null)).await;
    let path = format!("{ROOT}/resourceclaims/a");
    let updated = api.patch(&path, "merge-patch", json!({ "metadata": { "labels": { "a": "b" } } })).await;
    assert_eq!(updated.code, 200, "an existing claim stays writable: {updated:?}");
    let result = json!({ "request": "r", "driver": "a.b", "pool": "p", "device": "d", "adminAccess": true });
    let status = json!({ "status": { "allocation": { "devices": { "results": [result] } } } });
    let allocated = api.patch(&format!("{path}/status"), "merge-patch", status).await;
    assert!(allocated.code == 422 && allocated.text.contains("admin-access: true"), "{allocated:?}");
}

async fn send_as(api: &TestApi, identity: Identity, method: &str, path: &str, sent: &Value) -> TestResponse {
    let kind = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
    let bytes = if sent.is_null() { Bytes::new() } else { sent.to_string().into() };
    let request = Request::builder().method(method).uri(path).header(CONTENT_TYPE, kind);
    read(api.raw(request.body(body::full(bytes)).unwrap(), Some(identity)).await).await
}

fn claim(name: &str, count: u32) -> Value {
    let request = json!({ "name": "r", "exactly": { "deviceClassName": "gpu", "count": count } });
    json!({ "metadata": { "name": name }, "spec": { "devices": { "requests": [request] } } })
}

#[tokio::test]
async fn dra_claim_status_needs_a_permission_for_each_part() {
    const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
    let api = TestApi::start().await;
    api.ok("POST", &format!("{ROOT}/resourceclaims"), claim("a", 1)).await;
    let plugin = |node: &str| {
        let extra = [("authentication.kubernetes.io/node-name".to_owned(), vec![node.to_owned()])];
        Identity::account("default", "plugin").known_as("", extra.into())
    };
    let scheduler = || Identity::new("scheduler", &[]);
    for (name, user, rule) in [
        ("scheduler", scheduler(), ("patch", "resourceclaims/binding", json!([]))),
        ("plugin", plugin("n1"), ("associated-node:patch", "resourceclaims/driver", json!(["a.b"]))),
    ] {
        let rules = [("patch", "resourceclaims/status", json!([])), rule].map(|(verb, resource, names)| {
            json!({ "verbs": [verb], "apiGroups": ["resource.k8s.io"], "resources": [resource], "resourceNames": names })
        });
        let metadata = json!({ "name": name });
        api.ok("POST", &format!("{RBAC}/clusterroles"), json!({ "metadata": metadata, "rules": rules })).await;
        let subjects = json!([{ "kind": "User", "name": &*user.user }]);
        let role = json!({ "kind": "ClusterRole", "name": name });
        let binding = json!({ "metadata": metadata, "subjects": subjects, "roleRef": role });
        api.ok("POST", &format!("{RBAC}/clusterrolebindings"), binding).await;
    }
    api.look();

    let device = |driver: &str| json!({ "request": "r", "driver": driver, "pool": "p", "device": "d" });
    let term = json!({ "matchFields": [{ "key": "metadata.name", "operator": "In", "values": ["n1"] }] });
    let results = json!({ "results": [device("a.b"), device("c.d")] });
    let allocate = json!({ "allocation": { "devices": results, "nodeSelector": { "nodeSelectorTerms": [term] } } });
    let report = |driver: &str| json!({ "devices": [{ "driver": driver, "pool": "p", "device": "d" }] });
    let path = format!("{ROOT}/resourceclaims/a/status");
    for (user, status, denial) in [
        (plugin("n1"), allocate.clone(), Some("resourceclaims/binding")),
        (scheduler(), allocate, None),
        (scheduler(), report("a.b"), Some("cannot arbitrary-node:patch")),
        (plugin("n2"), report("a.b"), Some("cannot arbitrary-node:patch")),
        (plugin("n1"), report("c.d"), Some("cannot associated-node:patch")),
        (plugin("n1"), report("a.b"), None),
        (scheduler(), json!({ "allocation": null }), None),
    ] {
        let response = send_as(&api, user, "PATCH", &path, &json!({ "status": status })).await;
        assert_eq!(response.code, if denial.is_some() { 422 } else { 200 }, "{status}: {response:?}");
        assert!(response.text.contains(denial.unwrap_or_default()), "{status}: {response:?}");
    }
    assert_eq!(api.get(&path).await["status"], json!({}), "deallocation drops the drivers' entries");
}

#[tokio::test]
async fn dra_node_reaches_only_its_own_slices_and_claims() {
    const SLICES: &str = "/apis/resource.k8s.io/v1/resourceslices";
    const PODS: &str = "/api/v1/namespaces/default/pods";
    let api = TestApi::start().await;
    for node in ["n1", "n2"] {
        let spec = json!({ "driver": "a.b", "nodeName": node, "pool": { "name": node, "resourceSliceCount": 1 } });
        api.ok("POST", SLICES, json!({ "metadata": { "name": node }, "spec": spec })).await;
        api.ok("POST", &format!("{ROOT}/resourceclaims"), claim(node, 1)).await;
        let mut bound = pod(node);
        bound["spec"]["nodeName"] = node.into();
        bound["spec"]["resourceClaims"] = json!([{ "name": "gpu", "resourceClaimName": node }]);
        api.ok("POST", PODS, bound).await;
    }
    api.look();
    let foreign = json!({ "status": { "resourceClaimStatuses": [{ "name": "gpu", "resourceClaimName": "n2" }] } });
    for (method, path, sent, code) in [
        ("GET", format!("{ROOT}/resourceclaims/n1"), Value::Null, 200),
        ("GET", format!("{ROOT}/resourceclaims/n2"), Value::Null, 403),
        ("PATCH", format!("{PODS}/n1/status"), foreign, 403),
        ("GET", SLICES.to_owned(), Value::Null, 403),
        ("GET", format!("{SLICES}?fieldSelector=spec.nodeName%3Dn1"), Value::Null, 200),
        ("DELETE", format!("{SLICES}/n2"), Value::Null, 403),
        ("DELETE", format!("{SLICES}/n1"), Value::Null, 200),
    ] {
        let response = send_as(&api, Identity::node("n1"), method, &path, &sent).await;
        assert_eq!(response.code, code, "{method} {path}: {response:?}");
    }
}

#[tokio::test]
async fn dra_claim_cannot_bypass_a_quota_on_an_extended_resource() {
    let api = TestApi::start().await;
    let class = json!({ "metadata": { "name": "gpu" }, "spec": { "extendedResourceName": "example.com/gpu" } });
    api.ok("POST", "/apis/resource.k8s.io/v1/deviceclasses", class).await;
    let amount = |count: &str| json!({ "requests.example.com/gpu": count });
    let quotas = "/api/v1/namespaces/default/resourcequotas";
    api.ok("POST", quotas, json!({ "metadata": { "name": "q" }, "spec": { "hard": amount("2") } })).await;
    let status = json!({ "status": { "hard": amount("2"), "used": amount("0") } });
    assert_eq!(api.patch(&format!("{quotas}/q/status"), "merge-patch", status).await.code, 200);
    for (name, count, code) in [("a", 3, 403), ("b", 2, 201), ("c", 1, 403)] {
        let response = api.send("POST", &format!("{ROOT}/resourceclaims"), claim(name, count)).await;
        assert_eq!(response.code, code, "{name}: {response:?}");
    }
}

#[tokio::test]
async fn dra_taint_rule_counts_from_the_change_of_its_effect() {
    const RULES: &str = "/apis/resource.k8s.io/v1/devicetaintrules";
    let api = TestApi::start().await;
    let rule = json!({ "metadata": { "name": "a" }, "spec": { "taint": { "key": "k", "effect": "None" } } });
    let added = api.ok("POST", RULES, rule).await["spec"]["taint"]["timeAdded"].clone();
    assert!(added.is_string());
    api.set_time(100);
    for (taint, is_same) in [(json!({ "value": "v" }), true), (json!({ "effect": "NoExecute" }), false)] {
        let changed = api.patch(&format!("{RULES}/a"), "merge-patch", json!({ "spec": { "taint": taint } })).await;
        let time = &changed.body["spec"]["taint"]["timeAdded"];
        assert!(time.is_string() && (*time == added) == is_same, "{changed:?}");
    }
}
