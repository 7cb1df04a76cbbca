//! The attributes of a request, as admission webhooks and policies see them.

use std::sync::Arc;

use serde_json::{Map, Value};

use shoal_cel::AccessCheck;
use shoal_kube::catalog::Catalog;
use shoal_kube::resource::{Resource, id};
use shoal_model::CollectTree as _;

/// A request without its objects.
#[derive(Clone, Copy)]
pub struct AdmissionAttributes<'a> {
    /// `CREATE`, `UPDATE`, `DELETE` or `CONNECT`.
    pub operation: &'a str,
    /// The requested group, version and resource.
    pub resource: &'a Resource,
    /// Empty for the object itself.
    pub subresource: &'a str,
    /// Empty for a cluster-scoped object, including a Namespace.
    pub namespace: &'a str,
    /// Empty if the name has not been generated yet.
    pub name: &'a str,
    /// Supplies the other versions of `resource`.
    pub catalog: &'a Catalog,
}

/// The version of a resource that a rule matched.
#[derive(Debug, Clone)]
pub struct Matched {
    version: &'static str,
    equivalent: Option<Arc<Resource>>,
}

impl<'a> AdmissionAttributes<'a> {
    /// The namespace in an `AdmissionRequest`. As in Kubernetes, a Namespace is its own namespace.
    pub fn reported_namespace(&self) -> &'a str {
        if self.resource.id == id::NAMESPACES { self.name } else { self.namespace }
    }

    /// The resource of `authorizer.requestResource` in expressions.
    pub fn access_check(&self) -> AccessCheck {
        AccessCheck {
            group: self.resource.id.group.to_owned(),
            resource: self.resource.id.plural.to_owned(),
            subresource: self.subresource.to_owned(),
            namespace: self.reported_namespace().to_owned(),
            name: self.name.to_owned(),
            ..AccessCheck::default()
        }
    }

    /// Builds the `AdmissionRequest` of `admission.k8s.io`, without `uid`, `object` and `oldObject`.
    pub fn review(&self, matched: &Matched, user_info: Value, dry_run: bool, options: Value) -> Value {
        let resource = matched.resource(self.resource);
        let mut fields = Map::new();
        let mut put = |name: &str, value: Value| drop(fields.insert(name.to_owned(), value));
        put("kind", kind_of(resource, self.subresource));
        put("resource", qualified(resource.id.group, resource.version, "resource", resource.id.plural));
        put("requestKind", kind_of(self.resource, self.subresource));
        let requested = self.resource;
        put("requestResource", qualified(requested.id.group, requested.version, "resource", requested.id.plural));
        put("operation", self.operation.into());
        put("userInfo", user_info);
        put("dryRun", dry_run.into());
        put("options", options);
        let optional = [
            ("subResource", self.subresource),
            ("requestSubResource", self.subresource),
            ("name", self.name),
            ("namespace", self.reported_namespace()),
        ];
        for (name, text) in optional.into_iter().filter(|(_, text)| !text.is_empty()) {
            put(name, text.into());
        }
        Value::Object(fields)
    }
}

impl Matched {
    /// The version that the client requested.
    pub fn requested(resource: &Resource) -> Self {
        Self { version: resource.version, equivalent: None }
    }

    /// Another version of the requested resource.
    pub fn equivalent(resource: &Arc<Resource>) -> Self {
        Self { version: resource.version, equivalent: Some(Arc::clone(resource)) }
    }

    pub fn is_requested(&self) -> bool {
        self.equivalent.is_none()
    }

    pub fn version(&self) -> &'static str {
        self.version
    }

    /// The matched resource of a request for `requested`.
    pub fn resource<'r>(&'r self, requested: &'r Resource) -> &'r Resource {
        self.equivalent.as_deref().unwrap_or(requested)
    }
}

fn kind_of(resource: &Resource, subresource: &str) -> Value {
    let subresource = resource.subresource(subresource);
    let (group, version) =
        subresource.and_then(|row| row.group_version).unwrap_or((resource.id.group, resource.version));
    qualified(group, version, "kind", subresource.map_or(resource.kind, |row| row.kind))
}

fn qualified(group: &str, version: &str, field: &str, name: &str) -> Value {
    let fields = [("group", group), ("version", version), (field, name)];
    Value::Object(fields.into_iter().map(|(field, text)| (field.to_owned(), text.into())).collect_tree())
}
