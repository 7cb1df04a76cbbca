//! Checks that the items of keyed lists and sets in an apply configuration can be told apart.

use std::collections::BTreeSet;

use serde_json::Value;

use super::path::{FieldPath, print_step};
use super::place::{Merge, Place};

/// Describes the first item that is null, lacks a key or repeats a key.
pub(super) fn check(value: &Value, place: Place<'_>, path: &FieldPath<'_>) -> Result<(), String> {
    match (place.merge(value), value) {
        (Merge::Fields, Value::Object(fields)) => {
            fields.iter().try_for_each(|(name, value)| check(value, place.field(name), &FieldPath::Field(path, name)))
        }
        (merge @ (Merge::Set | Merge::Keys(_)), Value::Array(items)) => check_items(items, place, &merge, path),
        _ => Ok(()),
    }
}

fn check_items(items: &[Value], place: Place<'_>, merge: &Merge<'_>, path: &FieldPath<'_>) -> Result<(), String> {
    let mut seen = BTreeSet::new();
    for (index, item) in items.iter().enumerate() {
        let Some(step) = place.step(merge, item).filter(|_| !item.is_null()) else {
            let problem = match (merge, item) {
                (Merge::Set, _) => "without keys has an element that's an explicit null",
                (_, Value::Null) => "with keys may not have a null element",
                _ => "with keys has an element that omits a key field",
            };
            return Err(format!("{}: element {index}: associative list {problem}", path.print()));
        };
        if seen.contains(&step) {
            return Err(format!("{}: duplicate entries for key {}", path.print(), print_step(&step)));
        }
        check(item, place.item(), &FieldPath::Step(path, &step))?;
        seen.insert(step);
    }
    Ok(())
}
