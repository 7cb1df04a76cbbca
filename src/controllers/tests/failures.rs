//! Node failures under the failure policy: the restart grace, the eviction rate, and the replacement of StatefulSet pods.

use std::time::Duration;

use serde_json::{Value, json};

use super::workloads::{manifest, pod_key};
use super::{TestCluster, node, pod};
use shoal_kube::json::{list, text};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::cluster::failure_policy::{FailurePolicy, default_toleration};
use shoal_plan::cluster::fencing::{FENCED, UNREACHABLE, extension};
use shoal_plan::cluster::liveness::{self, Declaration};

fn node_key(index: usize) -> ObjectKey {
    ObjectKey::new(id::NODES, "", &format!("n{index}"))
}

/// A cluster with one node in each of `zones`.
fn cluster(zones: &str) -> TestCluster {
    let mut cluster = TestCluster::new();
    cluster.snapshot.enable_failure_policy(FailurePolicy::default());
    for (index, zone) in zones.chars().enumerate() {
        let mut body = node(&format!("n{index}"), "4", "8Gi", 110);
        body["metadata"]["labels"]["topology.kubernetes.io/zone"] = zone.to_string().into();
        cluster.put(body);
    }
    cluster
}

fn declare(cluster: &mut TestCluster, nodes: std::ops::Range<usize>, declaration: Declaration) {
    for index in nodes {
        let node = cluster.snapshot.get(&node_key(index)).unwrap();
        assert!(cluster.apply(liveness::declare(node, declaration, cluster.now).unwrap()));
    }
    cluster.after(0);
}

fn tainted(cluster: &TestCluster, effect: &str) -> usize {
    let has_taint = |node: &&Value| list(node, "/spec/taints").iter().any(|taint| taint["effect"] == effect);
    cluster.list(id::NODES).iter().filter(has_taint).count()
}

/// Runs the StatefulSet pod `db-0` on `n0` with a toleration of 5 s, and returns its UID.
fn run_database(cluster: &mut TestCluster, is_fenced: bool) -> String {
    let template = json!({
        "metadata": { "annotations": { FENCED: is_fenced.to_string() } },
        "spec": { "tolerations": [default_toleration(UNREACHABLE, Duration::from_secs(5))] },
    });
    cluster.put(manifest("StatefulSet", "db", json!({ "replicas": 1, "template": template })));
    cluster.after(0);
    cluster.edit(&pod_key("db-0"), |pod| pod["spec"]["nodeName"] = "n0".into());
    cluster.set_ready(&pod_key("db-0"), true);
    database_after(cluster, 0)
}

fn database_after(cluster: &mut TestCluster, seconds: u64) -> String {
    cluster.after(seconds);
    text(&cluster.value(&pod_key("db-0")), "/metadata/uid").to_owned()
}

#[test]
fn a_node_in_its_restart_grace_keeps_its_pods_ready_and_gets_no_new_ones() {
    let mut cluster = cluster("aaa");
    let mut body = pod("web", json!({}));
    body["spec"]["nodeName"] = "n0".into();
    let key = cluster.put(body);
    cluster.set_ready(&key, true);
    let before = cluster.value(&key);
    declare(&mut cluster, 0..1, Declaration::RestartGrace);
    cluster.after(299);
    assert_eq!((tainted(&cluster, "NoSchedule"), tainted(&cluster, "NoExecute")), (1, 0));
    assert_eq!(cluster.value(&key), before);
    declare(&mut cluster, 0..1, Declaration::Dead);
    cluster.after(1);
    assert_eq!(tainted(&cluster, "NoExecute"), 1);
    assert!(cluster.snapshot.get(&key).unwrap().is_terminating());
}

#[test]
fn an_unfenced_stateful_set_pod_is_replaced_only_when_its_end_is_certain() {
    let confirmations: [fn(&mut TestCluster); 3] = [
        |cluster| cluster.remove(&pod_key("db-0")),
        |cluster| cluster.remove(&node_key(0)),
        |cluster| {
            let taint = json!({ "key": "node.kubernetes.io/out-of-service", "effect": "NoExecute" });
            cluster.edit(&node_key(0), |node| node["spec"]["taints"].as_array_mut().unwrap().push(taint));
        },
    ];
    for confirm in confirmations {
        let mut cluster = cluster("aaa");
        let first = run_database(&mut cluster, false);
        declare(&mut cluster, 0..1, Declaration::Dead);
        cluster.after(10);
        assert_eq!(database_after(&mut cluster, 86_400), first);
        assert!(cluster.snapshot.get(&pod_key("db-0")).unwrap().is_terminating());
        confirm(&mut cluster);
        cluster.after(0);
        let second = database_after(&mut cluster, 41);
        assert!(!second.is_empty() && second != first);
    }
}

#[test]
fn a_fenced_pod_is_replaced_after_its_deadline_and_not_before() {
    for declaration in [Declaration::Dead, Declaration::RestartGrace] {
        for extended_by in [0, 300] {
            let mut cluster = cluster("aaa");
            let first = run_database(&mut cluster, true);
            if extended_by > 0 {
                let pod = cluster.snapshot.get(&pod_key("db-0")).unwrap();
                assert!(cluster.apply(extension::add(
                    pod,
                    Duration::from_secs(extended_by),
                    Duration::ZERO,
                    cluster.now
                )));
            }
            declare(&mut cluster, 0..1, declaration);
            assert_eq!(database_after(&mut cluster, extended_by + 4), first, "{declaration:?} {extended_by}");
            assert_ne!(database_after(&mut cluster, 2), first, "{declaration:?} {extended_by}");
        }
    }
}

#[test]
fn no_execute_taints_follow_the_eviction_rate_and_the_zone_rules() {
    let large = "a".repeat(60);
    // The zones of the nodes, how many of the first ones fail, and the taints after 0 s, 9 s, 10 s and 100 s.
    for (zones, failed, expect) in [
        ("aaa", 1, [1, 1, 1, 1]),
        ("aaaaaa", 3, [1, 1, 2, 3]),
        ("abaaab", 2, [2, 2, 2, 2]),
        ("aaaaa", 3, [0, 0, 0, 0]),
        (large.as_str(), 40, [1, 1, 1, 2]),
        ("aaab", 3, [1, 1, 2, 3]),
        ("aab", 3, [0, 0, 0, 0]),
    ] {
        let mut cluster = cluster(zones);
        declare(&mut cluster, 0..failed, Declaration::Dead);
        let taints = [0, 9, 1, 90].map(|seconds| {
            (0..seconds).for_each(|_| cluster.after(1));
            tainted(&cluster, "NoExecute")
        });
        assert_eq!((taints, tainted(&cluster, "NoSchedule")), (expect, failed), "{failed} of {zones}");
    }
}

#[test]
fn suspected_nodes_count_as_unhealthy_before_they_are_declared() {
    let mut cluster = cluster("aaaaa");
    cluster.snapshot.set_input(shoal_plan::snapshot::SilentNodes(["n0", "n1", "n2"].map(str::to_owned).into()));
    declare(&mut cluster, 0..1, Declaration::Dead);
    assert_eq!(tainted(&cluster, "NoExecute"), 0);
    cluster.snapshot.set_input(shoal_plan::snapshot::SilentNodes(["n0".to_owned()].into()));
    cluster.after(2);
    assert_eq!(tainted(&cluster, "NoExecute"), 1);
}

#[test]
fn taints_are_removed_when_the_last_healthy_node_fails() {
    let mut cluster = cluster("aa");
    declare(&mut cluster, 0..1, Declaration::Dead);
    assert_eq!(tainted(&cluster, "NoExecute"), 1);
    declare(&mut cluster, 1..2, Declaration::Dead);
    assert_eq!(tainted(&cluster, "NoExecute"), 0);
}

#[test]
fn a_suspected_node_that_keeps_its_traffic_gets_no_new_pods() {
    let mut cluster = cluster("aa");
    cluster.snapshot.suspect(["n0".to_owned()].into());
    for name in ["a", "b", "c"] {
        cluster.put(pod(name, json!({})));
    }
    cluster.settle(&[&crate::scheduler::Scheduler]);
    assert!(cluster.list(id::PODS).iter().all(|pod| pod["spec"]["nodeName"] == "n1"));
    assert!(!cluster.snapshot.doubted("n0"));
}
