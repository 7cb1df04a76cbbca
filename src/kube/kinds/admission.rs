//! Kinds of the group `admissionregistration.k8s.io`: who else judges what is written.

pub(super) mod mutating_admission_policy;
pub(super) mod mutating_admission_policy_binding;
pub(super) mod mutating_webhook_configuration;
pub(super) mod validating_admission_policy;
pub(super) mod validating_admission_policy_binding;
pub(super) mod validating_webhook_configuration;

use serde_json::{Value, json};

use super::Fields;
use crate::default::{existing, items, part, put};
use crate::print::column::{AGE, Column, NAME, Shown};
use crate::print::peek::{list, selector, text};

const CATEGORY: &str = "api-extensions";

/// What both kinds of webhooks leave out.
fn webhooks(configuration: &mut Fields) {
    for hook in items(configuration, "webhooks") {
        put(hook, "failurePolicy", "Fail");
        put(hook, "timeoutSeconds", 10);
        matched(hook);
        items(hook, "rules").for_each(|rule| put(rule, "scope", "*"));
        if let Some(service) = part(hook, "clientConfig").and_then(|client| existing(client, "service")) {
            put(service, "port", 443);
        }
    }
}

/// What is matched where nothing is said.
fn matched(holder: &mut Fields) {
    put(holder, "matchPolicy", "Equivalent");
    put(holder, "namespaceSelector", json!({}));
    put(holder, "objectSelector", json!({}));
}

fn policy(policy: &mut Fields) {
    let Some(spec) = part(policy, "spec") else { return };
    put(spec, "failurePolicy", "Fail");
    resources(spec, "matchConstraints");
}

fn binding(binding: &mut Fields) {
    if let Some(spec) = part(binding, "spec") {
        resources(spec, "matchResources");
    }
}

fn resources(spec: &mut Fields, field: &str) {
    let Some(resources) = existing(spec, field) else { return };
    matched(resources);
    for rules in ["resourceRules", "excludeResourceRules"] {
        items(resources, rules).for_each(|rule| put(rule, "scope", "*"));
    }
}

const WEBHOOKS: &[Column] = &[NAME, Column::number("Webhooks", "The number of webhooks."), AGE];

fn webhook_cells(shown: Shown<'_>) -> Vec<Value> {
    vec![shown.name().into(), list(shown.object, "/webhooks").len().into(), shown.age().into()]
}

const PARAMETERS: Column = Column::text("ParamKind", "The kind of the policy's parameter resource.");

fn policy_cells(shown: Shown<'_>, rules: &str) -> Vec<Value> {
    let object = shown.object;
    let kind = match text(object, "/spec/paramKind/kind") {
        "" => "<unset>".to_owned(),
        kind => format!("{}/{kind}", text(object, "/spec/paramKind/apiVersion")),
    };
    vec![shown.name().into(), list(object, rules).len().into(), kind.into(), shown.age().into()]
}

const BINDING: &[Column] = &[
    NAME,
    Column::text("PolicyName", "The name of the bound policy."),
    Column::text("ParamRef", "The parameter resource of the binding."),
    AGE,
];

fn binding_cells(shown: Shown<'_>) -> Vec<Value> {
    let object = shown.object;
    let parameter = |field: &str| text(object, &format!("/spec/paramRef/{field}"));
    let parameters = match (parameter("namespace"), parameter("name")) {
        (_, "") if object.pointer("/spec/paramRef/selector").is_some() => selector(object, "/spec/paramRef/selector"),
        (_, "") => "<unset>".to_owned(),
        ("", name) => format!("*/{name}"),
        (namespace, name) => format!("{namespace}/{name}"),
    };
    vec![shown.name().into(), text(object, "/spec/policyName").into(), parameters.into(), shown.age().into()]
}
