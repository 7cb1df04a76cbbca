//! Which fields a configuration has, and which differ between two versions of an object.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::field_set::{FieldSet, field_step};
use super::place::{Merge, Place};
use shoal_model::CollectTree as _;

/// Down to this depth, a subtree is first compared as a whole, which skips most of a typical update. Doing so at every level
/// would multiply the cost of a deeply nested change by its depth.
const MAX_SHORTCUT_DEPTH: usize = 8;

/// What whoever applies `config` manages: leaves, items, entries of maps and empty objects, but not the structures around them.
pub(super) fn fields(config: &Value, place: Place<'_>) -> FieldSet {
    let mut set = FieldSet::default();
    for Part { step, value, place: inner } in parts(config, place) {
        let is_leaf = matches!(inner.merge(value), Merge::Whole) || value.as_object().is_some_and(Map::is_empty);
        let itself = is_leaf || !place.declares(&step);
        set.put(step, itself, fields(value, inner));
    }
    set
}

/// What differs between two versions of an object.
#[derive(Default)]
pub(super) struct Difference {
    /// What is new, or has another value.
    pub set: FieldSet,
    /// What is gone, with all that was in it.
    pub removed: FieldSet,
}

impl Difference {
    pub fn between(old: &Value, new: &Value, place: Place<'_>) -> Self {
        Self::at_depth(old, new, place, 0)
    }

    fn at_depth(old: &Value, new: &Value, place: Place<'_>, depth: usize) -> Self {
        let mut found = Self::default();
        let changed = if depth < MAX_SHORTCUT_DEPTH { changed_fields(old, new, place) } else { None };
        let [before, mut after] = changed.unwrap_or_else(|| [parts(old, place), parts(new, place)]);
        let mut before: BTreeMap<_, _> =
            before.into_iter().map(|part| (part.step, (part.value, part.place))).collect_tree();
        // Updates may have an item twice. The last counts.
        if new.is_array() && !before.is_empty() {
            after.reverse();
            after.sort_by(|one, other| one.step.cmp(&other.step));
            after.dedup_by(|one, other| one.step == other.step);
        }
        for Part { step, value, place } in after {
            match before.remove(&step) {
                None => found.set.put(step, true, everything(value, place)),
                Some((known, _)) if (depth < MAX_SHORTCUT_DEPTH || !place.has_parts(value)) && known == value => {}
                Some((known, known_place)) => {
                    // `parts` does not look up the place of a scalar or a null.
                    let place = if matches!(place, Place::Unknown) { known_place } else { place };
                    let below = Self::at_depth(known, value, place, depth + 1);
                    if !below.removed.is_empty() {
                        found.removed.put(step.clone(), false, below.removed);
                    }
                    found.set.put(step, is_replaced(known, value, place), below.set);
                }
            }
        }
        for (step, (value, place)) in before {
            found.removed.put(step, true, everything(value, place));
        }
        found
    }
}

/// Whether a value changed as a whole, and not only in its parts. Next to a granular value with parts, null counts as empty.
fn is_replaced(old: &Value, new: &Value, place: Place<'_>) -> bool {
    match (old, new) {
        (Value::Null, other) | (other, Value::Null) => !place.has_parts(other),
        _ => !place.is_granular(old) || !place.is_granular(new),
    }
}

fn everything(value: &Value, place: Place<'_>) -> FieldSet {
    let mut set = FieldSet::default();
    match value {
        // Most of a new object consists of objects with scalar fields, which need neither a list of parts nor a place.
        Value::Object(object) if matches!(place.merge(value), Merge::Fields) => {
            for (name, value) in object {
                let is_scalar = !value.is_object() && !value.is_array();
                let below = if is_scalar { FieldSet::default() } else { everything(value, place.field(name)) };
                set.put(field_step(name), true, below);
            }
        }
        Value::Array(_) => {
            for Part { step, value, place } in parts(value, place) {
                set.put(step, true, everything(value, place));
            }
        }
        _ => {}
    }
    set
}

/// A field, an entry or an item that is merged by itself.
struct Part<'v, 's> {
    step: String,
    value: &'v Value,
    place: Place<'s>,
}

fn parts<'v, 's>(value: &'v Value, place: Place<'s>) -> Vec<Part<'v, 's>> {
    let merge = place.merge(value);
    match (&merge, value) {
        (Merge::Fields, Value::Object(object)) => {
            object.iter().map(|field| field_part(field, place)).collect()
        }
        (Merge::Set | Merge::Keys(_), Value::Array(items)) => {
            let part = |(step, value)| Part { step, value, place: place.item() };
            place.steps(&merge, items).into_iter().map(part).collect()
        }
        _ => Vec::new(),
    }
}

/// The [`parts`] of two objects, without the fields that are equal in both. `None` for other values.
fn changed_fields<'v, 's>(old: &'v Value, new: &'v Value, place: Place<'s>) -> Option<[Vec<Part<'v, 's>>; 2]> {
    let mut old_fields = old.as_object().filter(|_| matches!(place.merge(old), Merge::Fields))?.iter().peekable();
    let mut before = Vec::new();
    let mut after = Vec::new();
    'fields: for field in new.as_object()? {
        while let Some(known) = old_fields.next_if(|known| known.0 <= field.0) {
            if known == field {
                continue 'fields;
            }
            before.push(field_part(known, place));
        }
        after.push(field_part(field, place));
    }
    before.extend(old_fields.map(|known| field_part(known, place)));
    Some([before, after])
}

fn field_part<'v, 's>((name, value): (&String, &'v Value), parent: Place<'s>) -> Part<'v, 's> {
    let is_scalar = !value.is_object() && !value.is_array();
    Part { step: field_step(name), value, place: if is_scalar { Place::Unknown } else { parent.field(name) } }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn difference_is_the_same_without_shortcuts() {
        let values = [
            json!({}),
            json!({ "a": 1, "c": { "x": 1, "y": [2] }, "e": null }),
            json!({ "b": 1, "c": { "x": 2, "y": [2] }, "d": {}, "e": { "x": 1 } }),
            json!({ "a": 1, "c": 3, "f": 4 }),
        ];
        for old in &values {
            for new in &values {
                let [short, full] = [0, MAX_SHORTCUT_DEPTH].map(|at| Difference::at_depth(old, new, Place::Unknown, at));
                assert_eq!((short.set.0, short.removed.0), (full.set.0, full.removed.0), "{old} {new}");
            }
        }
    }
}
