//! Converts OpenAPI schemas to CEL declarations, with Kubernetes' escaping of field names and its size estimates.
//!
//! The figures are those of `k8s.io/apiserver/pkg/cel/common/schemas.go`, so that cost estimates agree with Kubernetes.

use std::borrow::Cow;
use std::sync::Arc;

use serde_json::{Map, Value};

use crate::types::{DeclField, DeclKind, DeclType, ListKind, ObjectType, RESERVED_WORDS, TRUNCATED, Type};

/// The largest request, from which the sizes of unbounded values are derived.
pub const MAX_REQUEST_BYTES: u64 = 3 * 1024 * 1024;

/// Type names are paths, so their total size would otherwise be quadratic in the size of the schema.
const MAX_TYPE_NAME_BYTES: usize = 256;

/// Schemas below this depth are not exposed. JSON parsing has the same limit.
const MAX_DEPTH: usize = 128;

const ESCAPES: [(&str, &str); 4] = [("__", "__underscores__"), (".", "__dot__"), ("-", "__dash__"), ("/", "__slash__")];

/// Converts `schema`, and names its type `name`. Returns `None` if CEL cannot see values of the schema: it has no
/// type, or it is a list or map of such values. A resource root also has `apiVersion`, `kind`, `metadata.name` and
/// `metadata.generateName`.
pub fn declare(schema: &Value, name: &str, is_resource_root: bool) -> Option<Arc<DeclType>> {
    convert(schema, name, is_resource_root, 0)
}

/// Returns the name by which expressions select the property `name`, or `None` if there is none.
pub fn escape(name: &str) -> Option<Cow<'_, str>> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-' | '/');
    if name.chars().next()?.is_ascii_digit() || !name.chars().all(is_allowed) {
        return None;
    }
    if RESERVED_WORDS.contains(&name) {
        return Some(format!("__{name}__").into());
    }
    let replace = |name: Cow<'_, str>, (plain, escaped): &(&str, &str)| Cow::Owned(name.replace(plain, escaped));
    Some(ESCAPES.iter().filter(|(plain, _)| name.contains(plain)).fold(Cow::Borrowed(name), replace))
}

fn convert(schema: &Value, name: &str, is_resource: bool, depth: usize) -> Option<Arc<DeclType>> {
    if depth > MAX_DEPTH {
        return None;
    }
    let mut decl = if is_set(schema, "x-kubernetes-int-or-string") {
        sized(Type::Dyn, DeclKind::IntOrString, max_string_bytes(schema).unwrap_or(MAX_REQUEST_BYTES - 2), 1)
    } else {
        match schema.get("type")?.as_str()? {
            "array" => list(schema, name, depth)?,
            "object" => match schema.get("additionalProperties").filter(|values| values.is_object()) {
                Some(values) => map(schema, values, name, depth)?,
                None => object(schema, name, is_resource, depth),
            },
            "string" => string(schema),
            "boolean" => sized(Type::Bool, DeclKind::Bool, 0, 4),
            "number" => sized(Type::Double, DeclKind::Double, 0, 1),
            "integer" => sized(Type::Int, DeclKind::Int, 0, 1),
            _ => return None,
        }
    };
    decl.nullable = is_set(schema, "nullable");
    Some(Arc::new(decl))
}

fn child(schema: &Value, parent: &str, step: &str, depth: usize) -> Option<Arc<DeclType>> {
    let name = if parent.len() + step.len() < MAX_TYPE_NAME_BYTES {
        format!("{parent}.{step}")
    } else {
        format!("{}{TRUNCATED}", parent.trim_end_matches('.'))
    };
    convert(schema, &name, is_set(schema, "x-kubernetes-embedded-resource"), depth + 1)
}

fn list(schema: &Value, name: &str, depth: usize) -> Option<DeclType> {
    let items = child(schema.get("items")?, name, "@idx", depth)?;
    let max_items = count(schema, "maxItems").unwrap_or((MAX_REQUEST_BYTES - 2) / (items.min_serialized_size + 1));
    let kind = match schema.get("x-kubernetes-list-type").and_then(Value::as_str) {
        Some("set") => ListKind::Set,
        Some("map") => ListKind::Map(strings(schema, "x-kubernetes-list-map-keys").map(Box::from).collect()),
        _ => ListKind::Atomic,
    };
    Some(sized(Type::list(items.cel_type.clone()), DeclKind::List(items, kind), max_items, 2))
}

fn map(schema: &Value, values: &Value, name: &str, depth: usize) -> Option<DeclType> {
    let values = child(values, name, "@elem", depth)?;
    // An entry also has a key of about two bytes, its quotes, a colon and a comma.
    let unbounded = (MAX_REQUEST_BYTES - 2) / (values.min_serialized_size + 6);
    let cel_type = Type::map(Type::String, values.cel_type.clone());
    Some(sized(cel_type, DeclKind::Map(values), count(schema, "maxProperties").unwrap_or(unbounded), 2))
}

fn object(schema: &Value, name: &str, is_resource: bool, depth: usize) -> DeclType {
    let implied = if is_resource && !declares_resource_fields(schema) { resource_fields(schema) } else { Map::new() };
    let declared = schema.get("properties").and_then(Value::as_object).into_iter().flatten();
    let mut required: Vec<&str> = strings(schema, "required").collect();
    required.sort_unstable();
    let mut fields = Vec::new();
    let mut min_size = 2;
    for (property, schema) in declared.filter(|(property, _)| !implied.contains_key(*property)).chain(&implied) {
        let escaped = escape(property);
        // A space keeps the type of a field that cannot be escaped apart from those of its siblings.
        let step = escaped.clone().unwrap_or_else(|| format!(" {property}").into());
        let Some(decl) = child(schema, name, &step, depth) else { continue };
        if required.binary_search(&property.as_str()).is_ok() && schema.get("default").is_none_or(Value::is_null) {
            min_size += property.len() as u64 + decl.min_serialized_size + 4;
        }
        fields.push(DeclField { name: property.as_str().into(), escaped: escaped.map(Box::from), decl });
    }
    let object = Arc::new(ObjectType::new(name, fields));
    sized(Type::Object(object.clone()), DeclKind::Object(object), 0, min_size)
}

fn declares_resource_fields(schema: &Value) -> bool {
    let has_type = |path: &str, expected: &str| schema.pointer(path).is_some_and(|found| found == expected);
    has_type("/properties/kind/type", "string")
        && has_type("/properties/apiVersion/type", "string")
        && has_type("/properties/metadata/type", "object")
        && has_type("/properties/metadata/properties/name/type", "string")
        && has_type("/properties/metadata/properties/generateName/type", "string")
}

fn resource_fields(schema: &Value) -> Map<String, Value> {
    let string = serde_json::json!({"type": "string"});
    // A name is a DNS subdomain, and a generated suffix has at least one character.
    let [name, prefix] = [("name", 253), ("generateName", 252)].map(|(field, max)| {
        let declared = schema.pointer(&format!("/properties/metadata/properties/{field}/maxLength"));
        let max = declared.and_then(Value::as_u64).map_or(max, |declared| declared.min(max));
        serde_json::json!({"type": "string", "maxLength": max})
    });
    let metadata = serde_json::json!({"type": "object", "properties": {"name": name, "generateName": prefix}});
    Map::from_iter([("apiVersion".into(), string.clone()), ("kind".into(), string), ("metadata".into(), metadata)])
}

fn string(schema: &Value) -> DeclType {
    let unbounded = MAX_REQUEST_BYTES - 2;
    match schema.get("format").and_then(Value::as_str) {
        Some("byte") => sized(Type::Bytes, DeclKind::Bytes, count(schema, "maxLength").unwrap_or(unbounded), 2),
        Some("duration") => sized(Type::Duration, DeclKind::Duration, 32, 3),
        Some("date") => sized(Type::Timestamp, DeclKind::Date, 12, 12),
        Some("date-time") => sized(Type::Timestamp, DeclKind::DateTime, 32, 21),
        _ => {
            let choices = schema.get("enum").and_then(Value::as_array).into_iter().flatten();
            let longest_choice = choices.map(|choice| choice.as_str().map_or(0, |text| text.len() as u64)).max();
            sized(Type::String, DeclKind::String, max_string_bytes(schema).or(longest_choice).unwrap_or(unbounded), 2)
        }
    }
}

/// `maxLength` counts code points, and each can take four bytes.
fn max_string_bytes(schema: &Value) -> Option<u64> {
    count(schema, "maxLength").map(|length| length.saturating_mul(4))
}

fn sized(cel_type: Type, kind: DeclKind, max_elements: u64, min_serialized_size: u64) -> DeclType {
    DeclType { cel_type, kind, nullable: false, max_elements, min_serialized_size }
}

fn count(schema: &Value, keyword: &str) -> Option<u64> {
    Some(schema.get(keyword)?.as_i64()?.max(0).unsigned_abs())
}

fn strings<'a>(schema: &'a Value, keyword: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    schema.get(keyword).and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str)
}

fn is_set(schema: &Value, keyword: &str) -> bool {
    schema.get(keyword) == Some(&Value::Bool(true))
}
