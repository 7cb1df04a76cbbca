//! Reduces a structural schema to what OpenAPI v2 can express.

use serde_json::Value;

/// Drops what version 2 of `OpenAPI` has no words for. Names of properties are no keywords.
pub fn reduce(schema: &mut Value) {
    let Some(fields) = schema.as_object_mut() else { return };
    let is_open = ["nullable", "x-kubernetes-preserve-unknown-fields", "x-kubernetes-int-or-string"];
    if is_open.iter().any(|name| fields.get(*name) == Some(&Value::Bool(true))) {
        fields.retain(|name, _| name == "description" || name.starts_with("x-kubernetes-"));
    }
    fields.retain(|name, _| !matches!(name.as_str(), "oneOf" | "anyOf" | "allOf" | "not" | "default"));
    for (name, inner) in fields {
        match name.as_str() {
            "properties" => inner.as_object_mut().into_iter().flatten().for_each(|(_, property)| reduce(property)),
            "items" | "additionalProperties" => reduce(inner),
            _ => {}
        }
    }
}
