//! The objects of one service while they are assembled.

use serde_json::{Map, Value, json};

use super::facts::ProjectFacts;
use super::keys::ModelKey;
use super::names::{PROJECT_LABEL, SERVICE_LABEL, object_name};
use crate::project::Project;

pub(super) struct ServiceDraft<'a> {
    pub project: &'a Project,
    pub facts: &'a ProjectFacts,
    pub root: ModelKey<'a>,
    pub service: ModelKey<'a>,
    /// The name of the workload, its container and its Service.
    pub name: String,
    pub container: Value,
    /// The pod template, without the container.
    pub template: Value,
    /// All objects but the workload.
    pub objects: Vec<Value>,
    /// Whether an old pod must stop before its replacement starts, because it holds data or a port of its node.
    pub is_exclusive: bool,
}

impl<'a> ServiceDraft<'a> {
    pub fn new(project: &'a Project, facts: &'a ProjectFacts, root: ModelKey<'a>, service: ModelKey<'a>) -> Self {
        let name = object_name(service.name());
        let container = json!({ "name": name });
        // Service links would turn a variable such as `DB_PORT` into a URL.
        let template = json!({ "spec": { "enableServiceLinks": false, "automountServiceAccountToken": false } });
        Self { project, facts, root, service, name, container, template, objects: Vec::new(), is_exclusive: false }
    }

    pub fn selector(&self) -> Value {
        json!({ PROJECT_LABEL: object_name(&self.project.name), SERVICE_LABEL: self.name })
    }

    pub fn set_container(&mut self, fields: Value) {
        merge(&mut self.container, fields);
    }

    pub fn set_pod(&mut self, fields: Value) {
        merge(&mut self.template, json!({ "spec": fields }));
    }

    pub fn annotate_pod(&mut self, key: &str, value: &str) {
        merge(&mut self.template, json!({ "metadata": { "annotations": { key: value } } }));
    }

    pub fn object(&self, api_version: &str, kind: &str, name: &str, body: Value) -> Value {
        let metadata = json!({ "name": name, "labels": self.selector() });
        let mut object = json!({ "apiVersion": api_version, "kind": kind, "metadata": metadata });
        merge(&mut object, body);
        object
    }

    pub fn add_object(&mut self, api_version: &str, kind: &str, name: &str, body: Value) {
        let object = self.object(api_version, kind, name, body);
        if !self.objects.contains(&object) {
            self.objects.push(object);
        }
    }
}

/// Merges mappings, and appends the items that a sequence lacks. Null changes nothing.
pub(super) fn merge(target: &mut Value, fields: Value) {
    match (target, fields) {
        (_, Value::Null) => {}
        (Value::Object(target), Value::Object(fields)) => {
            for (name, value) in fields {
                merge(target.entry(name).or_insert(Value::Null), value);
            }
        }
        (Value::Array(target), Value::Array(mut items)) => {
            items.retain(|item| !target.contains(item));
            target.append(&mut items);
        }
        (target, value) => *target = value,
    }
}

/// Drops the fields that are null or empty, unless being empty has a meaning.
pub(super) fn prune(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(prune),
        Value::Object(fields) => fields.retain(|name, value| {
            prune(value);
            let is_empty = value.as_array().is_some_and(Vec::is_empty) || value.as_object().is_some_and(Map::is_empty);
            !value.is_null() && (!is_empty || name == "emptyDir")
        }),
        _ => {}
    }
}
