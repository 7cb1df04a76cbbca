//! Field management: server-side apply, and who manages which fields of an object.
//!
//! The results match structured-merge-diff, the library that Kubernetes uses. `scripts/soak peer` compares the two.
//!
//! - `place`: how the schema merges the value at a position.
//! - `field_set`, `entries`: sets of fields, and `metadata.managedFields`.
//! - `managers`, `encoded`, `stored`: managers outside their object, whose fields stay text unless a write changes them.
//! - `update`: creates, updates and patches.
//! - `compare`, `merge`: the fields of a value or of a change; merging and pruning.
//! - `keys`, `nulls`, `conflict`, `path`: checks of a configuration, and their errors.
//! - `scope`, `scale`: what a write to a subresource manages.
//! - `reconcile`: recorded fields after a schema change.
//! - `own`: applies by the cluster's own writers.
//! - `versions`: managers in different versions of a custom resource that has a conversion webhook.
//!
//! Managers are kept of objects that a client has created or anybody has applied. What an object without managers has at its first
//! apply belongs to `before-first-apply`.

mod compare;
mod configuration;
mod conflict;
#[cfg(test)]
mod differential;
mod encoded;
mod entries;
mod field_set;
mod keys;
mod managers;
mod merge;
mod nulls;
mod own;
mod path;
mod place;
mod reconcile;
mod scale;
mod scope;
mod stored;
#[cfg(test)]
mod tests;
mod update;
pub mod versions;

use serde_json::Value;

use self::compare::{Difference, fields};
pub use self::configuration::merge_configuration;
use self::entries::{Entry, ManagerOperation, give_way, take};
pub use self::entries::{Writer, put_managers, take_managers};
use self::field_set::FieldSet;
pub use self::managers::Managers;
pub use self::own::{merge_conditions, merge_own, note_own};
use self::path::FieldPath;
use self::place::Place;
pub use self::scale::apply_scale;
pub use self::stored::MAX_ENCODED_DEPTH;
pub use self::update::note_update;
use self::update::{from_nothing, restrict};
use crate::resource::Resource;
use crate::status::{Reason, Status};
pub use shoal_model::well_known::LAST_APPLIED;

/// Managers whose tools wrote [`LAST_APPLIED`] before they applied on the server.
const FORMERLY_CLIENT_SIDE: [&str; 2] = ["kubectl", "shoal"];

/// Applies `config` to `live`, which is `None` if the object does not exist. The result still needs defaults and normalization.
///
/// # Errors
/// 409 if another manager owns a field that would change and `force` is not set. 422 if a null violates a custom resource's schema.
/// 500, as in Kubernetes, if the items of a list cannot be told apart.
pub fn apply(
    resource: &Resource,
    live: Option<&Value>,
    config: &Value,
    by: &Writer<'_>,
    force: bool,
) -> Result<Value, Status> {
    let place = Place::root(resource);
    keys::check(config, place, &FieldPath::Root).map_err(|why| untyped(config, &why))?;
    let applied = scope::restrict(resource, by.subresource, fields(config, place));
    let has_null = nulls::has_null(config);
    let mut object = live.cloned().unwrap_or_default();
    let mut entries = entries::read(take_managers(&mut object).unwrap_or_default());
    reconcile::with_schema(resource, &mut entries);
    if let Some(live) = live {
        entries.extend(unmanaged_fields(resource, live, &entries, by));
    }
    let mut own = take(&mut entries, &by.manager(ManagerOperation::Apply));
    merge::merge(&mut object, config, place);
    if own.fields != applied && !own.fields.is_empty() {
        merge::prune(&mut object, &own.fields.0, Some(&retained(&entries, &applied).0), place);
        if has_null {
            nulls::replace_emptied(&mut object, config, place);
        }
    }
    if has_null {
        restore_identity(&mut object, live);
    }
    if let Some(live) = live {
        let changes = restrict(resource, by, Difference::between(live, &object, place));
        if !force {
            conflict::check(&entries, &changes.set, &superseded(live, by, place))?;
        }
        give_way(&mut entries, &changes.set, &changes.removed);
        let now = by.now.rfc3339();
        if own.time != now && !changes.set.is_empty() && changes_values(resource, live, &object, &applied) {
            own.time = now;
        }
        refresh_last_applied(&mut object, config, by);
    }
    if has_null {
        nulls::check_nullable(resource, &object, |name| scope::is_written(resource, by.subresource, name))?;
    }
    if own.fields != applied {
        own = Entry { time: by.now.rfc3339(), fields: applied, ..own };
    }
    entries.push(own);
    entries::write(&mut object, entries);
    Ok(object)
}

/// The entry `before-first-apply`, if `live` has no managers yet.
fn unmanaged_fields(resource: &Resource, live: &Value, entries: &[Entry], by: &Writer<'_>) -> Option<Entry> {
    // Managers of a subresource do not count for the object itself: a controller applies the status of untracked objects, too.
    let is_unrelated = |entry: &Entry| by.subresource.is_none() && !entry.manager.subresource.is_empty();
    if !entries.iter().all(is_unrelated) {
        return None;
    }
    let all = scope::restrict(resource, by.subresource, from_nothing(live, Place::root(resource)).set);
    let fields = entries.iter().fold(all, |all, entry| all.without(&entry.fields));
    Some(Entry::new(by.before_first_apply(), by.now.rfc3339(), fields))
}

/// The fields that pruning must not remove: those of other managers, the applied ones, and `metadata` itself.
fn retained(others: &[Entry], applied: &FieldSet) -> FieldSet {
    let mut all = FieldSet::default();
    all.put("f:metadata".into(), true, FieldSet::default());
    all.add(applied.clone());
    for entry in others {
        all.add(entry.fields.clone());
    }
    all
}

/// Undoes nulls in the metadata that the server sets, such as the common `creationTimestamp: null`.
fn restore_identity(object: &mut Value, live: Option<&Value>) {
    let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) else { return };
    for name in scope::IDENTITY {
        if metadata.get(name).is_some_and(Value::is_null) {
            match live.and_then(|live| live.get("metadata")?.get(name)) {
                Some(value) => metadata.insert(name.to_owned(), value.clone()),
                None => metadata.remove(name),
            };
        }
    }
}

/// Whether an applied field differs once it is in canonical form. An apply of `0.5` over `500m` must write nothing, not even a time.
fn changes_values(resource: &Resource, live: &Value, object: &Value, applied: &FieldSet) -> bool {
    let mut object = object.clone();
    crate::default::apply(resource, &mut object);
    let Difference { set, removed } = Difference::between(live, &object, Place::root(resource));
    !set.and(applied).is_empty() || !removed.and(applied).is_empty()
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

/// A configuration that cannot be one of its type.
pub fn untyped(config: &Value, why: &str) -> Status {
    let said = |pointer: &str| config.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
    let version = said("/apiVersion");
    let group = if version.contains('/') { "" } else { "/" };
    let (namespace, name, kind) = (said("/metadata/namespace"), said("/metadata/name"), said("/kind"));
    let what = format!("{namespace}/{name}; {group}{version}, Kind={kind}");
    Status::new(Reason::Unknown, format!("failed to create typed patch object ({what}): {why}"))
}
