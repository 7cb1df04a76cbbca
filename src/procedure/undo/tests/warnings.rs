//! The warnings about deletions that cannot be undone.

use serde_json::{Value, json};

use super::archives::nfs_volume;
use super::snapshots::{content, snapshot};
use super::{key, volume};
use crate::undo::resources::{
    CLAIMS, NAMESPACES, NODES, PODS, SECRETS, SNAPSHOT_CONTENTS, SNAPSHOTS, STATEFUL_SETS, VOLUMES,
};
use crate::undo::warning::UndoLimits;

fn claim() -> Value {
    let metadata = json!({ "name": "data", "uid": "data-db-0", "ownerReferences": [{ "uid": "db" }] });
    json!({ "metadata": metadata, "spec": { "volumeName": "pv" } })
}

/// The warnings in a cluster with one claim on `volume`, under the named `condition`.
fn warnings(resource: &str, object: &Value, volume: &Value, condition: &str) -> String {
    let pressure = if condition == "pressure" { "True" } else { "False" };
    let objects = [
        (key(VOLUMES, "pv"), volume.clone()),
        (key(SNAPSHOT_CONTENTS, "content"), content("n1")),
        (key(NODES, "n1"), json!({ "status": { "conditions": [{ "type": "DiskPressure", "status": pressure }] } })),
    ];
    let limits = UndoLimits {
        is_enabled: condition != "off",
        has_history: true,
        is_finalized: condition != "upgrading",
        max_volume_bytes: if condition == "limit" { 1 << 20 } else { u64::MAX },
        get: &|wanted| objects.iter().find(|(key, _)| key == wanted).map(|(_, object)| object.clone()),
        list: &|resource, _| Vec::from_iter((resource == CLAIMS).then(claim)),
    };
    limits.warnings(resource, object, condition == "orphan").join("\n")
}

#[track_caller]
fn assert_warns(warnings: &str, expected: &str) {
    assert!(warnings.contains(expected) && warnings.is_empty() == expected.is_empty(), "{expected:?}: {warnings:?}");
}

#[test]
fn deletion_warns_if_volume_data_cannot_return() {
    let mut local = volume("data-db-0", "Delete", "provisioned");
    local["spec"]["capacity"] = json!({ "storage": "1Gi" });
    let mut external = local.clone();
    external["spec"]["csi"] = json!({ "driver": "disk.example.com" });
    let cases = [
        (&local, "", ""),
        (&local, "pressure", "node n1 has DiskPressure"),
        (&local, "limit", "1Gi exceeds undo.max_volume_bytes"),
        (&volume("data-db-0", "Retain", "provisioned"), "pressure", ""),
        (&volume("another", "Delete", "provisioned"), "pressure", ""),
        (&external, "", "disk.example.com deletes the volume"),
        (&nfs_volume("true", "provisioned", ""), "", ""),
        (&nfs_volume("true", "provisioned", ""), "upgrading", "not been finalized"),
        (&nfs_volume("false", "provisioned", ""), "", "archiveOnDelete"),
    ];
    let owner = json!({ "metadata": { "uid": "db" } });
    for (volume, condition, expected) in cases {
        for (resource, object) in [(CLAIMS, &claim()), (NAMESPACES, &owner), (STATEFUL_SETS, &owner)] {
            assert_warns(&warnings(resource, object, volume, condition), expected);
        }
    }
    assert_warns(&warnings(STATEFUL_SETS, &owner, &external, "orphan"), "");
}

#[test]
fn deletion_warns_if_the_object_cannot_return() {
    let replica = json!({ "metadata": { "ownerReferences": [{ "controller": true }] } });
    for (resource, object, condition, expected) in [
        (SECRETS, json!({}), "", ""),
        (SECRETS, json!({}), "off", "undo.keep is 0s"),
        (PODS, replica, "off", ""),
        (NODES, json!({ "kind": "Node" }), "", "a Node cannot be undone"),
        (SNAPSHOTS, snapshot(), "", ""),
        (SNAPSHOTS, snapshot(), "pressure", "DiskPressure"),
        (SNAPSHOTS, snapshot(), "upgrading", "not been finalized"),
        (SNAPSHOTS, json!({ "status": { "readyToUse": true } }), "", "of a local volume"),
    ] {
        assert_warns(&warnings(resource, &object, &Value::Null, condition), expected);
    }
}
