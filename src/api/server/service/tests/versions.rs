//! Custom resources with several versions: conversion, the end of watches, ratcheting and the cache of documents.

use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::BoxFuture;

use super::*;
use shoal_kube::resource::Resource;
use shoal_kube::status::Status;
use shoal_registry::convert::{Converter, LocalConverter, TargetVersion};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const DEFINITION: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/cars.example.com";
const V1: &str = "/apis/example.com/v1/cars";
const V2: &str = "/apis/example.com/v2/cars";

/// A version whose `spec` has one selectable string field.
fn version(name: &str, storage: bool, field: &str) -> Value {
    let part = json!({ "type": "object", "properties": { field: { "type": "string" } } });
    json!({
        "name": name, "served": true, "storage": storage, "subresources": { "status": {} },
        "schema": { "openAPIV3Schema": { "type": "object", "properties": { "spec": part, "status": part } } },
        "selectableFields": [{ "jsonPath": format!(".spec.{field}") }],
    })
}

async fn define(api: &TestApi, group: &str, versions: Value) {
    let name = format!("cars.{group}");
    let names = json!({ "plural": "cars", "kind": "Car" });
    let spec = json!({ "group": group, "scope": "Cluster", "names": names, "versions": versions });
    let mut made = api.ok("POST", DEFINITIONS, json!({ "metadata": { "name": name }, "spec": spec })).await;
    made["status"]["conditions"] = json!([{ "type": "Established", "status": "True" }]);
    api.ok("PUT", &format!("{DEFINITIONS}/{name}/status"), made).await;
    api.get(&format!("/apis/{group}/v1/cars")).await;
}

/// No object cache runs here, so a request for the resource updates the catalog.
async fn redefine(api: &TestApi, patch: Value) {
    let reply = api.patch(DEFINITION, "merge-patch", patch).await;
    assert_eq!(reply.code, 200, "{reply:?}");
    api.get(V1).await;
}

async fn with_one_version() -> TestApi {
    let api = TestApi::start().await;
    define(&api, "example.com", json!([version("v1", true, "color")])).await;
    api
}

fn car(version: &str, name: &str, spec: Value) -> Value {
    json!({ "apiVersion": format!("example.com/{version}"), "kind": "Car", "metadata": { "name": name }, "spec": spec })
}

fn summary(events: &[Value]) -> Vec<String> {
    let parts = ["/type", "/object/apiVersion", "/object/metadata/name"];
    events.iter().map(|event| parts.map(|part| shoal_kube::json::text(event, part)).join(" ")).collect()
}

/// A slow converter: `spec.color` of v1 is `spec.paint` of v2.
#[derive(Default)]
struct Renaming {
    batches: parking_lot::Mutex<Vec<usize>>,
    fails: AtomicBool,
}

impl Converter for Renaming {
    fn convert<'a>(
        &'a self,
        resource: &'a Resource,
        target: TargetVersion,
        mut objects: Vec<Value>,
    ) -> BoxFuture<'a, Result<Vec<Value>, Status>> {
        Box::pin(async move {
            self.batches.lock().push(objects.len());
            tokio::time::sleep(Duration::from_millis(20)).await;
            if self.fails.load(Ordering::SeqCst) {
                return Err(Status::internal("the converter is down"));
            }
            let (from, to) = if target.row(resource).version == "v2" { ("color", "paint") } else { ("paint", "color") };
            for object in &mut objects {
                object["spec"] = json!({ to: object["spec"][from] });
            }
            LocalConverter.convert(resource, target, objects).await
        })
    }
}

async fn with_converter() -> (TestApi, Arc<Renaming>) {
    let api = TestApi::start().await;
    define(&api, "example.com", json!([version("v1", true, "color"), version("v2", false, "paint")])).await;
    let converter = Arc::<Renaming>::default();
    api.service.registry.conversions().set_converter(converter.clone());
    (api, converter)
}

#[tokio::test]
async fn conversion_is_batched_and_skipped_for_the_stored_version() {
    let (api, converter) = with_converter().await;
    let cars = (0..130).map(|at| api.ok("POST", V1, car("v1", &format!("c{at}"), json!({ "color": "red" }))));
    futures::future::join_all(cars).await;
    api.get(V1).await;
    api.get(&format!("{V1}/c0")).await;
    api.events(&format!("{V1}?watch=1"), 130).await;
    assert!(converter.batches.lock().is_empty());

    let list = api.get(V2).await;
    assert!(list["items"].as_array().unwrap().iter().all(|item| item["spec"] == json!({ "paint": "red" })));
    let events = api.events(&format!("{V2}?watch=1"), 130).await;
    assert!(events.iter().all(|event| event["object"]["spec"] == json!({ "paint": "red" })));
    assert_eq!(*converter.batches.lock(), [128, 2, 128, 2]);
}

#[tokio::test]
async fn conversion_failure_is_reported_before_the_response_begins() {
    let (api, converter) = with_converter().await;
    api.ok("POST", V2, car("v2", "a", json!({ "paint": "red" }))).await;
    converter.fails.store(true, Ordering::SeqCst);
    for path in [V2.to_owned(), format!("{V2}/a"), format!("{V2}?fieldSelector=spec.paint%3Dred")] {
        let reply = api.send("GET", &path, Value::Null).await;
        assert!(reply.code == 500 && reply.text.contains("the converter is down"), "{path}: {reply:?}");
    }
    let events = api.events(&format!("{V2}?watch=1"), 2).await;
    assert_eq!((events.len(), &events[0]["type"]), (1, &json!("ERROR")));
    assert_eq!(api.get(&format!("{V1}/a")).await["spec"], json!({ "color": "red" }));
}

#[tokio::test]
async fn conversion_of_a_change_is_shared_by_watches() {
    let (api, converter) = with_converter().await;
    let path = format!("{V2}?watch=1");
    let mut watches = [api.watch(&path).await, api.watch(&path).await];
    api.ok("POST", V1, car("v1", "a", json!({ "color": "red" }))).await;
    for watch in &mut watches {
        assert_eq!(summary(&watch.take(1).await), ["ADDED example.com/v2 a"]);
    }
    assert_eq!(*converter.batches.lock(), [1]);
}

#[tokio::test]
async fn field_selectors_see_the_converted_object() {
    let (api, _) = with_converter().await;
    let red = format!("{V2}?fieldSelector=spec.paint%3Dred");
    let mut watch = api.watch(&format!("{red}&watch=1")).await;
    for (name, color) in [("a", "red"), ("b", "blue"), ("c", "red")] {
        api.ok("POST", V1, car("v1", name, json!({ "color": color }))).await;
    }
    let first = api.get(&format!("{red}&limit=1")).await;
    let second = api.get(&format!("{red}&limit=1&continue={}", first["metadata"]["continue"].as_str().unwrap())).await;
    assert_eq!([&first, &second].map(|page| page["items"][0]["metadata"]["name"].clone()), ["a", "c"]);
    assert_eq!(second["metadata"].get("continue").filter(|token| *token != ""), None);

    for (name, color) in [("a", "blue"), ("b", "red")] {
        api.patch(&format!("{V1}/{name}"), "merge-patch", json!({ "spec": { "color": color } })).await;
    }
    let events = watch.take(4).await;
    let expected = [("ADDED", "a"), ("ADDED", "c"), ("DELETED", "a"), ("ADDED", "b")];
    assert_eq!(summary(&events), expected.map(|(kind, name)| format!("{kind} example.com/v2 {name}")));
    assert_eq!(events[2]["object"]["spec"]["paint"], "red");
}

#[tokio::test]
async fn conversion_starts_from_the_stored_objects_own_version() {
    let (api, converter) = with_converter().await;
    api.ok("POST", V1, car("v1", "a", json!({ "color": "red" }))).await;
    let versions = [version("v1", false, "color"), version("v2", true, "paint")];
    redefine(&api, json!({ "spec": { "versions": versions } })).await;
    assert_eq!(api.get(&format!("{V1}/a")).await["spec"], json!({ "color": "red" }));
    assert!(converter.batches.lock().is_empty());
    let read = api.get(&format!("{V2}/a")).await;
    assert_eq!(read["spec"], json!({ "paint": "red" }));

    // Writing it back unchanged migrates it to the new storage version.
    api.ok("PUT", &format!("{V2}/a"), read).await;
    converter.fails.store(true, Ordering::SeqCst);
    assert_eq!(api.get(&format!("{V2}/a")).await["spec"], json!({ "paint": "red" }));
}

#[tokio::test]
async fn watch_ends_when_the_spec_of_its_definition_changes() {
    let api = with_one_version().await;
    let mut watch = api.watch(&format!("{V1}?watch=1")).await;
    let generation = api.service.registry.catalog().generation();
    redefine(&api, json!({ "metadata": { "labels": { "a": "b" } } })).await;
    assert_eq!(api.service.registry.catalog().generation(), generation);
    api.ok("POST", V1, car("v1", "before", json!({}))).await;
    let versions = [version("v1", false, "color"), version("v2", true, "color")];
    redefine(&api, json!({ "spec": { "versions": versions } })).await;
    api.ok("POST", V1, car("v1", "after", json!({}))).await;
    assert_eq!(summary(&watch.take(2).await), ["ADDED example.com/v1 before"]);
}

#[tokio::test]
async fn watch_delivers_deletions_before_it_ends_with_its_definition() {
    let api = with_one_version().await;
    api.ok("POST", V1, car("v1", "a", json!({}))).await;
    let all = api.watch(&format!("{V1}?watch=1")).await;
    let by_name = api.watch(&format!("{V1}?watch=1&fieldSelector=metadata.name%3Da")).await;
    api.ok("DELETE", DEFINITION, Value::Null).await;
    api.ok("DELETE", &format!("{V1}/a"), Value::Null).await;
    api.patch(DEFINITION, "merge-patch", json!({ "metadata": { "finalizers": null } })).await;
    assert_eq!(api.send("GET", DEFINITION, Value::Null).await.code, 404);
    api.catalog.undefine("cars.example.com");
    for mut watch in [all, by_name] {
        assert_eq!(summary(&watch.take(3).await), ["ADDED example.com/v1 a", "DELETED example.com/v1 a"]);
    }
}

#[tokio::test]
async fn ratcheting_applies_to_the_object_and_its_status() {
    let api = with_one_version().await;
    let mut object = car("v1", "a", json!({ "color": "long" }));
    object["metadata"]["finalizers"] = json!(["example.com/hold"]);
    api.ok("POST", V1, object).await;
    let path = format!("{V1}/a");
    let status = format!("{path}/status");
    let code = async |path: &str, patch| api.patch(path, "merge-patch", patch).await.code;
    assert_eq!(code(&status, json!({ "status": { "color": "long" } })).await, 200);
    let mut strict = version("v1", true, "color");
    for part in ["spec", "status"] {
        let fields = &mut strict["schema"]["openAPIV3Schema"]["properties"][part]["properties"];
        *fields = json!({ "color": { "type": "string", "maxLength": 2 }, "doors": { "type": "integer" } });
    }
    redefine(&api, json!({ "spec": { "versions": [strict] } })).await;
    for (path, part) in [(&path, "spec"), (&status, "status")] {
        assert_eq!(code(path, json!({ part: { "doors": 4 } })).await, 200, "{part}");
        assert_eq!(code(path, json!({ part: { "color": "longer" } })).await, 422, "{part}");
    }

    strict["schema"]["openAPIV3Schema"]["required"] = json!(["missing"]);
    redefine(&api, json!({ "spec": { "versions": [strict] } })).await;
    assert_eq!(code(&path, json!({ "metadata": { "labels": { "a": "b" } } })).await, 422);
    api.ok("DELETE", &path, Value::Null).await;
    assert_eq!(code(&path, json!({ "metadata": { "finalizers": null } })).await, 200);
}

#[tokio::test]
async fn openapi_document_is_kept_until_its_group_version_changes() {
    let api = with_one_version().await;
    let url = async || {
        let index = api.get("/openapi/v3").await;
        index["paths"]["apis/example.com/v1"]["serverRelativeURL"].as_str().unwrap().to_owned()
    };
    let fetch = async |url: &str| {
        let response = api.raw(Request::builder().uri(url).body(body::empty()).unwrap(), Some(Identity::admin())).await;
        assert_eq!(response.status(), 200);
        response.into_body().frame().await.unwrap().unwrap().into_data().unwrap()
    };
    let first = url().await;
    let (document, concurrent) = tokio::join!(fetch(&first), fetch(&first));
    assert_eq!(document.as_ptr(), concurrent.as_ptr());

    define(&api, "example.org", json!([version("v1", true, "color")])).await;
    assert_eq!(url().await, first);
    assert_eq!(fetch(&first).await.as_ptr(), document.as_ptr());

    redefine(&api, json!({ "spec": { "versions": [version("v1", true, "paint")] } })).await;
    assert_eq!(api.send("GET", &first, Value::Null).await.code, 301);
    assert!(String::from_utf8_lossy(&fetch(&url().await).await).contains("paint"));
}
