//! A volume's way between nodes that answer, and away from one that does not.

use serde_json::Value;

use super::super::tests::{all, claim, cluster, settle, user, volume};
use super::*;
use crate::tests::TestCluster;

const ID: CsiVolumeId<'static> = CsiVolumeId { driver: "d", handle: "h" };

fn disk(name: &str, mode: &str) -> [Value; 2] {
    let source = json!({ "accessModes": [mode], "hostPath": null, "csi": { "driver": "d", "volumeHandle": "h" } });
    [
        volume(name, "2Gi", source),
        claim(name, json!({ "accessModes": [mode], "storageClassName": "", "volumeName": name })),
    ]
}

fn on(node: &str, claim: &str) -> Value {
    let mut pod = user(node, claim);
    pod["spec"]["nodeName"] = node.into();
    pod["spec"]["tolerations"] = json!([{ "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 20 }]);
    pod
}

fn attached(cluster: &mut TestCluster) -> String {
    settle(cluster);
    let mut nodes = all(cluster, id::VOLUME_ATTACHMENTS, "/spec/nodeName");
    nodes.sort();
    nodes.concat()
}

fn said(cluster: &TestCluster, words: &str) -> bool {
    cluster.events.iter().any(|event| event.contains(words))
}

/// Node `a` has the volume in use and `b` waits; with the keys of the first node and its pod.
fn contended() -> (TestCluster, ObjectKey, ObjectKey) {
    let mut cluster = cluster(&[&disk("x", "ReadWriteOnce")[..], &[on("a", "x"), on("b", "x")]].concat());
    let node = ObjectKey::new(id::NODES, "", "a");
    cluster.edit(&ID.attachment("a"), |one| one["status"] = json!({ "attached": true }));
    cluster.edit(&node, |node| node["status"]["volumesInUse"] = json!([ID.unique_name()]));
    settle(&mut cluster);
    (cluster, node, ObjectKey::new(id::PODS, "default", "a"))
}

#[test]
fn a_volume_is_attached_to_as_many_nodes_as_its_modes_and_its_driver_allow() {
    let driver = json!({ "apiVersion": "storage.k8s.io/v1", "kind": "CSIDriver", "metadata": { "name": "d" }, "spec": { "attachRequired": false } });
    for (mode, second, more, expect, fenced) in [
        ("ReadWriteOnce", "x", vec![], "a", "true"),
        ("ReadWriteOnce", "y", disk("y", "ReadWriteOnce").to_vec(), "a", "true"),
        ("ReadWriteMany", "x", vec![], "ab", ""),
        ("ReadWriteOnce", "x", vec![driver], "", ""),
    ] {
        let mut cluster = cluster(&[&disk("x", mode)[..], &more, &[on("a", "x"), on("b", second)]].concat());
        assert_eq!(attached(&mut cluster), expect, "{mode} {more:?}");
        assert_eq!(said(&cluster, "Volume is already used by pod(s) a"), expect == "a");
        assert_eq!(all(&cluster, id::PODS, "/metadata/annotations/shoal.dev~1at-most-one"), [fenced; 2]);
    }
}

#[test]
fn a_volume_leaves_a_live_node_after_the_unmount_and_the_attachers_word() {
    let (mut cluster, node, pod) = contended();
    let may_stage = |cluster: &TestCluster| {
        ID.publish_context("a", &|key| {
            cluster
                .snapshot
                .get(key)
                .map(|one| Object::read(key.clone(), one.revision, one.value().unwrap().to_string().into()))
        })
        .is_ok()
    };
    assert!(may_stage(&cluster) && said(&cluster, "AttachVolume.Attach succeeded"));
    cluster.edit(&ID.attachment("a"), |one| one["metadata"]["finalizers"] = json!(["external-attacher/d"]));
    cluster.remove(&pod);
    cluster.pass(3600);
    assert!(attached(&mut cluster) == "a" && may_stage(&cluster));
    cluster.edit(&node, |node| node["status"]["volumesInUse"] = json!([]));
    assert_eq!(attached(&mut cluster), "a");
    assert!(cluster.snapshot.get(&ID.attachment("a")).unwrap().is_terminating() && !may_stage(&cluster));
    assert_eq!(cluster.value(&node)["status"]["volumesAttached"], Value::Null);
    cluster.remove(&ID.attachment("a"));
    assert_eq!(attached(&mut cluster), "b");
    cluster.edit(&ID.attachment("b"), |one| {
        one["status"] = json!({ "attached": false, "attachError": { "message": "no slot" } })
    });
    settle(&mut cluster);
    assert!(said(&cluster, "failed for volume \"x\" : no slot"));
}

#[test]
fn a_volume_leaves_a_dead_node_when_its_pod_has_been_fenced_also_one_that_was_deleted_by_force() {
    for (grace, expect) in [(Some(30), "b"), (Some(0), "b"), (None, "a")] {
        let (mut cluster, node, pod) = contended();
        cluster.edit(&node, |node| {
            node["spec"]["taints"] = json!([{ "key": fencing::UNREACHABLE, "effect": "NoExecute" }])
        });
        match grace {
            Some(0) => cluster.remove(&pod),
            Some(_) => {
                cluster.edit(&pod, |pod| pod["metadata"]["deletionTimestamp"] = crate::tests::START.rfc3339().into())
            }
            None => {}
        }
        settle(&mut cluster);
        cluster.pass(19);
        assert_eq!(attached(&mut cluster), "a");
        cluster.pass(1);
        assert_eq!(attached(&mut cluster), expect, "{grace:?}");
    }
}

#[test]
fn an_attachment_or_a_node_that_cannot_be_read_keeps_the_volume() {
    for key in [ID.attachment("a"), ObjectKey::new(id::NODES, "", "a")] {
        let (mut cluster, _, pod) = contended();
        cluster.plant(&key, "{");
        cluster.remove(&pod);
        assert!(!attached(&mut cluster).contains('b'), "{key}");
    }
}

#[test]
fn an_unfenced_pod_loses_its_volume_after_six_minutes_or_when_its_node_is_out_of_service() {
    for (taint, is_at_most_one, expect) in [
        (fencing::UNREACHABLE, false, "aab"),
        (fencing::UNREACHABLE, true, "aaa"),
        ("node.kubernetes.io/out-of-service", true, "bbb"),
    ] {
        let pods = ["a", "b"].map(|node| {
            let mut pod = on(node, "x");
            pod["metadata"]["annotations"] = json!({ fencing::FENCED: "false" });
            pod
        });
        let mut cluster = cluster(&[&disk("x", "ReadWriteOnce")[..], &pods].concat());
        cluster.snapshot.enable_failure_policy(shoal_plan::cluster::failure_policy::FailurePolicy::default());
        assert_eq!(all(&cluster, id::PODS, "/metadata/annotations/shoal.dev~1at-most-one"), [""; 2]);
        cluster.edit(&ObjectKey::new(id::NODES, "", "a"), |node| {
            node["spec"]["taints"] = json!([{ "key": taint, "effect": "NoExecute" }]);
            node["status"]["conditions"][0]["status"] = "Unknown".into();
        });
        settle(&mut cluster);
        cluster.pass(300);
        cluster.edit(&ObjectKey::new(id::PODS, "default", "a"), |pod| {
            pod["metadata"]["deletionTimestamp"] = crate::tests::START.rfc3339().into();
            pod["metadata"]["annotations"][fencing::AT_MOST_ONE] = is_at_most_one.to_string().into();
        });
        let nodes = [0, 359, 1].map(|seconds| {
            cluster.pass(seconds);
            attached(&mut cluster)
        });
        assert_eq!(nodes.concat(), expect, "{taint} {is_at_most_one}");
    }
}

#[test]
fn an_unfenced_pod_of_a_removed_node_loses_its_volume_after_six_minutes() {
    let pods = ["a", "b"].map(|node| {
        let mut pod = on(node, "x");
        pod["metadata"]["annotations"] = json!({ fencing::FENCED: "false" });
        pod
    });
    let mut cluster = cluster(&[&disk("x", "ReadWriteOnce")[..], &pods].concat());
    cluster.snapshot.enable_failure_policy(shoal_plan::cluster::failure_policy::FailurePolicy::default());
    assert_eq!(attached(&mut cluster), "a");
    cluster.remove(&ObjectKey::new(id::NODES, "", "a"));
    cluster.remove(&ObjectKey::new(id::PODS, "default", "a"));
    let nodes = [0, 359, 1].map(|seconds| {
        cluster.pass(seconds);
        attached(&mut cluster)
    });
    assert_eq!(nodes.concat(), "aab");
}
