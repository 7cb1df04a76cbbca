//! Field management of the scale subresource, which moves the ownership of one field of the parent object: its replicas.
//!
//! Kubernetes runs its field manager on the `Scale`, with only the managers of that field (`managedfields/scalehandler.go`). Two
//! consequences are copied on purpose. A `Scale` omits zero replicas, so an update to zero leaves the field without a manager.
//! And if the field has no manager, an update does not become its manager.

use serde_json::{Map, Value};

use super::conflict;
use super::entries::{self, Entry, Manager, ManagerOperation, Writer};
use super::field_set::{FieldSet, field_step};
use crate::json::at;
use crate::resource::Resource;
use crate::status::Status;

const REPLICAS: &str = "/spec/replicas";
const SCALE_VERSION: &str = "autoscaling/v1";

/// Applies a `Scale` configuration to its parent `live`. Returns the parent with its new replicas and managers.
///
/// If the only manager of the replicas stops applying them, they become zero, as in Kubernetes.
///
/// # Errors
/// 409 if another manager owns the replicas and `force` is not set. 400 if neither the configuration nor a custom resource has any.
pub fn apply_scale(
    resource: &Resource,
    live: &Value,
    scale: &Value,
    by: &Writer<'_>,
    force: bool,
) -> Result<Value, Status> {
    let replicas = Replicas::of(resource);
    let current = replicas.read(live);
    let mut object = live.clone();
    let mut entries = entries::read(entries::take_managers(&mut object).unwrap_or_default());
    if current.is_some_and(|count| count != 0) && !replicas.has_owner(&entries) {
        entries.push(Entry::new(by.before_first_apply(), by.now.rfc3339(), replicas.field.clone()));
    }
    let mut own = entries::take(&mut entries, &by.manager(ManagerOperation::Apply));
    let was_owner = replicas.is_owner(&own);
    let wanted = if let Some(applied) = scale.pointer(REPLICAS) {
        let wanted = applied.as_i64().unwrap_or(0);
        // The live `Scale` omits zero, so applying zero always counts as a change.
        if wanted == 0 || current != Some(wanted) {
            if !force {
                replicas.check_conflicts(&entries)?;
            }
            entries::give_way(&mut entries, &replicas.field, &FieldSet::default());
        }
        own.fields.add(replicas.field.clone());
        if !was_owner || current != Some(wanted) {
            own.time = by.now.rfc3339();
        }
        wanted
    } else {
        own.fields.remove(&replicas.field);
        let remaining = if was_owner && !replicas.has_owner(&entries) { Some(0) } else { current };
        remaining.ok_or_else(|| replicas.missing())?
    };
    replicas.write(&mut object, wanted);
    entries.push(own);
    entries::write(&mut object, entries);
    Ok(object)
}

/// Records an update or a patch of the scale subresource in the parent `new`.
pub(super) fn note_update(resource: &Resource, old: &Value, new: &mut Value, by: &Writer<'_>) {
    let replicas = Replicas::of(resource);
    let mut entries = entries::read(entries::managers_of(old));
    let wanted = replicas.read(new);
    if wanted != replicas.read(old) && replicas.has_owner(&entries) {
        entries::give_way(&mut entries, &replicas.field, &FieldSet::default());
        if wanted != Some(0) {
            let mut own = entries::take(&mut entries, &by.manager(ManagerOperation::Update));
            own.fields.add(replicas.field);
            entries.push(Entry { time: by.now.rfc3339(), ..own });
        }
    }
    entries::write(new, entries);
}

/// The replicas field of a parent object.
struct Replicas<'r> {
    pointer: &'r str,
    /// A set with only that field.
    field: FieldSet,
}

impl<'r> Replicas<'r> {
    fn of(resource: &'r Resource) -> Self {
        let paths = resource.custom().and_then(|custom| custom.scale.as_ref());
        let pointer = paths.map_or(REPLICAS, |paths| paths.replicas.as_str());
        let mut field = FieldSet::default();
        for name in names(pointer).iter().rev() {
            let below = std::mem::take(&mut field);
            field.put(field_step(name), below.is_empty(), below);
        }
        Self { pointer, field }
    }

    fn read(&self, object: &Value) -> Option<i64> {
        at(object, self.pointer).as_i64()
    }

    fn write(&self, object: &mut Value, replicas: i64) {
        let target = names(self.pointer).into_iter().try_fold(object, |parent, name| {
            if parent.is_null() {
                *parent = Map::new().into();
            }
            parent.as_object_mut().map(|fields| fields.entry(name).or_insert(Value::Null))
        });
        if let Some(target) = target {
            *target = replicas.into();
        }
    }

    fn is_owner(&self, entry: &Entry) -> bool {
        !self.field.and(&entry.fields).is_empty()
    }

    fn has_owner(&self, entries: &[Entry]) -> bool {
        entries.iter().any(|entry| self.is_owner(entry))
    }

    /// Reports conflicts in terms of the `Scale`, which is what the client sent.
    fn check_conflicts(&self, entries: &[Entry]) -> Result<(), Status> {
        let mut spec = FieldSet::default();
        spec.put(field_step("replicas"), true, FieldSet::default());
        let mut fields = FieldSet::default();
        fields.put(field_step("spec"), false, spec);
        let in_scale = |entry: &Entry| {
            let manager = Manager { api_version: SCALE_VERSION.to_owned(), ..entry.manager.clone() };
            Entry::new(manager, String::new(), fields.clone())
        };
        let owners: Vec<Entry> = entries.iter().filter(|entry| self.is_owner(entry)).map(in_scale).collect();
        conflict::check(&owners, &fields, &FieldSet::default())
    }

    fn missing(&self) -> Status {
        let path = format!(".{}", names(self.pointer).join("."));
        Status::bad_request(format!("the spec replicas field {path:?} cannot be empty"))
    }
}

/// The field names in a JSON pointer.
fn names(pointer: &str) -> Vec<String> {
    pointer.split('/').skip(1).map(|name| name.replace("~1", "/").replace("~0", "~")).collect()
}
