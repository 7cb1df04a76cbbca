//! Traces of StatefulSets.

use serde_json::{Value, json};

use crate::tests::TestCluster;
use crate::tests::workloads::{manifest, pod_key};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

fn start(mut spec: Value) -> (TestCluster, ObjectKey) {
    spec["replicas"] = 3.into();
    TestCluster::with(manifest("StatefulSet", "db", spec))
}

fn running(spec: Value) -> (TestCluster, ObjectKey) {
    let (mut cluster, key) = start(spec);
    cluster.start_all();
    cluster.pod_writes();
    (cluster, key)
}

#[test]
fn pods_come_in_order_and_go_in_reverse() {
    for (spec, first, then, down) in [
        (json!({}), "+db-0", "+db-1 +db-2", "-db-2 -db-1"),
        (json!({ "ordinals": { "start": 9 } }), "+db-9", "+db-10 +db-11", "-db-11 -db-10"),
        (json!({ "podManagementPolicy": "Parallel" }), "+db-0 +db-1 +db-2", "", "-db-2 -db-1"),
        (json!({ "minReadySeconds": 5 }), "+db-0", "", ""),
    ] {
        let (mut cluster, key) = start(spec);
        assert_eq!(cluster.pod_writes(), first);
        cluster.start_all();
        assert_eq!(cluster.pod_writes(), then);
        cluster.patch(&key, json!({ "spec": { "replicas": 1 } }));
        assert_eq!(cluster.pod_writes(), down);
    }
}

#[test]
fn an_update_stops_at_the_partition_and_pods_below_it_come_back_as_they_were() {
    let partition = |at: i32| json!({ "updateStrategy": { "rollingUpdate": { "partition": at } } });
    let (mut cluster, key) = running(partition(1));
    cluster.set_image(&key, "v2");
    assert_eq!(cluster.pod_writes(), "-db-2 +db-2");
    cluster.start_all();
    cluster.exit(&pod_key("db-0"), 1);
    cluster.after(3);
    assert_eq!(cluster.pod_writes(), "-db-1 +db-1 -db-0 +db-0");
    assert_eq!(cluster.images(), ["v1", "v2", "v2"]);
    cluster.check_status(&key, json!({ "currentReplicas": 1, "updatedReplicas": 2, "readyReplicas": 2 }));
    cluster.patch(&key, json!({ "spec": partition(0) }));
    cluster.start_all();
    cluster.check_status(&key, json!({ "currentReplicas": 3, "updatedReplicas": 3 }));
}

#[test]
fn update_replaces_up_to_max_unavailable_pods_at_once() {
    for (policy, limit, first, rest) in [
        ("Parallel", json!(2), "-db-2 -db-1 +db-1 +db-2", "-db-0 +db-0"),
        ("OrderedReady", json!("67%"), "-db-2 -db-1 +db-1", "+db-2 -db-0 +db-0"),
        ("Parallel", json!("1%"), "-db-2 +db-2", "-db-1 +db-1 -db-0 +db-0"),
    ] {
        let strategy = json!({ "rollingUpdate": { "maxUnavailable": limit } });
        let (mut cluster, key) = running(json!({ "podManagementPolicy": policy, "updateStrategy": strategy }));
        cluster.set_image(&key, "v2");
        assert_eq!(cluster.pod_writes(), first);
        cluster.start_all();
        assert_eq!(cluster.pod_writes(), rest);
    }
}

#[test]
fn parallel_update_replaces_unavailable_pods_first_and_one_at_a_time() {
    let (mut cluster, key) = running(json!({ "podManagementPolicy": "Parallel" }));
    cluster.set_ready(&pod_key("db-0"), false);
    cluster.set_image(&key, "v2");
    assert_eq!(cluster.pod_writes(), "-db-0 +db-0");

    cluster.set_ready(&pod_key("db-1"), false);
    cluster.set_ready(&pod_key("db-2"), false);
    cluster.after(0);
    assert_eq!(cluster.pod_writes(), "", "the new revision is not available yet");

    cluster.start_all();
    assert_eq!(cluster.pod_writes(), "-db-2 +db-2 -db-1 +db-1");
}

#[test]
fn on_delete_replaces_nothing_and_history_is_bounded_and_reused() {
    let (mut cluster, key) = running(json!({ "updateStrategy": { "type": "OnDelete" }, "revisionHistoryLimit": 1 }));
    ["v2", "v3", "v4", "v3"].iter().for_each(|image| cluster.set_image(&key, image));
    cluster.remove(&pod_key("db-1"));
    cluster.after(0);
    assert_eq!(cluster.images(), ["v1", "v3", "v1"]);
    let mut numbers: Vec<_> =
        cluster.list(id::CONTROLLER_REVISIONS).iter().filter_map(|one| one["revision"].as_i64()).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, [1, 4, 5]);
}

#[test]
fn claims_are_kept_as_the_policy_says() {
    for (scaled, deleted, expect) in [
        ("Retain", "Retain", (3, 3)),
        ("Delete", "Retain", (1, 1)),
        ("Retain", "Delete", (3, 0)),
        ("Delete", "Delete", (1, 0)),
    ] {
        let (mut cluster, key) = running(json!({
            "volumeClaimTemplates": [{ "metadata": { "name": "data" } }],
            "persistentVolumeClaimRetentionPolicy": { "whenScaled": scaled, "whenDeleted": deleted },
        }));
        assert_eq!(
            cluster.value(&pod_key("db-1"))["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"],
            "data-db-1"
        );
        cluster.patch(&key, json!({ "spec": { "replicas": 1 } }));
        let after_scaling = cluster.names(id::PERSISTENT_VOLUME_CLAIMS).len();
        cluster.remove(&key);
        cluster.after(0);
        assert_eq!((after_scaling, cluster.names(id::PERSISTENT_VOLUME_CLAIMS).len()), expect, "{scaled} {deleted}");
    }
}

#[test]
fn a_pod_is_replaced_without_its_nodes_word_only_when_the_node_must_have_stopped_it() {
    let (mut cluster, _) = running(json!({}));
    cluster.patch(&pod_key("db-1"), json!({ "spec": { "nodeName": "n1" } }));
    cluster.delete(&pod_key("db-1"), None, None);
    cluster.after(600);
    cluster.set_node_ready("n1", "Unknown");
    cluster.after(2);
    assert_eq!(cluster.pod_writes(), "-db-1");
    cluster.after(1);
    assert_eq!(cluster.pod_writes(), "-db-1 +db-1");
}

#[test]
fn a_relabelled_pod_keeps_its_name_until_it_goes() {
    let (mut cluster, _) = running(json!({}));
    cluster.patch(&pod_key("db-1"), json!({ "metadata": { "labels": { "app": "debug" } } }));
    assert!(cluster.pod_writes().is_empty() && cluster.said("FailedCreate") > 0);
    cluster.remove(&pod_key("db-1"));
    cluster.after(0);
    assert_eq!(cluster.pod_writes(), "+db-1");
}

#[test]
fn a_set_that_owns_a_claim_also_controls_it() {
    let (mut cluster, set) = running(json!({
        "volumeClaimTemplates": [{ "metadata": { "name": "data" } }],
        "persistentVolumeClaimRetentionPolicy": { "whenScaled": "Retain", "whenDeleted": "Delete" },
    }));
    let claim = ObjectKey::new(id::PERSISTENT_VOLUME_CLAIMS, &set.namespace, "data-db-0");
    let mut owners = cluster.value(&claim)["metadata"]["ownerReferences"].clone();
    owners[0]["controller"] = json!(false);
    cluster.patch(&claim, json!({ "metadata": { "ownerReferences": owners } }));
    assert_eq!(cluster.value(&claim)["metadata"]["ownerReferences"][0]["controller"], true);
}
