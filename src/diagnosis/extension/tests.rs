//! The Deployment `hook` serves extensions and is scaled to zero. The objects named `web` depend on it.

use serde_json::{Value, json};

use super::VALIDATING;
use crate::fixture::{ago, run};
use crate::traffic::Traffic;
use crate::wire::{Defect, DiagnosisRequest};
use shoal_kube::resource::id;
use shoal_model::ResourceId;

const FAILURE: &str = "failed calling webhook \"check.example.com\": timeout";

fn object(kind: &str, name: &str, spec: Value) -> Value {
    json!({ "kind": kind, "metadata": { "name": name }, "spec": spec })
}

fn registration(kind: &str, name: &str, field: &str, content: Value) -> Value {
    json!({ "kind": kind, "metadata": { "name": name, "namespace": "" }, field: content })
}

fn client(service: &str) -> Value {
    json!({ "service": { "namespace": "default", "name": service } })
}

fn webhook(service: &str, policy: &str) -> Value {
    let webhook = json!({ "name": "check.example.com", "clientConfig": client(service), "failurePolicy": policy,
        "rules": [{ "resources": ["*"] }] });
    registration("ValidatingWebhookConfiguration", "checks", "webhooks", json!([webhook]))
}

fn api_service() -> Value {
    registration("APIService", "v1.example.com", "spec", client("hook"))
}

fn failing(kind: &str, condition: &str, status: &str, reason: &str, message: &str) -> Value {
    let mut web = object(kind, "web", json!({ "replicas": 1 }));
    web["status"] =
        json!({ "conditions": [{ "type": condition, "status": status, "reason": reason, "message": message }] });
    web
}

fn rejected() -> Value {
    failing("Deployment", "ReplicaFailure", "True", "FailedCreate", FAILURE)
}

fn event(kind: &str, age: i64) -> Value {
    json!({ "kind": "Event", "metadata": { "name": "a" }, "involvedObject": { "uid": format!("{kind}/web") },
        "type": "Warning", "reason": "FailedUpdate", "message": FAILURE, "lastTimestamp": ago(age) })
}

fn fault_of(name: &str, mut objects: Vec<Value>, hidden: &[ResourceId]) -> Option<Defect> {
    let labels = json!({ "app": "hook" });
    objects.push(object(
        "Deployment",
        "hook",
        json!({ "replicas": 0, "template": { "metadata": { "labels": labels } } }),
    ));
    objects.push(object("Service", "hook", json!({ "selector": labels, "ports": [{ "port": 443 }] })));
    let all = run(&objects, &Traffic::default(), hidden, &DiagnosisRequest::default()).applications;
    all.into_iter()
        .find(|one| one.object.name == name)
        .unwrap()
        .findings
        .into_iter()
        .find(|fault| fault.reason != "RolloutStalled")
}

#[test]
fn extension_that_blocks_an_application_is_named_with_its_workload() {
    let no_metric = "APIService v1.example.com is unavailable: timeout";
    for (mut objects, reason) in [
        (vec![rejected()], "WebhookUnavailable"),
        (vec![failing("Deployment", "Progressing", "False", "ReplicaSetCreateError", FAILURE)], "WebhookUnavailable"),
        (vec![object("Deployment", "web", json!({ "replicas": 1 })), event("Deployment", 1)], "WebhookUnavailable"),
        (
            vec![failing("Deployment", "Progressing", "False", "ProgressDeadlineExceeded", ""), event("Deployment", 1)],
            "WebhookUnavailable",
        ),
        (vec![object("Pod", "web", json!({ "containers": [] })), event("Pod", 1)], "WebhookUnavailable"),
        (
            vec![failing("HorizontalPodAutoscaler", "ScalingActive", "False", "FailedGetExternalMetric", no_metric)],
            "MetricUnavailable",
        ),
    ] {
        objects.extend([webhook("hook", "Fail"), api_service()]);
        let fault = fault_of("web", objects, &[]).unwrap();
        assert_eq!(fault.reason, reason, "{fault:#?}");
        assert_eq!(fault.evidence.last().unwrap(), "Deployment default/hook has no ready pod.");
        assert!(fault.cure.contains("shoal why -n default deployment/hook"), "{fault:#?}");
    }
}

#[test]
fn extension_that_blocks_its_own_pods_advises_the_bypass() {
    let mut server = rejected();
    server["spec"]["template"] = json!({ "metadata": { "labels": { "app": "web" } } });
    let service = object("Service", "web", json!({ "selector": { "app": "web" }, "ports": [{ "port": 443 }] }));
    let fault = fault_of("web", vec![server, service, webhook("web", "Fail")], &[]).unwrap();
    assert!(fault.cure.contains("shoal admission bypass"), "{fault:#?}");
}

#[test]
fn extension_failure_in_an_old_event_is_no_fault() {
    let objects = vec![object("Deployment", "web", json!({ "replicas": 1 })), event("Deployment", 601)];
    assert_eq!(fault_of("web", objects, &[]), None);
}

#[test]
fn extension_without_a_service_names_its_configuration() {
    let fault = fault_of("web", vec![rejected(), webhook("removed", "Fail")], &[]).unwrap();
    assert!(fault.cure.ends_with("of ValidatingWebhookConfiguration checks."), "{fault:#?}");
}

#[test]
fn extension_details_require_permissions() {
    for (hidden, secret) in
        [(VALIDATING, "default/hook"), (id::SERVICES, "Deployment default"), (id::PODS, "no ready pod")]
    {
        let fault = fault_of("web", vec![rejected(), webhook("hook", "Fail")], &[hidden]).unwrap();
        assert!(!format!("{fault:?}").contains(secret), "{fault:#?}");
    }
}

#[test]
fn extension_server_without_pods_is_broken_unless_its_failures_are_ignored() {
    let spec = json!({ "group": "example.com", "conversion": { "webhook": { "clientConfig": client("hook") } } });
    for (registered, title) in [
        (webhook("hook", "Fail"), "webhook check.example.com of ValidatingWebhookConfiguration checks"),
        (api_service(), "APIService v1.example.com"),
        (
            registration("CustomResourceDefinition", "a.example.com", "spec", spec),
            "conversion webhook of a.example.com",
        ),
    ] {
        let fault = fault_of("hook", vec![registered], &[]).unwrap();
        assert!(fault.message.contains(title), "{fault:#?}");
    }
    assert_eq!(fault_of("hook", vec![webhook("hook", "Ignore")], &[]), None);
}
