//! Reads untrusted JSON within limits, and finds the text of an object's field without decoding it.
//!
//! [`field`] replaces `serde_json`'s `RawValue`. The feature for that type also makes every decoded `Value` parse
//! the string under one reserved key as JSON again, without a depth limit.

use std::borrow::Cow;

use serde::Deserialize;
use serde::de::{Error as _, IgnoredAny};
use serde_json::{Deserializer, Error, Result};

/// The most values and keys that [`read`] accepts. About 10 MB of ordinary JSON have as many.
pub const MAX_VALUES: usize = 1_000_000;

/// The most values and keys in a message of a fixed structure, such as a token request.
pub const MAX_MESSAGE_VALUES: usize = 50_000;

/// The size of a JSON text. It is exact if the text is valid.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct JsonSize {
    /// Values and keys.
    pub values: usize,
    /// Levels of objects and lists.
    pub depth: usize,
}

/// Borrowed unless it has escapes.
#[derive(Deserialize)]
struct Key<'a>(#[serde(borrow)] Cow<'a, str>);

/// Decodes JSON from outside the process. The caller limits its length.
///
/// Fails if it has more than [`MAX_VALUES`] values and keys, or more than 127 levels, which is `serde_json`'s limit.
/// Fields that `T` ignores may be deeper, because skipping them uses no stack.
pub fn read<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T> {
    read_with_limit(bytes, MAX_VALUES)
}

/// Like [`read`], with another limit on values and keys.
pub fn read_with_limit<'a, T: Deserialize<'a>>(bytes: &'a [u8], max_values: usize) -> Result<T> {
    check_values(bytes, max_values)?;
    serde_json::from_slice(bytes)
}

/// Measures a text without allocating. A decoded `Value` can take 130 times the memory of its text.
pub fn measure(json: &[u8]) -> JsonSize {
    let mut size = JsonSize::default();
    let (mut depth, mut is_in_scalar) = (0_usize, false);
    let mut bytes = json.iter();
    while let Some(byte) = bytes.next() {
        let was_in_scalar = std::mem::take(&mut is_in_scalar);
        match byte {
            b'"' => {
                size.values += 1;
                while bytes.find(|byte| matches!(byte, b'"' | b'\\')) == Some(&b'\\') {
                    bytes.next();
                }
            }
            b'[' | b'{' => {
                depth += 1;
                size = JsonSize { values: size.values + 1, depth: size.depth.max(depth) };
            }
            b']' | b'}' => depth = depth.saturating_sub(1),
            b',' | b':' | b' ' | b'\t' | b'\n' | b'\r' => {}
            _ => {
                size.values += usize::from(!was_in_scalar);
                is_in_scalar = true;
            }
        }
    }
    size
}

/// Returns the text of the field `name` as a slice of `object`, or `None` if the field is absent or `null`.
///
/// Fails if `object` is not one valid JSON object, or has the field twice. Nesting uses no stack.
pub fn field<'a>(object: &'a [u8], name: &str) -> Result<Option<&'a str>> {
    let mut rest = expect(object, b'{')?;
    let mut found = None;
    let mut is_first = true;
    while !rest.starts_with(b"}") {
        if !std::mem::take(&mut is_first) {
            rest = expect(rest, b',')?;
        }
        let (Key(key), _, after_key) = split_value(rest)?;
        let (IgnoredAny, text, after_value) = split_value(expect(after_key, b':')?)?;
        if key == name && found.replace(text).is_some() {
            return Err(Error::custom(format_args!("duplicate field `{name}`")));
        }
        rest = skip_whitespace(after_value);
    }
    if !expect(rest, b'}')?.is_empty() {
        return Err(Error::custom("trailing characters"));
    }
    found.filter(|text| *text != b"null").map(|text| str::from_utf8(text).map_err(Error::custom)).transpose()
}

fn check_values(json: &[u8], max_values: usize) -> Result<()> {
    // A text has no more values than bytes.
    if json.len() > max_values && measure(json).values > max_values {
        return Err(Error::custom(format_args!("more than {max_values} values")));
    }
    Ok(())
}

/// Returns the first value of `json`, its text, and the text after it.
fn split_value<'a, T: Deserialize<'a>>(json: &'a [u8]) -> Result<(T, &'a [u8], &'a [u8])> {
    let mut values = Deserializer::from_slice(json).into_iter();
    let value = values.next().ok_or_else(|| Error::custom("EOF while parsing an object"))??;
    let (text, rest) = json.split_at(values.byte_offset());
    Ok((value, text, rest))
}

/// Removes `byte`, and the whitespace around it, from the start of `json`.
fn expect(json: &[u8], byte: u8) -> Result<&[u8]> {
    let rest = skip_whitespace(json).strip_prefix(&[byte]);
    rest.map(skip_whitespace).ok_or_else(|| Error::custom(format_args!("expected `{}`", char::from(byte))))
}

fn skip_whitespace(mut json: &[u8]) -> &[u8] {
    while let [b' ' | b'\t' | b'\n' | b'\r', rest @ ..] = json {
        json = rest;
    }
    json
}

#[cfg(test)]
mod tests {
    use super::{JsonSize, field, measure, read, read_with_limit};

    #[test]
    fn measure_counts_values_keys_and_levels() {
        for (text, values, depth) in [
            ("", 0, 0),
            (" -1.5e+3 ", 1, 0),
            ("[[ ],{},true,null]", 5, 2),
            (r#"{"a\"[,":"\\","b":[{"":0}]}"#, 8, 3),
            (r#"]"\"#, 1, 0),
        ] {
            assert_eq!(measure(text.as_bytes()), JsonSize { values, depth }, "{text}");
        }
    }

    #[test]
    fn read_limits_values_and_depth() {
        assert_eq!(read_with_limit::<Vec<u8>>(b"[1, 2]", 3).unwrap(), [1, 2]);
        assert_eq!(read_with_limit::<Vec<u8>>(b"[1, 2]", 2).unwrap_err().to_string(), "more than 2 values");
        let nested = |levels| read::<serde_json::Value>(("[".repeat(levels) + &"]".repeat(levels)).as_bytes());
        assert!(nested(127).is_ok());
        assert!(nested(128).unwrap_err().to_string().starts_with("recursion limit exceeded"));
    }

    #[test]
    fn field_returns_the_text_as_written() {
        for (object, expected) in [
            (r#"{"a":{"b": [1, "}"]},"c":2}"#, Some(r#"{"b": [1, "}"]}"#)),
            (" {\"c\" : true ,\n\"a\" : 1e2 } ", Some("1e2")),
            (r#"{"\u0061":"\"x"}"#, Some(r#""\"x""#)),
            (r#"{"c":{"a":1}}"#, None),
            (r#"{"a":null}"#, None),
            ("{ }", None),
        ] {
            assert_eq!(field(object.as_bytes(), "a").unwrap(), expected, "{object}");
        }
    }

    #[test]
    fn field_rejects_invalid_objects() {
        let unfinished = ["", "{", r#"{"a""#, r#"{"a":"#, r#"{"a":1"#, r#"{"a":1,"#];
        let malformed = ["[1]", "{1:2}", r#"{,"a":1}"#, r#"{"a":1,}"#, r#"{"a":1 "b":2}"#, r#"{"a":1,"b":[}"#, "{}{}"];
        for object in unfinished.into_iter().chain(malformed).chain([r#"{"a":null,"a":2}"#]) {
            assert!(field(object.as_bytes(), "a").is_err(), "{object}");
        }
        assert!(field(b"{\"a\":\"\xff\"}", "a").is_err());
    }

    #[test]
    fn field_skips_deep_nesting() {
        let nested = "[".repeat(1_000_000) + &"]".repeat(1_000_000);
        assert_eq!(field(format!(r#"{{"b":{nested},"a":1}}"#).as_bytes(), "a").unwrap(), Some("1"));
    }

    #[test]
    fn serde_json_has_no_reserved_keys() {
        for key in ["$serde_json::private::RawValue", "$serde_json::private::Number"] {
            let value: serde_json::Value = serde_json::from_str(&format!(r#"{{"{key}":"1"}}"#)).unwrap();
            assert_eq!(value.get(key).and_then(serde_json::Value::as_str), Some("1"), "{value}");
        }
    }
}
