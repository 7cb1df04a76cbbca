//! Writes the same compact JSON as `serde_json`, which looks at each byte of a string separately.

use std::io::Write as _;

use serde_json::Value;

use super::scan::{is_plain, plain_length};

/// A value has more nested objects and lists than the caller allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TooDeep;

/// Appends a value with at most `levels` nested objects and lists.
///
/// # Errors
/// If it has more. Part of it has then been appended.
pub fn write_value(out: &mut Vec<u8>, value: &Value, levels: usize) -> Result<(), TooDeep> {
    match value {
        Value::String(text) => write_string(out, text),
        Value::Object(fields) => {
            let levels = levels.checked_sub(1).ok_or(TooDeep)?;
            out.push(b'{');
            for (name, value) in fields {
                write_key(out, name);
                // Most values are strings, which are not worth a call.
                match value {
                    Value::String(text) => write_string(out, text),
                    _ => write_value(out, value, levels)?,
                }
                out.push(b',');
            }
            close(out, b'}');
        }
        Value::Array(items) => {
            let levels = levels.checked_sub(1).ok_or(TooDeep)?;
            out.push(b'[');
            for item in items {
                write_value(out, item, levels)?;
                out.push(b',');
            }
            close(out, b']');
        }
        // Writing a scalar to a vector cannot fail.
        Value::Null | Value::Bool(_) | Value::Number(_) => drop(serde_json::to_writer(out, value)),
    }
    Ok(())
}

/// Appends a string in quotes.
#[inline]
pub fn write_string(out: &mut Vec<u8>, text: &str) {
    out.push(b'"');
    write_escaped(out, text);
    out.push(b'"');
}

/// Appends a string in quotes, and a colon.
#[inline]
pub fn write_key(out: &mut Vec<u8>, name: &str) {
    out.push(b'"');
    write_escaped(out, name);
    out.extend_from_slice(b"\":");
}

/// Appends the content of a string, without quotes around it.
#[inline]
pub(crate) fn write_escaped(out: &mut Vec<u8>, text: &str) {
    if is_plain(text.as_bytes()) {
        out.extend_from_slice(text.as_bytes());
    } else {
        write_with_escapes(out, text.as_bytes());
    }
}

/// Ends an object or a list in which a comma follows each member.
#[inline]
pub fn close(out: &mut Vec<u8>, bracket: u8) {
    match out.last_mut() {
        Some(last @ b',') => *last = bracket,
        _ => out.push(bracket),
    }
}

#[inline(never)]
fn write_with_escapes(out: &mut Vec<u8>, mut rest: &[u8]) {
    while let Some((plain, [special, after @ ..])) = rest.split_at_checked(plain_length(rest)) {
        out.extend_from_slice(plain);
        write_escape(out, *special);
        rest = after;
    }
    out.extend_from_slice(rest);
}

fn write_escape(out: &mut Vec<u8>, byte: u8) {
    let letter = match byte {
        b'"' | b'\\' => byte,
        b'\n' => b'n',
        b'\r' => b'r',
        b'\t' => b't',
        0x08 => b'b',
        0x0c => b'f',
        _ => return drop(write!(out, "\\u{byte:04x}")),
    };
    out.extend_from_slice(&[b'\\', letter]);
}
