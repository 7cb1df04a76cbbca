//! Concurrent writes to one object.

use futures::future::join_all;

use super::*;
use shoal_registry::options::{PatchKind, WriteOptions};
use shoal_registry::{ResourceRef, row};

fn mutations(hook: &Hook) -> usize {
    hook.take_calls().iter().filter(|call| call.summary.starts_with("mutate")).count()
}

/// Appends to a list, so a second run on its own result would show.
fn add_finalizer(hook: &Hook) {
    hook.mutate(|request, object| {
        if !request.identity.is_controller() {
            let mut finalizers = object["metadata"]["finalizers"].as_array().cloned().unwrap_or_default();
            finalizers.push(format!("example.com/hook-{}", finalizers.len()).into());
            object["metadata"]["finalizers"] = finalizers.into();
        }
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn unconditional_writes_to_one_object_are_each_admitted_once_and_never_conflict() {
    let (api, hook) = start().await;
    api.ok("POST", DEPLOYMENTS, deployment("hot")).await;
    hook.mutate(|_, _| ());
    let path = format!("{DEPLOYMENTS}/hot");
    let write = async |number: usize| {
        let label = json!({ "labels": { format!("k{number}"): "v" } });
        match number % 4 {
            0 => api.patch(&path, "merge-patch", json!({ "metadata": label })).await,
            1 => {
                api.patch(&format!("{path}/scale"), "merge-patch", json!({ "spec": { "replicas": number + 1 } })).await
            }
            2 => api.patch(&format!("{path}/status"), "merge-patch", json!({ "status": { "replicas": number } })).await,
            _ => {
                let config = json!({ "apiVersion": "apps/v1", "kind": "Deployment", "metadata": label });
                let headers = [("content-type", "application/apply-patch+yaml")];
                api.with("PATCH", &format!("{path}?fieldManager=m{number}"), &headers, config.to_string()).await
            }
        }
    };
    for response in join_all((0..48).map(write)).await {
        assert_eq!(response.code, 200, "{response:?}");
    }
    assert_eq!(mutations(&hook), 48);
    assert_eq!(api.get(&path).await["metadata"]["labels"].as_object().unwrap().len(), 24);
}

#[tokio::test]
async fn a_controller_overtakes_a_slow_patch_which_then_restarts_from_its_request() {
    let (api, hook) = start().await;
    api.ok("POST", CONFIG_MAPS, config_map("a", "1")).await;
    add_finalizer(&hook);
    let controller = async {
        let (caller, options) = (Caller::new(Identity::controller("test"), 0), WriteOptions::default());
        let target = ResourceRef::object(row(id::CONFIG_MAPS).unwrap(), "default", "a");
        let patch = json!({ "data": { "controller": "1" } });
        api.service.registry.patch(&caller, &target, PatchKind::Merge, &patch, &options).await.unwrap();
    };
    let path = format!("{CONFIG_MAPS}/a");
    let patch = api.patch(&path, "merge-patch", json!({ "data": { "client": "1" } }));
    let response = hook.interleave(patch, controller).await;
    assert_eq!(response.body["data"], json!({ "k": "1", "client": "1", "controller": "1" }));
    assert_eq!(response.body["metadata"]["finalizers"], json!(["example.com/hook-0"]));
    assert_eq!((mutations(&hook), warnings(&response)), (3, WARNED.to_vec()));
}

#[tokio::test]
async fn a_create_whose_generated_name_was_taken_restarts_from_its_request() {
    let (api, hook) = start().await;
    add_finalizer(&hook);
    let take_name = async {
        let name = hook.take_calls()[1].object["metadata"]["name"].clone();
        api.ok("POST", CONFIG_MAPS, json!({ "metadata": { "name": name } })).await;
    };
    let create = api.ok("POST", CONFIG_MAPS, json!({ "metadata": { "generateName": "a-" } }));
    let created = hook.interleave(create, take_name).await;
    assert_eq!(created["metadata"]["finalizers"], json!(["example.com/hook-0"]));
    assert_eq!(mutations(&hook), 2, "the other create, and the second attempt");
    assert_eq!(api.get(CONFIG_MAPS).await["items"].as_array().unwrap().len(), 2);
}

#[tokio::test]
async fn an_apply_that_loses_the_race_to_create_becomes_an_update() {
    let (api, hook) = start().await;
    hook.mutate(|_, _| ());
    let config = json!({ "apiVersion": "v1", "kind": "ConfigMap", "data": { "applied": "1" } });
    let (path, headers) =
        (format!("{CONFIG_MAPS}/a?fieldManager=test"), [("content-type", "application/apply-patch+yaml")]);
    let apply = api.with("PATCH", &path, &headers, config.to_string());
    let create = async { drop(api.ok("POST", CONFIG_MAPS, config_map("a", "1")).await) };
    let response = hook.interleave(apply, create).await;
    assert_eq!((response.code, &response.body["data"]), (200, &json!({ "k": "1", "applied": "1" })));
    assert_eq!(hook.take_calls().last().unwrap().summary, "validate Update configmaps a v1/ConfigMap");
}

#[tokio::test]
async fn an_update_with_a_resource_version_conflicts_without_a_second_admission() {
    let (api, hook) = start().await;
    let (path, mut stale) = (format!("{CONFIG_MAPS}/a"), api.ok("POST", CONFIG_MAPS, config_map("a", "1")).await);
    stale["data"]["k"] = "2".into();
    hook.mutate(|_, _| ());
    let other = async { drop(api.ok("PUT", &path, config_map("a", "3")).await) };
    assert_eq!(hook.interleave(api.send("PUT", &path, stale), other).await.code, 409);
    assert_eq!((mutations(&hook), &api.get(&path).await["data"]["k"]), (2, &json!("3")));
}

#[tokio::test]
async fn an_apply_that_loses_the_race_to_a_delete_needs_the_permission_to_create() {
    let (api, hook) = start().await;
    let rbac = "/apis/rbac.authorization.k8s.io/v1";
    let rule = json!({ "verbs": ["patch"], "apiGroups": [""], "resources": ["configmaps"] });
    api.ok("POST", &format!("{rbac}/clusterroles"), json!({ "metadata": { "name": "patcher" }, "rules": [rule] }))
        .await;
    let (role, user) = (json!({ "kind": "ClusterRole", "name": "patcher" }), json!({ "kind": "User", "name": "jane" }));
    let binding = json!({ "metadata": { "name": "patcher" }, "roleRef": role, "subjects": [user] });
    api.ok("POST", &format!("{rbac}/clusterrolebindings"), binding).await;
    api.look();
    let (path, created) = (format!("{CONFIG_MAPS}/a"), api.ok("POST", CONFIG_MAPS, config_map("a", "1")).await);
    hook.mutate(|_, _| ());

    let config = json!({ "apiVersion": "v1", "kind": "ConfigMap", "data": { "applied": "1" } });
    let headers = [("content-type", "application/apply-patch+yaml"), ("impersonate-user", "jane")];
    let url = format!("{path}?fieldManager=jane");
    let apply = api.with("PATCH", &url, &headers, config.to_string());
    // A conditional delete does not wait in the object's queue.
    let options = json!({ "preconditions": { "resourceVersion": created["metadata"]["resourceVersion"] } });
    let delete = async { drop(api.ok("DELETE", &path, options).await) };
    let response = hook.interleave(apply, delete).await;
    assert_eq!(response.code, 403, "{response:?}");
    assert_eq!(api.send("GET", &path, Value::Null).await.code, 404);
}

#[tokio::test]
async fn an_apply_with_the_uid_of_a_replaced_object_is_invalid() {
    let api = TestApi::start().await;
    api.ok("POST", CONFIG_MAPS, config_map("a", "1")).await;
    let config = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "uid": "replaced" } });
    let headers = [("content-type", "application/apply-patch+yaml")];
    let response = api.with("PATCH", &format!("{CONFIG_MAPS}/a?fieldManager=test"), &headers, config.to_string()).await;
    assert_eq!((response.code, &response.body["details"]["causes"][0]["field"]), (422, &json!("metadata.uid")));
}

#[tokio::test]
async fn a_binding_and_an_eviction_add_no_field_managers() {
    let api = TestApi::start().await;
    let created = api.ok("POST", &format!("{PODS}?fieldManager=test"), pod("a")).await;
    let binding = json!({ "metadata": { "name": "a" }, "target": { "name": "n1" } });
    api.ok("POST", &format!("{PODS}/a/binding?fieldManager=scheduler"), binding).await;
    api.ok("POST", &format!("{PODS}/a/eviction"), json!({ "metadata": { "name": "a" } })).await;
    let evicted = api.get(&format!("{PODS}/a")).await;
    assert_eq!(evicted["spec"]["nodeName"], "n1");
    assert_eq!(evicted["metadata"]["managedFields"], created["metadata"]["managedFields"]);
}
