//! Statuses that others write too: each writer says what is its own, and nothing else.

use serde_json::{Value, json};

use crate::tests::TestCluster;
use crate::tests::workloads::manifest;
use shoal_kube::json::list;
use shoal_plan::pod::status::configuration;

#[test]
fn a_condition_of_another_outlasts_a_workloads_status_and_causes_no_write() {
    let theirs = json!({ "type": "Theirs", "status": "True", "lastTransitionTime": "2026-01-01T00:00:00Z" });
    for kind in ["Deployment", "ReplicaSet", "StatefulSet", "DaemonSet", "Job"] {
        let (mut cluster, key) = TestCluster::with(manifest(kind, "a", json!({})));
        let mut all = list(&cluster.value(&key), "/status/conditions").to_vec();
        all.insert(all.len().min(1), theirs.clone());
        let before = cluster.writes.len();
        cluster.patch(&key, json!({ "status": { "conditions": all } }));
        assert_eq!(cluster.writes[before..], [""; 0], "{kind}");
        cluster.start_all();
        assert!(cluster.writes[before..].contains(&format!("update {key}/status")), "{kind}");
        assert!(list(&cluster.value(&key), "/status/conditions").contains(&theirs), "{kind}");
    }
}

#[test]
fn a_node_says_of_a_pod_what_is_the_nodes() {
    let condition = |name: &str, reason: &str| json!({ "type": name, "status": "True", "reason": reason });
    for (reason, is_own) in [("TerminationByKubelet", true), ("PreemptionByScheduler", false)] {
        let all = [condition("Ready", "r"), condition("example.com/gate", "r"), condition("DisruptionTarget", reason)];
        let status = json!({ "phase": "Running", "nominatedNodeName": "n", "conditions": all });
        let said = configuration(&serde_json::from_value(status).unwrap()).unwrap();
        let own: Vec<_> = [&all[0]].into_iter().chain(is_own.then_some(&all[2])).collect();
        assert_eq!((&said["phase"], &said["conditions"]), (&json!("Running"), &json!(own)));
        assert_eq!((said.get("nominatedNodeName"), said.get("message")), (None, Some(&Value::Null)));
    }
}
