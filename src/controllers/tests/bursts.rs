//! One plan creates a limited number of bytes, however large the template is.

use serde_json::{Value, json};

use super::growth::objects::{claim_templates, resource_claims, workload};
use super::{START, TestCluster, node};
use crate::apps::daemon_set::DaemonSets;
use crate::apps::replicaset::REPLICA_SETS;
use crate::apps::stateful_set::StatefulSets;
use crate::batch::job::Jobs;
use crate::resource::claim::ResourceClaims;
use shoal_kube::json::text;
use shoal_model::ObjectKey;
use shoal_plan::{Command, Controller};

/// A string of which 64 copies use up a plan's 128 MiB.
fn large_text() -> Value {
    Value::String("x".repeat(2 << 20))
}

/// Executes plans until one creates pods or claims, and returns those without storing them.
fn next_burst(cluster: &mut TestCluster, controller: &dyn Controller, key: &ObjectKey) -> Vec<Value> {
    controller.prepare(&mut cluster.snapshot);
    let mut created = Vec::new();
    for _ in 0..4 {
        let plan = controller.reconcile(key, &cluster.snapshot, START, &mut cluster.rng).unwrap();
        for command in plan.commands {
            match command {
                Command::Create { body, .. } if text(&body, "/kind") != "ControllerRevision" => created.push(body),
                other => assert!(cluster.apply(other)),
            }
        }
        if !created.is_empty() {
            break;
        }
    }
    created
}

#[test]
fn burst_of_pods_shrinks_with_the_size_of_the_template() {
    let rows: [(&dyn Controller, &str, Value); 5] = [
        (&REPLICA_SETS, "ReplicaSet", json!({ "replicas": 70 })),
        (&StatefulSets, "StatefulSet", json!({ "replicas": 70, "podManagementPolicy": "Parallel" })),
        (&DaemonSets, "DaemonSet", json!({})),
        (&Jobs, "Job", json!({ "parallelism": 70 })),
        (&Jobs, "Job", json!({ "parallelism": 70, "completions": 70, "completionMode": "Indexed" })),
    ];
    for (controller, kind, spec) in rows {
        for (argument, expected) in [(json!("x"), 70), (large_text(), 64)] {
            let mut cluster = TestCluster::new();
            for index in 0..70 {
                cluster.put(node(&format!("n{index}"), "1", "1Gi", 10));
            }
            let mut body = workload(kind, "a");
            json_patch::merge(&mut body["spec"], &spec);
            body["spec"]["template"]["spec"]["containers"][0]["args"] = json!([argument]);
            let key = cluster.put(body);
            assert_eq!(next_burst(&mut cluster, controller, &key).len(), expected, "{kind} {spec}");
        }
    }
}

#[test]
fn burst_of_volume_claims_defers_the_pod_until_all_are_created() {
    let mut cluster = TestCluster::new();
    let mut set = claim_templates(65).remove(0);
    // One large label stands in for many. Each claim gets the labels of the selector.
    set["spec"]["selector"]["matchLabels"]["large"] = large_text();
    set["spec"]["template"]["metadata"]["labels"]["large"] = large_text();
    let key = cluster.put(set);
    let first = next_burst(&mut cluster, &StatefulSets, &key);
    assert_eq!(first.iter().map(|body| text(body, "/kind")).collect::<Vec<_>>(), ["PersistentVolumeClaim"; 64]);
    for mut claim in first {
        claim["metadata"] = json!({ "name": claim["metadata"]["name"], "namespace": "default" });
        cluster.put(claim);
    }
    let second = next_burst(&mut cluster, &StatefulSets, &key);
    assert_eq!(second.iter().map(|body| text(body, "/metadata/name")).collect::<Vec<_>>(), ["c64-a-0", "a-0"]);
}

#[test]
fn burst_of_resource_claims_shrinks_with_the_size_of_the_template() {
    let mut cluster = TestCluster::new();
    let mut objects = resource_claims(70);
    objects[0]["spec"]["metadata"]["annotations"]["large"] = large_text();
    let keys: Vec<ObjectKey> = objects.into_iter().map(|body| cluster.put(body)).collect();
    let first = next_burst(&mut cluster, &ResourceClaims, &keys[1]);
    assert_eq!(first.len(), 64);
    for mut claim in first {
        claim["metadata"]["namespace"] = json!("default");
        claim["metadata"]["annotations"]["large"] = json!("");
        cluster.put(claim);
    }
    assert_eq!(next_burst(&mut cluster, &ResourceClaims, &keys[1]).len(), 6);
    assert_eq!(cluster.value(&keys[1])["status"]["resourceClaimStatuses"].as_array().unwrap().len(), 64);
}
