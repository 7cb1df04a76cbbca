//! Migrations whose writes the test carries out.

use super::*;
use crate::tests::TestCluster;

/// A cluster with `count` widgets in v1, whose storage version is v2, and a migration of `plural`.
fn start(plural: &str, count: usize) -> (TestCluster, ObjectKey, ObjectKey) {
    let mut cluster = TestCluster::new();
    let versions = json!([{ "name": "v1", "served": true }, { "name": "v2", "served": true, "storage": true }]);
    let names = json!({ "plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList" });
    let definition = cluster.put(json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": { "name": "widgets.a.b" },
        "spec": { "group": "a.b", "scope": "Cluster", "names": names, "versions": versions },
        "status": {
            "acceptedNames": names, "storedVersions": ["v1", "v2"],
            "conditions": [{ "type": "Established", "status": "True" }],
        },
    }));
    cluster.snapshot.catalog().define(cluster.snapshot.get(&definition).unwrap());
    (0..count).for_each(|index| store(&mut cluster, &format!("w{index:03}"), "v1"));
    let migration = cluster.put(json!({
        "apiVersion": "storagemigration.k8s.io/v1", "kind": "StorageVersionMigration", "metadata": { "name": "m" },
        "spec": { "resource": { "group": "a.b", "resource": plural } },
    }));
    (cluster, migration, definition)
}

fn store(cluster: &mut TestCluster, name: &str, version: &str) {
    cluster.put(json!({ "apiVersion": format!("a.b/{version}"), "kind": "Widget", "metadata": { "name": name } }));
}

/// Carries out one plan as the registry would, and returns the number of converted objects.
fn step(cluster: &mut TestCluster, key: &ObjectKey) -> usize {
    let plan = StorageMigrator.reconcile(key, &cluster.snapshot, cluster.now, &mut cluster.rng).unwrap();
    let mut converted = 0;
    for command in plan.commands {
        assert!(shoal_plan::rights::controllers::allows(STORAGE_MIGRATOR, command.access()), "{command:?}");
        if let Command::Patch { key, .. } = &command {
            store(cluster, &key.name, "v2");
            converted += 1;
        } else {
            assert!(cluster.apply(command));
        }
    }
    converted
}

/// The message of the true condition `name`.
fn message(cluster: &TestCluster, key: &ObjectKey, name: &str) -> Option<String> {
    let object = cluster.value(key);
    let found = list(&object, "/status/conditions").iter().find(|one| one["type"] == name && one["status"] == "True");
    found.map(|condition| text(condition, "/message").to_owned())
}

#[test]
fn migration_trims_stored_versions_only_after_the_last_object() {
    let (mut cluster, key, definition) = start("widgets", 150);
    assert_eq!(step(&mut cluster, &key), 0);
    assert_eq!(message(&cluster, &definition, MIGRATING).unwrap(), "Migration m is running");
    assert_eq!(step(&mut cluster, &key), 100);
    assert_eq!(message(&cluster, &key, "Running").unwrap(), format!("{RUNNING}, 50/150 objects not yet migrated"));
    // The garbage collector writes an object without converting it.
    store(&mut cluster, "w120", "v1");
    assert_eq!([step(&mut cluster, &key), step(&mut cluster, &key)], [49, 1]);
    assert_eq!(cluster.value(&definition)["status"]["storedVersions"], json!(["v1", "v2"]));
    assert_eq!(step(&mut cluster, &key), 0);
    assert_eq!(cluster.value(&definition)["status"]["storedVersions"], json!(["v2"]));
    assert!(message(&cluster, &key, "Succeeded").is_some());
    assert_eq!([message(&cluster, &key, "Running"), message(&cluster, &definition, MIGRATING)], [None, None]);
}

#[test]
fn migration_fails_on_a_rejection_but_not_on_a_webhook_outage() {
    let (mut cluster, key, definition) = start("widgets", 1);
    step(&mut cluster, &key);
    let plan = StorageMigrator.reconcile(&key, &cluster.snapshot, cluster.now, &mut cluster.rng).unwrap();
    for (error, writes, condition) in [
        ("conversion webhook failed: port 1", 1, "Running"),
        ("conversion webhook failed: port 2", 0, "Running"),
        ("admission webhook \"a\" denied the request", 2, "Failed"),
    ] {
        let commands = StorageMigrator.refused(&key, &plan.commands[0], error, &cluster.snapshot, cluster.now).unwrap();
        assert_eq!(commands.len(), writes, "{error}");
        commands.into_iter().for_each(|command| assert!(cluster.apply(command)));
        assert!(message(&cluster, &key, condition).unwrap().contains("w000"), "{error}");
    }
    assert_eq!(step(&mut cluster, &key), 0);
    assert_eq!(cluster.value(&definition)["status"]["storedVersions"], json!(["v1", "v2"]));
}

#[test]
fn migration_of_an_unknown_resource_fails_after_a_minute() {
    let (mut cluster, key, _) = start("gadgets", 0);
    for (seconds, expected) in [(59, None), (2, Some("resource does not exist in discovery"))] {
        cluster.pass(seconds);
        cluster.settle(&[&StorageMigrator]);
        assert_eq!(message(&cluster, &key, "Failed").as_deref(), expected);
    }
}
