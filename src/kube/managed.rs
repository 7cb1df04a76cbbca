//! Field management: server-side apply, and who manages which fields of an object.
//!
//! Rooms: `place` how values of a type are merged, `field_set` sets of fields, `compare` which fields a value has or two differ
//! in, `merge` a configuration into an object, `entries` the managers as objects have them, `own` applies of the cluster's own writers.
//!
//! Managers are kept of objects that a client has created or anybody has applied. What an object without managers has at its first
//! apply belongs to `before-first-apply`.

mod compare;
mod entries;
mod field_set;
mod merge;
mod own;
mod place;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use self::compare::{Difference, fields};
use self::entries::{Entry, Manager, Operation};
use self::field_set::FieldSet;
pub use self::own::{merge_conditions, merge_own, note_own};
use self::place::{Merge, Place};
use crate::json::at;
use crate::resource::Resource;
use crate::status::{Cause, Reason, Status};
use shoal_model::Timestamp;

const MANAGERS: &str = "/metadata/managedFields";
const BEFORE: &str = "before-first-apply";
/// What kubectl keeps of its client-side applies.
pub const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// Managers whose tools wrote [`LAST_APPLIED`] before they applied on the server.
const FORMERLY_CLIENT_SIDE: [&str; 2] = ["kubectl", "shoal"];
/// Fields of every object that nobody manages.
const IDENTITY: [&str; 8] =
    ["creationTimestamp", "generation", "managedFields", "name", "namespace", "resourceVersion", "selfLink", "uid"];

/// Structures that built-in types have even where nobody has written them.
const ALWAYS_THERE: [&str; 8] =
    ["containers", "jobTemplate", "metadata", "spec", "status", "strategy", "template", "updateStrategy"];

/// Who writes an object.
#[derive(Debug, Clone, Copy)]
pub struct Writer<'a> {
    /// Who manages what is written.
    pub manager: &'a str,
    /// Whether the request names its manager, as `fieldManager` or user agent. What others create has no managers.
    pub is_named: bool,
    /// The version that the object is written in.
    pub api_version: &'a str,
    /// The part that is written; `None` for the object itself.
    pub subresource: Option<&'a str>,
    /// When.
    pub now: Timestamp,
}

impl Writer<'_> {
    fn manager(&self, operation: Operation) -> Manager {
        Manager {
            name: self.manager.to_owned(),
            operation,
            api_version: self.api_version.to_owned(),
            subresource: self.subresource.unwrap_or_default().to_owned(),
        }
    }
}

/// Notes who manages what a create or an update has changed.
pub fn note_update(resource: &Resource, old: Option<&Value>, new: &mut Value, by: &Writer<'_>) {
    // Those who write a part of an object have no say in who manages the rest.
    let said = take_managers(new).filter(|_| by.subresource.is_none());
    let mut entries = entries::read(said.or_else(|| Some(at(old?, MANAGERS).clone())).unwrap_or_default());
    if entries.is_empty() && (old.is_some() || !by.is_named) {
        return;
    }
    let place = Place::root(resource);
    let changes = old.map_or_else(|| from_nothing(new, place), |old| difference(old, new, place));
    let set = managed_part(resource, by, changes.set);
    let mut own = take(&mut entries, &by.manager(Operation::Update));
    give_way(&mut entries, &set, &changes.removed);
    if !set.is_empty() {
        own.time = by.now.rfc3339();
    }
    own.fields.remove(&changes.removed);
    own.fields.add(set);
    entries.push(own);
    entries::write(new, entries);
}

fn take_managers(object: &mut Value) -> Option<Value> {
    object.get_mut("metadata")?.as_object_mut()?.remove("managedFields")
}

/// What whoever has created an object has set.
fn from_nothing(object: &Value, place: Place<'_>) -> Difference {
    fn blank(value: &Value) -> Value {
        let kept = |name: &str| Some((name.to_owned(), blank(value.get(name).filter(|one| !one.is_string())?)));
        ALWAYS_THERE.into_iter().filter_map(kept).collect::<Map<_, _>>().into()
    }
    difference(&if matches!(place, Place::BuiltIn { .. }) { blank(object) } else { Value::Null }, object, place)
}

/// What becomes of an object, `None` where there is none yet, when `config` is applied.
///
/// # Errors
/// 409 with every field that somebody else manages and that would change, unless it is forced; 400 where the configuration cannot be
/// merged.
pub fn apply(
    resource: &Resource,
    live: Option<&Value>,
    config: &Value,
    by: &Writer<'_>,
    force: bool,
) -> Result<Value, Status> {
    let place = Place::root(resource);
    let mut config = config.clone();
    drop_nulls(&mut config);
    check_keys(&config, place, "").map_err(|why| untyped(&config, &why))?;
    let applied = managed_part(resource, by, fields(&config, place));
    let mut object = live.map_or_else(|| config.clone(), |live| merge::merged(live, &config, place));
    let mut entries = entries::read(take_managers(&mut object).unwrap_or_default());
    // Those who have written a part of it, such as its status, tell nothing about the rest.
    let is_beside = |entry: &Entry| by.subresource.is_none() && !entry.manager.subresource.is_empty();
    if let Some(live) = live.filter(|_| entries.iter().all(is_beside)) {
        let first = Manager { name: BEFORE.into(), subresource: String::new(), ..by.manager(Operation::Update) };
        let all = managed_part(resource, by, from_nothing(live, place).set);
        let all = entries.iter().fold(all, |all, entry| all.without(&entry.fields));
        entries.push(Entry { manager: first, time: by.now.rfc3339(), fields: all });
    }
    let mut own = take(&mut entries, &by.manager(Operation::Apply));
    if own.fields != applied {
        let mut identity = FieldSet::default();
        identity.put("f:metadata".into(), true, FieldSet::default());
        let kept = entries.iter().map(|entry| &entry.fields.0).chain([&applied.0, &identity.0]);
        merge::prune(&mut object, &own.fields.0, &kept.collect::<Vec<_>>(), place);
    }
    if let Some(live) = live {
        let Difference { set, removed } = difference(live, &object, place);
        let changes = Difference { set: managed_part(resource, by, set), removed: managed_part(resource, by, removed) };
        let conflicts = conflicts(&entries, &changes.set, &superseded(live, by, place));
        if !force && !conflicts.is_empty() {
            return Err(conflict(&conflicts));
        }
        give_way(&mut entries, &changes.set, &changes.removed);
        let now = by.now.rfc3339();
        if own.time != now && !changes.set.is_empty() && changes_values(resource, live, &object, &applied) {
            own.time = now;
        }
        refresh_last_applied(&mut object, &config, by);
    }
    if own.fields != applied {
        own = Entry { time: by.now.rfc3339(), fields: applied, ..own };
    }
    entries.push(own);
    entries::write(&mut object, entries);
    Ok(object)
}

/// Whether an applied field differs once it is in canonical form. An apply of `0.5` over `500m` must write nothing, not even a time.
fn changes_values(resource: &Resource, live: &Value, object: &Value, applied: &FieldSet) -> bool {
    let mut object = object.clone();
    crate::default::apply(resource, &mut object);
    !difference(live, &object, Place::root(resource)).set.and(applied).is_empty()
}

/// Keeps the annotation of client-side apply true where an object has it, so that its user can go back to that.
fn refresh_last_applied(object: &mut Value, config: &Value, by: &Writer<'_>) {
    if !FORMERLY_CLIENT_SIDE.contains(&by.manager) || by.subresource.is_some() {
        return;
    }
    let Some(annotations) = object.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut) else { return };
    if annotations.remove(LAST_APPLIED).is_none() {
        return;
    }
    let mut config = config.clone();
    if let Some(own) = config.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut) {
        own.remove(LAST_APPLIED);
    }
    let text = format!("{config}\n");
    let others: usize = annotations.iter().map(|(key, value)| key.len() + value.as_str().map_or(0, str::len)).sum();
    if others + LAST_APPLIED.len() + text.len() <= crate::validate::meta::ANNOTATIONS_MAX {
        annotations.insert(LAST_APPLIED.to_owned(), text.into());
    }
}

/// The manager's entry, taken out; an empty one where it has none.
fn take(entries: &mut Vec<Entry>, manager: &Manager) -> Entry {
    let known = entries.iter().position(|entry| entry.manager.is(manager));
    let none = || Entry { manager: manager.clone(), time: String::new(), fields: FieldSet::default() };
    known.map_or_else(none, |at| Entry { manager: manager.clone(), ..entries.remove(at) })
}

/// Others manage no more what somebody else has changed or removed.
fn give_way(entries: &mut [Entry], changed: &FieldSet, removed: &FieldSet) {
    for entry in entries {
        entry.fields.remove(changed);
        entry.fields.remove(removed);
    }
}

/// What differs between two versions, of the fields that can be managed.
fn difference(old: &Value, new: &Value, place: Place<'_>) -> Difference {
    let Difference { set, removed } = Difference::between(old, new, place);
    Difference { set: identified(set), removed: identified(removed) }
}

/// Without the fields that say which object it is.
fn identified(mut set: FieldSet) -> FieldSet {
    set.0.retain(|step, _| !matches!(step.as_str(), "f:apiVersion" | "f:kind"));
    let (_, mut metadata) = set.take("f:metadata");
    metadata.0.retain(|step, _| !IDENTITY.iter().any(|name| step.strip_prefix("f:") == Some(*name)));
    set.put("f:metadata".into(), false, metadata);
    set
}

/// What a request can manage at all: the status through its own subresource, where there is one, and everything else not.
fn managed_part(resource: &Resource, by: &Writer<'_>, set: FieldSet) -> FieldSet {
    let mut set = identified(set);
    match by.subresource {
        Some("status") => set.0.retain(|step, _| step == "f:status" || step == "f:metadata"),
        None if resource.subresource("status").is_some() => drop(set.0.remove("f:status")),
        _ => {}
    }
    set
}

/// What kubectl itself has applied on the client's side before: it may take that over.
fn superseded(live: &Value, by: &Writer<'_>, place: Place<'_>) -> FieldSet {
    let annotations = live.pointer("/metadata/annotations").filter(|_| FORMERLY_CLIENT_SIDE.contains(&by.manager));
    let before = annotations.and_then(|all| all.get(LAST_APPLIED)).and_then(Value::as_str);
    let Some(config) = before.and_then(|text| serde_json::from_str::<Value>(text).ok()) else {
        return FieldSet::default();
    };
    // What somebody else has changed since is his.
    let since = Difference::between(&config, live, place);
    fields(&config, place).without(&since.set).without(&since.removed)
}

/// Who else manages what would change, and which fields.
fn conflicts(entries: &[Entry], changed: &FieldSet, allowed: &FieldSet) -> Vec<(String, Vec<String>)> {
    let of = |entry: &Entry| {
        let fields = changed.and(&entry.fields).without(allowed);
        (entry.manager.shown(), fields.paths())
    };
    let mut found: Vec<_> = entries.iter().map(of).filter(|(_, paths)| !paths.is_empty()).collect();
    found.sort();
    found
}

fn conflict(conflicts: &[(String, Vec<String>)]) -> Status {
    let all = conflicts.iter().flat_map(|(manager, paths)| paths.iter().map(move |path| (manager, path)));
    let causes: Vec<Cause> = all
        .map(|(manager, path)| Cause {
            reason: "FieldManagerConflict",
            message: format!("conflict with {manager}"),
            field: path.clone(),
        })
        .collect();
    let message = match causes.as_slice() {
        [one] => format!("Apply failed with 1 conflict: {}: {}", one.message, one.field),
        many => {
            let of = |(manager, paths): &(String, Vec<String>)| {
                format!("conflicts with {manager}:\n- {}", paths.join("\n- "))
            };
            let said: Vec<String> = conflicts.iter().map(of).collect();
            format!("Apply failed with {} conflicts: {}", many.len(), said.join("\n"))
        }
    };
    let mut status = Status::new(Reason::Conflict, message);
    status.causes = causes;
    status
}

/// A field that is null is one that the configuration does not have.
fn drop_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, value| !value.is_null());
            fields.values_mut().for_each(drop_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(drop_nulls),
        _ => {}
    }
}

/// A configuration that cannot be one of its type.
pub fn untyped(config: &Value, why: &str) -> Status {
    let said = |pointer: &str| config.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
    let version = said("/apiVersion");
    let group = if version.contains('/') { "" } else { "/" };
    let (namespace, name, kind) = (said("/metadata/namespace"), said("/metadata/name"), said("/kind"));
    let what = format!("{namespace}/{name}; {group}{version}, Kind={kind}");
    Status::new(Reason::Unknown, format!("failed to create typed patch object ({what}): {why}"))
}

/// Items of lists are told apart by their keys: each has to have them, and no two may have the same.
fn check_keys(value: &Value, place: Place<'_>, path: &str) -> Result<(), String> {
    let merge = place.merge(value);
    match (&merge, value) {
        (Merge::Fields, Value::Object(fields)) => {
            fields.iter().try_for_each(|(name, value)| check_keys(value, place.field(name), &format!("{path}.{name}")))
        }
        (Merge::Set | Merge::Keys(_), Value::Array(items)) => {
            let refuse = |why: String| Err(format!("{path}: {why}"));
            let mut steps = BTreeSet::new();
            for (at, item) in items.iter().enumerate() {
                let Some(step) = place.step(&merge, item) else {
                    return refuse(format!(
                        "element {at}: associative list with keys has an element that omits a key field"
                    ));
                };
                if steps.contains(&step) {
                    return refuse(format!("duplicate entries for key {}", field_set::shown(&step)));
                }
                check_keys(item, place.item(), &format!("{path}{}", field_set::shown(&step)))?;
                steps.insert(step);
            }
            Ok(())
        }
        _ => Ok(()),
    }
}
