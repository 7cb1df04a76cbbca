//! Builds objects from the published OpenAPI schema, with chosen lists and maps at a chosen size.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

/// The fields from an object's root to a list or map. A list or map on the way has one item.
pub type FieldPath = Vec<String>;

/// The `definitions` of `/openapi/v2`.
pub struct Schemas(pub Value);

impl Schemas {
    /// Follows a reference, and returns the type's name, if it has one, with its schema.
    fn resolve<'a>(&'a self, schema: &'a Value) -> (&'a str, &'a Value) {
        match schema["$ref"].as_str().and_then(|reference| reference.strip_prefix("#/definitions/")) {
            Some(name) => (name, &self.0[name]),
            None => ("", schema),
        }
    }

    /// The lists and maps below `type_name`. Each type is visited once for all calls that share `visited`.
    pub fn collections(&self, type_name: &str, visited: &mut BTreeSet<String>) -> Vec<FieldPath> {
        let mut paths = Vec::new();
        if !visited.insert(type_name.to_owned()) {
            return paths;
        }
        for (field, schema) in self.0[type_name]["properties"].as_object().into_iter().flatten() {
            let item = item_of(schema);
            if item.is_some() {
                paths.push(vec![field.clone()]);
            }
            let (inner, _) = self.resolve(item.unwrap_or(schema));
            for rest in self.collections(inner, visited) {
                paths.push([vec![field.clone()], rest].concat());
            }
        }
        paths
    }

    /// An object of `type_name` in which each of `paths` has `size` different items.
    pub fn object(&self, type_name: &str, paths: &[FieldPath], size: usize) -> Value {
        let paths: Vec<&[String]> = paths.iter().map(Vec::as_slice).collect();
        self.value(&json!({ "$ref": format!("#/definitions/{type_name}") }), &paths, size, 0)
    }

    /// The `index`th distinct value of `schema`.
    fn value(&self, schema: &Value, paths: &[&[String]], size: usize, index: usize) -> Value {
        let (name, schema) = self.resolve(schema);
        if let Some(item) = item_of(schema) {
            let count = if paths.iter().any(|path| path.is_empty()) { size } else { 1 };
            let below: Vec<&[String]> = paths.iter().copied().filter(|path| !path.is_empty()).collect();
            let items =
                (0..count).map(|at| (at, self.value(item, if at == 0 { &below } else { &[] }, size, index + at)));
            return if schema["type"] == "array" {
                items.map(|(_, item)| item).collect()
            } else {
                Value::Object(items.map(|(at, item)| (text(at), item)).collect())
            };
        }
        let Some(properties) = schema["properties"].as_object() else { return leaf(name, schema, index) };
        let mut object = Map::new();
        for (field, property) in properties {
            let below: Vec<&[String]> =
                paths.iter().filter(|path| path.first() == Some(field)).map(|path| &path[1..]).collect();
            let is_required = schema["required"].as_array().is_some_and(|required| required.contains(&json!(field)));
            if is_required || !below.is_empty() || IDENTIFYING.contains(&field.as_str()) && property["$ref"].is_null() {
                object.insert(field.clone(), field_value(field, index, self.value(property, &below, size, index)));
            }
        }
        Value::Object(object)
    }
}

/// Optional fields that tell items apart, or without which most rules are skipped.
const IDENTIFYING: &[&str] = &["name", "key", "type", "ip", "port", "path", "image", "manager", "host"];

fn item_of(schema: &Value) -> Option<&Value> {
    [&schema["items"], &schema["additionalProperties"]].into_iter().find(|item| item.is_object())
}

/// Texts of one length that differ only at the end are the slowest to compare.
fn text(index: usize) -> String {
    format!("item-{index:06}")
}

/// Replaces a generated text by a valid one for the fields with a fixed format.
fn field_value(field: &str, index: usize, generated: Value) -> Value {
    match field {
        _ if !generated.is_string() => generated,
        "ip" => json!(format!("10.1.{}.{}", index / 250, index % 250 + 1)),
        "apiVersion" => json!("v1"),
        "operator" => json!("Exists"),
        _ => generated,
    }
}

fn leaf(type_name: &str, schema: &Value, index: usize) -> Value {
    match (schema["type"].as_str(), schema["format"].as_str()) {
        // The server rewrites the first one as `1M`, so an update changes the stored object at every size.
        _ if type_name.ends_with(".Quantity") => json!((index + 1_000_000).to_string()),
        _ if type_name.ends_with(".MicroTime") => json!("2026-01-01T00:00:00.000000Z"),
        (Some("string"), Some("date-time")) => json!("2026-01-01T00:00:00Z"),
        (Some("string"), Some("byte")) => json!(format!("{index:08}")),
        (Some("string"), Some("int-or-string")) | (Some("integer" | "number"), _) => json!(index + 1),
        (Some("string"), _) => json!(text(index)),
        (Some("boolean"), _) => json!(true),
        _ => json!({}),
    }
}
