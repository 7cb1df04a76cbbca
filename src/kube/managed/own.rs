//! Applies of the cluster's own writers: forced, and about a status or annotations only.
//!
//! Such a writer sends a part of its configuration, which is completed with what it manages already, as `Extract` of client-go
//! does. So writers of different annotations or conditions share a manager and do not undo each other. What a writer stops saying
//! it names as null, and that goes whoever manages it: the outcome does not depend on which release wrote the object before.
//!
//! Objects are merged field by field, conditions by `type`, other lists as a whole. A condition whose `status` is null goes.

use serde_json::{Map, Value};

use super::compare::{Difference, fields};
use super::entries::{self, BEFORE, Entry, ManagerOperation, Writer, give_way, take, take_managers};
use super::field_set::{FieldSet, field_step};
use super::nulls::drop_nulls;
use super::place::Place;
use crate::json::{at, field};
use crate::resource::Resource;

const CONDITIONS: &str = "conditions";
/// The parts of an object that are applied.
const PARTS: [&[&str]; 2] = [&["status"], &["metadata", "annotations"]];

/// Merges a configuration into an object.
pub fn merge_own(object: &mut Value, config: &Value) {
    let Value::Object(said) = config else { return object.clone_from(config) };
    if !object.is_object() {
        *object = Map::new().into();
    }
    let Some(known) = object.as_object_mut() else { return };
    for (name, value) in said {
        match value {
            Value::Null => drop(known.remove(name)),
            Value::Array(said) if name == CONDITIONS => {
                let before = if let Some(Value::Array(before)) = known.remove(name) { before } else { Vec::new() };
                let all = merge_conditions(before, said);
                known.extend((!all.is_empty()).then(|| (name.clone(), all.into())));
            }
            _ => merge_own(known.entry(name).or_insert(Value::Null), value),
        }
    }
}

/// The conditions that are `said` take the place of the first of their types; those of other types stay.
pub fn merge_conditions(mut all: Vec<Value>, said: &[Value]) -> Vec<Value> {
    let is_said = |one: &Value| said.iter().any(|own| field(own, "type") == field(one, "type"));
    let first = all.iter().position(is_said).unwrap_or(all.len());
    all.retain(|one| !is_said(one));
    all.splice(first..first, said.iter().filter(|own| stays(own)).cloned());
    all
}

fn stays(condition: &Value) -> bool {
    !at(condition, "/status").is_null()
}

/// Notes that the writer manages what `config` says, once `new` is in canonical form. Where no value has changed nothing is noted,
/// so that nothing is written.
pub fn note_own(resource: &Resource, old: &Value, new: &mut Value, config: &Value, by: &Writer<'_>) {
    if let Some(change) = OwnChange::between(resource, old, new, config) {
        let mut entries = entries::read(take_managers(new).unwrap_or_default());
        change.record(&mut entries, by);
        entries::write(new, entries);
    }
}

/// The fields of an apply that changes a value.
#[derive(Default)]
pub(super) struct OwnChange {
    set: FieldSet,
    removed: FieldSet,
    /// The fields of the configuration, changed or not.
    applied: FieldSet,
}

impl OwnChange {
    /// `None` if no value has changed.
    pub fn between(resource: &Resource, old: &Value, new: &Value, config: &Value) -> Option<Self> {
        let mut change = Self::default();
        for path in PARTS {
            let Some(said) = part(config, path) else { continue };
            let place = path.iter().fold(Place::root(resource), |place, name| place.field(name));
            let [before, after] = [old, new].map(|object| part(object, path).unwrap_or(&Value::Null));
            let changes = Difference::between(before, after, place);
            change.set.add(below(path, changes.set));
            change.removed.add(below(path, changes.removed));
            change.applied.add(below(path, fields(&present(said), place)));
        }
        (!change.set.is_empty() || !change.removed.is_empty()).then_some(change)
    }

    /// Makes the writer the manager of the applied fields.
    pub fn record(self, entries: &mut Vec<Entry>, by: &Writer<'_>) {
        let Self { set, removed, applied } = self;
        entries::decode_for(entries, &[&set, &removed, &applied]);
        let mut own = take(entries, &by.manager(ManagerOperation::Apply));
        let updates = by.subresource.map(|_| take(entries, &by.manager(ManagerOperation::Update)));
        if let Some(mut updates) = updates.filter(|updates| !updates.is_empty()) {
            own.decode();
            updates.decode();
            own.fields.add(updates.fields);
        }
        give_way(entries, &set, &removed);
        for earlier in entries.iter_mut().filter(|entry| [by.manager, BEFORE].contains(&entry.manager.name.as_str())) {
            earlier.fields.remove(&applied);
        }
        own.fields.remove(&removed);
        own.fields.add(applied);
        entries.push(Entry { time: by.now.rfc3339(), ..own });
    }
}

fn part<'v>(object: &'v Value, path: &[&str]) -> Option<&'v Value> {
    path.iter().try_fold(object, |object, name| field(object, name))
}

/// The same fields, as seen from the root of the object.
fn below(path: &[&str], set: FieldSet) -> FieldSet {
    path.iter().rfold(set, |inner, name| {
        let mut outer = FieldSet::default();
        outer.put(field_step(name), false, inner);
        outer
    })
}

/// A part of a configuration without what it removes.
fn present(said: &Value) -> Value {
    let mut said = said.clone();
    if let Some(Value::Array(conditions)) = said.get_mut(CONDITIONS) {
        conditions.retain(stays);
    }
    drop_nulls(&mut said);
    said
}
