//! What a node may do at the API: every row as node `n1`, about what is its own and what is not.

use super::*;

const PODS: &str = "/api/v1/namespaces/default/pods";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces";

/// A pod on `node` that names a Secret and a ConfigMap.
fn bound(name: &str, node: &str, names: &str) -> Value {
    let env = json!([{ "secretRef": { "name": names } }, { "configMapRef": { "name": names } }]);
    json!({ "metadata": { "name": name }, "spec": {
        "nodeName": node, "containers": [{ "name": "c", "image": "i", "envFrom": env }],
    } })
}

/// Nodes `n1` and `n2`, each with a pod, a Lease, and a Secret and a ConfigMap that its pod names.
async fn two_nodes() -> TestApi {
    let api = TestApi::start().await;
    for namespace in ["kube-node-lease", "kube-system"] {
        api.ok("POST", "/api/v1/namespaces", json!({ "metadata": { "name": namespace } })).await;
    }
    for (node, own) in [("n1", "own"), ("n2", "other")] {
        let range = format!("10.244.{}.0/24", &node[1..]);
        let taints = json!([{ "key": "k", "effect": "NoSchedule" }]);
        let spec = json!({ "podCIDR": range, "podCIDRs": [range], "taints": taints });
        api.ok("POST", "/api/v1/nodes", json!({ "metadata": { "name": node }, "spec": spec })).await;
        api.ok("POST", PODS, bound(own, node, own)).await;
        let named = json!({ "metadata": { "name": own } });
        for kind in ["secrets", "configmaps"] {
            api.ok("POST", &format!("/api/v1/namespaces/default/{kind}"), named.clone()).await;
        }
        let lease = json!({ "metadata": { "name": node } });
        api.ok("POST", &format!("{LEASES}/kube-node-lease/leases"), lease).await;
    }
    let placement = json!({ "metadata": { "name": "default-scheduler" } });
    api.ok("POST", &format!("{LEASES}/kube-system/leases"), placement).await;
    api.look();
    api
}

impl TestApi {
    async fn as_node(&self, method: &str, path: &str, sent: &Value) -> TestResponse {
        let kind = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
        let bytes = if sent.is_null() { Bytes::new() } else { sent.to_string().into() };
        let request = Request::builder().method(method).uri(path).header(CONTENT_TYPE, kind);
        read(self.raw(request.body(body::full(bytes)).unwrap(), Some(Identity::node("n1"))).await).await
    }

    /// `may`: it is not forbidden; what else is said of it is not of interest here.
    async fn check(&self, may: bool, method: &str, path: &str, sent: Value) {
        let reply = self.as_node(method, path, &sent).await;
        let refused = reply.code == 403;
        assert!(refused != may && (!may || reply.code < 300), "{method} {path} {sent}: {reply:?}");
    }
}

#[tokio::test]
async fn a_node_reads_what_its_own_pods_need_and_nothing_else() {
    let api = two_nodes().await;
    let maps = "/api/v1/namespaces/default/configmaps";
    let secrets = "/api/v1/namespaces/default/secrets";
    for (may, path) in [
        (true, "/api/v1/nodes/n1".to_owned()),
        (false, "/api/v1/nodes/n2".into()),
        (false, "/api/v1/nodes".into()),
        (true, "/api/v1/nodes?fieldSelector=metadata.name%3Dn1".into()),
        (false, "/api/v1/nodes?fieldSelector=metadata.name!%3Dn1".into()),
        (true, format!("{PODS}/own")),
        (false, format!("{PODS}/other")),
        (false, "/api/v1/pods".into()),
        (true, "/api/v1/pods?fieldSelector=spec.nodeName%3Dn1".into()),
        (false, "/api/v1/pods?fieldSelector=spec.nodeName%3Dn2".into()),
        (false, "/api/v1/pods?fieldSelector=spec.nodeName!%3Dn2".into()),
        (false, format!("{PODS}/own/log")),
        (false, format!("{PODS}/own/exec?command=id&stdout=true")),
        (false, format!("{PODS}/own/status")),
        (true, format!("{secrets}/own")),
        (false, format!("{secrets}/other")),
        (false, secrets.into()),
        (false, "/api/v1/secrets".into()),
        (false, "/api/v1/secrets?fieldSelector=metadata.name%3Down".into()),
        (true, format!("{secrets}?fieldSelector=metadata.name%3Down")),
        (false, format!("{secrets}?fieldSelector=metadata.name%3Dother")),
        (false, format!("{secrets}?watch=true")),
        (true, format!("{maps}/own")),
        (false, format!("{maps}/other")),
        (false, maps.into()),
        (true, format!("{LEASES}/kube-node-lease/leases/n1")),
        (false, format!("{LEASES}/kube-node-lease/leases/n2")),
        (false, format!("{LEASES}/kube-system/leases/default-scheduler")),
        (true, "/api/v1/services".into()),
        (false, "/api/v1/namespaces/default/serviceaccounts".into()),
        (false, "/apis/apps/v1/deployments".into()),
    ] {
        api.check(may, "GET", &path, Value::Null).await;
    }
    let refused = api.as_node("GET", &format!("{secrets}/other"), &Value::Null).await;
    let why = r#"secrets "other" is forbidden: User "system:node:n1" cannot get resource "secrets" in API group "" in the namespace "default": no pod bound to this node references this object"#;
    assert_eq!(refused.body["message"], why);
}

#[tokio::test]
async fn a_node_cannot_say_that_it_is_dialled_where_a_service_is_reached() {
    let api = two_nodes().await;
    let at = |addresses: &str| json!({ "metadata": { "annotations": { "shoal.dev/addresses": addresses } } });
    let ports = json!([{ "name": "web", "port": 443 }, { "name": "usual", "port": 6443 }]);
    let service = json!({ "metadata": { "name": "shop" }, "spec": { "externalIPs": ["192.0.2.80"], "ports": ports } });
    api.ok("POST", "/api/v1/namespaces/default/services", service).await;
    let spec = json!({ "type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "ports": ports });
    let pooled = json!({ "metadata": { "name": "pooled" }, "spec": spec });
    let mut pooled = api.ok("POST", "/api/v1/namespaces/default/services", pooled).await;
    pooled["status"] = json!({ "loadBalancer": { "ingress": [{ "ip": "192.0.2.81" }] }, "conditions": [{
        "type": "shoal.dev/AddressAssigned", "status": "True", "reason": "PoolAddress", "message": "",
        "lastTransitionTime": "2026-01-01T00:00:00Z",
    }] });
    api.ok("PUT", "/api/v1/namespaces/default/services/pooled/status", pooled).await;
    let mut other = api.get("/api/v1/nodes/n2").await;
    other["metadata"]["annotations"] = at("192.0.2.2:6443")["metadata"]["annotations"].clone();
    api.ok("PUT", "/api/v1/nodes/n2", other).await;
    for (may, addresses) in [
        (false, "192.0.2.80:443"),
        // Or it would take the port first, and the address next.
        (false, "192.0.2.1:443"),
        (true, "192.0.2.1:7443"),
        (false, "192.0.2.1:7443,192.0.2.80:443"),
        // No service keeps nodes from joining as the others did.
        (true, "192.0.2.1:6443"),
        (false, "192.0.2.1:6443,192.0.2.81:6443"),
    ] {
        for path in ["/api/v1/nodes/n1", "/api/v1/nodes/n1/status"] {
            api.check(may, "PATCH", path, at(addresses)).await;
        }
    }
}

#[tokio::test]
async fn a_node_changes_its_own_node_and_lease_but_not_what_decides_which_pods_come() {
    let api = two_nodes().await;
    let labels = |key: &str| json!({ "metadata": { "labels": { key: "x" } } });
    let (own, other) = ("/api/v1/nodes/n1", "/api/v1/nodes/n2");
    let ready = json!({ "status": { "conditions": [{ "type": "Ready", "status": "True" }] } });
    let new = |name: &str, range: &str| json!({ "metadata": { "name": name }, "spec": { "podCIDR": range } });
    let lease = |name: &str| json!({ "metadata": { "name": name } });
    for (may, method, path, sent) in [
        (true, "PATCH", own, json!({ "metadata": { "annotations": { "a": "b" } } })),
        (false, "PATCH", other, json!({ "metadata": { "annotations": { "a": "b" } } })),
        (false, "PATCH", own, json!({ "metadata": { "annotations": { "shoal.dev/protected-voter": "true" } } })),
        (true, "PATCH", own, labels("topology.kubernetes.io/zone")),
        (true, "PATCH", own, labels("example.com/rack")),
        (true, "PATCH", own, labels("a.node.kubernetes.io/b")),
        (false, "PATCH", own, labels("node-restriction.kubernetes.io/trusted")),
        (false, "PATCH", own, labels("node-role.kubernetes.io/control-plane")),
        (false, "PATCH", own, labels("kubernetes.io/role")),
        (false, "PATCH", own, json!({ "spec": { "taints": null } })),
        (false, "PATCH", own, json!({ "spec": { "podCIDR": "10.244.9.0/24", "podCIDRs": ["10.244.9.0/24"] } })),
        (
            false,
            "PATCH",
            own,
            json!({ "metadata": { "ownerReferences": [
            { "apiVersion": "v1", "kind": "Pod", "name": "own", "uid": "u" }] } }),
        ),
        (true, "PATCH", "/api/v1/nodes/n1/status", ready.clone()),
        (false, "PATCH", "/api/v1/nodes/n2/status", ready),
        (false, "DELETE", own, Value::Null),
        (false, "DELETE", other, Value::Null),
        (false, "DELETE", "/api/v1/nodes", Value::Null),
        (false, "POST", "/api/v1/nodes", new("n3", "10.244.3.0/24")),
        (true, "PATCH", "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/n1", lease("n1")),
        (false, "PATCH", "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/n2", lease("n2")),
        (false, "POST", "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases", lease("n3")),
        (false, "POST", "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases", lease("n1")),
        (false, "DELETE", "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/default-scheduler", Value::Null),
        (false, "DELETE", "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases", Value::Null),
        (true, "DELETE", "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/n1", Value::Null),
    ] {
        api.check(may, method, path, sent).await;
    }
    // A node whose object somebody has deleted makes it again, but not with addresses of another's pods.
    api.ok("DELETE", own, Value::Null).await;
    api.check(false, "POST", "/api/v1/nodes", new("n1", "10.244.0.0/16")).await;
    api.check(false, "POST", "/api/v1/nodes", new("n1", "10.244.2.128/25")).await;
    api.check(true, "POST", "/api/v1/nodes", new("n1", "10.244.1.0/24")).await;
}

#[tokio::test]
async fn a_node_tells_of_and_ends_the_pods_that_are_bound_to_it_and_makes_none() {
    let api = two_nodes().await;
    let uid = api.get("/api/v1/nodes/n1").await["metadata"]["uid"].clone();
    let mirror = |node: &str, uid: &Value| {
        let owner = json!([{ "apiVersion": "v1", "kind": "Node", "name": "n1", "uid": uid, "controller": true }]);
        let annotations = json!({ "kubernetes.io/config.mirror": "x" });
        json!({
            "metadata": { "name": "mirror", "annotations": annotations, "ownerReferences": owner },
            "spec": { "nodeName": node, "containers": [{ "name": "c", "image": "i" }] },
        })
    };
    let mut curious = mirror("n1", &uid);
    curious["spec"]["volumes"] = json!([{ "name": "v", "secret": { "secretName": "other" } }]);
    let mut pretender = mirror("n1", &uid);
    pretender["spec"]["serviceAccountName"] = json!("default");
    let running = json!({ "status": { "phase": "Running" } });
    let relabelled = json!({ "metadata": { "labels": { "app": "victim" } }, "status": {} });
    let eviction = |name: &str| json!({ "metadata": { "name": name } });
    let binding = json!({ "metadata": { "name": "own" }, "target": { "kind": "Node", "name": "n2" } });
    let root = json!({ "spec": { "hostPID": true } });
    let made = json!({ "metadata": { "name": "x" } });
    for (may, method, path, sent) in [
        (false, "POST", "", bound("more", "n1", "own")),
        (false, "POST", "", bound("more", "n2", "own")),
        (false, "POST", "", mirror("n2", &uid)),
        (false, "POST", "", mirror("n1", &json!("another"))),
        (false, "POST", "", curious),
        (false, "POST", "", pretender),
        (true, "POST", "", mirror("n1", &uid)),
        (false, "PATCH", "/mirror/status", json!({ "metadata": { "annotations": null } })),
        (true, "PATCH", "/own/status", running.clone()),
        (false, "PATCH", "/other/status", running),
        (false, "PATCH", "/own/status", relabelled),
        (false, "PATCH", "/own", root),
        (false, "POST", "/own/exec?command=id&stdout=true", Value::Null),
        (false, "POST", "/own/binding", binding),
        (false, "POST", "/other/eviction", eviction("other")),
        (true, "POST", "/own/eviction", eviction("own")),
        (false, "DELETE", "/other", Value::Null),
        (false, "DELETE", "?labelSelector=app", Value::Null),
        (true, "DELETE", "/own?gracePeriodSeconds=0", Value::Null),
    ] {
        api.check(may, method, &format!("{PODS}{path}"), sent).await;
    }
    let core = "/api/v1/namespaces/default";
    api.check(false, "POST", &format!("{core}/configmaps"), made.clone()).await;
    api.check(false, "POST", &format!("{core}/secrets"), made).await;
    api.check(false, "DELETE", &format!("{core}/secrets/own"), Value::Null).await;
}

#[tokio::test]
async fn a_name_alone_makes_nobody_a_part_of_the_cluster() {
    let api = two_nodes().await;
    for (identity, code) in [
        (Identity::controller("node-lifecycle"), 200),
        (Identity::new("system:controller:node-lifecycle", &["system:controllers"]), 403),
        (Identity::new("system:node:n1", &[]), 403),
        (Identity::new("n1", &["system:nodes"]), 403),
        (Identity::new("system:node:", &["system:nodes"]), 403),
        (Identity::node("n1"), 200),
    ] {
        let request = Request::builder().method("PATCH").uri("/api/v1/nodes/n1/status");
        let request =
            request.header(CONTENT_TYPE, "application/merge-patch+json").body(body::full(Bytes::from("{}"))).unwrap();
        assert_eq!(api.raw(request, Some(identity.clone())).await.status(), code, "{identity:?}");
    }
}

#[tokio::test]
async fn agent_changes_only_the_state_of_its_own_volumes() {
    let api = two_nodes().await;
    let csi = json!({ "driver": "local.shoal.dev", "volumeHandle": "v", "volumeAttributes": { "node": "n1" } });
    let spec = json!({ "accessModes": ["ReadWriteOnce"], "capacity": { "storage": "1Gi" }, "csi": csi });
    api.ok("POST", "/api/v1/persistentvolumes", json!({ "metadata": { "name": "v" }, "spec": spec })).await;
    let state = r#"{"metadata":{"annotations":{"local.shoal.dev/state":"deleted"}}}"#;
    for (node, patch, code, text) in [
        ("n2", state, 403, "not on this node"),
        ("n1", r#"{"metadata":{"labels":{"a":"b"}}}"#, 403, "may not change"),
        ("n1", state, 200, "deleted"),
    ] {
        let request = Request::patch("/api/v1/persistentvolumes/v");
        let request = request.header(CONTENT_TYPE, "application/merge-patch+json").body(body::full(Bytes::from(patch)));
        let response = read(api.raw(request.unwrap(), Some(Identity::node(node))).await).await;
        assert!(response.code == code && response.text.contains(text), "{node} {patch}: {}", response.text);
    }
}

#[tokio::test]
async fn node_tokens_have_only_the_audiences_of_their_pod() {
    let api = two_nodes().await;
    for name in ["inline", "claimed", "unused"] {
        let driver = json!({ "metadata": { "name": name }, "spec": { "tokenRequests": [{ "audience": name }] } });
        api.ok("POST", "/apis/storage.k8s.io/v1/csidrivers", driver).await;
    }
    let size = json!({ "storage": "1Gi" });
    let csi = json!({ "driver": "claimed", "volumeHandle": "h" });
    let spec = json!({ "accessModes": ["ReadWriteOnce"], "capacity": size, "csi": csi });
    api.ok("POST", "/api/v1/persistentvolumes", json!({ "metadata": { "name": "v" }, "spec": spec })).await;
    let spec = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": size }, "volumeName": "v" });
    let claim = json!({ "metadata": { "name": "c" }, "spec": spec });
    api.ok("POST", "/api/v1/namespaces/default/persistentvolumeclaims", claim).await;
    let mut pod = bound("p", "n1", "own");
    pod["spec"]["automountServiceAccountToken"] = false.into();
    pod["spec"]["volumes"] = json!([
        { "name": "a", "projected": { "sources": [{ "serviceAccountToken": { "path": "t", "audience": "projected" } }] } },
        { "name": "b", "csi": { "driver": "inline" } },
        { "name": "c", "persistentVolumeClaim": { "claimName": "c" } },
    ]);
    let uid = &api.ok("POST", PODS, pod).await["metadata"]["uid"];
    let rule =
        json!({ "apiGroups": [""], "resources": ["granted"], "verbs": ["request-serviceaccounts-token-audience"] });
    api.bind_rules("system:node:n1", json!([rule])).await;
    for (may, audiences) in [
        (true, &["projected"][..]),
        (true, &["inline"]),
        (true, &["claimed"]),
        (true, &["granted"]),
        (false, &["unused"]),
        (false, &["projected", "inline"]),
        (false, &[]),
    ] {
        let reference = json!({ "apiVersion": "v1", "kind": "Pod", "name": "p", "uid": uid });
        let request = json!({ "spec": { "audiences": audiences, "boundObjectRef": reference } });
        api.check(may, "POST", "/api/v1/namespaces/default/serviceaccounts/default/token", request).await;
    }
}

#[tokio::test]
async fn mirror_pods_have_only_volumes_that_need_no_object() {
    let api = two_nodes().await;
    let uid = &api.get("/api/v1/nodes/n1").await["metadata"]["uid"];
    for (may, source, value) in [
        (true, "hostPath", json!({ "path": "/a" })),
        (false, "csi", json!({ "driver": "d" })),
        (false, "glusterfs", json!({ "endpoints": "e", "path": "p" })),
        (false, "projected", json!({ "sources": [{ "clusterTrustBundle": { "name": "b", "path": "p" } }] })),
    ] {
        let mut mirror = pod("m");
        mirror["metadata"]["annotations"] = json!({ "kubernetes.io/config.mirror": "x" });
        mirror["metadata"]["ownerReferences"] =
            json!([{ "apiVersion": "v1", "kind": "Node", "name": "n1", "uid": uid, "controller": true }]);
        mirror["spec"]["nodeName"] = "n1".into();
        mirror["spec"]["volumes"] = json!([{ "name": "v", source: value }]);
        api.check(may, "POST", &format!("{PODS}?dryRun=All"), mirror).await;
    }
}
