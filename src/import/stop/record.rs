//! The annotation in which a stopped object carries its original values and their field managers.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use shoal_kube::json::{at, list, nested_mut, set, text};
use shoal_model::json_text;

pub const STOPPED_ANNOTATION: &str = "shoal.dev/import-stopped";
/// The field manager of all patches on the source.
pub const FIELD_MANAGER: &str = "shoal-import";
const ANNOTATION_PATH: [&str; 3] = ["metadata", "annotations", STOPPED_ANNOTATION];
/// Limits the recursion for an annotation that was edited.
const MAX_PATH_LENGTH: usize = 8;

/// The order in which objects are stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum StopPhase {
    /// GitOps objects, autoscalers and CronJobs.
    Triggers,
    /// Workloads that may create or scale other workloads.
    Operators,
    Workloads,
}

/// A field that the stop sets. Null means absent.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct StoppedField {
    /// Field names. In a list, a segment selects the item with that `name`.
    path: Vec<String>,
    original: Value,
    stopped: Value,
}

impl StoppedField {
    pub(super) fn new(object: &Value, path: &[&str], stopped: impl Into<Value>) -> Self {
        let path: Vec<String> = path.iter().map(|&segment| segment.to_owned()).collect();
        Self { original: get(object, &path).clone(), path, stopped: stopped.into() }
    }

    fn is_in_effect(&self, object: &Value) -> bool {
        *get(object, &self.path) == self.stopped
    }
}

/// The value of [`STOPPED_ANNOTATION`].
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StopRecord {
    /// Controllers copy annotations, for example from a Deployment to its ReplicaSet. The UID identifies such copies.
    pub uid: String,
    pub phase: StopPhase,
    pub serves_webhook: bool,
    /// The `--namespace` of each import that needs the object stopped.
    pub namespaces: BTreeSet<String>,
    pub(super) fields: Vec<StoppedField>,
    /// The entries of `managedFields`, reduced to `fields`.
    pub(super) managers: Vec<Value>,
}

impl StopRecord {
    /// Reads an object's own record. Fails if the annotation cannot be decoded.
    pub fn read(object: &Value) -> Result<Option<Self>, String> {
        Ok(Self::read_any(object)?.filter(|record| record.uid == text(object, "/metadata/uid")))
    }

    /// Like [`Self::read`], but also returns a record that was copied from another object.
    pub fn read_any(object: &Value) -> Result<Option<Self>, String> {
        let Some(annotation) = annotation(object) else { return Ok(None) };
        match json_text::read::<Self>(annotation.as_bytes()) {
            Ok(record) if record.fields.iter().all(|field| field.path.len() <= MAX_PATH_LENGTH) => Ok(Some(record)),
            _ => Err(format!(
                "its annotation {STOPPED_ANNOTATION} is invalid; restore the object and remove the annotation"
            )),
        }
    }

    /// Whether every field still has the value that the stop set.
    pub fn is_in_effect(&self, object: &Value) -> bool {
        self.fields.iter().all(|field| field.is_in_effect(object))
    }

    /// Sets the stopped values and the annotation.
    pub(super) fn apply(&self, object: &mut Value) {
        for field in &self.fields {
            put(object, &field.path, field.stopped.clone());
        }
        self.annotate(object);
    }

    fn annotate(&self, object: &mut Value) {
        put(object, &ANNOTATION_PATH.map(String::from), json!(self).to_string().into());
    }

    /// A field that was changed after the stop keeps its newer value.
    fn restore_values(&self, object: &mut Value) {
        for field in &self.fields {
            if field.is_in_effect(object) {
                put(object, &field.path, field.original.clone());
            }
        }
    }

    fn restore_managers(&self, object: &mut Value) {
        let mut entries = list(object, "/metadata/managedFields").to_vec();
        entries.retain(|entry| text(entry, "/manager") != FIELD_MANAGER);
        for saved in &self.managers {
            let identity = ["/manager", "/operation", "/subresource", "/apiVersion"];
            match entries.iter_mut().find(|entry| identity.iter().all(|part| at(entry, part) == at(saved, part))) {
                Some(entry) => unite(entry, saved),
                None => entries.push(saved.clone()),
            }
        }
        if !entries.is_empty() {
            put(object, &["metadata", "managedFields"].map(String::from), entries.into());
        }
    }
}

/// Gives an object the values and field managers that it had before the stop. Returns whether it was still stopped.
pub fn restore_original(object: &mut Value) -> Result<bool, String> {
    if annotation(object).is_none() {
        return Ok(false);
    }
    let mut was_stopped = false;
    if let Some(record) = StopRecord::read(object)? {
        was_stopped = record.is_in_effect(object);
        record.restore_values(object);
        record.restore_managers(object);
    }
    put(object, &ANNOTATION_PATH.map(String::from), Value::Null);
    if let Some(Value::Object(metadata)) = nested_mut(object, &["metadata"]) {
        metadata.retain(|name, value| name != "annotations" || *value != json!({}));
    }
    Ok(was_stopped)
}

/// Returns the next merge patch that reverses the stop, or `None` when nothing is left to do.
///
/// The API server assigns each changed field to the writer, whatever `managedFields` the patch has. So the first patch
/// restores the values, and the second restores their managers and removes the annotation.
pub fn reverse_patch(live: &Value, namespace: Option<&str>) -> Result<Option<Value>, String> {
    let mut desired = live.clone();
    if let Some(mut record) = StopRecord::read(live)? {
        record.namespaces.retain(|other| namespace.is_some_and(|reversed| reversed != other.as_str()));
        if !record.namespaces.is_empty() {
            record.annotate(&mut desired);
            return Ok(merge_patch(live, &desired));
        }
        record.restore_values(&mut desired);
    }
    if desired == *live {
        restore_original(&mut desired)?;
    }
    Ok(merge_patch(live, &desired))
}

/// A merge patch that fails with a conflict if the object is no longer `live`.
pub(super) fn merge_patch(live: &Value, desired: &Value) -> Option<Value> {
    (live != desired).then(|| {
        let mut patch = difference(live, desired);
        let version = at(live, "/metadata/resourceVersion").clone();
        put(&mut patch, &["metadata", "resourceVersion"].map(String::from), version);
        patch
    })
}

/// The entries of `managedFields` that own one of `fields`, without their other fields.
pub(super) fn managers_of(object: &Value, fields: &[StoppedField]) -> Vec<Value> {
    let mut managers = Vec::new();
    for entry in list(object, "/metadata/managedFields") {
        let mut owned = json!({});
        for part in fields.iter().filter_map(|field| owned_part(at(entry, "/fieldsV1"), &field.path)) {
            unite(&mut owned, &part);
        }
        if owned != json!({}) {
            let mut entry = entry.clone();
            set(&mut entry, "fieldsV1", owned);
            managers.push(entry);
        }
    }
    managers
}

fn owned_part(fields: &Value, path: &[String]) -> Option<Value> {
    let Some((segment, rest)) = path.split_first() else { return Some(fields.clone()) };
    let names = [format!("f:{segment}"), format!("k:{}", json!({ "name": segment }))];
    let name = names.iter().find(|name| fields.get(name.as_str()).is_some())?;
    let mut part = if fields.get(".").is_some() { json!({ ".": {} }) } else { json!({}) };
    set(&mut part, name, owned_part(fields.get(name.as_str())?, rest)?);
    Some(part)
}

/// Adds the fields that `target` lacks, at every level.
fn unite(target: &mut Value, other: &Value) {
    if let (Value::Object(target), Value::Object(other)) = (target, other) {
        for (name, value) in other {
            unite(target.entry(name.as_str()).or_insert_with(|| value.clone()), value);
        }
    }
}

fn difference(old: &Value, new: &Value) -> Value {
    let (Value::Object(before), Value::Object(after)) = (old, new) else { return new.clone() };
    let mut patch = Map::new();
    for name in before.keys().filter(|name| !after.contains_key(name.as_str())) {
        patch.insert(name.clone(), Value::Null);
    }
    for (name, value) in after {
        let previous = before.get(name).unwrap_or(&Value::Null);
        if previous != value {
            patch.insert(name.clone(), difference(previous, value));
        }
    }
    Value::Object(patch)
}

fn annotation(object: &Value) -> Option<&str> {
    at(object, "/metadata/annotations").get(STOPPED_ANNOTATION)?.as_str()
}

fn get<'v>(object: &'v Value, path: &[String]) -> &'v Value {
    let found = path.iter().try_fold(object, |value, segment| match value {
        Value::Array(items) => items.iter().find(|item| text(item, "/name") == segment.as_str()),
        _ => value.get(segment.as_str()),
    });
    found.unwrap_or(&Value::Null)
}

/// Sets a field and creates its parents. Null removes the field.
fn put(object: &mut Value, path: &[String], value: Value) {
    let Some((segment, rest)) = path.split_first() else { return };
    match object {
        Value::Array(items) => {
            if let Some(item) = items.iter_mut().find(|item| text(item, "/name") == segment.as_str()) {
                put(item, rest, value);
            }
        }
        Value::Object(fields) => {
            if !rest.is_empty() {
                put(fields.entry(segment.as_str()).or_insert_with(|| json!({})), rest, value);
            } else if value.is_null() {
                fields.remove(segment);
            } else {
                fields.insert(segment.clone(), value);
            }
        }
        _ => {}
    }
}
