//! The schema of a custom resource in the OpenAPI documents.

use serde_json::{Value, json};

use super::openapi_v2::reduce;
use crate::compressed::CompressedBytes;
use shoal_model::json_text;

/// Decodes the schema of a definition, and adds `apiVersion`, `kind` and `metadata` from the schema `built_in`.
pub fn schema(written: Option<&CompressedBytes>, v2: bool, built_in: &Value) -> Value {
    let written = written.and_then(|written| written.read().ok());
    // The text was encoded from a `Value` in this process, so it needs no limit.
    let schema = written.and_then(|text| json_text::read_with_limit::<Value>(&text, usize::MAX).ok());
    let Some(mut schema) = schema else { return json!({ "type": "object" }) };
    if v2 && schema.get("x-kubernetes-preserve-unknown-fields") == Some(&Value::Bool(true)) {
        // With any property named, clients would refuse all others.
        return json!({ "type": "object" });
    }
    if v2 {
        reduce(&mut schema);
    }
    let Some(fields) = schema.as_object_mut() else { return schema };
    let properties = fields.entry("properties").or_insert_with(|| json!({}));
    if let Some(properties) = properties.as_object_mut() {
        for name in ["apiVersion", "kind", "metadata"] {
            properties.insert(name.into(), crate::json::at(built_in, &format!("/properties/{name}")).clone());
        }
    }
    schema
}
