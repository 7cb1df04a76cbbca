//! Reads fields of untyped objects, by JSON pointer; what is missing or of another type reads as empty.

use serde_json::Value;

/// Whatever is there; null where nothing is.
pub fn at<'v>(value: &'v Value, pointer: &str) -> &'v Value {
    // `Value::pointer` allocates twice for each step, to undo escapes that few pointers have.
    let found = match pointer.strip_prefix('/').filter(|path| !path.contains('~')) {
        Some(path) => path.split('/').try_fold(value, |value, step| match value {
            Value::Array(items) => items.get(step.parse::<usize>().ok()?),
            _ => field(value, step),
        }),
        None => value.pointer(pointer),
    };
    found.unwrap_or(&Value::Null)
}

/// A field of an object.
pub fn field<'v>(object: &'v Value, name: &str) -> Option<&'v Value> {
    /// Up to here comparing lengths is cheaper than the map's search, which compares the bytes of every key that it passes.
    const FEW: usize = 16;
    let fields = object.as_object()?;
    if fields.len() > FEW {
        return fields.get(name);
    }
    let first = name.as_bytes().first();
    let is_it = |key: &str| key.len() == name.len() && key.as_bytes().first() == first && key == name;
    fields.iter().find_map(|(key, value)| is_it(key).then_some(value))
}

/// A text.
pub fn text<'v>(value: &'v Value, pointer: &str) -> &'v str {
    at(value, pointer).as_str().unwrap_or_default()
}

/// An integer.
pub fn number(value: &Value, pointer: &str) -> i64 {
    at(value, pointer).as_i64().unwrap_or_default()
}

/// A yes or no.
pub fn is_true(value: &Value, pointer: &str) -> bool {
    at(value, pointer).as_bool().unwrap_or_default()
}

/// A list.
pub fn list<'v>(value: &'v Value, pointer: &str) -> &'v [Value] {
    at(value, pointer).as_array().map_or(&[], Vec::as_slice)
}

/// Sets a field of an object; of anything else, nothing.
pub fn set(object: &mut Value, field: &str, to: impl Into<Value>) {
    if let Some(object) = object.as_object_mut() {
        object.insert(field.into(), to.into());
    }
}
