//! Pod Security Admission, and the other default plugins of Kubernetes that have no test file of their own.

use super::*;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::Command;
use shoal_policy::pod_security::PodSecurityConfig;
use shoal_registry::admission::PodSecuritySettings;
use shoal_registry::{AuditAnnotations, Caller};
use shoal_store::{Expect, Op, Txn};

const NAMESPACE: &str = "/api/v1/namespaces/default";
const PODS: &str = "/api/v1/namespaces/default/pods";
const HOST_PID: &str = r#"PodSecurity "baseline:latest": host namespaces (hostPID=true)"#;

fn host_pod(name: &str) -> Value {
    let mut pod = pod(name);
    pod["spec"]["hostPID"] = true.into();
    pod
}

fn warnings(response: &TestResponse) -> Vec<String> {
    let unquote = |header: &http::HeaderValue| {
        serde_json::from_str::<String>(header.to_str().unwrap().strip_prefix("299 - ").unwrap()).unwrap()
    };
    response.headers.get_all("warning").iter().map(unquote).collect()
}

async fn label(api: &TestApi, mode: &str, value: &str) -> TestResponse {
    let labels = json!({ format!("pod-security.kubernetes.io/{mode}"): value });
    api.patch(NAMESPACE, "merge-patch", json!({ "metadata": { "labels": labels } })).await
}

/// Creates a pod as the ReplicaSet controller. Returns the error and the audit annotations.
async fn create_as_controller(api: &TestApi, body: Value) -> (Option<Status>, Vec<String>) {
    let mut caller = Caller::new(Identity::controller("replicaset-controller"), 0);
    caller.audit = AuditAnnotations::enabled(false);
    let create = Command::Create { resource: id::PODS, namespace: "default".into(), body };
    let error = api.service.registry.execute(&caller, create).await.err();
    let annotations = caller.audit.to_vec().into_iter();
    let own = annotations
        .filter_map(|(key, value)| Some(format!("{}={value}", key.strip_prefix("pod-security.kubernetes.io/")?)));
    (error, own.collect())
}

#[tokio::test]
async fn pod_security_rejects_pods_and_warns_of_workloads() {
    let api = TestApi::start().await;
    assert!(warnings(&label(&api, "enforce", "baseline").await).is_empty());
    api.ok("POST", PODS, pod("plain")).await;
    let rejected = api.send("POST", PODS, host_pod("host")).await;
    assert_eq!(rejected.code, 403);
    assert_eq!(rejected.body["message"], format!(r#"pods "host" is forbidden: violates {HOST_PID}"#));
    assert!(warnings(&rejected).is_empty());

    let mut template = json!({ "spec": host_pod("")["spec"] });
    template["spec"]["restartPolicy"] = "Never".into();
    let job = json!({ "template": template });
    for (path, fields) in [
        ("/api/v1/namespaces/default/podtemplates", job.clone()),
        ("/apis/batch/v1/namespaces/default/jobs", json!({ "spec": job })),
        (
            "/apis/batch/v1/namespaces/default/cronjobs",
            json!({ "spec": { "schedule": "@daily", "jobTemplate": { "spec": job } } }),
        ),
    ] {
        let mut workload = fields;
        workload["metadata"] = json!({ "name": "w" });
        let created = api.send("POST", path, workload).await;
        assert_eq!((created.code, warnings(&created)), (201, vec![format!("would violate {HOST_PID}")]), "{path}");
    }

    let metrics = api.service.metrics.text(&[]);
    let series = r#"pod_security_evaluations_total{decision="deny",policy_level="baseline",policy_version="latest","#;
    for rest in [
        r#"mode="enforce",request_operation="create",resource="pod",subresource=""} 1"#,
        r#"mode="warn",request_operation="create",resource="controller",subresource=""} 3"#,
    ] {
        assert!(metrics.contains(&format!("{series}{rest}")), "{metrics}");
    }
}

#[tokio::test]
async fn pod_security_checks_and_audits_the_pods_of_controllers() {
    let api = TestApi::start().await;
    assert_eq!(
        create_as_controller(&api, host_pod("a")).await,
        (None, vec!["enforce-policy=privileged:latest".into()])
    );
    label(&api, "audit", "baseline").await;
    let (error, annotations) = create_as_controller(&api, host_pod("b")).await;
    assert_eq!((error, &annotations[0]), (None, &format!("audit-violations=would violate {HOST_PID}")));
    label(&api, "enforce", "baseline").await;
    let (error, annotations) = create_as_controller(&api, host_pod("c")).await;
    assert_eq!((error.unwrap().code, annotations[1].as_str()), (403, "enforce-policy=baseline:latest"));
}

#[tokio::test]
async fn pod_security_only_warns_of_existing_pods() {
    shoal_world::test_clock::exclude_stalls();
    let api = TestApi::start().await;
    for name in ["b", "a", "c"] {
        api.ok("POST", PODS, host_pod(name)).await;
    }
    let expected = [
        r#"existing pods in namespace "default" violate the new PodSecurity enforce level "baseline:latest""#,
        "a (and 2 other pods): host namespaces",
    ];
    assert_eq!(warnings(&label(&api, "enforce", "baseline").await), expected);
    assert!(warnings(&label(&api, "warn", "restricted").await).is_empty());

    let image = json!({ "spec": { "containers": [{ "name": "c", "image": "other" }] } });
    for (path, patch, code) in [
        ("a", json!({ "metadata": { "labels": { "k": "v" } } }), 200),
        ("a/status", json!({ "status": { "phase": "Running" } }), 200),
        ("a", image, 403),
    ] {
        assert_eq!(api.patch(&format!("{PODS}/{path}"), "strategic-merge-patch", patch).await.code, code, "{path}");
    }
    api.ok("DELETE", &format!("{PODS}/a"), Value::Null).await;
}

#[tokio::test]
async fn pod_security_rejects_new_invalid_labels_and_tolerates_stored_ones() {
    let api = TestApi::start().await;
    let rejected = label(&api, "enforce-version", "1.30").await;
    let cause = r#"metadata.labels[pod-security.kubernetes.io/enforce-version]: Invalid value: "1.30": must be "latest" or "v1.x""#;
    assert_eq!(rejected.body["message"], format!(r#"Namespace "default" is invalid: {cause}"#));

    let mut namespace = api.get(NAMESPACE).await;
    namespace["metadata"]["labels"]["pod-security.kubernetes.io/enforce"] = "strict".into();
    let key = ObjectKey::new(id::NAMESPACES, "", "default");
    let action = shoal_registry::encode::encode(&key.resource, &namespace).unwrap().into_action();
    api.service.registry.store().commit(Txn::one(Op { key, expect: Expect::Any, action }, 0)).await.unwrap();

    let rejected = api.send("POST", PODS, pod("a")).await;
    assert!(rejected.text.contains("restricted:latest") && rejected.code == 403, "{rejected:?}");
    assert!(warnings(&rejected)[0].contains(r#"Invalid value: "strict""#));
    assert_eq!(label(&api, "warn", "baseline").await.code, 200);
    assert_eq!(label(&api, "enforce", "stricter").await.code, 422);
    assert_eq!(label(&api, "enforce", "baseline").await.code, 200);
    api.ok("POST", PODS, pod("a")).await;
}

#[tokio::test]
async fn pod_security_settings_set_defaults_and_exemptions() {
    let api = TestApi::start().await;
    let class = json!({ "metadata": { "name": "trusted" }, "handler": "runc" });
    api.ok("POST", "/apis/node.k8s.io/v1/runtimeclasses", class).await;
    let configure = |key: &str, value: &'static str| {
        let config = PodSecurityConfig::from_settings(|name| match name.strip_prefix("pod_security.")? {
            "enforce" => Some("baseline"),
            name => (name == key).then_some(value),
        });
        PodSecuritySettings::publish(&api.objects, &config);
    };
    for (index, (key, value, expected)) in [
        ("exempt_usernames", "alice", "enforce-policy=baseline:latest"),
        ("exempt_usernames", "alice,system:serviceaccount:kube-system:replicaset-controller", "exempt=user"),
        ("exempt_runtime_classes", "trusted", "exempt=runtimeClass"),
        ("exempt_namespaces", "default", "exempt=namespace"),
    ]
    .into_iter()
    .enumerate()
    {
        configure(key, value);
        let mut pod = host_pod(&format!("p{index}"));
        pod["spec"]["runtimeClassName"] = "trusted".into();
        let (error, annotations) = create_as_controller(&api, pod).await;
        assert_eq!((error.is_none(), annotations), (expected.starts_with("exempt"), vec![expected.to_owned()]));
    }
    let ignored = r#"namespace "default" is exempt from Pod Security, and the policy (enforce=restricted:latest) will be ignored"#;
    assert_eq!(warnings(&label(&api, "enforce", "restricted").await), [ignored]);
}

#[tokio::test]
async fn taint_nodes_by_condition_taints_a_new_node_once() {
    let api = TestApi::start().await;
    let taints = json!([{ "key": "node.kubernetes.io/not-ready", "effect": "NoSchedule" }]);
    for (name, spec) in [("plain", Value::Null), ("tainted", json!({ "taints": taints }))] {
        let node = api.ok("POST", "/api/v1/nodes", json!({ "metadata": { "name": name }, "spec": spec })).await;
        assert_eq!(node["spec"]["taints"], taints);
    }
}

#[tokio::test]
async fn pod_security_restricted_accepts_a_hardened_pod_with_its_defaults() {
    let api = TestApi::start().await;
    label(&api, "enforce", "restricted").await;
    let mut pod = pod("hardened");
    pod["spec"]["volumes"] = json!([{ "name": "scratch", "emptyDir": {} }]);
    pod["spec"]["containers"][0]["securityContext"] = json!({
        "runAsNonRoot": true, "runAsUser": 0, "allowPrivilegeEscalation": false,
        "capabilities": { "drop": ["ALL"] }, "seccompProfile": { "type": "RuntimeDefault" },
    });
    let rejected = api.send("POST", PODS, pod.clone()).await;
    assert!(rejected.code == 403 && rejected.text.contains("runAsUser=0"), "{rejected:?}");
    pod["spec"]["containers"][0]["securityContext"]["runAsUser"] = 1000.into();
    let created = api.send("POST", PODS, pod).await;
    assert_eq!((created.code, warnings(&created)), (201, Vec::new()));
}

#[tokio::test]
async fn pod_security_is_not_bypassed_by_an_apparmor_annotation_in_a_subresource() {
    let api = TestApi::start().await;
    label(&api, "enforce", "baseline").await;
    api.ok("POST", PODS, pod("a")).await;
    let annotations = json!({ "container.apparmor.security.beta.kubernetes.io/c": "unconfined" });
    let metadata = json!({ "name": "a", "annotations": annotations });
    let binding = json!({ "metadata": metadata, "target": { "kind": "Node", "name": "n1" } });
    for rejected in [
        api.patch(&format!("{PODS}/a/status"), "merge-patch", json!({ "metadata": metadata })).await,
        api.send("POST", &format!("{PODS}/a/binding"), binding).await,
    ] {
        assert!(rejected.code == 422 && rejected.text.contains("may not add AppArmor annotations"), "{rejected:?}");
    }
}
