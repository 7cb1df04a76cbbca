//! Reads fields of untyped objects by JSON pointer. A field that is missing or has another type reads as empty.

use std::cmp::Ordering;

use serde_json::Value;

/// Whatever is there; null where nothing is.
pub fn at<'v>(value: &'v Value, pointer: &str) -> &'v Value {
    // `Value::pointer` allocates twice for each step, to undo escapes that few pointers have.
    let Some(mut path) = pointer.strip_prefix('/') else { return value.pointer(pointer).unwrap_or(&Value::Null) };
    let mut found = value;
    loop {
        let length = path.bytes().position(|byte| matches!(byte, b'/' | b'~')).unwrap_or(path.len());
        let (step, rest) = path.split_at(length);
        let next = match found {
            _ if rest.starts_with('~') => return value.pointer(pointer).unwrap_or(&Value::Null),
            Value::Array(items) => step.parse::<usize>().ok().and_then(|index| items.get(index)),
            _ => field(found, step),
        };
        match (next, rest.strip_prefix('/')) {
            (Some(next), Some(rest)) => (found, path) = (next, rest),
            (last, _) => return last.unwrap_or(&Value::Null),
        }
    }
}

/// The value at a path of field names, to change it. Unlike `Value::pointer_mut`, it allocates nothing.
pub fn nested_mut<'v>(value: &'v mut Value, path: &[&str]) -> Option<&'v mut Value> {
    path.iter().try_fold(value, |value, name| value.as_object_mut()?.get_mut(*name))
}

/// A field of an object.
pub fn field<'v>(object: &'v Value, name: &str) -> Option<&'v Value> {
    /// Up to here comparing lengths is cheaper than the map's search, which compares the bytes of every key that it passes.
    const FEW: usize = 16;
    let fields = object.as_object()?;
    if fields.len() > FEW {
        return fields.get(name);
    }
    let initial = |text: &str| text.as_bytes().first().copied().unwrap_or_default();
    let first = initial(name);
    // The keys are sorted, and `spec`, `status`, `uid` and `value` are among the last.
    let is_late = first >= b's';
    let beyond = if is_late { Ordering::Less } else { Ordering::Greater };
    let mut rest = fields.iter();
    loop {
        let (key, value) = if is_late { rest.next_back()? } else { rest.next()? };
        match initial(key).cmp(&first) {
            Ordering::Equal if is_same(key, name) => return Some(value),
            order if order == beyond => return None,
            _ => {}
        }
    }
}

/// Compares two names. For the usual lengths, two overlapping loads are cheaper than a call of `memcmp`.
#[inline]
pub fn is_same(one: &str, other: &str) -> bool {
    fn has_same_ends<const N: usize>(one: &[u8], other: &[u8]) -> bool {
        one.first_chunk::<N>() == other.first_chunk() && one.last_chunk::<N>() == other.last_chunk()
    }
    let (one, other) = (one.as_bytes(), other.as_bytes());
    match one.len() {
        length if length != other.len() => false,
        4..=8 => has_same_ends::<4>(one, other),
        9..=16 => has_same_ends::<8>(one, other),
        _ => one == other,
    }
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
