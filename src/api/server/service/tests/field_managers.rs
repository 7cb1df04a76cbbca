//! Server-side apply of nulls, on custom resources and on subresources, and `managedFields` in partial metadata.

use super::*;

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const WIDGET: &str = "/apis/example.com/v1/namespaces/default/widgets/w";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

fn definition(map_type: &str) -> Value {
    let text = json!({ "type": "string" });
    let free = json!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true });
    let spec = json!({ "type": "object", "properties": {
        "size": { "type": "integer" },
        "values": free,
        "plain": text,
        "defaulted": { "type": "string", "default": "d" },
        "nullable": { "type": "string", "default": "d", "nullable": true },
        "map": { "type": "object", "additionalProperties": text, "x-kubernetes-map-type": map_type },
    } });
    json!({
        "metadata": { "name": "widgets.example.com" },
        "spec": { "group": "example.com", "scope": "Namespaced", "names": { "plural": "widgets", "kind": "Widget" }, "versions": [{
            "name": "v1", "served": true, "storage": true,
            "schema": { "openAPIV3Schema": { "type": "object", "properties": { "spec": spec, "status": free } } },
            "subresources": { "status": {}, "scale": { "specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size" } },
        }] },
    })
}

async fn start_with_widgets() -> TestApi {
    let api = TestApi::start().await;
    let mut created = api.ok("POST", DEFINITIONS, definition("granular")).await;
    created["status"]["acceptedNames"] = created["spec"]["names"].clone();
    created["status"]["conditions"] = json!([{ "type": "Established", "status": "True" }]);
    api.ok("PUT", &format!("{DEFINITIONS}/widgets.example.com/status"), created).await;
    api
}

/// Applies `config` to the widget. `target` is the subresource and the query.
async fn apply(api: &TestApi, target: &str, mut config: Value) -> TestResponse {
    let (version, kind) =
        if target.starts_with("/scale") { ("autoscaling/v1", "Scale") } else { ("example.com/v1", "Widget") };
    config["apiVersion"] = version.into();
    config["kind"] = kind.into();
    config["metadata"]["name"] = "w".into();
    let headers = [("content-type", "application/apply-patch+yaml")];
    api.with("PATCH", &format!("{WIDGET}{target}"), &headers, config.to_string()).await
}

/// The fields of each manager, by name and subresource.
fn managers(object: &Value) -> Value {
    let entries = object["metadata"]["managedFields"].as_array().into_iter().flatten();
    let name = |entry: &Value| ["manager", "subresource"].map(|key| entry[key].as_str().unwrap_or_default()).join("/");
    entries.map(|entry| (name(entry), entry["fieldsV1"].clone())).collect()
}

#[tokio::test]
async fn apply_stores_nulls_that_the_schema_allows() {
    let api = start_with_widgets().await;
    let values = json!({ "limits": null, "list": [{ "a": null }] });
    let config = json!({ "spec": { "values": values, "defaulted": null, "nullable": null }, "status": null });
    let created = apply(&api, "?fieldManager=one", config.clone()).await;
    assert_eq!(created.body["spec"], json!({ "values": values, "defaulted": "d", "nullable": null }), "{created:?}");
    let owned = json!({ "f:values": { "f:limits": {}, "f:list": {} }, "f:defaulted": {}, "f:nullable": {} });
    assert_eq!(managers(&created.body), json!({ "one/": { "f:spec": owned } }));

    api.set_time(60);
    assert_eq!(apply(&api, "?fieldManager=one", config).await.body, created.body, "the second apply is a no-op");
}

#[tokio::test]
async fn apply_rejects_a_null_that_the_schema_forbids() {
    let api = start_with_widgets().await;
    let rejected = apply(&api, "?fieldManager=one", json!({ "spec": { "plain": null } })).await;
    let cause = &rejected.body["details"]["causes"][0];
    assert_eq!((rejected.code, &cause["field"]), (422, &json!("spec.plain")), "{rejected:?}");
    assert_eq!(cause["message"], r#"Invalid value: "null": spec.plain in body must be of type string: "null""#);
}

#[tokio::test]
async fn applied_null_replaces_scalars_and_only_the_managers_own_entries() {
    let api = start_with_widgets().await;
    let values = |values: Value| json!({ "spec": { "values": values } });
    apply(&api, "?fieldManager=one", values(json!({ "scalar": 2, "shared": { "a": 1 } }))).await;
    apply(&api, "?fieldManager=two", values(json!({ "shared": { "b": 1 }, "own": { "c": 1 } }))).await;
    let nulls = values(json!({ "scalar": null, "shared": null, "own": null }));
    let conflict = apply(&api, "?fieldManager=two", nulls.clone()).await;
    assert_eq!(conflict.body["message"], r#"Apply failed with 1 conflict: conflict with "one": .spec.values.scalar"#);
    let forced = apply(&api, "?fieldManager=two&force=true", nulls).await;
    assert_eq!(forced.body["spec"]["values"], json!({ "scalar": null, "shared": { "a": 1 }, "own": null }));
}

#[tokio::test]
async fn applied_null_in_a_built_in_map_is_an_empty_string() {
    let api = TestApi::start().await;
    let config = "{apiVersion: v1, kind: ConfigMap, data: {prefix: null}, immutable: null,
        metadata: {name: a, labels: {role: null}, creationTimestamp: null, uid: null, managedFields: null}}";
    let headers = [("content-type", "application/apply-patch+yaml")];
    let path = format!("{MAPS}/a?fieldManager=helm");
    let created = api.with("PATCH", &path, &headers, config).await.body;
    assert_eq!((&created["data"], created.get("immutable")), (&json!({ "prefix": "" }), None), "{created}");
    assert_eq!(created["metadata"]["labels"], json!({ "role": "" }));

    api.set_time(60);
    assert_eq!(api.with("PATCH", &path, &headers, config).await.body, created, "the second apply is a no-op");
}

#[tokio::test]
async fn status_apply_on_a_custom_resource_owns_only_the_status() {
    let api = start_with_widgets().await;
    apply(&api, "?fieldManager=user", json!({ "spec": { "size": 1 } })).await;
    apply(&api, "/status?fieldManager=operator", json!({ "status": { "phase": "Failed", "error": "x" } })).await;
    let config =
        json!({ "metadata": { "labels": { "a": "b" } }, "spec": { "size": 2 }, "status": { "phase": "Ready" } });
    let ready = apply(&api, "/status?fieldManager=operator", config).await.body;
    assert_eq!((&ready["status"], &ready["spec"]["size"]), (&json!({ "phase": "Ready" }), &json!(1)));
    let expected =
        json!({ "user/": { "f:spec": { "f:size": {} } }, "operator/status": { "f:status": { "f:phase": {} } } });
    assert_eq!(managers(&ready), expected);
    assert_eq!(apply(&api, "/status?fieldManager=other", json!({ "status": { "phase": "Other" } })).await.code, 409);

    let mut without_status = ready;
    without_status.as_object_mut().unwrap().remove("status");
    assert_eq!(managers(&api.ok("PUT", WIDGET, without_status).await), expected, "an update cannot release the status");
}

#[tokio::test]
async fn scale_moves_the_ownership_of_the_replicas() {
    let api = start_with_widgets().await;
    let scale = |replicas: u32| json!({ "spec": { "replicas": replicas } });
    let size = json!({ "f:spec": { "f:size": {} } });
    apply(&api, "?fieldManager=user", json!({ "spec": { "size": 1 } })).await;
    let conflict = apply(&api, "/scale?fieldManager=scaler", scale(2)).await;
    assert_eq!(conflict.body["message"], r#"Apply failed with 1 conflict: conflict with "user": .spec.replicas"#);

    assert_eq!(apply(&api, "/scale?fieldManager=scaler", scale(1)).await.code, 200);
    assert_eq!(managers(&api.get(WIDGET).await), json!({ "user/": size, "scaler/scale": size }));
    assert_eq!(apply(&api, "/scale?fieldManager=scaler&force=true", scale(2)).await.body["spec"]["replicas"], 2);
    assert_eq!(managers(&api.get(WIDGET).await), json!({ "scaler/scale": size }));

    api.patch(&format!("{WIDGET}/scale?fieldManager=kubectl"), "merge-patch", scale(3)).await;
    assert_eq!(managers(&api.get(WIDGET).await), json!({ "kubectl/scale": size }));
    assert_eq!(apply(&api, "?fieldManager=user", json!({ "spec": { "size": 1 } })).await.code, 409);
}

#[tokio::test]
async fn scale_apply_sets_replicas_that_a_custom_resource_lacks() {
    let api = start_with_widgets().await;
    apply(&api, "?fieldManager=user", json!({ "spec": { "plain": "a" } })).await;
    assert_eq!(apply(&api, "/scale?fieldManager=scaler", json!({})).await.code, 400);
    assert_eq!(apply(&api, "/scale?fieldManager=scaler", json!({ "spec": { "replicas": 2 } })).await.code, 200);
    assert_eq!(api.get(WIDGET).await["spec"]["size"], 2);
}

#[tokio::test]
async fn manager_of_an_entry_owns_a_map_that_became_atomic() {
    let api = start_with_widgets().await;
    apply(&api, "?fieldManager=one", json!({ "spec": { "map": { "a": "1" } } })).await;
    let changed = api.patch(&format!("{DEFINITIONS}/widgets.example.com"), "merge-patch", definition("atomic")).await;
    assert_eq!(changed.code, 200, "{changed:?}");
    let conflict = apply(&api, "?fieldManager=two", json!({ "spec": { "map": { "b": "1" } } })).await;
    assert_eq!(conflict.body["message"], r#"Apply failed with 1 conflict: conflict with "one": .spec.map"#);
}

#[tokio::test]
async fn partial_metadata_has_managed_fields() {
    let api = TestApi::start().await;
    let created = api.ok("POST", &format!("{MAPS}?fieldManager=creator"), config_map("a", "1")).await;
    for (rest, kind, pointer) in [
        ("/a", "PartialObjectMetadata", "/metadata"),
        ("", "PartialObjectMetadataList", "/items/0/metadata"),
        ("?watch=1&timeoutSeconds=1", "PartialObjectMetadata", "/object/metadata"),
    ] {
        let request = |media: &str| {
            let accept = format!("{media};as={kind};g=meta.k8s.io;v=v1");
            Request::get(format!("{MAPS}{rest}")).header(ACCEPT, accept).body(body::empty()).unwrap()
        };
        let json = read(api.raw(request("application/json"), Some(Identity::admin())).await).await;
        assert_eq!(json.body.pointer(pointer), Some(&created["metadata"]), "{rest}: {json:?}");

        let protobuf = api.raw(request("application/vnd.kubernetes.protobuf"), Some(Identity::admin())).await;
        let bytes = protobuf.into_body().collect().await.unwrap().to_bytes();
        let text = String::from_utf8_lossy(&bytes);
        assert!(text.contains("creator") && text.contains(r#""f:data":{"#), "{rest}: {text}");
    }
}
