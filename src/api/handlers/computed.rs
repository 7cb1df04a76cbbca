//! Read-only API groups whose objects are computed for each request, and their discovery and OpenAPI documents.
//!
//! They are not in the catalog, so no controller sees them, and they have no APIService object.

use serde_json::{Map, Value, json};

use crate::request::request_info::RequestInfo;
use shoal_kube::json::set;

const VERBS: [&str; 2] = ["get", "list"];

/// A computed group.
pub struct ComputedGroup {
    pub name: &'static str,
    /// The preferred version first.
    pub versions: &'static [&'static str],
    /// Returns the resources of a version, ordered by name.
    pub resources: fn(&str) -> Vec<ComputedResource>,
}

/// A resource with the verbs `get` and `list`.
pub struct ComputedResource {
    pub plural: &'static str,
    pub kind: &'static str,
    pub is_namespaced: bool,
    /// The OpenAPI schema of an object. It must be valid in versions 2 and 3, and have no references.
    pub schema: Value,
}

impl ComputedGroup {
    /// The version of this group that a request names, if any.
    pub fn version_of(&self, info: &RequestInfo) -> Option<&'static str> {
        let (group, version) = match &info.resource {
            Some(resource) => (resource.group.as_str(), resource.version.as_str()),
            None => info.path.strip_prefix("/apis/")?.trim_end_matches('/').split_once('/')?,
        };
        self.versions.iter().copied().find(|known| group == self.name && *known == version)
    }

    /// The `APIResourceList` at `/apis/GROUP/VERSION`.
    pub fn resource_list(&self, version: &str) -> Value {
        // A singular name would make `kubectl get pod` ambiguous for a resource named `pods`.
        let row = |resource: &ComputedResource| {
            json!({
                "name": resource.plural, "singularName": "", "kind": resource.kind,
                "namespaced": resource.is_namespaced, "verbs": VERBS,
            })
        };
        let resources: Value = (self.resources)(version).iter().map(row).collect();
        let group_version = format!("{}/{version}", self.name);
        json!({ "apiVersion": "v1", "kind": "APIResourceList", "groupVersion": group_version, "resources": resources })
    }

    /// The resources in the form of aggregated discovery.
    pub fn discovered_resources(&self, version: &str) -> Value {
        let row = |resource: &ComputedResource| {
            json!({
                "resource": resource.plural, "singularResource": "", "verbs": VERBS,
                "responseKind": self.group_version_kind(version, resource.kind),
                "scope": if resource.is_namespaced { "Namespaced" } else { "Cluster" },
            })
        };
        (self.resources)(version).iter().map(row).collect()
    }

    /// The `paths` and `definitions` that a version adds to `/openapi/v2`.
    pub fn openapi_v2(&self, version: &str) -> Value {
        let (paths, definitions) = self.openapi(version, false);
        json!({ "paths": paths, "definitions": definitions })
    }

    /// The document at `/openapi/v3/apis/GROUP/VERSION`.
    pub fn openapi_v3(&self, version: &str) -> Value {
        let (paths, schemas) = self.openapi(version, true);
        let info = json!({ "title": self.name, "version": version });
        json!({ "openapi": "3.0.0", "info": info, "paths": paths, "components": { "schemas": schemas } })
    }

    /// Returns the paths and the schemas.
    fn openapi(&self, version: &str, is_v3: bool) -> (Map<String, Value>, Map<String, Value>) {
        let package = self.name.rsplit('.').chain([version]).collect::<Vec<_>>().join(".");
        let prefix = if is_v3 { "#/components/schemas" } else { "#/definitions" };
        let reference = |kind: &str| json!({ "$ref": format!("{prefix}/{package}.{kind}") });
        let mut paths = Map::new();
        let mut schemas = Map::new();
        for ComputedResource { plural, kind, is_namespaced, schema } in (self.resources)(version) {
            let list_kind = format!("{kind}List");
            let base = format!("/apis/{}/{version}", self.name);
            let scope = if is_namespaced { "/namespaces/{namespace}" } else { "" };
            for (path, action, returned) in [
                (format!("{base}/{plural}"), "list", list_kind.as_str()),
                (format!("{base}{scope}/{plural}"), "list", list_kind.as_str()),
                (format!("{base}{scope}/{plural}/{{name}}"), "get", kind),
            ] {
                let mut operation = operation(reference(returned), is_v3);
                set(&mut operation, "x-kubernetes-action", action);
                set(&mut operation, "x-kubernetes-group-version-kind", self.group_version_kind(version, kind));
                let mut item = json!({ "get": operation });
                if path.contains('{') {
                    set(&mut item, "parameters", parameters(&path, is_v3));
                }
                paths.insert(path, item);
            }
            let list = json!({
                "type": "object",
                "properties": {
                    "apiVersion": { "type": "string" }, "kind": { "type": "string" }, "metadata": { "type": "object" },
                    "items": { "type": "array", "items": reference(kind) },
                },
            });
            for (kind, mut schema) in [(kind, schema), (list_kind.as_str(), list)] {
                set(&mut schema, "x-kubernetes-group-version-kind", vec![self.group_version_kind(version, kind)]);
                schemas.insert(format!("{package}.{kind}"), schema);
            }
        }
        (paths, schemas)
    }

    fn group_version_kind(&self, version: &str, kind: &str) -> Value {
        json!({ "group": self.name, "version": version, "kind": kind })
    }
}

fn operation(schema: Value, is_v3: bool) -> Value {
    let mut response = json!({ "description": "OK" });
    if is_v3 {
        set(&mut response, "content", json!({ "application/json": { "schema": schema } }));
    } else {
        set(&mut response, "schema", schema);
    }
    json!({ "responses": { "200": response } })
}

/// Describes each `{parameter}` of a path.
fn parameters(path: &str, is_v3: bool) -> Value {
    let names = path.split('/').filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}'));
    let parameter = |name: &str| {
        let mut parameter = json!({ "name": name, "in": "path", "required": true });
        if is_v3 {
            set(&mut parameter, "schema", json!({ "type": "string" }));
        } else {
            set(&mut parameter, "type", "string");
        }
        parameter
    };
    names.map(parameter).collect()
}
