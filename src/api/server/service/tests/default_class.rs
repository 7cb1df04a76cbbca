//! The choice among several default classes.

use serde_json::json;

use super::TestApi;
use super::unreadable::plant;
use shoal_kube::resource::id;

#[tokio::test]
async fn default_class_is_the_newest_with_the_first_name() {
    let api = TestApi::start().await;
    for (name, second) in [("a", 1), ("b", 2), ("c", 2)] {
        let metadata = json!({
            "name": name, "uid": name, "resourceVersion": "@", "creationTimestamp": format!("2026-01-01T00:00:0{second}Z"),
            "annotations": { "ingressclass.kubernetes.io/is-default-class": "true" },
        });
        let class = json!({ "apiVersion": "networking.k8s.io/v1", "kind": "IngressClass", "metadata": metadata });
        plant(&api, id::INGRESS_CLASSES, "", name, &class.to_string()).await;
    }
    let backend = json!({ "service": { "name": "web", "port": { "number": 80 } } });
    let ingress = json!({ "metadata": { "name": "web" }, "spec": { "defaultBackend": backend } });
    let created = api.ok("POST", "/apis/networking.k8s.io/v1/namespaces/default/ingresses", ingress).await;
    assert_eq!(created["spec"]["ingressClassName"], "b");
}
