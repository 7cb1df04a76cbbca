//! Field management for a custom object whose managers wrote it in different versions.
//!
//! A conversion webhook may rename and move fields, so the paths of a manager hold only in its own version. As in
//! structured-merge-diff (`merge/update.go`), the object is converted to each manager's version and compared there.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use serde_json::{Map, Value};

use super::compare::Difference;
use super::entries::{self, Entry, ManagerOperation, Writer, give_way, take, take_managers};
use super::field_set::{FieldSet, field_step, is_member};
use super::place::{Merge, Place};
use super::{conflict, merge, reconcile, restrict, retained, superseded};
use crate::json::{list, text};
use crate::resource::Resource;
use crate::status::Status;
use shoal_model::CollectTree as _;

/// Converts custom objects.
pub trait VersionConverter: Sync {
    /// Returns `objects` in the version of `row`, in the same order. Some may have that version already.
    fn convert_all<'a>(&'a self, row: &'a Resource, objects: Vec<Value>) -> BoxFuture<'a, Result<Vec<Value>, Status>>;
}

/// One write to an object that [`has_other_managers`].
pub struct VersionedWrite<'a> {
    /// The requested version, which all objects that are passed in and returned have.
    pub resource: &'a Resource,
    pub writer: &'a Writer<'a>,
    /// Whether the writer takes over the fields of other managers without a conflict.
    pub force: bool,
    pub converter: &'a dyn VersionConverter,
}

/// Whether `live` has a manager in another version than `resource`, with a webhook between the two.
pub fn has_other_managers(resource: &Resource, live: &Value) -> bool {
    let is_other = |entry: &Value| row_of(resource, text(entry, "/apiVersion")).version != resource.version;
    resource.has_conversion_webhook() && list(live, "/metadata/managedFields").iter().any(is_other)
}

impl<'a> VersionedWrite<'a> {
    /// Like [`super::apply`].
    pub async fn apply(&self, live: &Value, config: &Value) -> Result<Value, Status> {
        let mut live = live.clone();
        let mut entries = entries::read(take_managers(&mut live).unwrap_or_default());
        for entry in &mut entries {
            reconcile::with_schema(self.row(entry), std::slice::from_mut(entry));
        }
        let manager = self.writer.manager(ManagerOperation::Apply);
        let last_row = entries.iter().find(|one| one.manager.is(&manager)).map_or(self.resource, |one| self.row(one));
        let last = take(&mut entries, &manager);

        // Without managers, an apply only merges.
        let mut object = super::apply(self.resource, Some(&live), config, self.writer, true)?;
        let own = take(&mut entries::read(take_managers(&mut object).unwrap_or_default()), &manager);
        if !last.fields.is_empty() && (last_row.version != self.resource.version || last.fields != own.fields) {
            let all: Vec<Entry> = entries.iter().chain([&own]).cloned().collect();
            object = self.prune(object, last_row, &last.fields, &all).await?;
        }
        self.transfer(&live, &object, &mut entries).await?;
        entries.push(own);
        entries::write(&mut object, entries);
        Ok(object)
    }

    /// Completes [`super::note_update`]: managers in other versions lose the fields that changed in their version.
    /// After an error, `new` is unchanged.
    pub async fn note_update(&self, old: &Value, new: &mut Value) -> Result<(), Status> {
        let entries = entries::read(entries::managers_of(new));
        let (mut same, mut others): (Vec<Entry>, Vec<Entry>) =
            entries.into_iter().partition(|entry| self.row(entry).version == self.resource.version);
        let [mut before, mut after] = [old.clone(), new.clone()];
        take_managers(&mut before);
        take_managers(&mut after);
        self.transfer(&before, &after, &mut others).await?;
        same.append(&mut others);
        entries::write(new, same);
        Ok(())
    }

    /// Takes the changed fields away from `entries`, or fails with the conflicts.
    async fn transfer(&self, old: &Value, new: &Value, entries: &mut [Entry]) -> Result<(), Status> {
        let mut contested = Vec::new();
        let mut changed = FieldSet::default();
        for row in self.rows(entries) {
            let changes = restrict(self.resource, self.writer, self.compare(row, old, new).await?);
            for entry in entries.iter_mut().filter(|entry| self.row(entry).version == row.version) {
                let fields = entry.fields.and(&changes.set);
                changed.add(fields.clone());
                contested.push(Entry::new(entry.manager.clone(), String::new(), fields));
                give_way(std::slice::from_mut(entry), &changes.set, &changes.removed);
            }
        }
        if self.force {
            return Ok(());
        }
        conflict::check(&contested, &changed, &superseded(old, self.writer, Place::root(self.resource)))
    }

    async fn compare(&self, row: &Resource, old: &Value, new: &Value) -> Result<Difference, Status> {
        // Metadata has the same paths in all versions, so a change of labels or finalizers calls no webhook.
        if row.version == self.resource.version || content(old).eq(content(new)) {
            return Ok(Difference::between(old, new, Place::root(self.resource)));
        }
        let [old, new] = self.convert(row, [old.clone(), new.clone()]).await?;
        Ok(Difference::between(&old, &new, Place::root(row)))
    }

    /// Removes the fields that the writer applied `last`, in the version of `last_row`, unless one of `entries` owns them.
    async fn prune(
        &self,
        merged: Value,
        last_row: &Resource,
        last: &FieldSet,
        entries: &[Entry],
    ) -> Result<Value, Status> {
        let [unpruned] = self.convert(last_row, [merged.clone()]).await?;
        let mut pruned = unpruned.clone();
        merge::prune(&mut pruned, &last.0, Some(&self.owned_in(last_row, entries).0), Place::root(last_row));
        if pruned == unpruned {
            return Ok(merged);
        }
        for row in self.rows(entries) {
            if row.version == last_row.version {
                continue;
            }
            let [mut restored, reduced] = self.convert(row, [merged.clone(), pruned]).await?;
            let Difference { set, removed } = Difference::between(&restored, &reduced, Place::root(row));
            let owned = self.owned_in(row, entries);
            pruned = if set.and(&owned).is_empty() && removed.and(&owned).is_empty() {
                reduced
            } else {
                remove_unowned(&mut restored, &removed.0, Some(&owned.0), Place::root(row));
                restored
            };
        }
        let [pruned] = self.convert(self.resource, [pruned]).await?;
        Ok(pruned)
    }

    async fn convert<const N: usize>(&self, row: &Resource, objects: [Value; N]) -> Result<[Value; N], Status> {
        let converted = self.converter.convert_all(row, objects.into()).await?;
        converted.try_into().map_err(|_| Status::internal("the conversion changed the number of objects"))
    }

    /// The fields of the managers in the version of `row`.
    fn owned_in(&self, row: &Resource, entries: &[Entry]) -> FieldSet {
        let mut all = retained(&[], &FieldSet::default());
        for entry in entries.iter().filter(|entry| self.row(entry).version == row.version) {
            all.add(entry.fields.clone());
        }
        all
    }

    /// The versions of `entries`, each once.
    fn rows(&self, entries: &[Entry]) -> Vec<&'a Resource> {
        let rows = entries.iter().map(|entry| self.row(entry)).map(|row| (row.version, row));
        rows.collect_tree::<BTreeMap<_, _>>().into_values().collect()
    }

    fn row(&self, entry: &Entry) -> &'a Resource {
        row_of(self.resource, &entry.manager.api_version)
    }
}

/// The paths of a version that no longer exists are read as those of the requested version.
fn row_of<'r>(resource: &'r Resource, api_version: &str) -> &'r Resource {
    resource.custom().and_then(|custom| custom.versioning.row(api_version)).unwrap_or(resource)
}

/// The top-level fields other than `metadata`.
fn content(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten().filter(|(name, _)| *name != "metadata")
}

/// Removes the members of `dropped` that are not in `owned` and contain nothing that is. Both are nodes of `FieldsV1`.
fn remove_unowned(
    value: &mut Value,
    dropped: &Map<String, Value>,
    owned: Option<&Map<String, Value>>,
    place: Place<'_>,
) {
    let stays = |step: &str, value: &mut Value, inner: Place<'_>| {
        let Some(node) = dropped.get(step) else { return true };
        let owned = owned.and_then(|steps| steps.get(step));
        if is_member(node) && owned.is_none() {
            return false;
        }
        if let Some(below) = node.as_object() {
            remove_unowned(value, below, owned.and_then(Value::as_object), inner);
        }
        true
    };
    let strategy = place.merge(value);
    match value {
        _ if matches!(strategy, Merge::Whole) => {}
        Value::Object(object) => object.retain(|name, value| stays(&field_step(name), value, place.field(name))),
        Value::Array(items) => {
            items.retain_mut(|item| stays(&place.step(&strategy, item).unwrap_or_default(), item, place.item()));
        }
        _ => {}
    }
}
