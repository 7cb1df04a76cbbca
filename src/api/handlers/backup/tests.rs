//! Restores through the server's steps, on a real store.

use std::io::Cursor;

use futures::TryStreamExt as _;
use serde_json::{Value, json};

use crate::server::service::tests::{TestApi, pod};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::Command;
use shoal_plan::cluster::restore::mark_key;
use shoal_plan::pod::claims;
use shoal_plan::storage::local::VolumeTask;
use shoal_registry::Caller;
use shoal_registry::backup::plan::{BATCH_WRITES, RestorePlan};
use shoal_registry::backup::restore::{
    IMPLICIT_MARK_TIMEOUT, abandon, apply, apply_unannounced, begin, begin_import, begin_namespace, finish,
};
use shoal_registry::backup::{Batch, RestoreWrite};
use shoal_registry::identity::Identity;
use shoal_store::backup::{Head, chunks};
use shoal_view::Stored as _;

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const PODS: &str = "/api/v1/namespaces/default/pods";

fn admin() -> Caller {
    Caller::new(Identity::admin(), 0)
}

fn is_marked(api: &TestApi) -> bool {
    api.service.registry.store().get(&mark_key()).is_some()
}

async fn back_up(api: &TestApi) -> Vec<u8> {
    let store = api.service.registry.store().clone();
    let head = Head { cluster: "c".into(), revision: store.revision().0, time: "t".into(), release: "r".into() };
    chunks(store, &head).try_collect::<Vec<_>>().await.unwrap().concat()
}

async fn batches(api: &TestApi, backup: &[u8]) -> Vec<Batch> {
    let plan = RestorePlan::new(&mut Cursor::new(backup), &mut Cursor::new(back_up(api).await)).unwrap();
    let mut batches = plan.batches(Cursor::new(backup));
    std::iter::from_fn(|| batches.next_batch().unwrap()).collect()
}

/// Runs a whole restore; returns the names of the pods that wait for their names.
async fn restore(api: &TestApi, backup: &[u8]) -> Vec<String> {
    let registry = &api.service.registry;
    let id = begin(registry, &admin()).await.unwrap().id;
    let mut waiting = Vec::new();
    for batch in batches(api, backup).await {
        waiting.extend(apply(registry, &admin(), id, &batch).await.unwrap().waiting);
    }
    finish(registry, &admin(), id).await.unwrap();
    waiting.iter().map(|key| key.name.to_string()).collect()
}

fn owned_by(owner: &Value, mut object: Value) -> Value {
    let (name, uid) = (&owner["metadata"]["name"], &owner["metadata"]["uid"]);
    object["metadata"]["ownerReferences"] =
        json!([{ "apiVersion": "v1", "kind": "ConfigMap", "name": name, "uid": uid, "controller": true }]);
    object
}

fn named(name: &str) -> Value {
    json!({ "metadata": { "name": name } })
}

fn bound_pod(name: &str, node: &str) -> Value {
    let mut pod = pod(name);
    pod["spec"]["nodeName"] = node.into();
    pod
}

async fn force_delete(api: &TestApi, name: &str) {
    api.ok("DELETE", &format!("{PODS}/{name}?gracePeriodSeconds=0"), Value::Null).await;
}

/// Lists the pods as `name@node`, with `!` for a terminating pod.
async fn pods(api: &TestApi) -> Vec<String> {
    let describe = |pod: &Value| {
        let mark = if pod["metadata"]["deletionTimestamp"].is_null() { "" } else { "!" };
        format!("{}@{}{mark}", pod["metadata"]["name"].as_str().unwrap(), pod["spec"]["nodeName"].as_str().unwrap())
    };
    api.get(PODS).await["items"].as_array().unwrap().iter().map(describe).collect()
}

#[tokio::test]
async fn batches_are_bounded_and_put_owners_before_dependents() {
    let (source, empty) = (TestApi::start().await, TestApi::start_with_seed(8).await);
    let top = source.ok("POST", CONFIG_MAPS, named("z")).await;
    let middle = source.ok("POST", CONFIG_MAPS, owned_by(&top, named("y"))).await;
    for index in 0..=BATCH_WRITES {
        source.ok("POST", CONFIG_MAPS, owned_by(&middle, named(&format!("a{index:03}")))).await;
    }
    empty.ok("POST", CONFIG_MAPS, named("late")).await;
    let backup = back_up(&source).await;
    let summary = |Batch(writes): &Batch| (writes[0].key.name.to_string(), writes.len(), writes[0].value.is_some());
    let found: Vec<_> = batches(&empty, &backup).await.iter().map(summary).collect();
    let expected = [
        ("default", 1, true),
        ("z", 2, true),
        ("y", 1, true),
        ("a000", BATCH_WRITES, true),
        ("a127", 1, true),
        ("late", 1, false),
    ];
    assert_eq!(found, expected.map(|(name, count, is_write)| (name.to_owned(), count, is_write)));
    restore(&empty, &backup).await;
    assert_eq!(batches(&empty, &backup).await, []);
}

#[tokio::test]
async fn controllers_cannot_write_until_an_interrupted_restore_is_finished_or_abandoned() {
    let api = TestApi::start().await;
    let registry = &api.service.registry;
    let collector =
        Caller { pauses_for_restore: true, ..Caller::new(Identity::controller("generic-garbage-collector"), 0) };
    let key = ObjectKey::new(id::CONFIG_MAPS, "default", "a");
    let delete = Command::Delete { key, uid: None, revision: None, propagation: None, grace_seconds: None };
    api.ok("POST", CONFIG_MAPS, named("a")).await;
    let backup = back_up(&api).await;

    let interrupted = begin(registry, &admin()).await.unwrap().id;
    assert_eq!(registry.execute(&collector, delete.clone()).await.unwrap_err().code, 409);
    let mark = "/api/v1/namespaces/kube-system/configmaps/shoal-restore";
    assert_eq!(api.send("DELETE", mark, Value::Null).await.code, 403);
    restore(&api, &backup).await;
    assert!(!is_marked(&api));
    assert_eq!(apply(registry, &admin(), interrupted, &Batch(Vec::new())).await.unwrap_err().code, 409);

    let abandoned = begin(registry, &admin()).await.unwrap().id;
    assert_eq!(finish(registry, &admin(), interrupted).await.unwrap_err().code, 409);
    assert!(abandon(registry, &admin()).await.unwrap());
    assert!(!abandon(registry, &admin()).await.unwrap());
    assert_eq!(apply(registry, &admin(), abandoned, &Batch(Vec::new())).await.unwrap_err().code, 409);
    assert!(registry.execute(&collector, delete).await.unwrap().is_some());
}

#[tokio::test]
async fn pods_that_differ_are_deleted_gracefully_and_none_is_overwritten() {
    let api = TestApi::start().await;
    let set = api.ok("POST", CONFIG_MAPS, named("set")).await;
    for name in ["moved", "missing", "same"] {
        api.ok("POST", PODS, owned_by(&set, bound_pod(name, "n1"))).await;
    }
    for name in ["bare-missing", "bare-moved"] {
        api.ok("POST", PODS, bound_pod(name, "n1")).await;
    }
    let backup = back_up(&api).await;
    for name in ["moved", "missing", "bare-missing", "bare-moved"] {
        force_delete(&api, name).await;
    }
    for name in ["moved", "new"] {
        api.ok("POST", PODS, owned_by(&set, bound_pod(name, "n2"))).await;
    }
    for name in ["bare-moved", "bare-new"] {
        api.ok("POST", PODS, bound_pod(name, "n2")).await;
    }
    assert_eq!(restore(&api, &backup).await, ["bare-moved"]);
    let expected = ["bare-missing@n1", "bare-moved@n2!", "bare-new@n2!", "moved@n2!", "new@n2", "same@n1"];
    assert_eq!(pods(&api).await, expected);
    force_delete(&api, "bare-moved").await;
    assert!(restore(&api, &backup).await.is_empty());
    assert!(pods(&api).await.contains(&"bare-moved@n1".to_owned()));
}

#[tokio::test]
async fn an_empty_cluster_gets_back_only_the_controlled_pods_of_its_own_nodes() {
    let (source, empty) = (TestApi::start().await, TestApi::start_with_seed(8).await);
    let set = source.ok("POST", CONFIG_MAPS, named("set")).await;
    source.ok("POST", PODS, owned_by(&set, bound_pod("here", "n1"))).await;
    source.ok("POST", PODS, owned_by(&set, bound_pod("elsewhere", "n2"))).await;
    empty.ok("POST", "/api/v1/nodes", named("n1")).await;
    restore(&empty, &back_up(&source).await).await;
    assert_eq!(pods(&empty).await, ["here@n1"]);
}

#[tokio::test]
async fn an_older_client_gets_a_mark_that_expires_and_overwrites_no_pod() {
    let api = TestApi::start().await;
    let set = api.ok("POST", CONFIG_MAPS, named("set")).await;
    let saved = api.ok("POST", PODS, owned_by(&set, bound_pod("db-0", "n1"))).await;
    force_delete(&api, "db-0").await;
    api.ok("POST", PODS, owned_by(&set, bound_pod("db-0", "n2"))).await;
    let write =
        RestoreWrite { key: ObjectKey::new(id::PODS, "default", "db-0"), value: Some(saved.to_string().into()) };
    apply_unannounced(&api.service.registry, &admin(), &Batch(vec![write])).await.unwrap();
    assert_eq!(pods(&api).await, ["db-0@n2!"]);
    assert!(is_marked(&api));
    tokio::time::pause();
    tokio::time::advance(IMPLICIT_MARK_TIMEOUT).await;
    tokio::time::resume();
    let lifted = async {
        while is_marked(&api) {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(IMPLICIT_MARK_TIMEOUT * 3, lifted).await.unwrap();
}

#[tokio::test]
async fn a_namespace_restore_pauses_and_writes_only_its_namespace() {
    let api = TestApi::start().await;
    let registry = &api.service.registry;
    api.ok("POST", "/api/v1/namespaces", named("shop")).await;
    for path in [CONFIG_MAPS, "/api/v1/namespaces/shop/configmaps"] {
        api.ok("POST", path, named("a")).await;
    }
    let key = |namespace| ObjectKey::new(id::CONFIG_MAPS, namespace, "a");
    let collector =
        Caller { pauses_for_restore: true, ..Caller::new(Identity::controller("generic-garbage-collector"), 0) };
    let delete = |namespace| {
        let command =
            Command::Delete { key: key(namespace), uid: None, revision: None, propagation: None, grace_seconds: None };
        registry.execute(&collector, command)
    };
    let id = begin_namespace(registry, &admin(), "shop").await.unwrap().id;
    for outside in [key("default"), ObjectKey::new(id::PERSISTENT_VOLUMES, "", "v")] {
        let batch = Batch(vec![RestoreWrite { key: outside, value: None }]);
        assert_eq!(apply(registry, &admin(), id, &batch).await.unwrap_err().code, 403);
    }
    assert!(delete("default").await.unwrap().is_some());
    assert_eq!(delete("shop").await.unwrap_err().code, 409);
    assert_eq!(begin_namespace(registry, &admin(), "default").await.unwrap_err().code, 409);
    begin(registry, &admin()).await.unwrap();
    assert_eq!(begin_namespace(registry, &admin(), "shop").await.unwrap_err().code, 409);
}

#[tokio::test]
async fn a_restore_replaces_the_cluster_settings_but_does_not_delete_them() {
    let api = TestApi::start().await;
    let key = ObjectKey::new(id::CONFIG_MAPS, "kube-system", "shoal-settings");
    let store_settings = async |value: &str| {
        let object = json!({ "metadata": { "name": &*key.name, "namespace": "kube-system" }, "data": { "k": value } });
        let batch = Batch(vec![RestoreWrite { key: key.clone(), value: Some(object.to_string().into()) }]);
        let id = begin(&api.service.registry, &admin()).await.unwrap().id;
        apply(&api.service.registry, &admin(), id, &batch).await.unwrap();
    };
    let stored =
        async || api.get("/api/v1/namespaces/kube-system/configmaps/shoal-settings").await["data"]["k"].clone();
    let without = back_up(&api).await;
    store_settings("saved").await;
    let with = back_up(&api).await;
    store_settings("later").await;
    restore(&api, &without).await;
    assert_eq!(stored().await, "later");
    restore(&api, &with).await;
    assert_eq!(stored().await, "saved");
}

#[tokio::test]
async fn import_neither_deletes_nor_displaces_an_object() {
    let api = TestApi::start().await;
    let registry = &api.service.registry;
    let existing = api.ok("POST", CONFIG_MAPS, named("a")).await;
    let mut other = existing.clone();
    other["metadata"]["uid"] = "other".into();
    let run = begin_import(registry, &admin(), "source").await.unwrap().id;
    for (object, expected) in [(None, Some(403)), (Some(other), Some(409)), (Some(existing), None)] {
        let key = ObjectKey::new(id::CONFIG_MAPS, "default", "a");
        let batch = Batch(vec![RestoreWrite { key, value: object.map(|object| object.to_string().into()) }]);
        assert_eq!(apply(registry, &admin(), run, &batch).await.err().map(|status| status.code), expected);
    }
}

#[tokio::test]
async fn restore_from_another_cluster_keeps_its_nfs_directories_unchanged() {
    let nfs = json!({ "server": "nas", "path": "/export/a-v" });
    let spec = json!({
        "capacity": { "storage": "1Gi" }, "accessModes": ["ReadWriteMany"], "nfs": nfs,
        "persistentVolumeReclaimPolicy": "Delete",
    });
    let volume = json!({ "apiVersion": "v1", "kind": "PersistentVolume", "metadata": { "name": "v" }, "spec": spec });
    let mut writer = pod("writer");
    writer["spec"]["volumes"] = json!([{ "name": "data", "nfs": nfs }]);
    let (original, rehearsal) = (TestApi::start().await, TestApi::start_with_seed(2).await);
    original.ok("POST", "/api/v1/persistentvolumes", volume).await;
    original.ok("POST", PODS, writer).await;
    let store = original.service.registry.store().clone();
    let head = Head { cluster: "other".into(), revision: store.revision().0, time: "t".into(), release: "r".into() };
    restore(&rehearsal, &chunks(store, &head).try_collect::<Vec<_>>().await.unwrap().concat()).await;

    for (api, is_held) in [(original, false), (rehearsal, true)] {
        let get = |key: &ObjectKey| Some(api.service.registry.store().get(key)?.object());
        let volume = get(&ObjectKey::new(id::PERSISTENT_VOLUMES, "", "v")).unwrap();
        assert_eq!(volume.value().unwrap()["spec"]["persistentVolumeReclaimPolicy"] == "Retain", is_held);
        assert_eq!(VolumeTask::pending(&volume).is_none(), is_held);
        let writer = get(&ObjectKey::new(id::PODS, "default", "writer")).unwrap();
        let inline = serde_json::from_value(json!({ "name": "data", "nfs": nfs })).unwrap();
        assert_eq!(claims::source(&writer, &inline, &get).is_err(), is_held);
    }
}
