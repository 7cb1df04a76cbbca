//! Conversion webhooks, against a real TLS server.

use std::sync::atomic::{AtomicBool, Ordering};

use super::webhook_server::{Reply, WebhookServer};
use super::webhooks::stalls::{assert_releases_seat, limit_to_one_seat};
use super::*;
use shoal_kube::json::{list, text};
use shoal_model::{ObjectKey, ResourceId, Revision};
use shoal_plan::Command;
use shoal_registry::Caller;
use shoal_registry::slow_calls::MAX_SLOW_CALLS;

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const DEFINITION: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/fans.example.com";
const V1: &str = "/apis/example.com/v1/fans";
const V2: &str = "/apis/example.com/v2/fans";
/// The names of the fields of `spec` and `status` in v1 and v2.
const FIELDS: [[&str; 2]; 2] = [["size", "count"], ["color", "paint"]];

struct Fixture {
    api: TestApi,
    server: WebhookServer,
    is_down: Arc<AtomicBool>,
}

fn versions(storage: &str) -> Value {
    let version = |name: &str, side: usize| {
        let (number, string) = (FIELDS[0][side], FIELDS[1][side]);
        let fields = json!({ number: { "type": "integer" }, string: { "type": "string" } });
        let part = json!({ "type": "object", "properties": fields });
        let scale =
            json!({ "specReplicasPath": format!(".spec.{number}"), "statusReplicasPath": format!(".status.{number}") });
        let path = format!(".spec.{string}");
        json!({
            "name": name, "served": true, "storage": name == storage, "subresources": { "status": {}, "scale": scale },
            "schema": { "openAPIV3Schema": { "type": "object", "properties": { "spec": part, "status": part } } },
            "selectableFields": [{ "jsonPath": path }],
            "additionalPrinterColumns": [{ "name": "Color", "type": "string", "jsonPath": path }],
        })
    };
    json!([version("v1", 0), version("v2", 1)])
}

/// Copies each field to its other name, and leaves the old one for the API server to prune.
fn convert(review: &Value) -> Value {
    let desired = text(review, "/request/desiredAPIVersion");
    let to = usize::from(desired.ends_with("v2"));
    let mut objects = list(review, "/request/objects").to_vec();
    for object in &mut objects {
        assert_ne!(object["apiVersion"], desired);
        object["apiVersion"] = desired.into();
        for (part, names) in ["spec", "status"].into_iter().flat_map(|part| FIELDS.map(|names| (part, names))) {
            if let Some(value) = object[part].get(names[1 - to]).cloned() {
                object[part][names[to]] = value;
            }
        }
    }
    let result = json!({ "status": "Success" });
    let response = json!({ "uid": review["request"]["uid"], "result": result, "convertedObjects": objects });
    json!({ "apiVersion": review["apiVersion"], "kind": review["kind"], "response": response })
}

fn fan(version: &str, name: &str, spec: Value) -> Value {
    json!({ "apiVersion": format!("example.com/{version}"), "kind": "Fan", "metadata": { "name": name }, "spec": spec })
}

fn specs(objects: &[Value], pointer: &str) -> Value {
    objects.iter().map(|object| object.pointer(pointer).unwrap().clone()).collect()
}

impl Fixture {
    /// Defines `fans`, stored as v1. The webhook's paths other than `/` misbehave.
    async fn start() -> Self {
        let is_down = Arc::<AtomicBool>::default();
        let flag = Arc::clone(&is_down);
        let server = WebhookServer::start(move |path, review| {
            let mut reply = convert(review);
            let objects = reply["response"]["convertedObjects"].as_array_mut().unwrap();
            match path {
                _ if flag.load(Ordering::SeqCst) => return Reply::Raw(503, "down".into()),
                "/hang" => return Reply::Hang,
                "/endless" => return Reply::Endless,
                "/garbage" => return Reply::Raw(200, "<html>".into()),
                "/drop" => objects.truncate(1),
                "/reorder" => objects.reverse(),
                _ => {}
            }
            Reply::Json(reply)
        })
        .await;
        let api = TestApi::start().await;
        server.expose(&api).await;
        let webhook = json!({ "clientConfig": server.service_config("/"), "conversionReviewVersions": ["v1"] });
        let spec = json!({
            "group": "example.com", "scope": "Cluster", "names": { "plural": "fans", "kind": "Fan" },
            "versions": versions("v1"), "conversion": { "strategy": "Webhook", "webhook": webhook },
        });
        let definition = json!({ "metadata": { "name": "fans.example.com" }, "spec": spec });
        let mut created = api.ok("POST", DEFINITIONS, definition).await;
        created["status"]["conditions"] = json!([{ "type": "Established", "status": "True" }]);
        api.ok("PUT", &format!("{DEFINITION}/status"), created).await;
        Self { api, server, is_down }
    }

    async fn redefine(&self, spec: Value) {
        let reply = self.api.patch(DEFINITION, "merge-patch", json!({ "spec": spec })).await;
        assert_eq!(reply.code, 200, "{reply:?}");
    }

    /// Stores the object `a` as v1, and makes the webhook hang.
    async fn hang(&self) {
        self.api.ok("POST", V1, fan("v1", "a", json!({ "size": 1 }))).await;
        let webhook = json!({ "clientConfig": self.server.service_config("/hang") });
        self.redefine(json!({ "conversion": { "webhook": webhook } })).await;
    }

    async fn apply(&self, query: &str, version: &str, spec: Value) -> TestResponse {
        let path = format!("/apis/example.com/{version}/fans/a?fieldManager={query}");
        let headers = [("content-type", "application/apply-patch+yaml")];
        self.api.with("PATCH", &path, &headers, fan(version, "a", spec).to_string()).await
    }

    /// The number of objects in each call since the last time.
    fn take_batches(&self) -> Vec<usize> {
        self.server.take_calls().iter().map(|(_, review)| list(review, "/request/objects").len()).collect()
    }
}

#[tokio::test]
async fn conversion_webhook_serves_objects_stored_in_mixed_versions() {
    let fixture = Fixture::start().await;
    let api = &fixture.api;
    api.ok("POST", V1, fan("v1", "a", json!({ "color": "red" }))).await;
    assert!(fixture.take_batches().is_empty());
    assert_eq!(
        api.ok("POST", V2, fan("v2", "b", json!({ "paint": "blue" }))).await["spec"],
        json!({ "paint": "blue" })
    );
    let beta = json!({ "webhook": { "conversionReviewVersions": ["v1beta1", "v1"] } });
    fixture.redefine(json!({ "versions": versions("v2"), "conversion": beta })).await;
    api.ok("POST", V1, fan("v1", "c", json!({ "color": "red" }))).await;
    assert_eq!(fixture.server.take_calls().pop().unwrap().1["apiVersion"], "apiextensions.k8s.io/v1beta1");

    for (path, field, batch) in [(V1, "color", 1), (V2, "paint", 2)] {
        let expected = json!([{ field: "red" }, { field: "blue" }, { field: "red" }]);
        assert_eq!(specs(list(&api.get(path).await, "/items"), "/spec"), expected);
        assert_eq!(fixture.take_batches(), [batch]);
        assert_eq!(specs(list(&api.table(path).await, "/rows"), "/cells/1"), json!(["red", "blue", "red"]));
        let selected = api.get(&format!("{path}?fieldSelector=spec.{field}%3Dred")).await;
        assert_eq!(specs(list(&selected, "/items"), "/metadata/name"), json!(["a", "c"]));
        fixture.take_batches();
    }
    api.ok("DELETE", &format!("{V2}?fieldSelector=spec.paint%3Dred"), Value::Null).await;
    assert_eq!(specs(list(&api.get(V1).await, "/items"), "/metadata/name"), json!(["b"]));
    let series = r#"{crd_name="fans.example.com",from_version="v1",to_version="v2",succeeded="true"}"#;
    assert!(api.service.metrics.text(&[]).contains(series));
}

#[tokio::test]
async fn conversion_webhook_converts_status_and_scale() {
    let Fixture { api, server: _server, .. } = Fixture::start().await;
    api.ok("POST", V1, fan("v1", "a", json!({ "size": 1, "color": "red" }))).await;
    api.patch(&format!("{V2}/a/status"), "merge-patch", json!({ "status": { "count": 1 } })).await;
    let scale = api.patch(&format!("{V2}/a/scale"), "merge-patch", json!({ "spec": { "replicas": 3 } })).await.body;
    assert_eq!([&scale["spec"]["replicas"], &scale["status"]["replicas"]], [3, 1]);
    let stored = api.get(&format!("{V1}/a")).await;
    assert_eq!([&stored["spec"], &stored["status"]], [&json!({ "size": 3, "color": "red" }), &json!({ "size": 1 })]);
    assert_eq!(stored["metadata"]["generation"], 2);
}

#[tokio::test]
async fn conversion_webhook_is_called_once_for_all_watches() {
    let fixture = Fixture::start().await;
    let path = format!("{V2}?watch=1");
    let mut watches = futures::future::join_all((0..3).map(|_| fixture.api.watch(&path))).await;
    fixture.api.ok("POST", V1, fan("v1", "a", json!({ "size": 1 }))).await;
    for events in futures::future::join_all(watches.iter_mut().map(|watch| watch.take(1))).await {
        assert_eq!(events[0]["object"]["spec"], json!({ "count": 1 }));
    }
    assert_eq!(fixture.take_batches(), [1]);

    fixture.is_down.store(true, Ordering::SeqCst);
    fixture.api.ok("POST", V1, fan("v1", "b", json!({ "size": 1 }))).await;
    let events = watches[0].take(2).await;
    assert_eq!((specs(&events, "/type"), specs(&events, "/object/code")), (json!(["ERROR"]), json!([500])));
    fixture.is_down.store(false, Ordering::SeqCst);
    assert_eq!(watches[1].take(1).await[0]["type"], "ADDED", "a failure is not cached");
}

#[tokio::test]
async fn conversion_webhook_faults_fail_only_the_requests_that_need_it() {
    let fixture = Fixture::start().await;
    for name in ["a", "b"] {
        fixture.api.ok("POST", V1, fan("v1", name, json!({ "size": 1 }))).await;
    }
    for (path, expected) in [
        ("/drop", "returned 1 objects, expected 2"),
        ("/reorder", "returned invalid converted object at index 0: must have the same name: a != b"),
        ("/garbage", "failed: "),
        ("/endless", "failed: Post \"https://hook.default.svc:443/endless"),
    ] {
        let webhook = json!({ "clientConfig": fixture.server.service_config(path) });
        fixture.redefine(json!({ "conversion": { "webhook": webhook } })).await;
        let reply = fixture.api.send("GET", V2, Value::Null).await;
        let message = format!("conversion webhook for example.com/v1, Kind=Fan {expected}");
        assert!(reply.code == 500 && text(&reply.body, "/message").contains(&message), "{reply:?}");
        assert_eq!(list(&fixture.api.get(V1).await, "/items").len(), 2);
    }
    assert_eq!(fixture.api.send("POST", V2, fan("v2", "c", json!({}))).await.code, 500);
    assert_eq!(fixture.api.send("GET", &format!("{V1}/c"), Value::Null).await.code, 404);
    let series = r#"request_total{result="failure",failure_type="conversion_webhook_partial_response_failure"} 1"#;
    assert!(fixture.api.service.metrics.text(&[]).contains(series));
}

#[tokio::test]
async fn conversion_webhook_that_is_down_is_reported_until_it_responds_or_is_replaced() {
    let fixture = Fixture::start().await;
    fixture.api.ok("POST", V1, fan("v1", "a", json!({ "size": 1 }))).await;
    let failing = || fixture.api.service.registry.admission_status().failing_conversions;
    for (is_down, code) in [(true, 500), (false, 200), (true, 500)] {
        fixture.is_down.store(is_down, Ordering::SeqCst);
        assert_eq!(fixture.api.send("GET", V2, Value::Null).await.code, code);
        let error = is_down.then_some("the server is currently unable to handle the request");
        assert_eq!(failing().get("fans.example.com").map(String::as_str), error);
    }
    fixture.redefine(json!({ "conversion": { "strategy": "None", "webhook": null } })).await;
    fixture.api.get(V2).await;
    assert!(failing().is_empty());
}

#[tokio::test]
async fn conversion_webhook_lets_managers_of_different_versions_conflict() {
    let fixture = Fixture::start().await;
    assert_eq!(fixture.apply("old", "v1", json!({ "size": 1, "color": "red" })).await.code, 201);
    let conflict = fixture.apply("new", "v2", json!({ "count": 2 })).await;
    assert_eq!(conflict.body["message"], r#"Apply failed with 1 conflict: conflict with "old": .spec.size"#);
    let forced = fixture.apply("new&force=true", "v2", json!({ "count": 2 })).await.body;
    let owned = |object: &Value, manager: &str| {
        let entry = list(object, "/metadata/managedFields").iter().find(|entry| entry["manager"] == manager);
        entry.map(|entry| entry["fieldsV1"]["f:spec"].clone())
    };
    assert_eq!(owned(&forced, "old"), Some(json!({ "f:color": {} })));
    assert_eq!(owned(&forced, "new"), Some(json!({ "f:count": {} })));
    assert_eq!(fixture.apply("new", "v2", json!({ "count": 2 })).await.body, forced);

    let patched = fixture.api.patch(&format!("{V2}/a"), "merge-patch", json!({ "spec": { "paint": "blue" } })).await;
    assert_eq!(owned(&patched.body, "old"), None);
}

#[tokio::test]
async fn conversion_webhook_prunes_an_apply_across_versions() {
    let fixture = Fixture::start().await;
    fixture.apply("old", "v1", json!({ "size": 1, "color": "red" })).await;
    fixture.apply("new", "v2", json!({ "count": 1 })).await;
    // The other manager shares the field under its other name.
    assert_eq!(
        fixture.apply("old", "v1", json!({ "color": "red" })).await.body["spec"],
        json!({ "size": 1, "color": "red" })
    );
    // The manager changes its version, and drops a field.
    assert_eq!(fixture.apply("old", "v2", json!({ "count": 1 })).await.body["spec"], json!({ "count": 1 }));
}

#[tokio::test]
async fn conversion_webhook_is_not_called_by_controllers() {
    let fixture = Fixture::start().await;
    let api = &fixture.api;
    let mut held = fan("v1", "a", json!({ "size": 1 }));
    held["metadata"]["finalizers"] = json!(["example.com/one", "example.com/two"]);
    api.ok("POST", V1, held).await;
    // The object is not in the storage version, which is not even served.
    let mut versions = versions("v2");
    versions[1]["served"] = false.into();
    fixture.redefine(json!({ "versions": versions })).await;
    api.get(V1).await;
    fixture.is_down.store(true, Ordering::SeqCst);

    let collector = Caller::new(Identity::controller("generic-garbage-collector"), 0);
    let key = ObjectKey::new(ResourceId::new("example.com", "fans"), "", "a");
    let delete =
        Command::Delete { key: key.clone(), uid: None, revision: None, propagation: None, grace_seconds: None };
    api.service.registry.execute(&collector, delete).await.unwrap();
    for _ in 0..2 {
        let mut body = api.get(&format!("{V1}/a")).await;
        assert_eq!(body["spec"], json!({ "size": 1 }));
        body["metadata"]["finalizers"].as_array_mut().unwrap().pop();
        let revision = Revision(text(&body, "/metadata/resourceVersion").parse().unwrap());
        let update = Command::Update { key: key.clone(), subresource: None, revision, body };
        api.service.registry.execute(&collector, update).await.unwrap();
    }
    assert_eq!(api.send("GET", &format!("{V1}/a"), Value::Null).await.code, 404);
    assert!(fixture.take_batches().is_empty());
}

#[tokio::test]
async fn conversion_webhook_ca_bundle_may_be_injected_later_but_not_broken() {
    let fixture = Fixture::start().await;
    let bundle = |value: Value| json!({ "conversion": { "webhook": { "clientConfig": { "caBundle": value } } } });
    fixture.api.ok("POST", V1, fan("v1", "a", json!({ "size": 1 }))).await;
    fixture.redefine(bundle(Value::Null)).await;
    assert_eq!(fixture.api.send("GET", V2, Value::Null).await.code, 500);
    fixture.redefine(bundle(fixture.server.ca_bundle().into())).await;
    assert_eq!(fixture.api.get(V2).await["items"][0]["spec"], json!({ "count": 1 }));

    let broken = fixture.api.patch(DEFINITION, "merge-patch", json!({ "spec": bundle("Cg==".into()) })).await;
    assert!(broken.code == 422 && broken.text.contains("unable to parse bytes as PEM block"), "{broken:?}");
}

#[tokio::test]
async fn conversion_webhook_does_not_hold_up_deletions() {
    shoal_world::test_clock::exclude_stalls();
    let fixture = Fixture::start().await;
    let api = &fixture.api;
    for name in ["a", "b", "c"] {
        api.ok("POST", V1, fan("v1", name, json!({ "size": 1 }))).await;
    }
    assert_eq!(api.ok("DELETE", &format!("{V2}/a"), Value::Null).await["kind"], "Status");
    assert!(fixture.take_batches().is_empty());
    let deleted = api.ok("DELETE", V2, Value::Null).await;
    assert_eq!(specs(list(&deleted, "/items"), "/spec/count"), json!([1, 1]));
    assert_eq!(fixture.take_batches(), [2]);

    let mut held = fan("v1", "held", json!({ "size": 1 }));
    held["metadata"]["finalizers"] = json!(["example.com/one"]);
    api.ok("POST", V1, held).await;
    assert_eq!(api.ok("DELETE", &format!("{V2}/held"), Value::Null).await["spec"], json!({ "count": 1 }));
    let webhook = json!({ "clientConfig": fixture.server.service_config("/hang") });
    fixture.redefine(json!({ "conversion": { "webhook": webhook } })).await;
    // This request would time out before the call does.
    let pending = api.ok("DELETE", &format!("{V2}/held?timeout=20s"), Value::Null).await;
    assert_eq!(pending["spec"], json!({ "size": 1 }));
}

#[tokio::test]
async fn conversion_webhook_that_hangs_holds_no_seat() {
    let mut fixture = Fixture::start().await;
    fixture.hang().await;
    limit_to_one_seat(&mut fixture.api);
    let Fixture { api, server, .. } = &fixture;
    let object = format!("{V2}/a");
    for (method, path, sent) in
        [("GET", object.as_str(), Value::Null), ("GET", V2, Value::Null), ("POST", V2, fan("v2", "b", json!({})))]
    {
        assert_releases_seat(api, server, api.send(method, path, sent)).await;
    }
}

#[tokio::test]
async fn conversion_webhook_that_hangs_has_a_limited_number_of_waiting_calls() {
    let fixture = Fixture::start().await;
    fixture.hang().await;
    let registry = &fixture.api.service.registry;
    let catalog = registry.catalog_with("example.com", "fans").await;
    let resource = catalog.by_kind("example.com/v2", "Fan").unwrap();
    let convert = |_| registry.conversions().to_requested(resource, fan("v1", "a", json!({})));
    let mut calls: futures::stream::FuturesUnordered<_> = (0..=MAX_SLOW_CALLS).map(convert).collect();
    let status = futures::StreamExt::next(&mut calls).await.unwrap().unwrap_err();
    assert!(status.code == 500 && status.message.contains("512 other calls are already waiting"), "{status}");
}
