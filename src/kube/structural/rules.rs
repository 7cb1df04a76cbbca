//! What makes a schema structural: rules about single places, each in the words of Kubernetes.

pub mod complete;
pub mod defaults;
pub mod lists;

use serde_json::{Value, json};

use super::compile::{Level, Position};
use super::place::Place;
use super::source::{Source, is_empty};
use super::subschema::{Form, JsonType, Others, Subschema};
use super::violation::Violations;

/// Keywords of JSON Schema that Kubernetes does not have.
const UNSUPPORTED: &[&str] =
    &["$ref", "$schema", "additionalItems", "definitions", "dependencies", "id", "patternProperties"];

/// What a schema inside of a junctor must not say, and how that is told.
const STRUCTURE: &[(&str, &[&str])] = &[
    (
        "must be empty to be structural",
        &["type", "title", "description", "x-kubernetes-list-map-keys", "x-kubernetes-validations"],
    ),
    (
        "must be false to be structural",
        &[
            "nullable",
            "x-kubernetes-preserve-unknown-fields",
            "x-kubernetes-embedded-resource",
            "x-kubernetes-int-or-string",
        ],
    ),
];

/// The same for what must not be there at all, not even empty.
const UNDEFINED: &[&str] = &["default", "x-kubernetes-list-type", "x-kubernetes-map-type"];

/// Rules for all schemas.
pub fn keywords(source: Source, position: Position, faults: &mut Violations) {
    for name in UNSUPPORTED.iter().filter(|name| source.has(name)) {
        faults.forbidden(source.place.child(name), &format!("{name} is not supported"));
    }
    unknown_type(source, faults);
    if let Some(reason) = position.no_default.filter(|_| source.get("default").is_some()) {
        faults.forbidden(source.place.child("default"), &format!("must not be set {reason}"));
    }
    if source.get("items").is_some_and(Value::is_array) {
        faults.forbidden(source.place.child("items"), "items must be a schema object and not an array");
    }
    if position.meta && source.has("x-kubernetes-embedded-resource") {
        faults.forbidden(
            source.place.child("x-kubernetes-embedded-resource"),
            "must not be used inside of resource meta",
        );
    }
    if source.has("uniqueItems") {
        let detail = "uniqueItems cannot be set to true since the runtime complexity becomes quadratic";
        faults.forbidden(source.place.child("uniqueItems"), detail);
    }
    if source.has("properties") && source.get("additionalProperties").is_some_and(|others| *others != json!(true)) {
        let detail = "additionalProperties and properties are mutual exclusive";
        faults.forbidden(source.place.child("additionalProperties"), detail);
    }
    let preserve = "x-kubernetes-preserve-unknown-fields";
    if source.get(preserve) == Some(&Value::Bool(false)) {
        faults.invalid(source.place.child(preserve), &false.into(), "must be true or undefined");
    }
}

fn unknown_type(source: Source, faults: &mut Violations) {
    let Some(kind) = source.get("type").and_then(Value::as_str).filter(|kind| !kind.is_empty()) else { return };
    if JsonType::ALL.iter().all(|known| known.name() != kind) {
        faults.not_supported(source.place.child("type"), &kind.into(), &JsonType::ALL.map(|known| known.name().into()));
    }
    if kind == "null" {
        let detail = "type cannot be set to null, use nullable as an alternative";
        faults.forbidden(source.place.child("type"), detail);
    }
}

/// Whether the alternatives are those of int-or-string, which may name types inside of a junctor.
pub fn is_int_or_string(alternatives: &[Value]) -> bool {
    let is = |schema: &Value, kind: &str| {
        let stated =
            |schema: &Value| schema.as_object().map(|fields| fields.values().filter(|value| !is_empty(value)).count());
        schema.get("type").is_some_and(|have| have == kind) && stated(schema) == Some(1)
    };
    matches!(alternatives, [first, second] if is(first, "integer") && is(second, "string"))
}

/// Rules for schemas inside of a junctor.
pub fn junctor(source: Source, faults: &mut Violations) {
    for (detail, names) in STRUCTURE {
        for name in names.iter().filter(|name| source.has(name)) {
            faults.forbidden(source.place.child(name), detail);
        }
    }
    let others =
        source.get("additionalProperties").filter(|others| **others != json!(false)).map(|_| "additionalProperties");
    for name in UNDEFINED.iter().copied().filter(|name| source.get(name).is_some()).chain(others) {
        faults.forbidden(source.place.child(name), "must be undefined to be structural");
    }
    if source.get("properties").is_some_and(|fields| fields.get("metadata").is_some()) {
        let properties = Place::Field(source.place, "properties");
        faults.forbidden(Place::Key(&properties, "metadata").path(), "must not be specified in a nested position");
    }
}

/// Rules for the structure of a value.
pub fn structure(source: Source, position: Position, node: &Subschema, faults: &mut Violations) {
    let place = source.place;
    if node.kind == Some(JsonType::Array) && source.get("items").is_none() {
        faults.required(place.child("items"), "must be specified");
    }
    if position.level == Level::Root {
        root(source, node, faults);
    }
    if node.form == Form::IntOrString {
        for other in ["x-kubernetes-preserve-unknown-fields", "x-kubernetes-embedded-resource"] {
            if source.has(other) {
                faults.invalid(place.child(other), &true.into(), "must be false if x-kubernetes-int-or-string is true");
            }
        }
    }
    if node.form == Form::Embedded {
        embedded(source, node, faults);
    } else if !source.has("type") && node.form == Form::Plain && !node.preserve {
        let detail = match position.level {
            Level::Root => "must not be empty at the root",
            Level::Item => "must not be empty for specified array items",
            Level::Field => "must not be empty for specified object fields",
        };
        faults.required(place.child("type"), detail);
    }
}

fn root(source: Source, node: &Subschema, faults: &mut Violations) {
    if !matches!(node.others, Others::Undefined) {
        faults.forbidden(source.place.child("additionalProperties"), "must not be used at the root");
    }
    if node.nullable {
        faults.forbidden(source.place.child("nullable"), "nullable cannot be true at the root");
    }
    if let Some(kind) = node.kind.filter(|kind| *kind != JsonType::Object) {
        faults.invalid(source.place.child("type"), &kind.name().into(), "must be object at the root");
    }
}

fn embedded(source: Source, node: &Subschema, faults: &mut Violations) {
    let place = source.place;
    must_be_object(source, node, "x-kubernetes-embedded-resource is true", faults);
    if !matches!(node.others, Others::Undefined) {
        let detail = "must not be used if x-kubernetes-embedded-resource is set";
        faults.forbidden(place.child("additionalProperties"), detail);
    }
    if !node.preserve && node.fields.is_empty() {
        let detail =
            "must not be empty if x-kubernetes-embedded-resource is true without x-kubernetes-preserve-unknown-fields";
        faults.required(place.child("properties"), detail);
    }
}

fn must_be_object(source: Source, node: &Subschema, reason: &str, faults: &mut Violations) {
    let detail = format!("must be object if {reason}");
    match source.get("type").filter(|kind| !is_empty(kind)) {
        _ if node.kind == Some(JsonType::Object) => {}
        None => faults.required(source.place.child("type"), &detail),
        Some(kind) => faults.invalid(source.place.child("type"), kind, &detail),
    }
}

/// Rules for `apiVersion`, `kind` and `metadata`, whose structure is known without the schema.
pub fn metadata(source: Source, position: Position, node: &Subschema, faults: &mut Violations) {
    let is_root = position.level == Level::Root;
    if !is_root && node.form != Form::Embedded {
        return;
    }
    let properties = Place::Field(source.place, "properties");
    for (name, kind) in [("kind", JsonType::String), ("apiVersion", JsonType::String), ("metadata", JsonType::Object)] {
        if let Some(field) = node.fields.get(name).filter(|field| field.kind != Some(kind)) {
            let told = field.kind.map_or("", JsonType::name);
            let place = Place::Key(&properties, name);
            faults.invalid(place.child("type"), &told.into(), &format!("must be {}", kind.name()));
        }
    }
    let schema = source.get("properties").and_then(|fields| fields.get("metadata"));
    if is_root && schema.is_some_and(|schema| !restricts_names_only(schema)) {
        let detail = "must not specify anything other than name and generateName, but metadata is implicitly specified";
        faults.forbidden(Place::Key(&properties, "metadata").path(), detail);
    }
}

fn restricts_names_only(metadata: &Value) -> bool {
    let is_name = |name: &String| matches!(name.as_str(), "name" | "generateName");
    metadata.as_object().into_iter().flatten().all(|(keyword, value)| match keyword.as_str() {
        "type" | "default" => true,
        "properties" => value.as_object().is_none_or(|fields| fields.keys().all(is_name)),
        _ => is_empty(value),
    })
}
