//! Accessors for the fields that several steps of the planner read.

use serde_json::Value;

use crate::objects::key_text;
use shoal_kube::json::{at, list, text};
use shoal_model::ObjectKey;
use shoal_model::selector::LabelSelector;

pub const CRDS: &str = "customresourcedefinitions.apiextensions.k8s.io";
pub const API_SERVICES: &str = "apiservices.apiregistration.k8s.io";
pub const WEBHOOK_CONFIGURATIONS: [&str; 2] = [
    "mutatingwebhookconfigurations.admissionregistration.k8s.io",
    "validatingwebhookconfigurations.admissionregistration.k8s.io",
];
pub const RBAC_GROUP: &str = "rbac.authorization.k8s.io";
pub const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";

pub fn uid(object: &Value) -> &str {
    text(object, "/metadata/uid")
}

pub fn label<'a>(object: &'a Value, name: &str) -> &'a str {
    at(object, "/metadata/labels").get(name).and_then(Value::as_str).unwrap_or_default()
}

pub fn annotation<'a>(object: &'a Value, name: &str) -> &'a str {
    at(object, "/metadata/annotations").get(name).and_then(Value::as_str).unwrap_or_default()
}

pub fn owners(object: &Value) -> &[Value] {
    list(object, "/metadata/ownerReferences")
}

pub fn strings<'a>(object: &'a Value, pointer: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    list(object, pointer).iter().filter_map(Value::as_str)
}

pub fn items_mut<'a>(object: &'a mut Value, pointer: &str) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    object.pointer_mut(pointer).and_then(Value::as_array_mut).into_iter().flatten()
}

/// Removes the field at `path` and returns its value.
pub fn remove(object: &mut Value, path: &[&str]) -> Option<Value> {
    let (name, parents) = path.split_last()?;
    shoal_kube::json::nested_mut(object, parents)?.as_object_mut()?.remove(*name)
}

/// The JSON pointer of a workload's pod template. A pod is its own template.
pub fn template_pointer(key: &ObjectKey) -> Option<&'static str> {
    match &*key.resource {
        "pods" => Some(""),
        "deployments.apps" | "replicasets.apps" | "statefulsets.apps" | "daemonsets.apps" => Some("/spec/template"),
        "jobs.batch" | "replicationcontrollers" => Some("/spec/template"),
        "cronjobs.batch" => Some("/spec/jobTemplate/spec/template"),
        "controllerrevisions.apps" => Some("/data/spec/template"),
        _ => None,
    }
}

pub fn template<'a>(key: &ObjectKey, object: &'a Value) -> Option<&'a Value> {
    object.pointer(template_pointer(key)?)
}

/// Whether `object` is a pod or a Job that has succeeded or failed.
pub fn is_finished(key: &ObjectKey, object: &Value) -> bool {
    let is_final = |condition: &Value| {
        matches!(text(condition, "/type"), "Complete" | "Failed") && text(condition, "/status") == "True"
    };
    match &*key.resource {
        "pods" => matches!(text(object, "/status/phase"), "Succeeded" | "Failed"),
        "jobs.batch" => list(object, "/status/conditions").iter().any(is_final),
        _ => false,
    }
}

/// Whether `object` only records the past of a workload, or repeats the template of its Deployment.
pub fn is_history(key: &ObjectKey, object: &Value) -> bool {
    match &*key.resource {
        "replicasets.apps" => owners(object).iter().any(|owner| text(owner, "/kind") == "Deployment"),
        "controllerrevisions.apps" => true,
        _ => is_finished(key, object),
    }
}

/// The ServiceAccount of a token Secret.
pub fn token_account<'a>(key: &ObjectKey, object: &'a Value) -> Option<&'a str> {
    (&*key.resource == "secrets" && text(object, "/type") == "kubernetes.io/service-account-token")
        .then(|| annotation(object, "kubernetes.io/service-account.name"))
}

/// Whether a label selector matches `object`. An absent selector matches everything, and an invalid one nothing.
pub fn selects(selector: &Value, object: &Value) -> bool {
    let labels = at(object, "/metadata/labels");
    LabelSelector::from_value(selector)
        .is_ok_and(|selector| selector.is_none_or(|selector| selector.matches_with(|name| labels.get(name)?.as_str())))
}

/// Whether `object` has every label in the map `wanted`.
pub fn has_labels(object: &Value, wanted: &Value) -> bool {
    let labels = at(object, "/metadata/labels");
    wanted.as_object().into_iter().flatten().all(|(name, value)| labels.get(name) == Some(value))
}

/// The flag that leaves out an object, quoted for a shell.
pub fn skip_flag(key: &ObjectKey) -> String {
    let name = key_text(key);
    if name.chars().all(|c| c.is_ascii_alphanumeric() || "./:-_".contains(c)) {
        format!("--skip {name}")
    } else {
        format!("--skip '{}'", name.replace('\'', r"'\''"))
    }
}
