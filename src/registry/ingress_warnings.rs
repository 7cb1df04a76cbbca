//! Warnings about Ingress annotations that the built-in proxy does not implement.

use serde_json::Value;

use crate::errors::parse;
use shoal_kube::ingress_annotations::{AnnotationOutcome, outcome};
use shoal_kube::json::{at, text};
use shoal_kube::resource::{Resource, id};
use shoal_model::ObjectKey;
use shoal_plan::net::ingress::{CLASS, CLASS_ANNOTATION, CONTROLLER};
use shoal_store::Store;

/// The warnings for a write of `object`. Blocking annotations come first, because a response carries a limited number.
pub(crate) fn ingress_warnings(store: &Store, resource: &Resource, object: &Value) -> Vec<String> {
    if resource.id != id::INGRESSES || !is_for_built_in_proxy(store, object) {
        return Vec::new();
    }
    let annotations = at(object, "/metadata/annotations").as_object().into_iter().flatten();
    let mut known: Vec<(AnnotationOutcome, &String)> =
        annotations.filter_map(|(key, value)| Some((outcome(key, value.as_str()?)?, key))).collect();
    known.sort_by_key(|(outcome, _)| *outcome != AnnotationOutcome::Blocking);
    known.into_iter().filter_map(|(outcome, key)| outcome.warning(key)).collect()
}

/// An Ingress of another controller gets no warnings: that controller may implement the annotations.
fn is_for_built_in_proxy(store: &Store, ingress: &Value) -> bool {
    let legacy = || at(ingress, "/metadata/annotations").get(CLASS_ANNOTATION)?.as_str();
    let name = at(ingress, "/spec/ingressClassName").as_str().or_else(legacy).unwrap_or(CLASS);
    let record = store.get(&ObjectKey::new(id::INGRESS_CLASSES, "", name));
    match record.and_then(|record| parse(&record.value).ok()) {
        Some(class) => text(&class, "/spec/controller") == CONTROLLER,
        // A new cluster is about to create this class.
        None => name == CLASS,
    }
}
