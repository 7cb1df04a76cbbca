//! Field management of creates, updates and patches: the writer comes to manage the fields that it changes.

use serde_json::{Map, Value};

use super::compare::Difference;
use super::encoded::ALWAYS_THERE;
use super::entries::{self, Entry, ManagerOperation, Writer, give_way, take, take_managers};
use super::place::Place;
use super::{reconcile, scale, scope};
use crate::resource::Resource;
use shoal_model::CollectTree as _;

/// Records the manager of the fields that a create, an update or a patch changes.
///
/// `new` is the client's object with its defaults, before admission and the strategy. For the scale subresource, `old` and `new`
/// are the parent object.
pub fn note_update(resource: &Resource, old: Option<&Value>, new: &mut Value, by: &Writer<'_>) {
    if let (Some("scale"), Some(old)) = (by.subresource, old) {
        return scale::note_update(resource, old, new, by);
    }
    // A write to a subresource cannot set the managers.
    let sent = take_managers(new).filter(|_| by.subresource.is_none());
    let mut entries = entries::read(sent.or_else(|| old.map(entries::managers_of)).unwrap_or_default());
    record(resource, old, new, &mut entries, by);
    entries::write(new, entries);
}

/// Changes the `entries` of `old` into those of `new`.
pub(super) fn record(resource: &Resource, old: Option<&Value>, new: &Value, entries: &mut Vec<Entry>, by: &Writer<'_>) {
    if entries.is_empty() && (old.is_some() || !by.is_named) {
        return;
    }
    reconcile::with_own_schemas(resource, entries);
    let place = Place::root(resource);
    let changes = old.map_or_else(|| from_nothing(new, place), |old| Difference::between(old, new, place));
    let Difference { set, removed } = restrict(resource, by, changes);
    entries::decode_for(entries, &[&set, &removed]);
    let mut own = take(entries, &by.manager(ManagerOperation::Update));
    give_way(entries, &set, &removed);
    if !set.is_empty() {
        own.time = by.now.rfc3339();
    }
    own.fields.remove(&removed);
    own.fields.add(set);
    entries.push(own);
}

/// The fields that the creator of an object has set.
pub(super) fn from_nothing(object: &Value, place: Place<'_>) -> Difference {
    fn blank(value: &Value) -> Value {
        let kept = |name: &str| Some((name.to_owned(), blank(value.get(name).filter(|one| !one.is_string())?)));
        ALWAYS_THERE.into_iter().filter_map(kept).collect_tree::<Map<_, _>>().into()
    }
    Difference::between(
        &if matches!(place, Place::BuiltIn { .. }) { blank(object) } else { Value::Null },
        object,
        place,
    )
}

/// Reduces a change to the fields that the request can manage.
pub(super) fn restrict(resource: &Resource, by: &Writer<'_>, changes: Difference) -> Difference {
    Difference {
        set: scope::restrict(resource, by.subresource, changes.set),
        removed: scope::restrict(resource, by.subresource, changes.removed),
    }
}
