//! Tables of disruption budgets.

use serde_json::{Value, json};

use crate::tests::TestCluster;
use crate::tests::workloads::manifest;
use shoal_model::ObjectKey;

fn start(kind: &str, spec: Value) -> (TestCluster, ObjectKey) {
    let size = if kind == "DaemonSet" { json!({}) } else { json!({ "replicas": 5 }) };
    let (mut cluster, _) = TestCluster::with(manifest(kind, "web", size));
    let metadata = json!({ "name": "b", "namespace": "default" });
    let key = cluster
        .put(json!({ "apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": metadata, "spec": spec }));
    cluster.start_all();
    (cluster, key)
}

#[test]
fn a_budget_allows_what_is_healthy_beyond_its_need() {
    for (kind, spec, allowed, condition) in [
        ("Deployment", json!({ "selector": {}, "minAvailable": 4 }), 1, "True/SufficientPods"),
        ("Deployment", json!({ "selector": {}, "minAvailable": "50%" }), 2, "True/SufficientPods"),
        ("StatefulSet", json!({ "selector": {}, "maxUnavailable": "50%" }), 3, "True/SufficientPods"),
        ("ReplicaSet", json!({ "selector": {}, "maxUnavailable": 0 }), 0, "False/InsufficientPods"),
        ("Deployment", json!({ "minAvailable": 1 }), 0, "False/InsufficientPods"),
        ("DaemonSet", json!({ "selector": {}, "maxUnavailable": 1 }), 0, "False/SyncFailed"),
    ] {
        let (cluster, key) = start(kind, spec);
        cluster.check_status(&key, json!({ "disruptionsAllowed": allowed }));
        assert_eq!(cluster.condition(&key, "DisruptionAllowed"), condition);
    }
}

#[test]
fn a_granted_eviction_counts_for_two_minutes() {
    let (mut cluster, key) = start("Deployment", json!({ "selector": {}, "maxUnavailable": 1 }));
    let granted = json!({ cluster.live()[0].name.to_string(): cluster.now.rfc3339() });
    cluster.patch(&key, json!({ "status": { "disruptedPods": granted } }));
    cluster.check_status(&key, json!({ "disruptionsAllowed": 0, "currentHealthy": 4 }));
    cluster.after(120);
    cluster.check_status(&key, json!({ "disruptionsAllowed": 1, "disruptedPods": null }));
}
