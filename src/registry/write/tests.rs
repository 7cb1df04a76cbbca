//! Writes with detached parts have the same responses and stored bytes as writes that an external plugin sees.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::admission::{Admission, AdmissionChain, AdmissionRequest, Reinvocation};
use crate::identity::Identity;
use crate::options::{DeleteOptions, PatchKind, WriteOptions};
use crate::{Caller, Registry, ResourceRef, parse, row};
use shoal_kube::json::list;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::Timestamp;
use shoal_plan::Command;
use shoal_store::{Store, StoreOptions};
use shoal_world::World;
use shoal_world::clock::Clock;
use shoal_world::disk::real::RealDisk;
use shoal_world::entropy::SeededEntropy;
use shoal_world::task::Tasks;

/// An external plugin that accepts everything, and counts the whole pods that it sees.
struct Observer {
    seen: Arc<Mutex<usize>>,
    is_installed: Arc<AtomicBool>,
}

#[async_trait]
impl Admission for Observer {
    fn name(&self) -> &'static str {
        "Observer"
    }

    fn matches(&self, _: &AdmissionRequest<'_>) -> bool {
        self.is_installed.load(Ordering::Relaxed)
    }

    fn is_external(&self) -> bool {
        true
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        for object in request.old.into_iter().chain([object]).filter(|object| object["kind"] == "Pod") {
            assert!(!list(object, "/metadata/managedFields").is_empty(), "{object}");
            assert!(!list(object, "/spec/containers/0/env").is_empty(), "{object}");
            *self.seen.lock() += 1;
        }
        Ok(())
    }
}

/// Installs an [`Observer`] in the middle of each write, and removes it at the end.
struct Installer(Arc<AtomicBool>);

#[async_trait]
impl Admission for Installer {
    fn name(&self) -> &'static str {
        "Installer"
    }

    fn matches(&self, _: &AdmissionRequest<'_>) -> bool {
        true
    }

    async fn mutate(&self, _: &AdmissionRequest<'_>, _: &mut Value, _: &mut Reinvocation) -> Result<(), Status> {
        self.0.store(true, Ordering::Relaxed);
        Ok(())
    }

    async fn validate(&self, _: &AdmissionRequest<'_>, _: &Value) -> Result<(), Status> {
        self.0.store(false, Ordering::Relaxed);
        Ok(())
    }
}

#[derive(Default)]
struct SteppedClock(Mutex<i64>);

impl Clock for SteppedClock {
    fn now(&self) -> Timestamp {
        Timestamp(1_795_132_800_000_000 + *self.0.lock() * 1_000_000)
    }
}

/// The verb, the field manager and the body of each write to one pod.
fn history() -> Vec<(&'static str, &'static str, Value)> {
    let container = |image| json!([{ "name": "c", "image": image, "env": [{ "name": "A\"", "value": "1" }] }]);
    let pod = |metadata: Value| json!({ "metadata": metadata, "spec": { "containers": container("a") } });
    let entry = |time| json!({ "manager": "x", "operation": "Update", "time": time, "fieldsV1": { "f:a": {} } });
    let managers = |list: Value| json!({ "metadata": { "managedFields": list } });
    let condition = json!({ "status": { "conditions": [{ "type": "Ready", "status": "False" }] } });
    let applied = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "labels": { "c": "3" } } });
    vec![
        ("create", "one", pod(json!({ "name": "p", "managedFields": [entry("0000-01-01T00:00:00+01:00")] }))),
        ("create", "one", pod(json!({ "name": "p", "labels": { "a": "1" }, "finalizers": ["a.b/c"] }))),
        ("own", "", condition.clone()),
        ("own", "", condition),
        ("bind", "", json!({ "metadata": { "name": "p" }, "target": { "name": "n" } })),
        ("merge", "two", json!({ "metadata": { "labels": { "a": null, "b": "2" } } })),
        ("merge", "two", json!({ "status": { "message": "ignored" } })),
        ("status", "two", json!({ "status": { "message": "m" } })),
        ("strategic", "three", json!({ "spec": { "containers": container("b") } })),
        ("strategic", "three", json!({ "spec": { "nodeName": "immutable" } })),
        ("apply", "four", applied),
        ("replace", "five", json!({})),
        ("replace", "five", json!({ "metadata": { "managedFields": null } })),
        ("replace", "five", json!({ "metadata": { "managedFields": null, "labels": { "d": "4" } } })),
        ("replace", "five", managers(json!([entry("0000-01-01T00:00:00+01:00")]))),
        ("delete", "", Value::Null),
        ("replace", "five", managers(json!([entry("2026-01-01T01:00:00+01:00")]))),
        ("merge", "six", json!({ "metadata": { "labels": { "e": "5" } } })),
        ("merge", "six", managers(json!([entry("2026-01-02T00:00:00Z")]))),
        ("merge", "six", json!({ "metadata": { "finalizers": null } })),
    ]
}

async fn write(registry: &Registry, verb: &str, manager: &str, body: Value) -> Result<Vec<String>, Status> {
    let caller = &Caller::new(Identity::admin(), 0);
    let pod = &ResourceRef::object(row(id::PODS)?, "default", "p");
    let status = &ResourceRef { subresource: Some("status"), ..*pod };
    let options = &WriteOptions { client: manager.to_owned(), ..WriteOptions::default() };
    let written = match verb {
        "create" => registry.create(caller, pod.resource, "default", body, options).await,
        "bind" => registry.bind(caller, pod, &body, options).await,
        "merge" => registry.patch(caller, pod, PatchKind::Merge, &body, options).await,
        "strategic" => registry.patch(caller, pod, PatchKind::Strategic, &body, options).await,
        "status" => registry.patch(caller, status, PatchKind::Merge, &body, options).await,
        "apply" => registry.apply(caller, pod, body, options).await,
        "replace" => {
            let current = parse(&registry.stored(pod).unwrap().value)?;
            let body = shoal_kube::patch::apply(PatchKind::Merge, "", &current, &body)?;
            registry.update(caller, pod, body, options).await
        }
        "own" => {
            let command =
                Command::Apply { key: pod.key(), subresource: Some("status"), uid: None, revision: None, body };
            return registry.execute(caller, command).await.map(|_| Vec::new());
        }
        _ => return registry.delete(caller, pod, &DeleteOptions::default()).await.map(|deleted| deleted.warnings),
    };
    written.map(|written| written.warnings)
}

/// The result of each write, and the stored text after it.
async fn replay(admission: AdmissionChain) -> Vec<(Result<Vec<String>, Status>, String)> {
    let directory = tempfile::tempdir().unwrap();
    let clock = Arc::new(SteppedClock::default());
    let world = |seed| World {
        clock: clock.clone(),
        entropy: Arc::new(SeededEntropy::new(seed)),
        disk: Arc::new(RealDisk),
        tasks: Tasks::default(),
    };
    let store = Store::open(StoreOptions::new(directory.path().join("store"), "n"), world(1)).await.unwrap();
    let registry = Registry::new(store, world(2), admission, Arc::default());
    let pod = ResourceRef::object(row(id::PODS).unwrap(), "default", "p");
    let mut results = Vec::new();
    for (verb, manager, body) in history() {
        *clock.0.lock() += 1;
        let result = write(&registry, verb, manager, body).await;
        let stored = registry.stored(&pod).map(|record| String::from_utf8(record.value.to_vec()).unwrap());
        results.push((result, stored.unwrap_or_default()));
    }
    results
}

#[tokio::test]
async fn detached_parts_store_the_same_bytes_as_attached_ones() {
    let seen = Arc::default();
    let observer = Observer { seen: Arc::clone(&seen), is_installed: Arc::new(AtomicBool::new(true)) };
    let attached = replay(AdmissionChain::default().with_plugin(observer)).await;
    let detached = replay(AdmissionChain::default()).await;
    for ((attached, detached), write) in attached.iter().zip(&detached).zip(history()) {
        assert_eq!(attached, detached, "{write:?}");
    }
    let rejected: Vec<usize> = (0..detached.len()).filter(|at| detached[*at].0.is_err()).collect();
    assert_eq!(rejected, [0, 9, 14]);
    assert!(*seen.lock() > history().len());
}

#[tokio::test]
async fn a_plugin_that_is_installed_during_a_write_sees_no_detached_object() {
    let is_installed = Arc::default();
    let observer = Observer { seen: Arc::default(), is_installed: Arc::clone(&is_installed) };
    let chain = AdmissionChain::default().with_plugin(observer).with_plugin(Installer(is_installed));
    assert_eq!(replay(chain).await, replay(AdmissionChain::default()).await);
}
