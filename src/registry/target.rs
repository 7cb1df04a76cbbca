//! The object that a request addresses.

use std::sync::Arc;

use serde_json::Value;

use crate::options::Preconditions;
use shoal_kube::catalog::Catalog;
use shoal_kube::json::text;
use shoal_kube::resource::Resource;
use shoal_kube::status::{About, Cause, Status};
use shoal_model::{ObjectKey, ResourceId};
use shoal_store::{Record, Store};

/// Where a write goes.
#[derive(Debug, Clone, Copy)]
pub struct ResourceRef<'a> {
    /// Of which resource.
    pub resource: &'a Resource,
    /// The subresource; `None` for the object itself.
    pub subresource: Option<&'a str>,
    /// Empty for cluster-scoped objects.
    pub namespace: &'a str,
    /// Empty where the object has no name yet.
    pub name: &'a str,
}

impl<'a> ResourceRef<'a> {
    /// An object.
    pub fn object(resource: &'a Resource, namespace: &'a str, name: &'a str) -> Self {
        Self { resource, subresource: None, namespace, name }
    }

    /// Its key.
    pub fn key(&self) -> ObjectKey {
        self.resource.key(self.namespace, self.name)
    }

    pub(crate) fn not_found(&self) -> Status {
        Status::not_found(self.resource.id.group, self.resource.id.plural, self.name)
    }

    pub(crate) fn conflict(&self, why: &str) -> Status {
        Status::conflict(self.resource.id.group, self.resource.id.plural, self.name, why)
    }

    pub(crate) fn invalid(&self, causes: Vec<Cause>) -> Status {
        Status::invalid(self.resource.id.group, self.resource.kind, self.name, causes)
    }

    pub(crate) fn about(&self, object: &Value) -> About {
        About {
            group: self.resource.id.group.into(),
            kind: self.resource.id.plural.into(),
            name: self.name.into(),
            uid: text(object, "/metadata/uid").into(),
        }
    }

    /// The object, as the local replica has it.
    pub(crate) fn stored(&self, store: &Store) -> Option<Arc<Record>> {
        store.of(self.resource.storage()).get(&self.key())
    }

    /// The row whose defaults, strategy and validation apply to a write: the requested one, unless it is a second version
    /// of a built-in kind. Those have their rules on the stored version, as Kubernetes has them on the internal one.
    pub(crate) fn rules_row(&self) -> &'a Resource {
        if self.resource.conversion.is_some() { self.resource.stored_row() } else { self.resource }
    }

    /// Converts `object` from the requested version to that of [`Self::rules_row`].
    pub(crate) fn to_rules_form(self, object: Value) -> Value {
        match self.resource.conversion {
            Some(conversion) => (conversion.to_storage)(object),
            None => object,
        }
    }

    /// Rejects a body whose name or namespace differs from the URL's.
    pub(crate) fn check_name(&self, body: &Value) -> Result<(), Status> {
        let name = text(body, "/metadata/name");
        if name != self.name {
            return Err(Status::bad_request(format!(
                "the name of the object ({name}) does not match the name on the URL ({})",
                self.name
            )));
        }
        self.check_namespace(body)
    }

    /// As in Kubernetes, the namespace of a cluster-scoped object is ignored.
    pub(crate) fn check_namespace(&self, body: &Value) -> Result<(), Status> {
        let namespace = text(body, "/metadata/namespace");
        if self.resource.namespaced && !namespace.is_empty() && namespace != self.namespace {
            return Err(Status::bad_request(
                "the namespace of the provided object does not match the namespace sent on the request",
            ));
        }
        Ok(())
    }

    pub(crate) fn check_preconditions(&self, object: &Value, required: &Preconditions) -> Result<(), Status> {
        let check = |name: &str, required: Option<&str>, pointer: &str| {
            let actual = text(object, pointer);
            match required {
                Some(required) if required != actual => Err(self.conflict(&format!(
                    "Precondition failed: {name} in precondition: {required}, {name} in object meta: {actual}"
                ))),
                _ => Ok(()),
            }
        };
        check("UID", required.uid.as_deref(), "/metadata/uid")?;
        check("ResourceVersion", required.resource_version.as_deref(), "/metadata/resourceVersion")
    }
}

/// A built-in resource.
pub fn row(resource: ResourceId) -> Result<&'static Resource, Status> {
    let found = Catalog::built_in().by_id(resource).map(|row| &**row);
    found.ok_or_else(|| Status::internal(format!("no such resource: {resource}")))
}
