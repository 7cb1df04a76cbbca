//! Claims and volumes through their lives, with the scheduler.

use serde_json::Value;

use super::*;
use crate::scheduler::Scheduler;
use crate::tests::{TestCluster, node, pod};
use shoal_plan::storage::local::VolumeTask;

fn object(kind: &str, metadata: Value, mut spec: Value, more: Value) -> Value {
    spec["accessModes"] = json!(["ReadWriteOnce"]);
    json_patch::merge(&mut spec, &more);
    json!({ "apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec })
}

pub(super) fn claim(name: &str, more: Value) -> Value {
    let spec = json!({ "resources": { "requests": { "storage": "2Gi" } } });
    object("PersistentVolumeClaim", json!({ "name": name, "namespace": "default" }), spec, more)
}

pub(super) fn volume(name: &str, size: &str, more: Value) -> Value {
    let spec = json!({ "capacity": { "storage": size }, "hostPath": { "path": "/a" }, "persistentVolumeReclaimPolicy": "Retain" });
    object("PersistentVolume", json!({ "name": name, "labels": { "name": name } }), spec, more)
}

pub(super) fn user(name: &str, claim: &str) -> Value {
    let mut pod = pod(name, json!({}));
    pod["spec"]["volumes"] = json!([{ "name": "data", "persistentVolumeClaim": { "claimName": claim } }]);
    pod
}

pub(super) fn cluster(objects: &[Value]) -> TestCluster {
    let mut cluster = TestCluster::new();
    ["a", "b"]
        .map(|name| node(name, "4", "4Gi", 10))
        .iter()
        .chain(objects)
        .for_each(|one| drop(cluster.put(one.clone())));
    settle(&mut cluster);
    cluster
}

pub(super) fn settle(cluster: &mut TestCluster) {
    cluster.settle(&[&PersistentVolumes, &Scheduler]);
}

/// Has the nodes do their part; gives what that was.
fn work(cluster: &mut TestCluster) -> Vec<VolumeTask> {
    settle(cluster);
    let volumes: Vec<_> = cluster.snapshot.list(VOLUMES, None).cloned().collect();
    let tasks = volumes.iter().filter_map(|one| Some((one, VolumeTask::of(one, "a").or(VolumeTask::of(one, "b"))?)));
    let done =
        tasks.filter(|(volume, task)| cluster.apply(task.report(volume, Ok(())))).map(|(_, task)| task).collect();
    settle(cluster);
    done
}

pub(super) fn all(cluster: &TestCluster, resource: shoal_model::ResourceId, pointer: &str) -> Vec<String> {
    cluster.list(resource).iter().map(|one| shoal_kube::json::text(one, pointer).to_owned()).collect()
}

#[test]
fn a_claim_gets_the_smallest_volume_that_suits_it_and_no_volume_gets_two() {
    let volumes = [
        volume("tiny", "1Gi", json!({})),
        volume("large", "9Gi", json!({})),
        volume("small", "3Gi", json!({})),
        volume("shared", "2Gi", json!({ "accessModes": ["ReadWriteMany"] })),
        volume("block", "2Gi", json!({ "volumeMode": "Block" })),
        volume("kept", "20Gi", json!({ "claimRef": { "namespace": "default", "name": "heir" } })),
    ];
    for (names, mut more, expect) in [
        (&["x", "y", "z"][..], json!({}), &["3Gi", "9Gi", ""][..]),
        (&["heir"], json!({}), &["20Gi"]),
        (&["x"], json!({ "selector": { "matchLabels": { "name": "large" } } }), &["9Gi"]),
        (&["x", "y"], json!({ "volumeName": "large" }), &["9Gi", ""]),
        (&["x"], json!({ "volumeName": "kept" }), &[""]),
        (&["x"], json!({ "volumeName": "tiny" }), &[""]),
    ] {
        more["storageClassName"] = "".into();
        let objects: Vec<_> = names.iter().map(|name| claim(name, more.clone())).chain(volumes.clone()).collect();
        assert_eq!(all(&cluster(&objects), CLAIMS, "/status/capacity/storage"), expect, "{more}");
    }
}

#[test]
fn a_local_volume_is_made_for_the_first_pod_and_reclaimed_as_its_policy_says() {
    for (policy, tasks, left) in [("Delete", &[VolumeTask::Delete][..], &[][..]), ("Retain", &[], &["Released"])] {
        let mut cluster = cluster(&[claim("x", json!({}))]);
        assert_eq!(work(&mut cluster), []);
        let pods = ["p", "q", "r"].map(|name| cluster.put(user(name, "x")));
        settle(&mut cluster);
        assert_eq!(all(&cluster, id::PODS, "/spec/nodeName"), ["", "", ""], "the volume comes first");
        assert_eq!(work(&mut cluster), [VolumeTask::Provision]);
        let home = all(&cluster, VOLUMES, "/spec/csi/volumeAttributes/node").remove(0);
        assert_eq!(all(&cluster, id::PODS, "/spec/nodeName"), [&*home; 3]);

        let key = ObjectKey::new(VOLUMES, "", &cluster.names(VOLUMES)[0]);
        cluster.edit(&key, |volume| volume["spec"]["persistentVolumeReclaimPolicy"] = policy.into());
        cluster.delete(&ObjectKey::new(CLAIMS, "default", "x"), None, None);
        assert_eq!((work(&mut cluster), cluster.names(CLAIMS).len()), (vec![], 1), "it is in use");
        pods.iter().for_each(|pod| cluster.remove(pod));
        assert_eq!(work(&mut cluster), tasks);
        assert_eq!(all(&cluster, VOLUMES, "/status/phase"), left);
    }
}

#[test]
fn a_volume_goes_to_another_node_only_before_it_was_made_and_an_unreadable_claim_keeps_it() {
    for is_made in [false, true] {
        let mut cluster = cluster(&[claim("x", json!({})), user("p", "x")]);
        let homes = |cluster: &TestCluster| all(cluster, VOLUMES, "/spec/csi/volumeAttributes/node");
        let first = homes(&cluster).remove(0);
        assert!(!is_made || !work(&mut cluster).is_empty());
        cluster.remove(&ObjectKey::new(id::NODES, "", &first));
        work(&mut cluster);
        assert_eq!(
            (homes(&cluster)[0] == first, homes(&cluster)),
            (is_made, all(&cluster, id::PODS, "/spec/nodeName"))
        );
        cluster.plant(&ObjectKey::new(CLAIMS, "default", "x"), "{");
        assert_eq!((work(&mut cluster), all(&cluster, VOLUMES, "/status/phase")), (vec![], vec!["Bound".to_owned()]));
    }
}

fn storage(kind: &str, name: &str, mut body: Value) -> Value {
    json_patch::merge(
        &mut body,
        &json!({ "apiVersion": "storage.k8s.io/v1", "kind": kind, "metadata": { "name": name } }),
    );
    body
}

#[test]
fn an_external_provisioner_is_asked_for_a_node_with_room_and_a_free_slot() {
    let mut older = claim("x", json!({}));
    older["metadata"]["annotations"] = json!({ shoal_plan::storage::BETA_CLASS: "c" });
    let room = |node: &str, most: &str| {
        let body = json!({ "metadata": { "namespace": "default" }, "storageClassName": "c", "capacity": "9Gi", "maximumVolumeSize": most,
            "nodeTopology": { "matchLabels": { "kubernetes.io/hostname": node } } });
        storage("CSIStorageCapacity", node, body)
    };
    let mut cluster = cluster(&[
        storage("StorageClass", "c", json!({ "provisioner": "d", "volumeBindingMode": "WaitForFirstConsumer" })),
        storage("CSIDriver", "d", json!({ "spec": { "storageCapacity": true } })),
        storage(
            "CSINode",
            "b",
            json!({ "spec": { "drivers": [{ "name": "d", "nodeID": "b", "allocatable": { "count": 1 } }] } }),
        ),
        storage(
            "VolumeAttachment",
            "old",
            json!({ "spec": { "attacher": "d", "nodeName": "b", "source": { "persistentVolumeName": "v" } } }),
        ),
        room("a", "1Gi"),
        older,
        user("p", "x"),
    ]);
    let said = "1 node(s) did not have enough free storage, 1 node(s) exceed max volume count";
    assert!(cluster.events.iter().any(|event| event.contains(said)), "{:?}", cluster.events);
    cluster.remove(&ObjectKey::new(id::VOLUME_ATTACHMENTS, "", "old"));
    settle(&mut cluster);
    cluster.put(room("b", "2Gi"));
    settle(&mut cluster);
    let noted = |name: &str| all(&cluster, CLAIMS, &format!("/metadata/annotations/volume.kubernetes.io~1{name}"));
    assert_eq!([noted("selected-node"), noted("storage-provisioner")].concat(), ["b", "d"]);
}

#[test]
fn scheduler_prefers_the_node_with_more_free_storage() {
    for (large, small) in [("a", "b"), ("b", "a")] {
        let capacity = |node: &str, size: &str| {
            let body = json!({
                "metadata": { "namespace": "default" }, "storageClassName": "c", "capacity": size,
                "nodeTopology": { "matchLabels": { "kubernetes.io/hostname": node } },
            });
            storage("CSIStorageCapacity", node, body)
        };
        let cluster = cluster(&[
            storage("StorageClass", "c", json!({ "provisioner": "d", "volumeBindingMode": "WaitForFirstConsumer" })),
            storage("CSIDriver", "d", json!({ "spec": { "storageCapacity": true } })),
            capacity(large, "9Gi"),
            capacity(small, "3Gi"),
            claim("x", json!({ "storageClassName": "c" })),
            user("p", "x"),
        ]);
        assert_eq!(all(&cluster, CLAIMS, "/metadata/annotations/volume.kubernetes.io~1selected-node"), [large]);
    }
}

#[test]
fn pod_waits_for_a_csi_driver_that_prevents_scheduling_if_missing() {
    let mut cluster = cluster(&[
        storage("StorageClass", "c", json!({ "provisioner": "d", "volumeBindingMode": "WaitForFirstConsumer" })),
        storage("CSIDriver", "d", json!({ "spec": { "preventPodSchedulingIfMissing": true } })),
        claim("x", json!({ "storageClassName": "c" })),
        user("p", "x"),
    ]);
    let reason = "2 d CSI driver is not installed on the node";
    assert!(cluster.events.iter().any(|event| event.contains(reason)), "{:?}", cluster.events);
    cluster.put(storage("CSINode", "b", json!({ "spec": { "drivers": [{ "name": "d", "nodeID": "b" }] } })));
    settle(&mut cluster);
    assert_eq!(all(&cluster, CLAIMS, "/metadata/annotations/volume.kubernetes.io~1selected-node"), ["b"]);
}

#[test]
fn an_attributes_class_is_noted_at_the_binding_and_stays_while_it_is_named() {
    let named = json!({ "volumeAttributesClassName": "fast", "storageClassName": "" });
    let class = storage("VolumeAttributesClass", "fast", json!({ "driverName": "d" }));
    let mut cluster = cluster(&[class, claim("x", named.clone()), volume("v", "2Gi", named)]);
    assert_eq!(all(&cluster, CLAIMS, "/status/currentVolumeAttributesClassName"), ["fast"]);
    cluster.delete(&ObjectKey::new(id::VOLUME_ATTRIBUTES_CLASSES, "", "fast"), None, None);
    for (user, left) in [(ObjectKey::new(CLAIMS, "default", "x"), 1), (ObjectKey::new(VOLUMES, "", "v"), 0)] {
        cluster.remove(&user);
        settle(&mut cluster);
        assert_eq!(cluster.names(id::VOLUME_ATTRIBUTES_CLASSES).len(), left);
    }
}

#[test]
fn why_finds_no_node_for_a_claim_that_the_provisioner_refuses() {
    let cluster = cluster(&[claim("x", json!({ "accessModes": ["ReadWriteMany"] })), user("z", "x")]);
    let pod = cluster.snapshot.unbound_pods().next().unwrap();
    let report = crate::scheduler::explain::report(pod, &cluster.snapshot).unwrap();
    assert_eq!((report.feasible, report.scores.len()), (0, 0));
    let reasons: Vec<_> = report.filters.into_iter().flat_map(|(_, _, reasons)| reasons).collect();
    assert_eq!(reasons, ["2 persistentvolumeclaim \"x\" cannot be provisioned: multi-node access is not supported"]);
}

#[test]
fn pods_go_where_their_volumes_are_or_hear_why_not() {
    let check = |objects: &[Value], expect: &str| {
        let cluster = cluster(&[objects, &[user("z", "x")]].concat());
        assert!(cluster.events.iter().any(|event| event.contains(expect)), "{expect}: {:?}", cluster.events);
    };
    let on = |node: &str| json!({ "required": { "nodeSelectorTerms": [{ "matchExpressions": [{ "key": "kubernetes.io/hostname", "operator": "In", "values": [node] }] }] } });
    let (by_hand, by_default) = (claim("x", json!({ "storageClassName": "" })), claim("x", json!({})));
    check(&[], "persistentvolumeclaim \"x\" not found");
    check(&[by_hand.clone()], "pod has unbound immediate PersistentVolumeClaims");
    check(&[claim("x", json!({ "storageClassName": "no" }))], "storageclass.storage.k8s.io \"no\" not found");
    check(&[claim("x", json!({ "accessModes": ["ReadWriteMany"] }))], "multi-node access is not supported");
    check(
        &[by_hand.clone(), volume("v", "2Gi", json!({ "nodeAffinity": on("c") }))],
        "2 node(s) didn't match PersistentVolume's node affinity",
    );
    for node in ["a", "b"] {
        let delayed = volume("v", "2Gi", json!({ "nodeAffinity": on(node), "storageClassName": "local" }));
        let mut class = local::class(true);
        class["provisioner"] = shoal_plan::storage::NO_PROVISIONER.into();
        check(&[by_default.clone(), delayed, class], &format!("default/z to {node}"));
    }
    let alone = json!({ "accessModes": ["ReadWriteOncePod"], "storageClassName": "" });
    check(
        &[claim("x", alone.clone()), volume("v", "2Gi", alone), user("first", "x")],
        "2 node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod",
    );
    let zoned = |mut object: Value, zone: &str| {
        object["metadata"]["labels"]["topology.kubernetes.io/zone"] = zone.into();
        object
    };
    let [a, b] = ["a", "b"].map(|name| zoned(node(name, "4", "4Gi", 10), name));
    check(
        &[a, b, by_hand.clone(), zoned(volume("v", "2Gi", json!({})), "c__d")],
        "2 node(s) had no available volume zone",
    );
    let [a, b] = ["a", "b"].map(|name| {
        let driver = json!({ "name": "d", "nodeID": name, "allocatable": { "count": 0 } });
        json!({ "apiVersion": "storage.k8s.io/v1", "kind": "CSINode", "metadata": { "name": name }, "spec": { "drivers": [driver] } })
    });
    check(
        &[a, b, by_hand, volume("v", "2Gi", json!({ "csi": { "driver": "d", "volumeHandle": "v" } }))],
        "2 node(s) exceed max volume count",
    );
}

#[test]
fn a_local_claim_says_that_its_node_is_away_and_leaves_its_growth_to_the_node() {
    let mut cluster = cluster(&[claim("x", json!({})), user("p", "x")]);
    work(&mut cluster);
    let home = all(&cluster, VOLUMES, "/spec/csi/volumeAttributes/node").remove(0);
    for (ready, condition) in [("Unknown", "NodeUnavailable"), ("True", "")] {
        cluster.edit(&ObjectKey::new(id::NODES, "", &home), |node| {
            node["status"]["conditions"] = json!([{ "type": "Ready", "status": ready }])
        });
        settle(&mut cluster);
        assert_eq!(all(&cluster, CLAIMS, "/status/conditions/0/type"), [condition]);
    }
    for size in ["9Ti", "3Gi"] {
        cluster.edit(&ObjectKey::new(CLAIMS, "default", "x"), |claim| {
            claim["spec"]["resources"]["requests"]["storage"] = size.into()
        });
        settle(&mut cluster);
        let status = ["capacity/storage", "allocatedResources/storage", "conditions/0/type"];
        assert_eq!(
            status.map(|part| all(&cluster, CLAIMS, &format!("/status/{part}")).remove(0)),
            ["2Gi", size, "FileSystemResizePending"]
        );
    }
}

#[test]
fn volume_populator_hands_over_its_volume() {
    let source = json!({ "dataSourceRef": { "apiGroup": "example.com", "kind": "Seed", "name": "s" } });
    let mut cluster =
        cluster(&[claim("prime", json!({})), user("fill", "prime"), claim("target", source), user("app", "target")]);
    assert_eq!(work(&mut cluster), [VolumeTask::Provision]);
    let uid = all(&cluster, CLAIMS, "/metadata/uid").remove(1);
    let key = ObjectKey::new(VOLUMES, "", &cluster.names(VOLUMES)[0]);
    let reference = json!({ "namespace": "default", "name": "target", "uid": uid });
    cluster.edit(&key, |volume| volume["spec"]["claimRef"] = reference);
    settle(&mut cluster);
    assert_eq!(all(&cluster, CLAIMS, "/status/phase"), ["Lost", "Bound"]);
    let has_event = |reason: &str| cluster.events.iter().any(|event| event.starts_with(reason));
    assert!(has_event("Provisioning:") && !has_event("ProvisioningFailed:"), "{:?}", cluster.events);

    cluster.delete(&ObjectKey::new(id::PODS, "default", "fill"), None, Some(0));
    cluster.delete(&ObjectKey::new(CLAIMS, "default", "prime"), None, None);
    assert_eq!(work(&mut cluster), []);
    assert_eq!(all(&cluster, CLAIMS, "/status/phase"), ["Bound"]);
}

#[test]
fn ephemeral_claim_is_created_when_its_name_becomes_free() {
    let other = claim("my-pod-data", json!({}));
    let mut pod = pod("my-pod", json!({}));
    let ephemeral = json!({ "volumeClaimTemplate": { "metadata": {}, "spec": other["spec"] } });
    pod["spec"]["volumes"] = json!([{ "name": "data", "ephemeral": ephemeral }]);
    let mut cluster = cluster(&[other, pod]);
    cluster.remove(&ObjectKey::new(CLAIMS, "default", "my-pod-data"));
    cluster.settle(&[&PersistentVolumes]);
    assert_eq!(all(&cluster, CLAIMS, "/metadata/ownerReferences/0/name"), ["my-pod"]);
}

#[test]
fn claim_protection_ends_with_an_unreadable_pod() {
    let mut cluster = cluster(&[claim("x", json!({}))]);
    let pod = ObjectKey::new(id::PODS, "default", "broken");
    cluster.plant(&pod, "{");
    cluster.delete(&ObjectKey::new(CLAIMS, "default", "x"), None, None);
    settle(&mut cluster);
    assert_eq!(cluster.names(CLAIMS), ["x"]);
    cluster.remove(&pod);
    settle(&mut cluster);
    assert!(cluster.names(CLAIMS).is_empty());
}

fn nfs_cluster(parameters: &Value) -> TestCluster {
    let class = json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": { "name": "nfs" },
        "provisioner": "nfs.shoal.dev", "reclaimPolicy": "Delete", "parameters": parameters,
    });
    let mut cluster = cluster(&[class, claim("x", json!({ "storageClassName": "nfs", "accessModes": ["ReadWriteMany"] }))]);
    assert_eq!(cluster.names(VOLUMES).len(), 0, "older nodes cannot create the directory");
    cluster.snapshot.set_input(shoal_plan::snapshot::NfsProvisioning);
    cluster.edit(&ObjectKey::new(id::STORAGE_CLASSES, "", "nfs"), |class| class["allowVolumeExpansion"] = true.into());
    settle(&mut cluster);
    cluster
}

#[test]
fn nfs_claim_is_bound_after_a_node_creates_its_directory() {
    let mut cluster = nfs_cluster(&json!({ "server": "nas", "path": "/export/" }));
    let assigned = |cluster: &TestCluster| all(cluster, VOLUMES, "/metadata/annotations/nfs.shoal.dev~1node");
    assert_eq!(all(&cluster, VOLUMES, "/spec/nfs/path"), [format!("/export/default-x-{}", cluster.names(VOLUMES)[0])]);
    assert_eq!(all(&cluster, CLAIMS, "/spec/volumeName"), [""]);
    assert_eq!(assigned(&cluster), ["a"]);
    cluster.pass(61);
    settle(&mut cluster);
    assert_eq!(assigned(&cluster), ["b"]);
    assert_eq!(work(&mut cluster), [VolumeTask::Provision]);
    assert_eq!(assigned(&cluster), [""]);

    let key = ObjectKey::new(CLAIMS, "default", "x");
    cluster.edit(&key, |claim| claim["spec"]["resources"]["requests"]["storage"] = "3Gi".into());
    settle(&mut cluster);
    assert_eq!(all(&cluster, CLAIMS, "/status/capacity/storage"), ["3Gi"]);
    cluster.delete(&key, None, None);
    assert_eq!(work(&mut cluster), [VolumeTask::Delete]);
    assert_eq!(cluster.names(VOLUMES).len(), 0);
}

#[test]
fn mistyped_nfs_class_leaves_no_volume() {
    for (parameters, volumes) in [
        (json!({ "server": "unreachable", "path": "/" }), 1),
        (json!({ "path": "/" }), 0),
        (json!({ "server": "nas", "path": "export" }), 0),
        (json!({ "server": "nas", "path": "/", "archiveOnDelete": "no" }), 0),
    ] {
        let mut cluster = nfs_cluster(&parameters);
        assert_eq!(cluster.names(VOLUMES).len(), volumes, "{parameters}");
        cluster.delete(&ObjectKey::new(CLAIMS, "default", "x"), None, None);
        settle(&mut cluster);
        assert_eq!(cluster.names(VOLUMES).len(), 0, "{parameters}");
    }
}
