//! Checks the OpenAPI documents of an extension API server before they are served.
//!
//! All APIs share one version 2 document, and clients reject all of it for one bad schema. A server therefore contributes
//! only the paths of its group version and the definitions that they use, and nothing if any of these is malformed.

use serde::de::IgnoredAny;
use serde_json::{Map, Value, json};

use shoal_kube::json::{at, list};
use shoal_model::{CollectTree as _, json_text};
use shoal_plan::aggregation::RemoteApi;

const TYPES: [&str; 6] = ["array", "boolean", "integer", "number", "object", "string"];
/// The most values and keys in a version 2 document, which has at most 16 MiB.
const MAX_DOCUMENT_VALUES: usize = 2_000_000;
/// The totals of the shared parameters that are inlined.
const MAX_INLINED_BYTES: usize = 16 << 20;
const MAX_INLINED_VALUES: usize = 500_000;

/// Returns the JSON of the `paths` and `definitions` of `api` in a version 2 document.
pub fn extract_v2(api: &RemoteApi, document: &[u8]) -> Result<Vec<u8>, String> {
    let document: Value =
        json_text::read_with_limit(document, MAX_DOCUMENT_VALUES).map_err(|error| error.to_string())?;
    let prefix = format!("/apis/{}/", api.group_version());
    let all = at(&document, "/paths").as_object().ok_or("the document has no paths")?;
    let own = all.iter().filter(|(path, item)| path.starts_with(&prefix) && item.is_object());
    let mut paths: Map<String, Value> = own.map(|(path, item)| (path.clone(), item.clone())).collect_tree();
    check_inlined_size(&paths, &document)?;
    let mut pending = Vec::new();
    for item in paths.values_mut() {
        inline_parameters(item, &document)?;
        for operation in item.as_object_mut().into_iter().flat_map(Map::values_mut) {
            inline_parameters(operation, &document)?;
        }
        collect_path_schemas(item, &mut pending)?;
    }
    let mut definitions = Map::new();
    while let Some(name) = pending.pop() {
        if !definitions.contains_key(&name) {
            let schema = at(&document, "/definitions").get(&name).ok_or_else(|| format!("{name:?} is not defined"))?;
            check_schema(schema, &mut pending).map_err(|cause| format!("definition {name:?}: {cause}"))?;
            definitions.insert(name, schema.clone());
        }
    }
    Ok(json!({ "paths": paths, "definitions": definitions }).to_string().into_bytes())
}

/// Returns a version 3 document if it is a JSON object. It is served alone, so its content affects no other API.
pub fn check_v3(_api: &RemoteApi, document: &[u8]) -> Result<Vec<u8>, String> {
    serde_json::from_slice::<IgnoredAny>(document).map_err(|error| error.to_string())?;
    if !document.trim_ascii_start().starts_with(b"{") {
        return Err("the document is not a JSON object".into());
    }
    Ok(document.to_vec())
}

/// Fails if [`inline_parameters`] would copy too much for all `paths` together.
fn check_inlined_size(paths: &Map<String, Value>, document: &Value) -> Result<(), String> {
    let operations = paths.values().filter_map(Value::as_object).flat_map(Map::values);
    let parameters = paths.values().chain(operations).flat_map(|holder| list(holder, "/parameters"));
    let (mut bytes, mut values) = (0, 0);
    for shared in parameters.filter_map(|parameter| shared_parameter(parameter.get("$ref")?.as_str()?, document)) {
        let text = shared.to_string();
        bytes += text.len();
        values += json_text::measure(text.as_bytes()).values;
        if bytes > MAX_INLINED_BYTES || values > MAX_INLINED_VALUES {
            return Err(format!(
                "shared parameters expand to more than {MAX_INLINED_BYTES} bytes or {MAX_INLINED_VALUES} values"
            ));
        }
    }
    Ok(())
}

fn shared_parameter<'d>(reference: &str, document: &'d Value) -> Option<&'d Value> {
    at(document, "/parameters").get(reference.strip_prefix("#/parameters/")?)
}

/// Replaces references to shared parameters, which the merged document does not have.
fn inline_parameters(holder: &mut Value, document: &Value) -> Result<(), String> {
    /// Bounds the growth of a document that refers to one large parameter many times.
    const MAX_PARAMETER_BYTES: usize = 8 << 10;
    for parameter in holder.get_mut("parameters").and_then(Value::as_array_mut).into_iter().flatten() {
        if let Some(reference) = parameter.get("$ref").and_then(Value::as_str) {
            let shared = shared_parameter(reference, document);
            let shared = shared.filter(|shared| shared.to_string().len() <= MAX_PARAMETER_BYTES);
            *parameter = shared.ok_or_else(|| format!("{reference:?} is not defined or is too large"))?.clone();
        }
    }
    Ok(())
}

/// Checks the schemas of the parameters and responses below `value`.
fn collect_path_schemas(value: &Value, referenced: &mut Vec<String>) -> Result<(), String> {
    match value {
        Value::Array(items) => items.iter().try_for_each(|item| collect_path_schemas(item, referenced)),
        Value::Object(fields) => fields.iter().try_for_each(|(name, field)| match name.as_str() {
            "schema" => check_schema(field, referenced),
            _ => collect_path_schemas(field, referenced),
        }),
        _ => Ok(()),
    }
}

/// Applies the rules of the parser that kubectl uses (`k8s.io/kube-openapi/pkg/util/proto`), and collects the names of the
/// definitions that `schema` refers to.
fn check_schema(schema: &Value, referenced: &mut Vec<String>) -> Result<(), String> {
    let fields = schema.as_object().ok_or("a schema is not an object")?;
    if let Some(reference) = fields.get("$ref") {
        let name = reference.as_str().and_then(|reference| reference.strip_prefix("#/definitions/"));
        let name = name.filter(|_| !fields.contains_key("properties"));
        referenced.push(name.ok_or_else(|| format!("invalid reference {reference}"))?.to_owned());
    }
    let kind = fields.get("type");
    if kind.is_some_and(|kind| !TYPES.iter().any(|known| kind == known)) {
        return Err("a schema has an unknown type".to_owned());
    }
    if kind.is_some_and(|kind| kind == "array") && !fields.contains_key("items") {
        return Err("an array has no items".to_owned());
    }
    if fields.contains_key("properties") && kind.is_some_and(|kind| kind != "object") {
        return Err("a schema that is not an object has properties".to_owned());
    }
    let properties = at(schema, "/properties").as_object().into_iter().flat_map(Map::values);
    let alternatives = at(schema, "/allOf").as_array().into_iter().flatten();
    let values = fields.get("additionalProperties").filter(|values| !values.is_boolean());
    properties
        .chain(alternatives)
        .chain(values)
        .chain(fields.get("items"))
        .try_for_each(|inner| check_schema(inner, referenced))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aggregation_limits_the_total_of_inlined_parameters() {
        let spec = json!({ "group": "a.b", "version": "v1", "service": {} });
        let api = RemoteApi::read(&json!({ "metadata": { "name": "v1.a.b" }, "spec": spec })).unwrap();
        let extract = |references: usize| {
            let parameters = vec![json!({ "$ref": "#/parameters/p" }); references];
            let paths = json!({ "/apis/a.b/v1/c": { "parameters": parameters, "get": { "parameters": parameters } } });
            let document = json!({ "paths": paths, "parameters": { "p": { "enum": vec![0; 4000] } } });
            extract_v2(&api, document.to_string().as_bytes())
        };
        assert!(extract(2).is_ok());
        assert!(extract(63).unwrap_err().ends_with("more than 16777216 bytes or 500000 values"));
    }

    #[test]
    fn aggregation_rejects_schemas_that_would_break_the_merged_document() {
        let spec = json!({ "group": "a.b", "version": "v1", "service": {} });
        let api = RemoteApi::read(&json!({ "metadata": { "name": "v1.a.b" }, "spec": spec })).unwrap();
        for (schema, is_valid) in [
            (json!({ "type": "array", "items": { "$ref": "#/definitions/A" } }), true),
            (json!({ "type": "object", "additionalProperties": true }), true),
            (json!({ "$ref": "#/definitions/Missing" }), false),
            (json!({ "$ref": "other.json" }), false),
            (json!({ "type": "array" }), false),
            (json!({ "type": ["string", "null"] }), false),
            (json!({ "properties": { "a": { "type": "text" } } }), false),
            (json!({ "type": "string", "properties": {} }), false),
        ] {
            let item = json!({ "get": { "responses": { "200": { "schema": { "$ref": "#/definitions/A" } } } } });
            let document = json!({ "paths": { "/apis/a.b/v1/c": item }, "definitions": { "A": schema } });
            assert_eq!(extract_v2(&api, document.to_string().as_bytes()).is_ok(), is_valid, "{schema}");
        }
    }
}
