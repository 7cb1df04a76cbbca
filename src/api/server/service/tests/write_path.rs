//! The write pipeline, observed by a slow, external, mutating admission plugin.

mod custom;
mod hook;
mod races;

use self::hook::{Hook, start};
use super::*;
use shoal_kube::resource::id;
use shoal_kube::status::Reason;
use shoal_model::ObjectKey;
use shoal_plan::Command;
use shoal_registry::Caller;
use shoal_registry::admission::Operation;

const PODS: &str = "/api/v1/namespaces/default/pods";
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";

fn deployment(name: &str) -> Value {
    let template = json!({ "metadata": { "labels": { "app": name } }, "spec": pod(name)["spec"] });
    let spec = json!({ "replicas": 1, "selector": { "matchLabels": { "app": name } }, "template": template });
    json!({ "metadata": { "name": name }, "spec": spec })
}

fn warnings(response: &TestResponse) -> Vec<&str> {
    response.headers.get_all("warning").iter().map(|value| value.to_str().unwrap()).collect()
}

/// The warning that the plugin adds to every request.
const WARNED: [&str; 1] = ["299 - \"checked\""];

#[tokio::test]
async fn a_create_is_mutated_before_defaults_and_strategy() {
    let (api, hook) = start().await;
    hook.mutate(|_, pod| {
        let sidecar =
            json!({ "name": "sidecar", "image": "i", "unknown": 1, "resources": { "limits": { "cpu": 0.5 } } });
        pod["spec"]["containers"].as_array_mut().unwrap().push(sidecar);
        pod["metadata"]["uid"] = "forged".into();
        pod["metadata"]["generation"] = 7.into();
        pod["status"] = json!({ "phase": "Running" });
    });
    let body = json!({ "metadata": { "generateName": "web-", "uid": "ignored" }, "spec": pod("")["spec"] });
    let response = api.send("POST", &format!("{PODS}?fieldManager=test"), body).await;
    assert_eq!((response.code, warnings(&response)), (201, WARNED.to_vec()), "{response:?}");
    let (created, name) = (&response.body, response.body["metadata"]["name"].as_str().unwrap());

    let [mutated, validated] =
        hook.calls(["mutate Create pods  v1/Pod", &format!("validate Create pods {name} v1/Pod")]);
    assert_eq!((mutated.field_manager.as_str(), mutated.dry_run, &mutated.old), ("test", false, &Value::Null));
    let metadata = &mutated.object["metadata"];
    assert_eq!((&metadata["namespace"], &metadata["uid"]), (&json!("default"), &Value::Null));
    assert_eq!(mutated.object["spec"]["restartPolicy"], "Always");
    assert_eq!(validated.object["spec"], created["spec"]);
    assert_eq!(validated.object["metadata"]["uid"], created["metadata"]["uid"]);

    let sidecar = &created["spec"]["containers"][1];
    assert_eq!((&sidecar["imagePullPolicy"], &sidecar["unknown"]), (&json!("Always"), &Value::Null));
    assert_eq!(sidecar["resources"]["requests"]["cpu"], "500m");
    assert_eq!(sidecar["volumeMounts"].as_array().unwrap().len(), 1, "built-in plugins ran again");
    assert_eq!(created["spec"]["volumes"].as_array().unwrap().len(), 1);
    assert_eq!(created["status"], json!({ "phase": "Pending", "qosClass": "Burstable" }));
    assert_ne!(created["metadata"]["uid"], "forged");
    assert_eq!(created["metadata"]["generation"], 1);
    assert!(!created["metadata"]["managedFields"].to_string().contains("sidecar"));
}

#[tokio::test]
async fn a_mutated_spec_counts_a_generation_and_a_mutated_status_is_dropped() {
    let (api, hook) = start().await;
    let (path, before) = (format!("{DEPLOYMENTS}/web"), api.ok("POST", DEPLOYMENTS, deployment("web")).await);
    hook.mutate(|_, deployment| {
        deployment["spec"]["minReadySeconds"] = 9.into();
        deployment["metadata"]["generation"] = 70.into();
        deployment["status"]["replicas"] = 5.into();
    });
    let response = api.patch(&path, "merge-patch", json!({ "metadata": { "labels": { "a": "b" } } })).await;
    let [mutated, validated] = hook.calls([
        "mutate Update deployments web apps/v1/Deployment",
        "validate Update deployments web apps/v1/Deployment",
    ]);
    assert_eq!((&mutated.old, &validated.old), (&before, &before));
    assert_eq!(mutated.object["metadata"]["labels"]["a"], "b");
    assert_eq!(validated.object["metadata"]["generation"], 2);
    let after = &response.body;
    assert_eq!((&after["spec"]["minReadySeconds"], &after["metadata"]["generation"]), (&json!(9), &json!(2)));
    assert_eq!((&after["status"], warnings(&response)), (&before["status"], WARNED.to_vec()));
}

#[tokio::test]
async fn the_status_update_of_an_agent_is_admitted_with_the_whole_pod() {
    let (api, hook) = start().await;
    let mut bound = pod("a");
    bound["spec"]["nodeName"] = "n1".into();
    let created = api.ok("POST", PODS, bound).await;
    hook.mutate(|_, pod| pod["spec"]["hostNetwork"] = true.into());
    let command = Command::Apply {
        key: ObjectKey::new(id::PODS, "default", "a"),
        subresource: Some("status"),
        uid: None,
        revision: None,
        body: json!({ "status": { "phase": "Running" } }),
    };
    api.service.registry.execute(&Caller::new(Identity::node("n1"), 0), command).await.unwrap();
    let [mutated, _] = hook.calls(["mutate Update pods/status a v1/Pod", "validate Update pods/status a v1/Pod"]);
    let stored = api.get(&format!("{PODS}/a")).await;
    assert_eq!((&mutated.object["spec"], &stored["spec"]), (&created["spec"], &created["spec"]));
    assert_eq!(stored["status"]["phase"], "Running");
}

#[tokio::test]
async fn a_mutation_cannot_change_identity_or_types() {
    let (api, hook) = start().await;
    let (path, before) = (format!("{CONFIG_MAPS}/a"), api.ok("POST", CONFIG_MAPS, config_map("a", "1")).await);
    for (pointer, value, code) in [
        ("/metadata/uid", json!("forged"), 422),
        ("/metadata/name", json!("b"), 422),
        ("/metadata/namespace", json!("kube-system"), 400),
        ("/kind", json!("Secret"), 500),
        ("/data", json!(3), 500),
        ("", json!([]), 500),
    ] {
        hook.mutate(move |_, object| *object.pointer_mut(pointer).unwrap() = value.clone());
        let response = api.patch(&path, "merge-patch", json!({ "data": { "k": "2" } })).await;
        assert_eq!(response.code, code, "{pointer}: {response:?}");
        hook.calls(["mutate Update configmaps a v1/ConfigMap"]);
    }
    assert_eq!(api.get(&path).await, before);

    hook.mutate(|_, object| object["metadata"]["generation"] = 7.into());
    assert_eq!(api.ok("POST", CONFIG_MAPS, config_map("c", "1")).await["metadata"]["generation"], Value::Null);
    hook.mutate(|_, object| object["metadata"]["name"] = "renamed".into());
    let upsert = json!({ "metadata": { "name": "e" } });
    assert_eq!(api.send("PUT", "/api/v1/namespaces/default/endpoints/e", upsert).await.code, 422);
}

#[tokio::test]
async fn a_delete_has_an_old_object_and_the_last_finalizer_causes_no_second_one() {
    let (api, hook) = start().await;
    let held = json!({ "metadata": { "name": "a", "finalizers": ["example.com/hold"] } });
    let (path, before) = (format!("{CONFIG_MAPS}/a"), api.ok("POST", CONFIG_MAPS, held).await);
    let expected = ["mutate Delete configmaps a v1/ConfigMap", "validate Delete configmaps a v1/ConfigMap"];
    hook.mutate(|_, _| ());
    for dry_run in [json!(["All"]), json!([])] {
        let response = api.send("DELETE", &path, json!({ "gracePeriodSeconds": 3, "dryRun": dry_run })).await;
        assert_eq!((response.code, warnings(&response)), (200, WARNED.to_vec()));
        for call in hook.calls(expected) {
            assert_eq!((&call.object, &call.old, call.grace_seconds), (&Value::Null, &before, Some(3)));
            assert_eq!(call.dry_run, dry_run != json!([]));
        }
    }

    hook.deny(Operation::Delete);
    assert_eq!(api.patch(&path, "merge-patch", json!({ "metadata": { "finalizers": null } })).await.code, 200);
    hook.calls(["mutate Update configmaps a v1/ConfigMap", "validate Update configmaps a v1/ConfigMap"]);
    assert_eq!(api.send("GET", &path, Value::Null).await.code, 404);

    api.ok("POST", CONFIG_MAPS, config_map("b", "1")).await;
    let denied = api.send("DELETE", CONFIG_MAPS, Value::Null).await;
    assert_eq!((denied.code, warnings(&denied)), (403, WARNED.to_vec()));
    api.get(&format!("{CONFIG_MAPS}/b")).await;
}

#[tokio::test]
async fn scale_is_admitted_as_a_scale_by_every_verb() {
    let (api, hook) = start().await;
    api.ok("POST", DEPLOYMENTS, deployment("web")).await;
    hook.mutate(|_, scale| scale["spec"]["replicas"] = (scale["spec"]["replicas"].as_i64().unwrap() + 1).into());
    let path = format!("{DEPLOYMENTS}/web/scale?fieldManager=test");
    let mut old = 1;
    for (method, query, media, replicas) in [
        ("PUT", "", "application/json", 10),
        ("PATCH", "", "application/merge-patch+json", 20),
        ("PATCH", "&force=true", "application/apply-patch+yaml", 30),
    ] {
        let scale = json!({
            "apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": { "name": "web" }, "spec": { "replicas": replicas },
        });
        let response = api.with(method, &format!("{path}{query}"), &[("content-type", media)], scale.to_string()).await;
        assert_eq!((&response.body["spec"]["replicas"], warnings(&response)), (&json!(replicas + 1), WARNED.to_vec()));
        let [mutated, validated] = hook.calls([
            "mutate Update deployments/scale web autoscaling/v1/Scale",
            "validate Update deployments/scale web autoscaling/v1/Scale",
        ]);
        assert_eq!((&mutated.old["kind"], &mutated.old["spec"]), (&json!("Scale"), &json!({ "replicas": old })));
        assert_eq!(mutated.object["spec"], json!({ "replicas": replicas }));
        assert_eq!(validated.object["spec"], json!({ "replicas": replicas + 1 }));
        old = replicas + 1;
    }
    let stored = api.get(&format!("{DEPLOYMENTS}/web")).await;
    assert_eq!((&stored["spec"]["replicas"], &stored["metadata"]["generation"]), (&json!(31), &json!(4)));
}

#[tokio::test]
async fn a_binding_is_one_create_and_its_pod_update_is_not_admitted() {
    let (api, hook) = start().await;
    for (name, path, resource) in [
        ("a", format!("{PODS}/a/binding"), "pods/binding"),
        ("b", "/api/v1/namespaces/default/bindings".to_owned(), "bindings"),
    ] {
        hook.disable();
        api.ok("POST", PODS, pod(name)).await;
        hook.mutate(|_, binding| {
            binding["target"]["name"] = "n2".into();
            binding["metadata"]["annotations"] = json!({ "by": "hook" });
        });
        let response =
            api.send("POST", &path, json!({ "metadata": { "name": name }, "target": { "name": "n1" } })).await;
        assert_eq!((response.code, warnings(&response)), (201, WARNED.to_vec()), "{response:?}");
        let [mutated, _] = hook.calls([
            &format!("mutate Create {resource} {name} v1/Binding"),
            &format!("validate Create {resource} {name} v1/Binding"),
        ]);
        assert_eq!((&mutated.object["target"]["name"], &mutated.old), (&json!("n1"), &Value::Null));
        let bound = api.get(&format!("{PODS}/{name}")).await;
        assert_eq!(
            (&bound["spec"]["nodeName"], &bound["metadata"]["annotations"]["by"]),
            (&json!("n2"), &json!("hook"))
        );
    }
}

#[tokio::test]
async fn an_eviction_is_one_create_and_its_inner_writes_are_not_admitted() {
    let (api, hook) = start().await;
    let mut running = pod("a");
    running["spec"]["nodeName"] = "n1".into();
    api.ok("POST", PODS, running).await;
    let mut running = api.get(&format!("{PODS}/a")).await;
    running["status"]["phase"] = "Running".into();
    running["status"]["conditions"] = json!([{ "type": "Ready", "status": "True" }]);
    api.ok("PUT", &format!("{PODS}/a/status"), running).await;
    let budgets = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";
    let budget = json!({ "metadata": { "name": "all" }, "spec": { "selector": {}, "minAvailable": 0 } });
    api.ok("POST", budgets, budget).await;
    let status = json!({ "status": { "observedGeneration": 1, "disruptionsAllowed": 1, "currentHealthy": 1 } });
    assert_eq!(api.patch(&format!("{budgets}/all/status"), "merge-patch", status).await.code, 200);

    hook.mutate(|_, eviction| eviction["deleteOptions"]["gracePeriodSeconds"] = 77.into());
    for dry_run in [json!(["All"]), json!([])] {
        let eviction = json!({ "metadata": { "name": "a" }, "deleteOptions": { "dryRun": dry_run } });
        let response = api.send("POST", &format!("{PODS}/a/eviction"), eviction).await;
        assert_eq!((response.code, warnings(&response)), (201, WARNED.to_vec()), "{response:?}");
        let [mutated, _] = hook.calls([
            "mutate Create pods/eviction a policy/v1/Eviction",
            "validate Create pods/eviction a policy/v1/Eviction",
        ]);
        assert_eq!(mutated.dry_run, dry_run != json!([]));
    }
    let evicted = api.get(&format!("{PODS}/a")).await;
    assert_eq!(evicted["metadata"]["deletionGracePeriodSeconds"], 77);
    assert!(evicted["status"]["conditions"].to_string().contains("DisruptionTarget"));
    assert_eq!(api.get(&format!("{budgets}/all")).await["status"]["disruptionsAllowed"], 0);
}

#[tokio::test]
async fn connections_are_admitted_with_their_options() {
    let (api, hook) = start().await;
    let mut running = pod("a");
    running["spec"]["nodeName"] = "n1".into();
    api.ok("POST", PODS, running).await;
    hook.mutate(|_, options| options["container"] = "chosen-by-hook".into());
    let exec = format!("{PODS}/a/exec?command=sh&command=-c&container=c&stdout=true&tty=false");
    let response = api.send("POST", &exec, Value::Null).await;
    assert!(response.code == 400 && response.text.contains("chosen-by-hook"), "{response:?}");
    let [mutated, _] =
        hook.calls(["mutate Connect pods/exec a v1/PodExecOptions", "validate Connect pods/exec a v1/PodExecOptions"]);
    let options = json!({
        "apiVersion": "v1", "kind": "PodExecOptions", "command": ["sh", "-c"], "container": "c", "stdout": true,
    });
    assert_eq!(mutated.object, options);

    hook.mutate(|_, _| ());
    hook.deny(Operation::Connect);
    for (path, kind, field, value) in [
        ("exec?command=sh&stdout=1", "PodExecOptions", "command", json!(["sh"])),
        ("attach?stdin=1", "PodAttachOptions", "stdin", json!(true)),
        ("portforward?ports=80,81", "PodPortForwardOptions", "ports", json!([80, 81])),
        ("proxy/metrics", "PodProxyOptions", "path", json!("/metrics")),
    ] {
        assert_eq!(api.send("GET", &format!("{PODS}/a/{path}"), Value::Null).await.code, 403, "{path}");
        let name = path.split(['?', '/']).next().unwrap();
        let [_, validated] = hook.calls([
            &format!("mutate Connect pods/{name} a v1/{kind}"),
            &format!("validate Connect pods/{name} a v1/{kind}"),
        ]);
        assert_eq!(validated.object[field], value);
    }
    assert_eq!(api.send("GET", &format!("{PODS}/a/log"), Value::Null).await.code, 200);
    hook.calls([]);
}

#[tokio::test]
async fn reviews_and_token_requests_are_admitted_as_creates() {
    let (api, hook) = start().await;
    hook.mutate(|_, review| review["spec"]["groups"] = json!(["system:masters"]));
    let review = json!({ "spec": { "user": "jane", "resourceAttributes": { "verb": "get", "resource": "secrets" } } });
    let answer = api.ok("POST", "/apis/authorization.k8s.io/v1/subjectaccessreviews", review).await;
    assert_eq!(answer["status"]["allowed"], true);
    hook.calls([
        "mutate Create subjectaccessreviews  authorization.k8s.io/v1/SubjectAccessReview",
        "validate Create subjectaccessreviews  authorization.k8s.io/v1/SubjectAccessReview",
    ]);

    hook.mutate(|_, _| ());
    hook.deny(Operation::Create);
    let token =
        api.send("POST", "/api/v1/namespaces/default/serviceaccounts/default/token", json!({ "spec": {} })).await;
    assert_eq!(token.code, 403);
    hook.calls([
        "mutate Create serviceaccounts/token default authentication.k8s.io/v1/TokenRequest",
        "validate Create serviceaccounts/token default authentication.k8s.io/v1/TokenRequest",
    ]);
}

#[tokio::test]
async fn a_built_in_kind_is_admitted_in_the_requested_version() {
    let (api, hook) = start().await;
    let path = |version: &str| format!("/apis/autoscaling/{version}/namespaces/default/horizontalpodautoscalers");
    hook.mutate(|_, autoscaler| autoscaler["spec"]["targetCPUUtilizationPercentage"] = 42.into());
    let spec =
        json!({ "maxReplicas": 3, "scaleTargetRef": { "apiVersion": "apps/v1", "kind": "Deployment", "name": "web" } });
    api.ok("POST", &path("v1"), json!({ "metadata": { "name": "a" }, "spec": spec })).await;
    hook.calls([
        "mutate Create horizontalpodautoscalers a autoscaling/v1/HorizontalPodAutoscaler",
        "validate Create horizontalpodautoscalers a autoscaling/v1/HorizontalPodAutoscaler",
    ]);
    let stored = api.get(&format!("{}/a", path("v2"))).await;
    assert_eq!(stored["spec"]["metrics"][0]["resource"]["target"]["averageUtilization"], 42);
}

#[tokio::test]
async fn an_apply_to_a_missing_object_checks_its_uid_and_type_but_not_its_version() {
    let api = TestApi::start().await;
    let path = format!("{CONFIG_MAPS}/a?fieldManager=test");
    for (config, code) in [
        (json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "uid": "gone" } }), 409),
        (json!({ "metadata": { "name": "a" } }), 400),
        (json!({ "apiVersion": "v1", "metadata": { "name": "a" } }), 400),
        (json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "resourceVersion": "1" } }), 201),
        (json!({ "kind": "ConfigMap", "metadata": { "name": "a" } }), 400),
    ] {
        let headers = [("content-type", "application/apply-patch+yaml")];
        assert_eq!(api.with("PATCH", &path, &headers, config.to_string()).await.code, code, "{config}");
    }
    api.ok("POST", DEPLOYMENTS, deployment("web")).await;
    let (path, scale) = (format!("{DEPLOYMENTS}/web/scale?fieldManager=test"), r#"{"spec": {"replicas": 1}}"#);
    assert_eq!(api.with("PATCH", &path, &[("content-type", "application/apply-patch+yaml")], scale).await.code, 400);
}
