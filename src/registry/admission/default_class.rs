//! `DefaultIngressClass` and `DefaultStorageClass`: a new object that names no class gets the newest default class.

use async_trait::async_trait;
use serde_json::Value;

use super::plugin::{Admission, Reinvocation};
use super::projection::ConfigProjection;
use super::request::AdmissionRequest;
use shoal_kube::json::{at, text};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::ResourceId;

/// The admission plugin.
pub struct DefaultClass {
    name: &'static str,
    resource: ResourceId,
    /// The field of the spec that names the class.
    field: &'static str,
    /// The deprecated annotation that names the class.
    legacy_annotation: &'static str,
    /// The creation times of the classes that are marked as default.
    defaults: ConfigProjection<String>,
}

impl DefaultClass {
    /// For Ingresses.
    pub fn ingress() -> Self {
        Self {
            name: "DefaultIngressClass",
            resource: id::INGRESSES,
            field: "ingressClassName",
            legacy_annotation: "kubernetes.io/ingress.class",
            defaults: default_classes(id::INGRESS_CLASSES, "ingressclass.kubernetes.io/is-default-class"),
        }
    }

    /// For PersistentVolumeClaims.
    pub fn storage() -> Self {
        Self {
            name: "DefaultStorageClass",
            resource: id::PERSISTENT_VOLUME_CLAIMS,
            field: "storageClassName",
            legacy_annotation: shoal_plan::storage::BETA_CLASS,
            defaults: default_classes(id::STORAGE_CLASSES, shoal_plan::storage::DEFAULT_CLASS),
        }
    }
}

#[async_trait]
impl Admission for DefaultClass {
    fn name(&self) -> &'static str {
        self.name
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        request.creates(self.resource)
    }

    async fn mutate(
        &self,
        request: &AdmissionRequest<'_>,
        object: &mut Value,
        _: &mut Reinvocation,
    ) -> Result<(), Status> {
        if at(object, "/spec").get(self.field).is_some() || annotation(object, self.legacy_annotation).is_some() {
            return Ok(());
        }
        let defaults = self.defaults.get(request.store, "")?;
        // As in Kubernetes, the first name wins among classes of the same second.
        let newest = defaults.iter().max_by_key(|(name, created)| (*created, std::cmp::Reverse(*name)));
        if let (Some((class, _)), Some(spec)) = (newest, object.get_mut("spec").and_then(Value::as_object_mut)) {
            spec.insert(self.field.into(), class.into());
        }
        Ok(())
    }
}

fn default_classes(classes: ResourceId, marker: &'static str) -> ConfigProjection<String> {
    ConfigProjection::new(classes, move |class| {
        (annotation(&class, marker) == Some("true")).then(|| text(&class, "/metadata/creationTimestamp").to_owned())
    })
}

fn annotation<'v>(object: &'v Value, name: &str) -> Option<&'v str> {
    at(object, "/metadata/annotations").get(name)?.as_str()
}
