//! `DefaultIngressClass` and `DefaultStorageClass`: a new object that names no class gets the one that is marked as default, the newest
//! where there are several.

use async_trait::async_trait;
use serde_json::Value;

use super::{Admission, Attempt, Matcher, Operation, readable};
use shoal_kube::json::{at, text};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::ResourceId;

/// See the module.
pub struct DefaultClass {
    name: &'static str,
    of: &'static [ResourceId],
    /// The field of the spec that names the class.
    field: &'static str,
    /// The annotation by which older objects name it.
    older: &'static str,
    classes: ResourceId,
    /// The annotation of the default class.
    mark: &'static str,
}

impl DefaultClass {
    /// For Ingresses.
    pub const INGRESS: Self = Self {
        name: "DefaultIngressClass",
        of: &[id::INGRESSES],
        field: "ingressClassName",
        older: "kubernetes.io/ingress.class",
        classes: id::INGRESS_CLASSES,
        mark: "ingressclass.kubernetes.io/is-default-class",
    };

    /// For claims.
    pub const STORAGE: Self = Self {
        name: "DefaultStorageClass",
        of: &[id::PERSISTENT_VOLUME_CLAIMS],
        field: "storageClassName",
        older: shoal_plan::storage::BETA_CLASS,
        classes: id::STORAGE_CLASSES,
        mark: shoal_plan::storage::DEFAULT_CLASS,
    };
}

#[async_trait]
impl Admission for DefaultClass {
    fn name(&self) -> &'static str {
        self.name
    }

    fn matcher(&self) -> Matcher {
        Matcher { operations: &[Operation::Create], resources: self.of }
    }

    async fn admit(&self, attempt: &Attempt<'_>, object: &mut Value) -> Result<(), Status> {
        if at(object, "/spec").get(self.field).is_some() || annotation(object, self.older).is_some() {
            return Ok(());
        }
        let classes = readable(attempt.store, self.classes, None)?;
        let defaults =
            classes.iter().map(|(_, class)| class).filter(|class| annotation(class, self.mark) == Some("true"));
        let newest =
            defaults.max_by_key(|class| (text(class, "/metadata/creationTimestamp"), text(class, "/metadata/name")));
        if let (Some(class), Some(spec)) = (newest, object.get_mut("spec").and_then(Value::as_object_mut)) {
            spec.insert(self.field.into(), text(class, "/metadata/name").into());
        }
        Ok(())
    }
}

fn annotation<'v>(object: &'v Value, name: &str) -> Option<&'v str> {
    at(object, "/metadata/annotations").get(name)?.as_str()
}
