//! The labels and entries of delegated namespaces.

use super::*;
use crate::tests::TestCluster;
use shoal_plan::snapshot::ClosedDefaultsLevel;

const RBAC: &str = "rbac.authorization.k8s.io/v1";

fn object(api_version: &str, kind: &str, name: &str, mut fields: Value) -> Value {
    fields["apiVersion"] = api_version.into();
    fields["kind"] = kind.into();
    fields["metadata"]["name"] = name.into();
    if !matches!(kind, "Namespace" | "ClusterRole") && fields["metadata"]["namespace"].is_null() {
        fields["metadata"]["namespace"] = "shop".into();
    }
    fields
}

fn binding(role_kind: &str, role: &str, subject_kind: &str, subject: &str) -> Value {
    let fields = json!({
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": role_kind, "name": role },
        "subjects": [{ "kind": subject_kind, "name": subject }],
    });
    object(RBAC, "RoleBinding", "binding", fields)
}

/// A finalized cluster with the namespace `shop`.
fn cluster(labels: &Value) -> (TestCluster, ObjectKey) {
    let mut cluster = TestCluster::new();
    cluster.snapshot.set_input(ClosedDefaultsLevel);
    cluster.put(object("v1", "Namespace", "kube-system", json!({ "metadata": { "labels": labels } })));
    let shop = cluster.put(object("v1", "Namespace", "shop", json!({})));
    (cluster, shop)
}

#[test]
fn delegation_needs_a_user_who_writes_workloads_or_a_user_role() {
    for (role, verb, resource, subject, expected) in [
        ("edit", "", "", ("User", "jane"), true),
        ("admin", "", "", ("ServiceAccount", "ci"), true),
        ("view", "", "", ("Group", "staff"), false),
        ("own", "create", "pods", ("Group", "staff"), true),
        ("own", "patch", "deployments", ("User", "jane"), true),
        ("own", "update", "pods/ephemeralcontainers", ("User", "jane"), true),
        ("own", "*", "*", ("User", "jane"), true),
        ("own", "delete", "pods", ("User", "jane"), false),
        ("own", "update", "deployments/scale", ("User", "jane"), false),
        ("own", "*", "*", ("ServiceAccount", "chart"), false),
        ("own", "*", "*", ("User", "system:serviceaccount:shop:chart"), false),
        ("own", "*", "*", ("Group", "system:serviceaccounts:shop"), false),
        ("own", "*", "*", ("Group", "system:serviceaccounts"), true),
    ] {
        let (mut cluster, _) = cluster(&defaults::initial_labels());
        let bound =
            cluster.put(binding(if role == "own" { "Role" } else { "ClusterRole" }, role, subject.0, subject.1));
        cluster.settle(&[&DelegatedNamespaces]);
        let rules =
            json!([{ "apiGroups": ["", "apps"], "verbs": [verb], "resources": [resource], "resourceNames": ["a"] }]);
        cluster.put(object(RBAC, "Role", "own", json!({ "rules": rules })));
        assert_eq!(
            delegation::is_delegated(&cluster.snapshot, "shop"),
            expected,
            "{role} {verb} {resource} {subject:?}"
        );
        cluster.settle(&[&DelegatedNamespaces]);
        cluster.remove(&bound);
        assert_eq!(delegation::is_delegated(&cluster.snapshot, "shop"), expected, "the label outlives the binding");
    }
}

#[test]
fn delegation_yields_to_an_explicit_setting() {
    for (key, value, expected) in
        [("enforce", "privileged", 0), ("exempt_namespaces", "shop", 0), ("warn", "baseline", 1)]
    {
        let (mut cluster, _) = cluster(&json!({}));
        cluster.put(binding("ClusterRole", "edit", "User", "jane"));
        let data = json!({ format!("pod_security.{key}"): value });
        let fields = json!({ "metadata": { "namespace": settings::NAMESPACE }, "data": data });
        cluster.put(object("v1", "ConfigMap", settings::NAME, fields));
        assert_eq!(list_affected(&cluster.snapshot).len(), expected, "{key}");
        assert_eq!(list_unrestricted(&cluster.snapshot).len(), 1 - expected, "{key}");
    }
}

#[test]
fn delegation_records_the_pods_of_operators_before_it_is_in_force() {
    let (mut cluster, shop) = cluster(&json!({}));
    cluster.put(binding("ClusterRole", "edit", "User", "jane"));
    let owner = cluster.put(object("v1", "ConfigMap", "database", json!({ "metadata": { "uid": "owner" } })));
    let reference =
        json!({ "apiVersion": "v1", "kind": "ConfigMap", "name": "database", "uid": "owner", "controller": true });
    let spec = json!({ "hostPID": true, "nodeName": "n1", "containers": [{ "name": "c", "image": "i" }] });
    let pod =
        cluster.put(object("v1", "Pod", "db", json!({ "metadata": { "ownerReferences": [reference] }, "spec": spec })));
    assert_eq!(list_exemptions(&cluster.snapshot), Vec::<String>::new());

    let entries = |cluster: &TestCluster| ExemptPod::read_all(cluster.snapshot.get(&shop).unwrap()).len();
    cluster.settle_with(&[&DelegatedNamespaces], |cluster| {
        assert!(!ClosedDefault::PodSecurity.is_in_force(&cluster.snapshot) || entries(cluster) == 2);
    });
    assert_eq!(list_exemptions(&cluster.snapshot), ["configmaps/shop/database (host namespaces) remains privileged"]);
    assert!(cluster.events.concat().ends_with("remain privileged: configmaps/shop/database (host namespaces)"));

    cluster.remove(&pod);
    cluster.settle(&[&DelegatedNamespaces]);
    assert_eq!(entries(&cluster), 2);
    cluster.remove(&owner);
    cluster.settle(&[&DelegatedNamespaces]);
    assert_eq!(entries(&cluster), 0);
}
