//! Builds policies and bindings from YAML.

use http::Request;
use serde_json::{Value, json};

use crate::request::body;
use crate::server::service::tests::{TestApi, TestResponse, read};
use shoal_kube::decode::{Format, Limits, decode};
use shoal_registry::identity::Identity;

pub const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";
pub const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
pub const PODS: &str = "/api/v1/namespaces/default/pods";

pub fn yaml(text: &str) -> Value {
    decode(text.as_bytes(), Format::Yaml, Limits::REQUEST).unwrap().value
}

/// `matchConstraints` for creates and updates of a resource in any group and version.
pub fn constraints(resource: &str) -> Value {
    yaml(&format!(
        "resourceRules: [{{apiGroups: ['*'], apiVersions: ['*'], operations: [CREATE, UPDATE], resources: ['{resource}']}}]"
    ))
}

/// A policy whose `spec` gets the required fields that it lacks. `phase` is `validating` or `mutating`.
pub fn policy(phase: &str, name: &str, resource: &str, mut spec: Value) -> Value {
    let fields = spec.as_object_mut().unwrap();
    fields.entry("matchConstraints").or_insert_with(|| constraints(resource));
    if phase == "mutating" {
        fields.entry("reinvocationPolicy").or_insert_with(|| "Never".into());
    }
    json!({ "metadata": { "name": name }, "spec": spec })
}

/// Creates a policy and a binding, both called `name`. The binding of a validating policy denies by default.
pub async fn install(api: &TestApi, phase: &str, name: &str, resource: &str, spec: Value, binding: &str) {
    api.ok("POST", &format!("{GROUP}/{phase}admissionpolicies"), policy(phase, name, resource, spec)).await;
    bind(api, phase, name, binding).await;
}

pub async fn bind(api: &TestApi, phase: &str, name: &str, binding: &str) {
    let mut spec = yaml(binding);
    spec["policyName"] = name.into();
    if phase == "validating" && spec["validationActions"].is_null() {
        spec["validationActions"] = json!(["Deny"]);
    }
    let binding = json!({ "metadata": { "name": name }, "spec": spec });
    api.ok("POST", &format!("{GROUP}/{phase}admissionpolicybindings"), binding).await;
}

pub async fn uninstall(api: &TestApi, phase: &str) {
    for resource in ["admissionpolicybindings", "admissionpolicies"] {
        api.ok("DELETE", &format!("{GROUP}/{phase}{resource}"), Value::Null).await;
    }
}

pub async fn dry_run(api: &TestApi, path: &str, object: Value) -> TestResponse {
    api.send("POST", &format!("{path}?dryRun=All"), object).await
}

pub fn message(response: &TestResponse) -> &str {
    response.body["message"].as_str().unwrap_or_default()
}

/// Grants `rules` to the user jane in the whole cluster.
pub async fn grant(api: &TestApi, name: &str, rules: &str) {
    let rbac = "/apis/rbac.authorization.k8s.io/v1";
    api.ok("POST", &format!("{rbac}/clusterroles"), json!({ "metadata": { "name": name }, "rules": yaml(rules) }))
        .await;
    let binding = format!(
        "{{metadata: {{name: {name}}}, subjects: [{{kind: User, name: jane}}],
          roleRef: {{apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {name}}}}}"
    );
    api.ok("POST", &format!("{rbac}/clusterrolebindings"), yaml(&binding)).await;
    api.look();
}

pub async fn post_as_jane(api: &TestApi, path: &str, object: &Value) -> TestResponse {
    let request = Request::post(path).header("content-type", "application/json");
    let request = request.body(body::full(object.to_string())).unwrap();
    read(api.raw(request, Some(Identity::new("jane", &["system:authenticated"]))).await).await
}
