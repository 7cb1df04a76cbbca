//! `metadata.managedFields`: who manages which fields of an object.

use serde_json::{Value, json};

use super::encoded::EncodedSteps;
use super::field_set::FieldSet;
use crate::json::{self, text};
use shoal_model::Timestamp;

/// Most managers of one object that update it; the oldest are taken together beyond that, as in Kubernetes.
const MAX_UPDATERS: usize = 10;
const ANCIENT: &str = "ancient-changes";
pub(super) const BEFORE: &str = "before-first-apply";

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
    pub(super) fn manager(&self, operation: ManagerOperation) -> Manager {
        Manager {
            name: self.manager.to_owned(),
            operation,
            api_version: self.api_version.to_owned(),
            subresource: self.subresource.unwrap_or_default().to_owned(),
        }
    }

    /// The manager of the fields that an object had before its first apply.
    pub(super) fn before_first_apply(&self) -> Manager {
        Manager { name: BEFORE.to_owned(), ..self.manager(ManagerOperation::Update) }
    }
}

/// How a manager writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ManagerOperation {
    Apply,
    Update,
}

/// Who manages fields. One that writes in two ways is two of them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Manager {
    pub name: String,
    pub operation: ManagerOperation,
    pub api_version: String,
    /// Empty for the object itself.
    pub subresource: String,
}

/// A manager and its fields.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    pub manager: Manager,
    /// When the fields last changed; empty where nobody knows.
    pub time: String,
    pub fields: FieldSet,
    /// Top-level steps that are not in `fields` until [`decode_for`] moves them there. Only detached managers have any.
    pub encoded: EncodedSteps,
}

impl Entry {
    pub fn new(manager: Manager, time: String, fields: FieldSet) -> Self {
        Self { manager, time, fields, encoded: EncodedSteps::default() }
    }

    pub fn is_empty(&self) -> bool {
        self.fields.is_empty() && self.encoded.0.is_empty()
    }

    /// Moves all steps to `fields`.
    pub fn decode(&mut self) {
        self.encoded.decode_into(&mut self.fields, |_| true);
    }
}

impl ManagerOperation {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Apply => "Apply",
            Self::Update => "Update",
        }
    }
}

impl Manager {
    /// Whether two are the same. One that applies stays the same in another version of the API.
    pub fn is(&self, other: &Self) -> bool {
        (&self.name, self.operation, &self.subresource) == (&other.name, other.operation, &other.subresource)
            && (self.operation == ManagerOperation::Apply || self.api_version == other.api_version)
    }

    /// As conflicts name it.
    pub fn shown(&self) -> String {
        let mut shown = format!("{:?}", self.name);
        if !self.subresource.is_empty() {
            shown = format!("{shown} with subresource {:?}", self.subresource);
        }
        match self.operation {
            ManagerOperation::Apply => shown,
            ManagerOperation::Update => format!("{shown} using {}", self.api_version),
        }
    }
}

/// Removes `metadata.managedFields` from an object and returns it.
pub fn take_managers(object: &mut Value) -> Option<Value> {
    object.get_mut("metadata")?.as_object_mut()?.remove("managedFields")
}

/// Sets `metadata.managedFields`. `None` removes it.
pub fn put_managers(object: &mut Value, managers: Option<Value>) {
    let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) else { return };
    match managers {
        Some(managers) => metadata.insert("managedFields".into(), managers),
        None => metadata.remove("managedFields"),
    };
}

/// A copy of `metadata.managedFields`; null if the object has none.
pub(super) fn managers_of(object: &Value) -> Value {
    json::at(object, "/metadata/managedFields").clone()
}

/// The manager's entry, taken out; an empty one where it has none.
pub(super) fn take(entries: &mut Vec<Entry>, manager: &Manager) -> Entry {
    let known = entries.iter().position(|entry| entry.manager.is(manager));
    let none = || Entry::new(manager.clone(), String::new(), FieldSet::default());
    known.map_or_else(none, |at| Entry { manager: manager.clone(), ..entries.remove(at) })
}

/// Decodes the top-level steps that one of `sets` has, so that those sets can be added to or removed from `fields`.
pub(super) fn decode_for(entries: &mut [Entry], sets: &[&FieldSet]) {
    for entry in entries {
        entry.encoded.decode_into(&mut entry.fields, |step| sets.iter().any(|set| set.0.contains_key(step)));
    }
}

/// Others manage no more what somebody else has changed or removed.
pub(super) fn give_way(entries: &mut [Entry], changed: &FieldSet, removed: &FieldSet) {
    for entry in entries {
        entry.fields.remove(changed);
        entry.fields.remove(removed);
    }
}

/// The managers in `metadata.managedFields`. Entries that say nothing are left out; an empty one is how a client resets them.
pub(super) fn read(entries: Value) -> Vec<Entry> {
    let entry = |mut entry: Value| {
        let fields = FieldSet(std::mem::take(entry.get_mut("fieldsV1")?.as_object_mut()?));
        let entry = &entry;
        let operation = match text(entry, "/operation") {
            "Apply" => ManagerOperation::Apply,
            "Update" => ManagerOperation::Update,
            _ => return None,
        };
        let said = |pointer: &str| text(entry, pointer).to_owned();
        let (name, api_version, subresource) = (said("/manager"), said("/apiVersion"), said("/subresource"));
        let manager = Manager { name, operation, api_version, subresource };
        Some(Entry::new(manager, said("/time"), fields))
    };
    let Value::Array(entries) = entries else { return Vec::new() };
    entries.into_iter().filter_map(entry).collect()
}

/// Writes the managers into an object, in Kubernetes' order.
pub(super) fn write(object: &mut Value, mut entries: Vec<Entry>) {
    settle(&mut entries);
    put(object, entries);
}

/// Removes the managers without fields, joins the oldest if there are too many, and sorts the rest as Kubernetes does.
pub(super) fn settle(entries: &mut Vec<Entry>) {
    fn order(entry: &Entry) -> (ManagerOperation, &str, &Manager) {
        (entry.manager.operation, &entry.time, &entry.manager)
    }
    entries.retain(|entry| !entry.is_empty());
    join_oldest(entries);
    entries.sort_by(|one, other| order(one).cmp(&order(other)));
}

/// Writes the managers into an object as they are.
pub(super) fn put(object: &mut Value, entries: Vec<Entry>) {
    put_managers(object, (!entries.is_empty()).then(|| entries.into_iter().map(shown).collect()));
}

fn shown(mut entry: Entry) -> Value {
    entry.decode();
    let mut value = json!({
        "manager": entry.manager.name, "operation": entry.manager.operation.as_str(),
        "apiVersion": entry.manager.api_version, "fieldsType": "FieldsV1",
    });
    json::set(&mut value, "fieldsV1", entry.fields.0);
    for (name, said) in [("time", &entry.time), ("subresource", &entry.manager.subresource)] {
        if !said.is_empty() {
            json::set(&mut value, name, said.as_str());
        }
    }
    value
}

fn join_oldest(entries: &mut Vec<Entry>) {
    let mut updaters: Vec<usize> = (0..entries.len())
        .filter(|at| entries.get(*at).is_some_and(|one| one.manager.operation == ManagerOperation::Update))
        .collect();
    if updaters.len() <= MAX_UPDATERS {
        return;
    }
    entries.iter_mut().for_each(Entry::decode);
    updaters.sort_by_key(|at| entries.get(*at).map(|entry| entry.time.clone()));
    updaters.truncate(updaters.len() + 1 - MAX_UPDATERS);
    let mut oldest = FieldSet::default();
    let (mut api_version, mut time) = (String::new(), String::new());
    for entry in updaters.iter().filter_map(|at| entries.get(*at)) {
        oldest.add(entry.fields.clone());
        api_version.clone_from(&entry.manager.api_version);
        time.clone_from(&entry.time);
    }
    updaters.sort_unstable();
    let mut at = 0;
    entries.retain(|_| {
        at += 1;
        updaters.binary_search(&(at - 1)).is_err()
    });
    let name = ANCIENT.to_owned();
    let manager = Manager { name, operation: ManagerOperation::Update, api_version, subresource: String::new() };
    entries.push(Entry::new(manager, time, oldest));
}
