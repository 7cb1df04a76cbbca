//! Warnings about the annotations and paths of an Ingress that the built-in proxy ignores or refuses.

use k8s_openapi::api::networking::v1::Ingress;
use serde_json::Value;

use crate::errors::parse;
use shoal_kube::Typed as _;
use shoal_kube::json::{at, text};
use shoal_kube::resource::{Resource, id};
use shoal_model::ObjectKey;
use shoal_plan::net::ingress::finding::{FindingOutcome, IngressFinding};
use shoal_plan::net::ingress::review::inspect;
use shoal_plan::net::ingress::{CLASS, CLASS_ANNOTATION, CONTROLLER, ClassDefaults, NGINX_CLASS};
use shoal_store::Store;

/// Maximum number of warnings for one write.
const MAX_WARNINGS: usize = 100;

/// The warnings for a write of `object`. The class `nginx` depends on a setting, so admission warns about it instead.
pub(crate) fn ingress_warnings(store: &Store, resource: &Resource, object: &Value) -> Vec<String> {
    if resource.id != id::INGRESSES || class_name(object) == NGINX_CLASS || !has_own_class(store, object) {
        return Vec::new();
    }
    warnings(object, ClassDefaults::Shoal)
}

/// The warnings about a served Ingress. Refusals come first, because a response carries a limited number.
pub(crate) fn warnings(object: &Value, defaults: ClassDefaults) -> Vec<String> {
    let Ok(ingress) = Ingress::from_value(object) else { return Vec::new() };
    let key = ObjectKey::new(id::INGRESSES, text(object, "/metadata/namespace"), text(object, "/metadata/name"));
    let findings = inspect(&key, ingress, defaults);
    let problems = findings.iter().filter(|finding| finding.outcome != FindingOutcome::Obeyed);
    problems.take(MAX_WARNINGS).map(IngressFinding::text).collect()
}

/// The class that an Ingress names.
pub(crate) fn class_name(ingress: &Value) -> &str {
    let legacy = || at(ingress, "/metadata/annotations").get(CLASS_ANNOTATION)?.as_str();
    at(ingress, "/spec/ingressClassName").as_str().or_else(legacy).unwrap_or(CLASS)
}

/// An Ingress of another controller gets no warnings: that controller may implement the annotations.
pub(crate) fn has_own_class(store: &Store, ingress: &Value) -> bool {
    let name = class_name(ingress);
    let record = store.get(&ObjectKey::new(id::INGRESS_CLASSES, "", name));
    match record.and_then(|record| parse(&record.value).ok()) {
        Some(class) => text(&class, "/spec/controller") == CONTROLLER,
        // A new cluster is about to create this class.
        None => name == CLASS,
    }
}
