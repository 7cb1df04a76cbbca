//! `adminAccess` in ResourceClaims needs a label on the namespace.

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
