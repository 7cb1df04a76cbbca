//! VolumeSnapshots, restores and clones through their lives, with the scheduler. The test does the nodes' part.

use serde_json::{Value, json};

use crate::storage::tests::{all, claim, cluster, settle, user};
use crate::tests::TestCluster;
use shoal_kube::json::text;
use shoal_kube::resource::id::{self, PERSISTENT_VOLUME_CLAIMS as CLAIMS, PERSISTENT_VOLUMES as VOLUMES};
use shoal_model::ObjectKey;
use shoal_plan::storage::local::{self, VolumeTask};
use shoal_plan::storage::volume_snapshot::{
    self, ContentTask, GROUP, RESOURCES, SNAPSHOT_CLASSES, SNAPSHOT_CONTENTS, VOLUME_SNAPSHOTS,
};

const KINDS: [&str; 3] = ["VolumeSnapshot", "VolumeSnapshotContent", "VolumeSnapshotClass"];

/// A cluster with the CRDs, and with the bound claim `db` on node `b`.
fn rig() -> TestCluster {
    let definition = |(kind, plural): (&str, &str)| {
        let schema = json!({ "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } });
        let names = json!({ "plural": plural, "singular": kind.to_lowercase(), "kind": kind, "listKind": format!("{kind}List") });
        json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": { "name": format!("{plural}.{GROUP}") },
            "spec": {
                "group": GROUP, "scope": if kind == KINDS[0] { "Namespaced" } else { "Cluster" }, "names": names,
                "versions": [{ "name": "v1", "served": true, "storage": true, "schema": schema, "subresources": { "status": {} } }],
            },
            "status": { "acceptedNames": names, "conditions": [{ "type": "Established", "status": "True" }] },
        })
    };
    let mut objects: Vec<Value> = KINDS.into_iter().zip(RESOURCES.map(|one| one.plural)).map(definition).collect();
    let mut db = claim("db", json!({}));
    db["metadata"]["annotations"] = json!({ "volume.kubernetes.io/selected-node": "b" });
    objects.push(db);
    let mut cluster = cluster(&objects);
    work(&mut cluster);
    assert_eq!(all(&cluster, CLAIMS, "/status/phase"), ["Bound"]);
    cluster
}

/// Does all that the nodes would, and returns the number of snapshots whose data they have deleted.
fn work(cluster: &mut TestCluster) -> usize {
    let mut deleted = 0;
    for _ in 0..4 {
        settle(cluster);
        let mut commands = Vec::new();
        for node in ["a", "b"] {
            for volume in cluster.snapshot.list(VOLUMES, None).filter(|volume| local::is_on(volume, node)) {
                let task =
                    VolumeTask::of(volume, node).or(local::is_populating(volume).then_some(VolumeTask::Provision));
                commands.extend(task.map(|task| task.report(volume, Ok(()))));
            }
            for content in cluster.snapshot.list(SNAPSHOT_CONTENTS, None) {
                commands.extend(ContentTask::of(content, node).and_then(|(task, handle)| match task {
                    ContentTask::Begin => Some(volume_snapshot::report_begun(content, &handle)),
                    ContentTask::Take(_) | ContentTask::Verify => {
                        volume_snapshot::report_ready(content, &handle, 0, 2 << 30)
                    }
                    ContentTask::Delete => {
                        deleted += 1;
                        Some(volume_snapshot::report_deleted(content))
                    }
                }));
            }
        }
        commands.into_iter().for_each(|command| assert!(cluster.apply(command)));
    }
    settle(cluster);
    deleted
}

fn object(kind: &str, namespace: &str, name: &str, mut body: Value) -> Value {
    let metadata = json!({ "name": name, "namespace": (!namespace.is_empty()).then_some(namespace) });
    json_patch::merge(&mut body, &json!({ "apiVersion": format!("{GROUP}/v1"), "kind": kind, "metadata": metadata }));
    body
}

fn snapshot_of(claim: &str, class: Option<&str>) -> Value {
    let mut body = json!({ "spec": { "source": { "persistentVolumeClaimName": claim } } });
    json_patch::merge(&mut body, &json!({ "spec": { "volumeSnapshotClassName": class } }));
    object(KINDS[0], "default", "s", body)
}

fn from_snapshot(mut more: Value) -> Value {
    more["dataSource"] = json!({ "apiGroup": GROUP, "kind": KINDS[0], "name": "s" });
    claim("copy", more)
}

fn has_event(cluster: &TestCluster, part: &str) -> bool {
    cluster.events.iter().any(|event| event.contains(part))
}

#[test]
fn snapshot_is_restored_on_its_node_and_deleted_after_the_restore() {
    let mut cluster = rig();
    assert_eq!(cluster.names(SNAPSHOT_CLASSES), ["local"]);
    cluster.put(from_snapshot(json!({})));
    cluster.put(user("p", "copy"));
    work(&mut cluster);
    assert_eq!(cluster.names(VOLUMES).len(), 1, "a claim whose source is missing gets no empty volume");

    let key = cluster.put(snapshot_of("db", None));
    settle(&mut cluster);
    cluster.delete(&ObjectKey::new(CLAIMS, "default", "db"), None, None);
    settle(&mut cluster);
    assert_eq!(cluster.names(CLAIMS), ["copy", "db"], "the source stays until it is copied");
    cluster.remove(&ObjectKey::new(id::PODS, "default", "p"));
    work(&mut cluster);
    assert_eq!(cluster.names(CLAIMS), ["copy"]);
    let status = &cluster.value(&key)["status"];
    assert_eq!((&status["readyToUse"], &status["restoreSize"]), (&json!(true), &json!("2Gi")));

    cluster.delete(&key, None, None);
    assert_eq!(work(&mut cluster), 0, "a claim still waits for the snapshot");
    cluster.put(user("p", "copy"));
    settle(&mut cluster);
    assert_eq!(all(&cluster, VOLUMES, "/metadata/annotations/local.shoal.dev~1state"), ["populating"]);
    assert_eq!(all(&cluster, id::PODS, "/spec/nodeName"), [""]);
    assert_eq!(work(&mut cluster), 1);
    assert_eq!(all(&cluster, id::PODS, "/spec/nodeName"), ["b"]);
    assert!(cluster.names(VOLUME_SNAPSHOTS).is_empty() && cluster.names(SNAPSHOT_CONTENTS).is_empty());
}

#[test]
fn clone_keeps_its_source_until_it_is_filled() {
    let mut cluster = rig();
    cluster.put(claim("copy", json!({ "dataSource": { "kind": "PersistentVolumeClaim", "name": "db" } })));
    cluster.put(user("p", "copy"));
    settle(&mut cluster);
    cluster.delete(&ObjectKey::new(CLAIMS, "default", "db"), None, None);
    settle(&mut cluster);
    assert_eq!(cluster.names(CLAIMS), ["copy", "db"]);
    work(&mut cluster);
    assert_eq!(cluster.names(CLAIMS), ["copy"]);
    assert_eq!(all(&cluster, id::PODS, "/spec/nodeName"), ["b"]);
}

#[test]
fn data_source_that_does_not_suit_the_claim_gives_no_volume() {
    let foreign = json!({ "kind": "PersistentVolumeClaim", "name": "db", "namespace": "other" });
    for (more, why) in [
        (json!({ "resources": { "requests": { "storage": "1Gi" } } }), "at least 2Gi"),
        (json!({ "volumeMode": "Block" }), "allow-volume-mode-change"),
        (json!({ "dataSourceRef": foreign }), "another namespace"),
        (json!({ "dataSourceRef": { "apiGroup": "example.com", "kind": "Seed", "name": "s" } }), "kind Seed"),
    ] {
        let mut cluster = rig();
        for one in [snapshot_of("db", None), from_snapshot(more), user("p", "copy")] {
            cluster.put(one);
        }
        work(&mut cluster);
        assert!(has_event(&cluster, why) && cluster.names(VOLUMES).len() == 1, "{why}: {:?}", cluster.events);
    }
}

#[test]
fn claim_for_a_volume_populator_gets_a_selected_node() {
    let source = json!({ "dataSourceRef": { "apiGroup": "example.com", "kind": "Seed", "name": "s" } });
    let cluster = cluster(&[claim("x", source), user("p", "x")]);
    assert_ne!(all(&cluster, CLAIMS, "/metadata/annotations/volume.kubernetes.io~1selected-node"), [""]);
    assert!(cluster.names(VOLUMES).is_empty());
}

#[test]
fn snapshot_of_another_namespace_cannot_be_restored() {
    let mut cluster = rig();
    cluster.put(snapshot_of("db", None));
    work(&mut cluster);
    let content = cluster.names(SNAPSHOT_CONTENTS).remove(0);
    let status = json!({ "boundVolumeSnapshotContentName": content, "readyToUse": true });
    let mut copy = from_snapshot(json!({}));
    copy["metadata"] =
        json!({ "name": "copy", "namespace": "other", "annotations": { "volume.kubernetes.io/selected-node": "b" } });
    cluster.put(copy);
    for source in [json!({ "volumeSnapshotContentName": content }), json!({ "persistentVolumeClaimName": "db" })] {
        let key =
            cluster.put(object(KINDS[0], "other", "s", json!({ "spec": { "source": source }, "status": status })));
        work(&mut cluster);
        assert_eq!(cluster.value(&key)["status"]["readyToUse"], false);
        cluster.delete(&key, None, None);
        assert_eq!((work(&mut cluster), cluster.names(VOLUMES).len()), (0, 1));
    }
    assert_eq!(cluster.names(SNAPSHOT_CONTENTS), [content]);
}

#[test]
fn retained_snapshot_is_imported_by_its_handle() {
    let mut cluster = rig();
    cluster.put(object(KINDS[2], "", "keep", json!({ "driver": local::PROVISIONER, "deletionPolicy": "Retain" })));
    let key = cluster.put(snapshot_of("db", Some("keep")));
    work(&mut cluster);
    let content = cluster.list(SNAPSHOT_CONTENTS).remove(0);
    cluster.delete(&key, None, None);
    cluster.delete(&ObjectKey::new(SNAPSHOT_CONTENTS, "", text(&content, "/metadata/name")), None, None);
    assert_eq!((work(&mut cluster), cluster.names(SNAPSHOT_CONTENTS).len()), (0, 0));

    let spec = json!({
        "driver": local::PROVISIONER, "deletionPolicy": "Delete", "volumeSnapshotRef": { "namespace": "other", "name": "old" },
        "source": { "snapshotHandle": content["status"]["snapshotHandle"] },
    });
    cluster.put(object(KINDS[1], "", "imported", json!({ "spec": spec })));
    let source = json!({ "spec": { "source": { "volumeSnapshotContentName": "imported" } } });
    let key = cluster.put(object(KINDS[0], "other", "old", source));
    work(&mut cluster);
    assert_eq!(cluster.value(&key)["status"]["readyToUse"], true);
    cluster.delete(&key, None, None);
    assert_eq!(work(&mut cluster), 1);
}

#[test]
fn snapshot_failures_reach_its_status_and_are_final() {
    for (claim, class, why) in
        [("typo", None, "\"typo\" does not exist"), ("db", Some("none"), "\"none\" does not exist")]
    {
        let mut cluster = rig();
        let key = cluster.put(snapshot_of(claim, class));
        work(&mut cluster);
        assert!(text(&cluster.value(&key), "/status/error/message").contains(why), "{why}");
    }
    let mut cluster = rig();
    let key = cluster.put(snapshot_of("db", None));
    settle(&mut cluster);
    let content = cluster.snapshot.list(SNAPSHOT_CONTENTS, None).next().unwrap().clone();
    assert!(cluster.apply(volume_snapshot::report_error(&content, "too slow", cluster.now).unwrap()));
    cluster.delete(&ObjectKey::new(CLAIMS, "default", "db"), None, None);
    work(&mut cluster);
    assert_eq!(text(&cluster.value(&key), "/status/error/message"), "local.shoal.dev: too slow");
    assert!(cluster.names(CLAIMS).is_empty());
}

#[test]
fn snapshot_whose_deletion_is_undone_is_not_taken_again() {
    for (policy, is_ready) in [("Delete", false), ("Retain", true)] {
        let mut cluster = rig();
        cluster.put(object(KINDS[2], "", "own", json!({ "driver": local::PROVISIONER, "deletionPolicy": policy })));
        let key = cluster.put(snapshot_of("db", Some("own")));
        work(&mut cluster);
        let mut undone = cluster.value(&key);
        undone.as_object_mut().unwrap().remove("status");
        cluster.delete(&key, None, None);
        work(&mut cluster);
        for one in [undone, from_snapshot(json!({})), user("p", "copy")] {
            cluster.put(one);
        }
        work(&mut cluster);
        assert_eq!(cluster.value(&key)["status"]["readyToUse"], is_ready);
        assert_eq!(cluster.names(SNAPSHOT_CONTENTS).len(), usize::from(is_ready));
        assert_eq!(cluster.names(VOLUMES).len(), 1 + usize::from(is_ready));
    }
}

#[test]
fn snapshot_on_a_removed_node_is_not_ready_and_can_be_deleted() {
    let mut cluster = rig();
    let key = cluster.put(snapshot_of("db", None));
    work(&mut cluster);
    cluster.remove(&ObjectKey::new(id::NODES, "", "b"));
    settle(&mut cluster);
    assert!(text(&cluster.value(&key), "/status/error/message").contains("not in the cluster"));
    cluster.delete(&key, None, None);
    settle(&mut cluster);
    assert!(cluster.names(VOLUME_SNAPSHOTS).is_empty() && cluster.names(SNAPSHOT_CONTENTS).is_empty());
}

#[test]
fn snapshot_controller_of_upstream_can_run_too() {
    let mut cluster = rig();
    cluster.put(object(KINDS[2], "", "csi", json!({ "driver": "csi.example.com", "deletionPolicy": "Delete" })));
    let key = cluster.put(snapshot_of("elsewhere", Some("csi")));
    let untouched = cluster.value(&key);
    work(&mut cluster);
    assert_eq!(cluster.value(&key), untouched);
    cluster.remove(&key);

    // It was faster, and knows nothing of nodes.
    let key = cluster.put(snapshot_of("db", Some("local")));
    let uid = text(&cluster.value(&key), "/metadata/uid").to_owned();
    let spec = json!({
        "driver": local::PROVISIONER, "deletionPolicy": "Delete", "source": { "volumeHandle": cluster.names(VOLUMES)[0] },
        "volumeSnapshotRef": { "namespace": "default", "name": "s", "uid": uid },
    });
    cluster.put(object(KINDS[1], "", &format!("snapcontent-{uid}"), json!({ "spec": spec })));
    work(&mut cluster);
    assert_eq!(
        cluster.list(SNAPSHOT_CONTENTS).iter().map(volume_snapshot::node_of).collect::<Vec<_>>(),
        [Some("b".into())]
    );
    cluster.edit(&key, |snapshot| snapshot["status"]["error"] = json!({ "message": "from upstream" }));
    let reported = cluster.value(&key);
    work(&mut cluster);
    assert_eq!((cluster.value(&key), &reported["status"]["readyToUse"]), (reported.clone(), &json!(true)));
}

#[test]
fn claim_larger_than_a_disk_avoids_its_node() {
    for (size, nodes, event) in [("8Gi", ["b"], ""), ("11Gi", [""], "and of every other node")] {
        let mut cluster = cluster(&[]);
        for (node, disk) in [("a", "5Gi"), ("b", "10Gi")] {
            let key = ObjectKey::new(id::NODES, "", node);
            cluster.edit(&key, |node| node["status"]["capacity"]["ephemeral-storage"] = disk.into());
        }
        let mut large = claim("x", json!({ "resources": { "requests": { "storage": size } } }));
        large["metadata"]["annotations"] = json!({ "volume.kubernetes.io/selected-node": "a" });
        let key = cluster.put(large);
        cluster.put(user("p", "x"));
        work(&mut cluster);
        assert_eq!(all(&cluster, id::PODS, "/spec/nodeName"), nodes);
        assert!(has_event(&cluster, event), "{:?}", cluster.events);

        cluster.edit(&key, |claim| claim["spec"]["resources"]["requests"]["storage"] = "12Gi".into());
        settle(&mut cluster);
        assert!(all(&cluster, VOLUMES, "/spec/capacity/storage").iter().all(|capacity| capacity == "8Gi"));
    }
}
