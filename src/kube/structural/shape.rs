//! Checks of an object's structure beside its schema: lists without duplicates, and the heads of embedded objects.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::place::Place;
use super::subschema::{Form, ListType, Subschema};
use super::violation::Violations;
use shoal_model::CollectTree as _;

/// Calls `visit` for a value and all below it that have a schema of their own; parents come first.
pub fn walk<'v>(
    node: &Subschema,
    value: &'v Value,
    place: &Place,
    visit: &mut dyn FnMut(&Subschema, &'v Value, &Place),
) {
    visit(node, value, place);
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                let is_field = node.fields.contains_key(name);
                let place = if is_field { Place::Field(place, name) } else { Place::Key(place, name) };
                if let Some(field) = node.field(name) {
                    walk(field, value, &place, visit);
                }
            }
        }
        Value::Array(items) => {
            for (at, item) in items.iter().enumerate() {
                if let Some(node) = &node.items {
                    walk(node, item, &Place::Item(place, at), visit);
                }
            }
        }
        _ => {}
    }
}

/// Faults of lists that are sets or maps.
pub fn lists(node: &Subschema, value: &Value, place: &Place, faults: &mut Violations) {
    walk(node, value, place, &mut |node, value, place| {
        let Value::Array(items) = value else { return };
        match &node.list {
            ListType::Atomic => {}
            ListType::Set => unique(items.iter().cloned(), place, faults),
            ListType::Map(names) => {
                let odd = items.iter().enumerate().find(|(_, item)| !item.is_null() && !item.is_object());
                match odd {
                    Some((at, item)) => {
                        let detail = "must be an object for an array of list-type map";
                        faults.invalid(Place::Item(place, at).path(), item, detail);
                    }
                    None => unique(items.iter().map(|item| key(item, names)), place, faults),
                }
            }
        }
    });
}

fn key(item: &Value, names: &[String]) -> Value {
    let field = |name: &String| Some((name.clone(), item.get(name)?.clone()));
    Value::Object(names.iter().filter_map(field).collect_tree())
}

/// Tells the second one of equal values, and not those after it. Looks at each value once.
fn unique(values: impl Iterator<Item = Value>, place: &Place, faults: &mut Violations) {
    let mut seen: BTreeMap<String, bool> = BTreeMap::new();
    for (at, mut value) in values.enumerate() {
        value.sort_all_objects();
        let text = value.to_string();
        match seen.get_mut(&text) {
            Some(told) if *told => {}
            Some(told) => {
                *told = true;
                faults.duplicate(Place::Item(place, at).path(), &value);
            }
            None => drop(seen.insert(text, false)),
        }
    }
}

/// Faults in the heads of embedded objects.
pub fn heads(node: &Subschema, value: &Value, place: &Place, faults: &mut Violations) {
    walk(node, value, place, &mut |node, value, place| {
        if let (Form::Embedded, Value::Object(fields)) = (node.form, value) {
            head(fields, place, faults);
        }
    });
}

/// Of `metadata` only the type is checked; its fields are the caller's, who knows them.
fn head(fields: &Map<String, Value>, place: &Place, faults: &mut Violations) {
    for name in ["apiVersion", "kind"] {
        let fault = if name == "kind" { kind_fault } else { version_fault };
        let path = place.child(name);
        match fields.get(name) {
            None => faults.required(path, ""),
            Some(value) => match value.as_str().map(fault) {
                None => faults.invalid(path, value, "must be a string"),
                Some(Some(detail)) => faults.invalid(path, value, &detail),
                Some(None) => {}
            },
        }
    }
    if let Some(metadata) = fields.get("metadata").filter(|metadata| !metadata.is_object() && !metadata.is_null()) {
        faults.invalid(place.child("metadata"), metadata, "must be an object");
    }
}

fn version_fault(version: &str) -> Option<String> {
    match version.matches('/').count() {
        _ if version.is_empty() => Some("must not be empty".into()),
        0 | 1 => None,
        _ => Some(format!("unexpected GroupVersion string: {version}")),
    }
}

fn kind_fault(kind: &str) -> Option<String> {
    const LABEL_MAX: usize = 63;
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    let is_label =
        kind.starts_with(|first: char| first.is_ascii_alphabetic()) && !kind.ends_with('-') && kind.bytes().all(fits);
    if kind.is_empty() {
        Some("must not be empty".into())
    } else if kind.len() > LABEL_MAX {
        Some(format!("may have mixed case, but should otherwise match: must be no more than {LABEL_MAX} characters"))
    } else if !is_label {
        Some(
            "may have mixed case, but should otherwise match: a DNS-1035 label must consist of lower case alphanumeric \
             characters or '-', start with an alphabetic character, and end with an alphanumeric character (e.g. 'my-name',  \
             or 'abc-123', regex used for validation is '[a-z]([-a-z0-9]*[a-z0-9])?')"
                .into(),
        )
    } else {
        None
    }
}
