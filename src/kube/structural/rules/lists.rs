//! Rules for `x-kubernetes-list-type`, its map keys, and `x-kubernetes-map-type`.

use serde_json::Value;

use crate::structural::place::Place;
use crate::structural::source::{Source, is_empty};
use crate::structural::subschema::{JsonType, ListType, Subschema};
use crate::structural::violation::Violations;

const LIST_TYPE: &str = "x-kubernetes-list-type";
const MAP_TYPE: &str = "x-kubernetes-map-type";
const MAP_KEYS: &str = "x-kubernetes-list-map-keys";

/// Rules for a schema that is not inside of a junctor.
pub fn rules(source: Source, node: &Subschema, faults: &mut Violations) {
    one_of(source, MAP_TYPE, &["atomic", "granular"], JsonType::Object, faults);
    one_of(source, LIST_TYPE, &["atomic", "set", "map"], JsonType::Array, faults);
    let keys = source.has(MAP_KEYS);
    match (source.get(LIST_TYPE), &node.list) {
        (_, ListType::Map(names)) => map(source, node, names, faults),
        (None, _) if keys => {
            faults.required(source.place.child(LIST_TYPE), "must be map if x-kubernetes-list-map-keys is non-empty");
        }
        (Some(have), _) if keys => {
            let detail = "must be map if x-kubernetes-list-map-keys is non-empty";
            faults.invalid(source.place.child(LIST_TYPE), have, detail);
        }
        _ => {}
    }
    if node.list == ListType::Set {
        set(source, node, faults);
    }
    if node.list != ListType::Atomic && node.items.as_ref().is_some_and(|items| items.nullable) {
        let list_type = if node.list == ListType::Set { "set" } else { "map" };
        let detail = format!("cannot be nullable when x-kubernetes-list-type is {list_type}");
        faults.forbidden(Place::Field(source.place, "items").child("nullable"), &detail);
    }
}

fn one_of(source: Source, name: &str, allowed: &[&str], kind: JsonType, faults: &mut Violations) {
    let Some(have) = source.get(name) else { return };
    let detail = format!("must be {} if {name} is specified", kind.name());
    match source.get("type").filter(|kind| !is_empty(kind)) {
        None => faults.required(source.place.child("type"), &detail),
        Some(have) if have != kind.name() => faults.invalid(source.place.child("type"), have, &detail),
        Some(_) => {}
    }
    if allowed.iter().all(|allowed| have != allowed) {
        let allowed: Vec<Value> = allowed.iter().map(|text| (*text).into()).collect();
        faults.not_supported(source.place.child(name), have, &allowed);
    }
}

fn set(source: Source, node: &Subschema, faults: &mut Violations) {
    let Some(items) = &node.items else { return };
    let place = Place::Field(source.place, "items");
    let told = source.get("items").and_then(|items| items.get(LIST_TYPE)).unwrap_or(&Value::Null);
    let detail = "must be atomic as item of a list with x-kubernetes-list-type=set";
    match items.kind {
        Some(JsonType::Array) if items.list != ListType::Atomic => faults.invalid(place.child(LIST_TYPE), told, detail),
        Some(JsonType::Object) if !items.atomic => faults.invalid(place.child(MAP_TYPE), told, detail),
        _ => {}
    }
}

fn map(source: Source, node: &Subschema, names: &[String], faults: &mut Violations) {
    if names.is_empty() {
        faults.required(source.place.child(MAP_KEYS), "must not be empty if x-kubernetes-list-type is map");
    }
    let Some(items) = &node.items else {
        return faults.required(source.place.child("items"), "must have a schema if x-kubernetes-list-type is map");
    };
    let place = Place::Field(source.place, "items");
    if items.kind != Some(JsonType::Object) {
        let told = items.kind.map_or("", JsonType::name);
        let detail = "must be object if parent array's x-kubernetes-list-type is map";
        return faults.invalid(place.child("type"), &told.into(), detail);
    }
    let told = Value::from(names);
    let mut sorted: Vec<&String> = names.iter().collect();
    sorted.sort_unstable();
    if sorted.windows(2).any(|pair| matches!(pair, [one, next] if one == next)) {
        faults.invalid(source.place.child(MAP_KEYS), &told, "must not contain duplicate entries");
    }
    for name in names {
        match items.fields.get(name) {
            Some(field) => key(&place, items, name, field, faults),
            None => faults.invalid(source.place.child(MAP_KEYS), &told, "entries must all be names of item properties"),
        }
    }
}

fn key(items_place: &Place, items: &Subschema, name: &str, field: &Subschema, faults: &mut Violations) {
    let properties = Place::Field(items_place, "properties");
    let place = Place::Key(&properties, name);
    if matches!(field.kind, Some(JsonType::Array | JsonType::Object)) {
        let detail = "must be a scalar type if parent array's x-kubernetes-list-type is map";
        faults.invalid(place.child("type"), &"object".into(), detail);
    }
    let is_required =
        items.checks.as_ref().is_some_and(|checks| checks.required.iter().any(|required| required == name));
    if !is_required && field.default.is_none() {
        let detail =
            "this property is in x-kubernetes-list-map-keys, so it must have a default or be a required property";
        faults.required(place.child("default"), detail);
    }
    if field.nullable {
        let detail = "this property is in x-kubernetes-list-map-keys, so it cannot be nullable";
        faults.forbidden(place.child("nullable"), detail);
    }
}
