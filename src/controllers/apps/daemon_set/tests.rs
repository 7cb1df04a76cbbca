//! Traces of DaemonSets.

use serde_json::{Value, json};

use crate::tests::TestCluster;
use crate::tests::workloads::manifest;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

fn running(spec: Value) -> (TestCluster, ObjectKey) {
    let (mut cluster, key) = TestCluster::with(manifest("DaemonSet", "log", spec));
    cluster.start_all();
    (cluster, key)
}

#[test]
fn labels_and_taints_decide_which_nodes_have_a_pod() {
    let taint = |effect: &str| json!({ "spec": { "taints": [{ "key": "a", "effect": effect }] } });
    for (change, pods, desired, misscheduled) in [
        (json!({ "spec": { "unschedulable": true } }), 3, 3, 0),
        (taint("NoSchedule"), 3, 2, 1),
        (taint("NoExecute"), 2, 2, 0),
    ] {
        let (mut cluster, key) = running(json!({}));
        cluster.patch(&ObjectKey::new(id::NODES, "", "n2"), change);
        assert_eq!(cluster.live().len(), pods);
        cluster.check_status(
            &key,
            json!({ "desiredNumberScheduled": desired, "numberReady": desired, "numberMisscheduled": misscheduled }),
        );
    }
    let (mut cluster, _) = running(json!({ "template": { "spec": { "nodeSelector": { "log": "yes" } } } }));
    for (label, pods) in [("yes", 1), ("no", 0)] {
        cluster.patch(&ObjectKey::new(id::NODES, "", "n2"), json!({ "metadata": { "labels": { "log": label } } }));
        assert_eq!(cluster.live().len(), pods);
    }
}

#[test]
fn an_update_stays_within_its_budget() {
    for (strategy, old_and_new, at_last) in [
        (json!({}), [2, 1], "v2"),
        (json!({ "rollingUpdate": { "maxUnavailable": "50%" } }), [1, 2], "v2"),
        (json!({ "rollingUpdate": { "maxUnavailable": 0, "maxSurge": 2 } }), [3, 2], "v2"),
        (json!({ "type": "OnDelete" }), [3, 0], "v1"),
    ] {
        let (mut cluster, key) = running(json!({ "updateStrategy": strategy }));
        cluster.set_image(&key, "never-ready");
        cluster.set_image(&key, "v2");
        assert_eq!(
            ["v1", "v2"].map(|image| cluster.images().iter().filter(|one| *one == image).count()),
            old_and_new,
            "{strategy}"
        );
        cluster.start_all();
        assert_eq!(cluster.images(), [at_last; 3]);
    }
}

#[test]
fn an_undo_leaves_old_pods_alone_and_a_failed_pod_is_replaced_after_a_pause() {
    let (mut cluster, key) = running(json!({}));
    let before = cluster.live();
    cluster.set_image(&key, "v2");
    cluster.set_image(&key, "v1");
    cluster.start_all();
    assert_eq!(cluster.live().iter().filter(|pod| before.contains(pod)).count(), 2);
    cluster.exit(&cluster.live()[0], 1);
    for (seconds, live) in [(0, 2), (3, 3)] {
        cluster.after(seconds);
        assert_eq!((cluster.live().len(), cluster.names(id::PODS).len()), (live, 3));
    }
}
