//! Commands that many planners give: events, applies of statuses and annotations, conditional updates.

use std::borrow::Cow;
use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::command::{Propagation, Regarding};
use super::{Command, Snapshot};
use shoal_kube::catalog::Catalog;
use shoal_kube::json::text;
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId, Revision, Timestamp};

/// Records an event about `object`.
pub fn event(
    object: &Object,
    warning: bool,
    reason: impl Into<Cow<'static, str>>,
    message: impl Into<String>,
) -> Command {
    Command::Event { regarding: Box::new(regarding(object)), warning, reason: reason.into(), message: message.into() }
}

/// Records a warning about `object` for each reason and message. A custom resource is decoded at most once.
pub fn warnings(object: &Object, warnings: Vec<(&'static str, String)>) -> Vec<Command> {
    let mut subject: Option<Regarding> = None;
    let events = warnings.into_iter().map(|(reason, message)| {
        let regarding = Box::new(subject.get_or_insert_with(|| regarding(object)).clone());
        Command::Event { regarding, warning: true, reason: reason.into(), message }
    });
    events.collect()
}

fn regarding(object: &Object) -> Regarding {
    #[derive(Default, Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct TypeMeta {
        api_version: String,
        kind: String,
    }
    // `kubectl describe` selects events by kind, which only a custom resource itself states.
    let TypeMeta { api_version, kind } = match Catalog::built_in().of_key(&object.key) {
        Some(row) => TypeMeta { api_version: row.api_version(), kind: row.kind.to_owned() },
        None => object.decode().unwrap_or_default(),
    };
    Regarding { key: object.key.clone(), api_version, kind, uid: object.uid().to_owned(), field_path: String::new() }
}

/// Applies a whole status to the version that was read: fields that it lacks go. Of the conditions, only the types in `own` are
/// the writer's.
///
/// # Errors
/// Where the object is not JSON.
pub fn status(object: &Object, status: &impl Serialize, own: &[&str]) -> Result<Command, DecodeError> {
    #[derive(Deserialize)]
    struct Seen {
        #[serde(default)]
        status: Value,
    }
    let (mut seen, mut wanted) = (object.decode::<Seen>()?.status, to_value(object, status)?);
    let [before, after] = [&mut seen, &mut wanted].map(|status| {
        let Some(Value::Array(mut all)) = status.as_object_mut()?.remove("conditions") else { return None };
        all.retain(|one| own.contains(&text(one, "/type")));
        Some(all)
    });
    let mut said = after.unwrap_or_default();
    let is_dropped = |name: &&str| !said.iter().any(|one| text(one, "/type") == *name);
    let dropped: Vec<_> = before.iter().flatten().map(|one| text(one, "/type")).filter(is_dropped).collect();
    said.extend(dropped.into_iter().map(no_condition));
    forget_others(&seen, &mut wanted);
    if !said.is_empty() {
        set(&mut wanted, "conditions", said.into());
    }
    Ok(status_fields(object, wanted))
}

/// Applies some fields and conditions of a status to the version that was read. A field that is null goes.
pub fn status_fields(object: &Object, fields: Value) -> Command {
    status_at(object.key.clone(), Some(object.revision), fields)
}

/// The same for the version `revision`, or for whichever there is.
pub fn status_at(key: ObjectKey, revision: Option<Revision>, fields: Value) -> Command {
    let body = Map::from_iter([("status".to_owned(), fields)]).into();
    Command::Apply { key, subresource: Some("status"), uid: None, revision, body }
}

/// What takes a condition out of a status.
pub fn no_condition(name: &str) -> Value {
    json!({ "type": name, "status": null })
}

/// Names as null, at any depth, the fields of `seen` that `wanted` lacks.
pub fn forget_others(seen: &Value, wanted: &mut Value) {
    let (Some(seen), Some(wanted)) = (seen.as_object(), wanted.as_object_mut()) else { return };
    for (name, before) in seen {
        forget_others(before, wanted.entry(name).or_insert(Value::Null));
    }
}

/// Replaces the object with `body`, only from the version that was read.
pub fn replace(object: &Object, subresource: Option<&'static str>, body: Value) -> Command {
    Command::Update { key: object.key.clone(), subresource, revision: object.revision, body }
}

/// Deletes this incarnation of `object`.
pub fn delete(object: &Object) -> Command {
    Command::Delete {
        key: object.key.clone(),
        uid: Some(object.uid().to_owned()),
        revision: None,
        propagation: None,
        grace_seconds: None,
    }
}

/// Most objects that one plan deletes; the rest follows in the next plan.
pub const BURST: usize = 500;

/// Deletes those of `objects` that are not on their way yet, at most [`BURST`].
pub fn delete_all<'a>(objects: impl IntoIterator<Item = &'a Arc<Object>>) -> Vec<Command> {
    let alive = objects.into_iter().filter(|object| !object.is_terminating()).take(BURST);
    let delete = |object: &Arc<Object>| Command::Delete {
        key: object.key.clone(),
        uid: Some(object.uid().to_owned()).filter(|uid| !uid.is_empty()),
        revision: None,
        propagation: Some(Propagation::Background),
        grace_seconds: None,
    };
    alive.map(delete).collect()
}

/// What a status says: type, whether it is so, reason, message.
pub type Condition = (&'static str, bool, &'static str, String);

/// A condition as it is written. It holds since `current` first said the same of it.
pub fn condition((name, so, reason, message): &Condition, current: &[Value], now: Timestamp) -> Value {
    let status = if *so { "True" } else { "False" };
    let before = current.iter().find(|one| one.get("type").and_then(Value::as_str) == Some(name));
    let kept = before.filter(|one| one.get("status").and_then(Value::as_str) == Some(status));
    let since = kept.and_then(|one| one.get("lastTransitionTime")).cloned();
    json!({
        "type": name,
        "status": status,
        "reason": reason,
        "message": message,
        "lastTransitionTime": since.unwrap_or_else(|| now.rfc3339().into()),
    })
}

/// A typed value as JSON.
///
/// # Errors
/// Where it has no JSON form.
pub fn to_value(object: &Object, typed: &impl Serialize) -> Result<Value, DecodeError> {
    serde_json::to_value(typed).map_err(|error| DecodeError { key: object.key.clone(), reason: error.to_string() })
}

/// Sets a field of a JSON object; anything else is left alone.
pub fn set(body: &mut Value, field: &str, value: Value) {
    if let Some(map) = body.as_object_mut() {
        map.insert(field.to_owned(), value);
    }
}

/// `None` for zero, as Kubernetes leaves zero counters out.
pub fn nonzero(count: usize) -> Option<i32> {
    if count == 0 { None } else { i32::try_from(count).ok() }
}

/// A counter of a status.
pub fn counter(count: usize) -> i32 {
    i32::try_from(count).unwrap_or(i32::MAX)
}

/// A time of a status.
pub fn time(at: Timestamp) -> Time {
    Time(at.whole_seconds().jiff())
}

/// Sets the field at `path`, and makes the objects on the way to it.
pub fn set_at(body: &mut Value, path: &[&str], value: impl Into<Value>) {
    let Some((first, rest)) = path.split_first() else { return *body = value.into() };
    if body.is_null() {
        *body = json!({});
    }
    if let Some(fields) = body.as_object_mut() {
        set_at(fields.entry(*first).or_insert(Value::Null), rest, value);
    }
}

/// Creates an object in the namespace of `owner`.
pub fn create(owner: &Object, resource: ResourceId, body: Value) -> Command {
    Command::Create { resource, namespace: owner.key.namespace.to_string(), body }
}

/// Deletes this incarnation of a pod without grace, where no node will confirm its end.
pub fn force_delete(pod: &Object) -> Command {
    Command::Delete {
        key: pod.key.clone(),
        uid: Some(pod.uid().to_owned()),
        revision: None,
        propagation: None,
        grace_seconds: Some(0),
    }
}

/// The warning about a command that the API refused.
pub fn refused(key: &ObjectKey, command: &Command, message: &str, snapshot: &Snapshot) -> Vec<Command> {
    let (reason, verb) = match command {
        Command::Create { .. } => ("FailedCreate", "creating"),
        Command::Delete { .. } => ("FailedDelete", "deleting"),
        _ => ("FailedUpdate", "updating"),
    };
    snapshot
        .get(key)
        .filter(|_| !key.is(id::EVENTS))
        .map(|object| event(object, true, reason, format!("Error {verb}: {message}")))
        .into_iter()
        .collect()
}

/// A merge patch that holds only for the version that was read.
pub fn patch(object: &Object, mut body: Value) -> Command {
    set_at(&mut body, &["metadata", "resourceVersion"], object.revision.to_string());
    Command::Patch { key: object.key.clone(), subresource: None, body }
}

/// Sets an annotation, or removes it, in the version that was read.
pub fn annotate(object: &Object, name: &str, value: Option<&str>) -> Command {
    annotations_at(object.key.clone(), Some(object.revision), json!({ name: value }))
}

/// Sets annotations, and removes those that are null, in the version `revision` or in whichever there is.
pub fn annotations_at(key: ObjectKey, revision: Option<Revision>, annotations: Value) -> Command {
    let body = json!({ "metadata": { "annotations": annotations } });
    Command::Apply { key, subresource: None, uid: None, revision, body }
}
