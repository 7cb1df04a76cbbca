//! Records that cannot be decoded: nothing puts them there through the API, and nobody is stopped by one that is there.

use bytes::Bytes;
use serde_json::{Value, json};

use super::TestApi;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId};
use shoal_registry::backup::{Batch, RestoreWrite};
use shoal_store::{Expect, Op, OpAction, Txn};

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// Puts bytes into the store, as a node of another release might; the revision goes where an `@` is.
pub(super) async fn plant(api: &TestApi, resource: ResourceId, namespace: &str, name: &str, value: &str) {
    let key = ObjectKey::new(resource, namespace, name);
    let splice = u32::try_from(value.find('@').unwrap_or(value.len())).unwrap();
    let action = OpAction::Put { value: value.replace('@', "").into(), splice };
    api.service.registry.store().commit(Txn::one(Op { key, expect: Expect::Any, action }, 0)).await.unwrap();
}

fn warning(reply: &super::TestResponse) -> String {
    reply.headers.get("warning").map(|text| text.to_str().unwrap().to_owned()).unwrap_or_default()
}

fn names(list: &Value) -> Vec<&str> {
    list["items"].as_array().unwrap().iter().map(|item| item["metadata"]["name"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn nothing_is_accepted_that_nobody_could_read() {
    let api = TestApi::start().await;
    api.ok("POST", CONFIG_MAPS, json!({ "metadata": { "name": "a" } })).await;
    let nest = |levels: usize| (0..levels).fold(json!({}), |inner, _| json!({ "a": inner }));
    let deeper = format!("/metadata/managedFields/0/fieldsV1{}/b", "/a".repeat(80));
    let poison = json!([
        { "op": "add", "path": "/metadata/managedFields", "value": [{ "fieldsV1": nest(80) }] },
        { "op": "add", "path": deeper, "value": nest(70) },
    ]);
    assert_eq!(api.patch(&format!("{CONFIG_MAPS}/a"), "json-patch", poison).await.code, 422);
    let timeless = json!({ "managedFields": [{ "manager": "x", "time": "" }] });
    assert_eq!(api.patch(&format!("{CONFIG_MAPS}/a"), "merge-patch", json!({ "metadata": timeless })).await.code, 422);
    let mut body = json!({ "metadata": timeless });
    body["metadata"]["name"] = "b".into();
    assert_eq!(api.send("POST", CONFIG_MAPS, body).await.code, 400);
    assert_eq!(names(&api.get(CONFIG_MAPS).await), ["a"]);
}

#[tokio::test]
async fn nulls_are_stored_as_what_they_stand_for() {
    let api = TestApi::start().await;
    let pod = json!({ "metadata": { "name": "p" }, "spec": { "securityContext": { "supplementalGroups": [null] },
        "containers": [{ "name": "c", "image": "i", "resources": { "limits": { "cpu": null } } }] } });
    let made = api.ok("POST", "/api/v1/namespaces/default/pods", pod).await;
    assert_eq!(made["spec"]["containers"][0]["resources"]["limits"]["cpu"], "0");
    assert_eq!(made["spec"]["securityContext"]["supplementalGroups"], json!([0]));
    let secret = json!({ "metadata": { "name": "s" }, "data": { "a": null } });
    assert_eq!(api.ok("POST", "/api/v1/namespaces/default/secrets", secret).await["data"], json!({ "a": "" }));
}

#[tokio::test]
async fn a_list_works_and_names_what_it_leaves_out() {
    let api = TestApi::start().await;
    for name in ["a", "z"] {
        api.ok("POST", CONFIG_MAPS, json!({ "metadata": { "name": name, "labels": { "l": "1" } } })).await;
    }
    plant(&api, id::CONFIG_MAPS, "default", "broken", "{").await;
    for query in ["", "?labelSelector=l=1", "?limit=500", "?fieldSelector=metadata.namespace=default"] {
        let reply = api.send("GET", &format!("{CONFIG_MAPS}{query}"), Value::Null).await;
        assert_eq!((reply.code, names(&reply.body)), (200, vec!["a", "z"]), "{query}");
        let said = "1 of the objects cannot be decoded and are omitted: configmaps/default/broken;";
        assert!(warning(&reply).contains(said), "{query}: {}", warning(&reply));
    }
    let pages = api.get(&format!("{CONFIG_MAPS}?limit=2")).await;
    assert_eq!(names(&pages), ["a"]);
    let next = pages["metadata"]["continue"].as_str().unwrap();
    assert_eq!(names(&api.get(&format!("{CONFIG_MAPS}?limit=2&continue={next}")).await), ["z"]);
    assert_eq!(api.table(CONFIG_MAPS).await["rows"].as_array().unwrap().len(), 2);
    let gone = api.ok("DELETE", CONFIG_MAPS, Value::Null).await;
    assert_eq!(gone["items"].as_array().unwrap().len(), 3);
    assert_eq!(names(&api.get(CONFIG_MAPS).await), [""; 0]);
}

#[tokio::test]
async fn an_unreadable_object_says_what_is_wrong_and_can_be_mended_or_deleted() {
    let api = TestApi::start().await;
    let timeless = r#"{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"t","namespace":"default","uid":"u","resourceVersion":"@","managedFields":[{"time":""}]}}"#;
    plant(&api, id::CONFIG_MAPS, "default", "t", timeless).await;
    plant(&api, id::CONFIG_MAPS, "default", "g", "{").await;
    let (t, g) = (format!("{CONFIG_MAPS}/t"), format!("{CONFIG_MAPS}/g"));
    let shown = api.send("GET", &t, Value::Null).await;
    assert_eq!((shown.code, shown.body["metadata"]["uid"].as_str()), (200, Some("u")));
    assert!(warning(&shown).contains("this object cannot be decoded"), "{}", warning(&shown));
    let mended = api.patch(&t, "merge-patch", json!({ "metadata": { "managedFields": null } })).await;
    assert_eq!((mended.code, warning(&api.send("GET", &t, Value::Null).await)), (200, String::new()));
    let broken = api.send("GET", &g, Value::Null).await;
    assert_eq!((broken.code, broken.body["reason"].as_str()), (500, Some("StorageReadError")));
    assert_eq!(api.patch(&g, "merge-patch", json!({ "data": { "a": "b" } })).await.code, 500);
    // Also by one that says nothing, as what stands in for it meanwhile.
    for data in [json!({}), json!({ "a": "b" })] {
        plant(&api, id::CONFIG_MAPS, "default", "g", "{").await;
        let anew = api.ok("PUT", &g, json!({ "metadata": { "name": "g" }, "data": data })).await;
        assert_eq!(api.get(&g).await, anew);
    }
    plant(&api, id::CONFIG_MAPS, "default", "g", "[]").await;
    let guarded = json!({ "preconditions": { "uid": "x" } });
    assert_eq!(api.send("DELETE", &g, guarded).await.code, 409, "nobody knows its uid");
    api.ok("DELETE", &g, Value::Null).await;
    assert_eq!(api.send("GET", &g, Value::Null).await.code, 404);
}

#[tokio::test]
async fn a_watch_hears_of_an_object_only_while_it_can_be_read() {
    let api = TestApi::start().await;
    api.ok("POST", CONFIG_MAPS, json!({ "metadata": { "name": "a" }, "data": { "n": "1" } })).await;
    plant(&api, id::CONFIG_MAPS, "default", "b", "{").await;
    let mut watch = api.watch(&format!("{CONFIG_MAPS}?watch=1")).await;
    plant(&api, id::CONFIG_MAPS, "default", "a", "{").await;
    api.ok("DELETE", &format!("{CONFIG_MAPS}/b"), Value::Null).await;
    api.ok("PUT", &format!("{CONFIG_MAPS}/a"), json!({ "metadata": { "name": "a" }, "data": { "n": "2" } })).await;
    let events = watch.take(3).await;
    let told: Vec<_> =
        events.iter().map(|event| (event["type"].as_str(), event["object"]["data"]["n"].as_str())).collect();
    assert_eq!(told, [(Some("ADDED"), Some("1")), (Some("DELETED"), Some("1")), (Some("ADDED"), Some("2"))]);
}

#[tokio::test]
async fn a_namespace_that_cannot_be_read_is_lived_in_and_is_emptied_before_it_goes() {
    let api = TestApi::start().await;
    api.ok("POST", "/api/v1/namespaces", json!({ "metadata": { "name": "n" } })).await;
    plant(&api, id::NAMESPACES, "", "n", "{").await;
    api.ok("POST", "/api/v1/namespaces/n/configmaps", json!({ "metadata": { "name": "a" } })).await;
    let marked = api.ok("DELETE", "/api/v1/namespaces/n", Value::Null).await;
    assert_eq!(
        (&marked["status"]["phase"], &marked["spec"]["finalizers"]),
        (&json!("Terminating"), &json!(["kubernetes"]))
    );
    assert_eq!(api.send("DELETE", "/api/v1/namespaces/default", Value::Null).await.code, 403);
}

#[tokio::test]
async fn a_service_that_cannot_be_read_gives_its_address_back() {
    let api = TestApi::start().await;
    let services = "/api/v1/namespaces/default/services";
    let body = json!({ "metadata": { "name": "s" }, "spec": { "clusterIP": "10.96.1.1", "ports": [{ "port": 80 }] } });
    api.ok("POST", services, body.clone()).await;
    plant(&api, id::SERVICES, "default", "s", "{").await;
    api.ok("DELETE", &format!("{services}/s"), Value::Null).await;
    api.ok("POST", services, body).await;
}

#[tokio::test]
async fn a_restore_brings_back_what_can_be_read_and_names_the_rest() {
    let api = super::cluster::clustered().await.0;
    let change = |name: &str, value: String| {
        let key = ObjectKey::new(id::PODS, "default", name);
        RestoreWrite { key, value: Some(Bytes::from(value)) }
    };
    let pod = |name: &str, cpu: Value| {
        json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name, "namespace": "default", "uid": name },
            "spec": { "containers": [{ "name": "c", "resources": { "limits": { "cpu": cpu } } }] } })
    };
    let deep = (0..110).fold(json!({}), |inner, _| json!({ "a": inner }));
    let mut too_deep = pod("deep", json!("1"));
    too_deep["metadata"]["managedFields"] = json!([{ "fieldsV1": deep }]);
    let changes = vec![
        change("old", pod("old", Value::Null).to_string()),
        change("garbage", "{".into()),
        change("deep", too_deep.to_string()),
        change("odd", pod("odd", json!([])).to_string()),
    ];
    let batch = rmp_serde::to_vec_named(&Batch(changes)).unwrap();
    let reply = api.with("POST", "/shoal/v1/restore", &[], batch).await;
    let left_out: Vec<&str> =
        reply.body["leftOut"].as_array().unwrap().iter().map(|one| one.as_str().unwrap()).collect();
    assert_eq!(left_out.len(), 3, "{left_out:?}");
    for (one, why) in
        left_out.iter().zip(["garbage: EOF", "deep: exceeded max depth", "odd: spec.containers.resources.limits"])
    {
        assert!(one.starts_with(&format!("pods/default/{why}")), "{one}");
    }
    let restored = api.get("/api/v1/namespaces/default/pods").await;
    assert_eq!(names(&restored), ["old"]);
    assert_eq!(restored["items"][0]["spec"]["containers"][0]["resources"]["limits"]["cpu"], "0");
}

#[tokio::test]
async fn what_pods_are_judged_by_keeps_nobody_out_where_it_cannot_be_read() {
    let api = TestApi::start().await;
    plant(&api, id::PRIORITY_CLASSES, "", "broken", "{").await;
    plant(&api, id::LIMIT_RANGES, "default", "broken", "{").await;
    plant(&api, id::RESOURCE_QUOTAS, "default", "broken", "{").await;
    let pods = "/api/v1/namespaces/default/pods";
    let pod = json!({ "metadata": { "name": "p" }, "spec": { "containers": [{ "name": "c", "image": "i" }] } });
    api.ok("POST", pods, pod).await;
    api.ok("DELETE", &format!("{pods}/p"), Value::Null).await;
}
