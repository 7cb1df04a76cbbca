//! Reviews Ingress manifests without a cluster, for `shoal ingress check`.

use std::sync::Arc;

use k8s_openapi::api::networking::v1::Ingress;
use serde::Serialize;
use serde_json::{Value, json};

use super::class::{CLASS, CLASS_ANNOTATION, NGINX_CLASS};
use super::finding::IngressFinding;
use super::review::IngressReviewer;
use crate::{Snapshot, write};
use shoal_kube::catalog::Catalog;
use shoal_kube::json::{at, text};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_kube::validate;
use shoal_model::{ObjectKey, Revision, SharedSort as _, Timestamp};

/// The creation time of the first manifest that has none, in Unix seconds: the year 2100, after all stored objects.
const FIRST_CREATION: i64 = 4_102_444_800;
const INVALID_REASON: &str = "InvalidManifest";

/// The findings about one manifest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct IngressReport {
    pub namespace: String,
    pub name: String,
    /// Empty if the manifest names none.
    pub class: String,
    /// The most serious first.
    pub findings: Vec<IngressFinding>,
}

/// Reviews Ingresses as if they were applied in this order. Those without a namespace are in `namespace`.
pub fn check_manifests(manifests: &[Value], namespace: &str) -> Vec<IngressReport> {
    let mut snapshot = Snapshot::default();
    let objects: Vec<_> =
        (0..).zip(manifests).map(|(position, one)| Arc::new(store(one, namespace, position))).collect();
    objects.iter().for_each(|object| snapshot.put(Arc::clone(object)));
    let reviewer = IngressReviewer::offline(&snapshot);
    let report = |(manifest, object): (&Value, &Arc<Object>)| {
        let legacy = || at(manifest, "/metadata/annotations").get(CLASS_ANNOTATION)?.as_str();
        let class = at(manifest, "/spec/ingressClassName").as_str().or_else(legacy).unwrap_or_default();
        let mut findings = problems(manifest, object);
        if findings.is_empty() {
            findings = reviewer.review(object).unwrap_or_default();
        }
        if !["", CLASS, NGINX_CLASS].contains(&class) {
            let message = format!("the class is not served unless it has Shoal's controller; checked as class {CLASS}");
            findings.push(IngressFinding::ignored("spec.ingressClassName".to_owned(), None, message));
            findings.shared_sort_by_key(|finding| finding.outcome);
        }
        let ObjectKey { namespace, name, .. } = &object.key;
        IngressReport { namespace: namespace.to_string(), name: name.to_string(), class: class.to_owned(), findings }
    };
    manifests.iter().zip(&objects).map(report).collect()
}

fn store(manifest: &Value, namespace: &str, position: u32) -> Object {
    let namespace = Some(text(manifest, "/metadata/namespace")).filter(|own| !own.is_empty()).unwrap_or(namespace);
    let key = ObjectKey::new(id::INGRESSES, namespace, text(manifest, "/metadata/name"));
    let mut body = manifest.clone();
    if at(&body, "/metadata").is_object() && at(&body, "/metadata/creationTimestamp").is_null() {
        let created = Timestamp((FIRST_CREATION + i64::from(position)) * 1_000_000);
        write::set_at(&mut body, &["metadata", "creationTimestamp"], json!(created.rfc3339()));
    }
    Object::read(key, Revision(u64::from(position) + 1), body.to_string().into())
}

/// Why the API would not accept the manifest as an Ingress.
fn problems(manifest: &Value, object: &Object) -> Vec<IngressFinding> {
    let refused = |field: &str, message: &str| IngressFinding::refused(field.to_owned(), INVALID_REASON, message);
    if text(manifest, "/apiVersion") != "networking.k8s.io/v1" {
        return vec![refused("apiVersion", "must be networking.k8s.io/v1")];
    }
    if let Some(fault) = object.fault().or_else(|| object.typed::<Ingress>().err()) {
        // The position refers to the JSON form, which the user has not seen.
        let reason = fault.reason.rsplit_once(" at line ").map_or(&*fault.reason, |(reason, _)| reason);
        return vec![refused("manifest", &format!("cannot be decoded: {reason}"))];
    }
    let Some(resource) = Catalog::built_in().of_key(&object.key) else { return Vec::new() };
    // The metadata of an export or a template is not what the API would get.
    let causes = validate::create(resource, manifest).into_iter().filter(|cause| cause.field.starts_with("spec"));
    causes.map(|cause| refused(&cause.field, &cause.message)).collect()
}
