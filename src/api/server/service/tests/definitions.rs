//! Custom resources: what a definition says holds for its objects, from discovery to their end.

use super::*;

const WIDGETS: &str = "/apis/shop.example.com/v1/namespaces/default/widgets";
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

fn definition() -> Value {
    let spec = json!({
        "type": "object", "required": ["size"],
        "properties": {
            "size": { "type": "integer", "minimum": 1 },
            "color": { "type": "string", "default": "red", "enum": ["red", "blue"] },
            "inner": { "type": "object", "x-kubernetes-preserve-unknown-fields": true, "x-kubernetes-embedded-resource": true },
            "free": { "type": "object", "x-kubernetes-preserve-unknown-fields": true },
        },
    });
    let conditions =
        json!({ "type": "array", "items": { "type": "object", "properties": { "type": { "type": "string" } } } });
    let status = json!({
        "type": "object",
        "properties": { "ready": { "type": "integer" }, "selector": { "type": "string" }, "conditions": conditions },
    });
    let version = |name: &str, storage: bool| {
        json!({
            "name": name, "served": true, "storage": storage,
            "schema": { "openAPIV3Schema": { "type": "object", "properties": { "spec": spec, "status": status } } },
            "subresources": {
                "status": {},
                "scale": {
                    "specReplicasPath": ".spec.size", "statusReplicasPath": ".status.ready",
                    "labelSelectorPath": ".status.selector",
                },
            },
            "additionalPrinterColumns": [{ "name": "Size", "type": "integer", "jsonPath": ".spec.size" }],
            "selectableFields": [{ "jsonPath": ".spec.color" }],
        })
    };
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": { "name": "widgets.shop.example.com" },
        "spec": {
            "group": "shop.example.com", "scope": "Namespaced",
            "names": { "plural": "widgets", "kind": "Widget", "shortNames": ["wd"], "categories": ["all"] },
            "versions": [version("v1beta1", false), version("v1", true)],
        },
    })
}

/// An API that serves widgets: what the controller of definitions does is done by hand.
async fn with_widgets() -> TestApi {
    let api = TestApi::start().await;
    let mut made = api.ok("POST", DEFINITIONS, definition()).await;
    assert_eq!(api.send("GET", WIDGETS, Value::Null).await.code, 404, "nothing is served before it is established");
    made["status"]["acceptedNames"] = made["spec"]["names"].clone();
    made["status"]["conditions"] = json!([{ "type": "Established", "status": "True" }]);
    api.ok("PUT", &format!("{DEFINITIONS}/widgets.shop.example.com/status"), made).await;
    api
}

fn widget(spec: Value) -> Value {
    json!({ "apiVersion": "shop.example.com/v1", "kind": "Widget", "metadata": { "name": "a" }, "spec": spec })
}

#[tokio::test]
async fn a_definition_gets_its_defaults_and_a_bad_one_is_refused_with_its_faults() {
    let api = TestApi::start().await;
    let made = api.ok("POST", DEFINITIONS, definition()).await;
    assert_eq!(made["spec"]["names"]["singular"], "widget");
    assert_eq!(made["spec"]["names"]["listKind"], "WidgetList");
    assert_eq!(made["status"]["storedVersions"], json!(["v1"]));
    for (pointer, value, said) in [
        ("/metadata/name", json!("other.shop.example.com"), "must be spec.names.plural+\".\"+spec.group"),
        ("/spec/versions/0/storage", json!(true), "must have exactly one version marked as storage version"),
        ("/spec/versions/0/schema", json!({}), "openAPIV3Schema: Required value"),
        (
            "/spec/versions/1/schema/openAPIV3Schema/properties/spec/type",
            json!(""),
            "must not be empty for specified object fields",
        ),
    ] {
        let mut bad = definition();
        *bad.pointer_mut(pointer).unwrap() = value;
        let refused = api.send("POST", DEFINITIONS, bad).await;
        assert_eq!(refused.code, 422, "{refused:?}");
        assert!(refused.text.contains(&said.replace('"', "\\\"")), "{}", refused.text);
    }
}

#[tokio::test]
async fn custom_objects_are_pruned_defaulted_and_validated() {
    let api = with_widgets().await;
    let body = widget(json!({ "size": 2, "odd": 1, "free": { "any": [1] } }));
    let made = api.send("POST", &format!("{WIDGETS}?fieldValidation=Warn"), body.clone()).await;
    assert_eq!(made.code, 201, "{made:?}");
    assert_eq!(made.body["spec"], json!({ "size": 2, "color": "red", "free": { "any": [1] } }));
    assert_eq!(made.body["metadata"]["generation"], 1);
    let warnings: Vec<&str> = made.headers.get_all("warning").iter().map(|one| one.to_str().unwrap()).collect();
    assert_eq!(warnings, [r#"299 - "unknown field \"spec.odd\"""#]);
    let strict = api.send("POST", &format!("{WIDGETS}?fieldValidation=Strict"), body).await;
    assert_eq!(strict.code, 400, "{strict:?}");
    for (spec, said) in [
        (json!({}), "spec.size: Required value"),
        (json!({ "size": "x" }), "spec.size in body must be of type integer: \"string\""),
        (json!({ "size": 0 }), "spec.size in body should be greater than or equal to 1"),
        (json!({ "size": 1, "color": "green" }), "Unsupported value: \"green\": supported values: \"red\", \"blue\""),
    ] {
        let refused = api.send("POST", WIDGETS, widget(spec)).await;
        assert_eq!(refused.code, 422, "{refused:?}");
        let message = refused.body["message"].as_str().unwrap();
        assert!(message.starts_with("Widget.shop.example.com \"a\" is invalid") && message.contains(said), "{message}");
    }
}

#[tokio::test]
async fn status_scale_and_patches_of_custom_objects_change_what_is_theirs() {
    let api = with_widgets().await;
    let mut made = api.ok("POST", WIDGETS, widget(json!({ "size": 2 }))).await;
    let own = json!({ "ready": 1, "selector": "a=b", "conditions": [{ "type": "Mine" }] });
    made["status"] = own.clone();
    made["spec"]["size"] = 9.into();
    let path = format!("{WIDGETS}/a");
    let written = api.ok("PUT", &format!("{path}/status"), made).await;
    assert_eq!((&written["spec"]["size"], &written["status"]), (&json!(2), &own));
    assert_eq!(written["metadata"]["generation"], 1);
    let scale = api.get(&format!("{path}/scale")).await;
    assert_eq!(
        (&scale["spec"], &scale["status"]),
        (&json!({ "replicas": 2 }), &json!({ "replicas": 1, "selector": "a=b" }))
    );
    let patched = api.patch(&format!("{path}/scale"), "merge-patch", json!({ "spec": { "replicas": 5 } })).await;
    assert_eq!(patched.body["spec"]["replicas"], 5, "{patched:?}");
    let patched = api.patch(&path, "merge-patch", json!({ "spec": { "color": "blue" }, "status": null })).await;
    assert_eq!(patched.body["spec"], json!({ "size": 5, "color": "blue" }));
    assert_eq!((&patched.body["status"]["ready"], &patched.body["metadata"]["generation"]), (&json!(1), &json!(3)));
    assert_eq!(api.patch(&path, "strategic-merge-patch", json!({})).await.code, 415);
}

#[tokio::test]
async fn custom_objects_are_listed_watched_selected_and_shown_in_each_version() {
    let api = with_widgets().await;
    let mut watch = api.watch(&format!("{WIDGETS}?watch=1")).await;
    api.ok("POST", WIDGETS, widget(json!({ "size": 2 }))).await;
    assert_eq!(watch.take(1).await[0]["object"]["spec"]["size"], 2);
    let list = api.get("/apis/shop.example.com/v1beta1/widgets").await;
    assert_eq!((&list["kind"], &list["apiVersion"]), (&json!("WidgetList"), &json!("shop.example.com/v1beta1")));
    assert_eq!(list["items"][0]["apiVersion"], "shop.example.com/v1beta1");
    let items = |list: Value| list["items"].as_array().unwrap().len();
    assert_eq!(items(api.get(&format!("{WIDGETS}?fieldSelector=spec.color=red")).await), 1);
    assert_eq!(items(api.get(&format!("{WIDGETS}?fieldSelector=spec.color=blue")).await), 0);
    let table = api.table(WIDGETS).await;
    assert_eq!(table["columnDefinitions"][1]["name"], "Size");
    assert_eq!(table["rows"][0]["cells"], json!(["a", 2]));
    let deleted = api.ok("DELETE", &format!("{WIDGETS}/a"), Value::Null).await;
    assert_eq!(deleted["details"]["kind"], "widgets");
    assert_eq!(items(api.get(WIDGETS).await), 0);
}

#[tokio::test]
async fn custom_resources_are_in_the_documents() {
    let api = with_widgets().await;
    api.get(WIDGETS).await;
    let group = api.get("/apis/shop.example.com").await;
    assert_eq!(group["preferredVersion"]["version"], "v1");
    let resources = api.get("/apis/shop.example.com/v1").await;
    assert_eq!(resources["resources"][0]["shortNames"], json!(["wd"]));
    let document = api.get("/openapi/v3/apis/shop.example.com/v1").await;
    let patch = &document["paths"]["/apis/shop.example.com/v1/namespaces/{namespace}/widgets/{name}"]["patch"];
    let languages: Vec<&String> = patch["requestBody"]["content"].as_object().unwrap().keys().collect();
    assert!(!languages.iter().any(|one| one.contains("strategic")), "{languages:?}");
    let schema = &document["components"]["schemas"]["com.example.shop.v1.Widget"];
    assert_eq!(schema["properties"]["spec"]["properties"]["size"]["type"], "integer");
    assert_eq!(schema["x-kubernetes-group-version-kind"][0]["kind"], "Widget");
    assert!(api.get("/openapi/v2").await["definitions"]["com.example.shop.v1.WidgetList"].is_object());
}

#[tokio::test]
async fn version_2_of_openapi_names_no_properties_where_others_are_allowed() {
    let api = with_widgets().await;
    let path = format!("{DEFINITIONS}/widgets.shop.example.com");
    let mut changed = api.get(&path).await;
    let schema = "/spec/versions/0/schema/openAPIV3Schema";
    changed.pointer_mut(schema).unwrap()["x-kubernetes-preserve-unknown-fields"] = true.into();
    let free = "/spec/versions/1/schema/openAPIV3Schema/properties/spec/properties/free";
    changed.pointer_mut(free).unwrap()["properties"] = json!({ "known": { "type": "string" } });
    api.ok("PUT", &path, changed).await;
    api.get(WIDGETS).await;
    let types = api.get("/openapi/v2").await["definitions"].take();
    let open = &types["com.example.shop.v1beta1.Widget"];
    assert_eq!((&open["type"], open.get("properties")), (&json!("object"), None));
    let fields = &types["com.example.shop.v1.Widget"]["properties"]["spec"]["properties"];
    assert_eq!(fields["free"], json!({ "x-kubernetes-preserve-unknown-fields": true }));
    assert_eq!(fields["color"], json!({ "type": "string", "enum": ["red", "blue"] }));
}

#[tokio::test]
async fn a_new_default_shows_in_older_objects_and_is_no_change_of_theirs() {
    let api = with_widgets().await;
    api.ok("POST", WIDGETS, widget(json!({ "size": 1 }))).await;
    let path = format!("{DEFINITIONS}/widgets.shop.example.com");
    let mut changed = api.ok("GET", &path, Value::Null).await;
    changed["spec"]["versions"].as_array_mut().unwrap().remove(0);
    changed["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"]["shape"] =
        json!({ "type": "string", "default": "round" });
    api.ok("PUT", &path, changed).await;
    let mut older = api.ok("GET", WIDGETS, Value::Null).await["items"][0].take();
    assert_eq!(older["spec"]["shape"], "round");
    older["metadata"]["labels"] = json!({ "a": "b" });
    assert_eq!(api.ok("PUT", &format!("{WIDGETS}/a"), older).await["metadata"]["generation"], 1);
}

#[tokio::test]
async fn metadata_of_an_embedded_object_has_only_the_known_fields() {
    let api = with_widgets().await;
    let inner = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "p", "odd": 1 } });
    let body = widget(json!({ "size": 1, "inner": inner }));
    assert_eq!(api.send("POST", &format!("{WIDGETS}?fieldValidation=Strict"), body.clone()).await.code, 400);
    assert_eq!(api.ok("POST", WIDGETS, body).await["spec"]["inner"]["metadata"], json!({ "name": "p" }));
}

#[tokio::test]
async fn a_watch_selects_on_a_field_that_the_version_of_an_earlier_watch_does_not_offer() {
    let api = with_widgets().await;
    let without = json!([{ "op": "remove", "path": "/spec/versions/0/selectableFields" }]);
    assert_eq!(api.patch(&format!("{DEFINITIONS}/widgets.shop.example.com"), "json-patch", without).await.code, 200);
    let _earlier = api.watch("/apis/shop.example.com/v1beta1/namespaces/default/widgets?watch=1").await;
    let mut red = api.watch(&format!("{WIDGETS}?watch=1&fieldSelector=spec.color%3Dred")).await;
    // It has read the history, and waits for the hub.
    assert!(tokio::time::timeout(Duration::from_millis(50), red.take(1)).await.is_err());
    api.ok("POST", WIDGETS, widget(json!({ "size": 1 }))).await;
    assert_eq!(red.take(1).await[0]["type"], "ADDED");
}

#[tokio::test]
async fn a_definition_named_like_a_built_in_resource_is_rejected_and_a_stored_one_serves_nothing() {
    use shoal_kube::resource::id;
    let api = TestApi::start().await;
    let clashing = |plural: &str, group: &str| {
        let mut definition = definition();
        let annotations = json!({ "api-approved.kubernetes.io": "unapproved" });
        definition["metadata"] = json!({ "name": format!("{plural}.{group}"), "annotations": annotations });
        definition["spec"]["group"] = group.into();
        definition["spec"]["names"]["plural"] = plural.into();
        definition
    };
    for row in shoal_kube::catalog::Catalog::built_in().resources().iter().filter(|row| row.id.group.contains('.')) {
        let reply = api.send("POST", DEFINITIONS, clashing(row.id.plural, row.id.group)).await;
        assert!(reply.code == 422 && reply.text.contains("name of a built-in resource"), "{}: {reply:?}", row.id);
    }

    // An older release stored it, and a user marked it as established.
    let name = "ingresses.networking.k8s.io";
    let mut stored = clashing("ingresses", "networking.k8s.io");
    stored["metadata"]["resourceVersion"] = "@".into();
    stored["metadata"]["uid"] = "u".into();
    stored["status"] = json!({ "conditions": [{ "type": "Established", "status": "True" }], "storedVersions": ["v1"] });
    super::unreadable::plant(&api, id::CUSTOM_RESOURCE_DEFINITIONS, "", name, &stored.to_string()).await;
    assert_eq!(api.send("GET", "/apis/networking.k8s.io/v1beta1/ingresses", Value::Null).await.code, 404);
    let path = format!("{DEFINITIONS}/{name}");
    api.ok("DELETE", &path, Value::Null).await;
    let released = api.patch(&path, "merge-patch", json!({ "metadata": { "finalizers": null } })).await;
    assert_eq!(released.code, 200, "{released:?}");
    assert_eq!(api.send("GET", &path, Value::Null).await.code, 404);
}

#[tokio::test]
async fn the_definition_controller_deletes_only_custom_resources() {
    let api = with_widgets().await;
    let widget = api.ok("POST", WIDGETS, widget(json!({ "size": 1 }))).await;
    let caller = shoal_registry::Caller::new(Identity::controller("customresourcedefinition-controller"), 0);
    let delete = async |resource: &str, name: &str| {
        let key = shoal_model::ObjectKey { resource: resource.into(), namespace: "default".into(), name: name.into() };
        let command =
            shoal_plan::Command::Delete { key, uid: None, revision: None, propagation: None, grace_seconds: None };
        api.service
            .registry
            .execute(&caller, command)
            .await
            .map(|revision| revision.is_some())
            .map_err(|status| status.code)
    };
    assert_eq!(delete("serviceaccounts", "default").await, Err(403));
    assert_eq!(delete("networkpolicies.networking.k8s.io", "any").await, Err(403));
    assert_eq!(delete("widgets.shop.example.com", widget["metadata"]["name"].as_str().unwrap()).await, Ok(true));
}
