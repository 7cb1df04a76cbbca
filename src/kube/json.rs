//! Reads fields of untyped objects, by JSON pointer; what is missing or of another type reads as empty.
//!
//! `read` and `write` convert between values and text on the write path. `scan` is their search in strings.
//! `walk` uses the same reader to pick parts of stored text.

mod read;
mod scan;
#[cfg(test)]
mod tests;
mod walk;
mod write;

use serde_json::Value;

pub use self::read::{Reader, read};
pub(crate) use self::scan::is_plain;
pub(crate) use self::write::write_escaped;
pub use self::write::{TooDeep, close, write_key, write_string, write_value};
pub use shoal_document::pointer::{at, field, is_same, is_true, list, nested_mut, number, set, text};

/// A lower bound on the length of a value's JSON. Escapes do not count, and other scalars than strings count one byte.
pub(crate) fn min_length(value: &Value) -> usize {
    match value {
        Value::String(text) => text.len() + 2,
        Value::Array(items) => items.iter().fold(1, |sum, item| sum + min_length(item) + 1),
        Value::Object(fields) => fields.iter().fold(1, |sum, (name, field)| sum + name.len() + min_length(field) + 4),
        _ => 1,
    }
}
