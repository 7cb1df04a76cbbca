//! Writes of custom resources whose versions have different schemas.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use futures::future::BoxFuture;

use super::*;
use shoal_kube::resource::Resource;
use shoal_registry::convert::{Converter, TargetVersion};

const DEFINITION: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/gadgets.example.com";

fn gadgets(version: &str) -> String {
    format!("/apis/example.com/{version}/namespaces/default/gadgets")
}

/// `v1` has `spec.size`, which `v2` calls `spec.count`.
fn versions(storage: &str) -> Value {
    let version = |name: &str, field: &str| {
        let properties = json!({ field: { "type": "integer", "default": 1 }, "ratio": { "type": "number" } });
        let schema =
            json!({ "type": "object", "properties": { "spec": { "type": "object", "properties": properties } } });
        json!({ "name": name, "served": true, "storage": name == storage, "schema": { "openAPIV3Schema": schema } })
    };
    json!([version("v1", "size"), version("v2", "count")])
}

async fn define(api: &TestApi, storage: &str) {
    let names = json!({ "plural": "gadgets", "kind": "Gadget" });
    let spec = json!({ "group": "example.com", "scope": "Namespaced", "names": names, "versions": versions(storage) });
    let definition = json!({ "metadata": { "name": "gadgets.example.com" }, "spec": spec });
    let mut created = api.ok("POST", DEFINITION.rsplit_once('/').unwrap().0, definition).await;
    created["status"]["acceptedNames"] = created["spec"]["names"].clone();
    created["status"]["conditions"] = json!([{ "type": "Established", "status": "True" }]);
    api.ok("PUT", &format!("{DEFINITION}/status"), created).await;
}

#[derive(Default)]
struct Renamer {
    to_storage: AtomicUsize,
    is_down: AtomicBool,
}

impl Converter for Renamer {
    fn convert<'a>(
        &'a self,
        resource: &'a Resource,
        target: TargetVersion,
        mut objects: Vec<Value>,
    ) -> BoxFuture<'a, Result<Vec<Value>, Status>> {
        Box::pin(async move {
            tokio::task::yield_now().await;
            if self.is_down.load(Ordering::Relaxed) {
                return Err(Status::internal("the converter is down"));
            }
            self.to_storage.fetch_add(usize::from(target == TargetVersion::Storage), Ordering::Relaxed);
            let row = target.row(resource);
            let (from, to) = if row.version == "v2" { ("size", "count") } else { ("count", "size") };
            for object in &mut objects {
                object["apiVersion"] = row.api_version().into();
                object["spec"][to] = object["spec"][from].take();
            }
            Ok(objects)
        })
    }
}

#[tokio::test]
async fn a_write_runs_in_the_requested_version_and_is_converted_once() {
    let ((api, hook), converter) = (start().await, Arc::<Renamer>::default());
    define(&api, "v2").await;
    api.service.registry.conversions().set_converter(converter.clone());
    hook.mutate(|_, gadget| {
        if let Some(size) = gadget["spec"]["size"].as_i64() {
            gadget["spec"]["size"] = (size * 2).into();
        }
    });
    let gadget = json!({ "apiVersion": "example.com/v1", "kind": "Gadget", "metadata": { "name": "a" }, "spec": {} });
    assert_eq!(api.ok("POST", &gadgets("v1"), gadget).await["spec"], json!({ "size": 2 }));
    hook.calls(["mutate Create gadgets a example.com/v1/Gadget", "validate Create gadgets a example.com/v1/Gadget"]);

    let (path, patch) = (format!("{}/a", gadgets("v1")), json!({ "spec": { "size": 5 } }));
    assert_eq!(api.patch(&path, "merge-patch", patch.clone()).await.body["spec"], json!({ "size": 10 }));
    assert_eq!(hook.take_calls()[0].old["spec"], json!({ "size": 2 }));
    assert_eq!(converter.to_storage.load(Ordering::Relaxed), 2);
    api.ok("DELETE", &format!("{path}?dryRun=All"), Value::Null).await;
    assert_eq!(hook.take_calls()[0].old["spec"], json!({ "size": 10 }));

    converter.is_down.store(true, Ordering::Relaxed);
    assert_eq!(api.patch(&path, "merge-patch", patch).await.code, 500);
    assert_eq!(api.get(&format!("{}/a", gadgets("v2"))).await["spec"], json!({ "count": 10 }));
}

#[tokio::test]
async fn an_unchanged_object_is_written_only_to_move_it_to_the_storage_version() {
    let api = TestApi::start().await;
    define(&api, "v1").await;
    api.service.registry.conversions().set_converter(Arc::<Renamer>::default());
    let gadget = json!({ "apiVersion": "example.com/v1", "kind": "Gadget", "metadata": { "name": "a" }, "spec": { "ratio": 1.0 } });
    let (path, mut created) = (format!("{}/a", gadgets("v1")), api.ok("POST", &gadgets("v1"), gadget).await);
    created["spec"]["ratio"] = 1.into();
    assert_eq!(api.ok("PUT", &path, created.clone()).await["metadata"], created["metadata"]);

    assert_eq!(api.patch(DEFINITION, "merge-patch", json!({ "spec": { "versions": versions("v2") } })).await.code, 200);
    let migrated = api.ok("PUT", &path, created.clone()).await;
    assert_ne!(migrated["metadata"]["resourceVersion"], created["metadata"]["resourceVersion"]);
    assert_eq!(migrated["metadata"]["generation"], 1);
    assert_eq!(api.ok("PUT", &path, migrated.clone()).await, migrated);
}

#[tokio::test]
async fn a_float_in_an_integer_field_is_stored_as_an_integer() {
    let api = TestApi::start().await;
    define(&api, "v1").await;
    let gadget = json!({ "apiVersion": "example.com/v1", "kind": "Gadget", "metadata": { "name": "a" }, "spec": { "size": 2.0 } });
    assert_eq!(api.ok("POST", &gadgets("v1"), gadget).await["spec"], json!({ "size": 2 }));
    let patch = json!({ "spec": { "size": 3.0, "ratio": 0.5 } });
    let patched = api.patch(&format!("{}/a", gadgets("v1")), "merge-patch", patch).await;
    assert_eq!(patched.body["spec"], json!({ "size": 3, "ratio": 0.5 }));
}
