//! Writes the parts of an audit event as JSON. It is done by hand because every write request pays for it.

use std::io::Write as _;

use crate::identity::Identity;
use shoal_model::Timestamp;

/// Maximum length of a string that a client chooses, in bytes.
pub const MAX_TEXT_BYTES: usize = 8 << 10;
/// Kubernetes' suffix for a truncated user agent.
const TRUNCATED: &str = "...TRUNCATED";

/// Appends JSON that is already encoded.
pub fn raw(out: &mut Vec<u8>, json: &str) {
    out.extend_from_slice(json.as_bytes());
}

/// Appends a quoted string.
pub fn string(out: &mut Vec<u8>, text: &str) {
    // No early exit, so that the compiler vectorizes the loop.
    let needs_escape = text.bytes().fold(false, |found, byte| found | matches!(byte, ..0x20 | b'"' | b'\\'));
    if needs_escape {
        // Writing a string to a `Vec` cannot fail.
        let _ = serde_json::to_writer(out, text);
    } else {
        out.push(b'"');
        raw(out, text);
        out.push(b'"');
    }
}

/// Appends `"name":`, after a comma unless it begins an object. `name` must need no escaping.
pub fn key(out: &mut Vec<u8>, name: &str) {
    separate(out);
    out.push(b'"');
    raw(out, name);
    raw(out, "\":");
}

/// Appends a comma, unless an object or a list has just begun.
pub fn separate(out: &mut Vec<u8>) {
    if !matches!(out.last(), Some(b'{' | b'[')) {
        out.push(b',');
    }
}

/// Appends a field unless its value is empty, and truncates the value at `max_bytes`.
pub fn limited_field(out: &mut Vec<u8>, name: &str, value: &str, max_bytes: usize) {
    if value.is_empty() {
        return;
    }
    key(out, name);
    if value.len() <= max_bytes {
        return string(out, value);
    }
    let start = value.get(..value.floor_char_boundary(max_bytes)).unwrap_or_default();
    string(out, &format!("{start}{TRUNCATED}"));
}

/// Appends a field unless its value is empty.
pub fn field(out: &mut Vec<u8>, name: &str, value: &str) {
    limited_field(out, name, value, MAX_TEXT_BYTES);
}

/// Appends a `UserInfo`.
pub fn user(out: &mut Vec<u8>, user: &Identity) {
    out.push(b'{');
    field(out, "username", &user.user);
    field(out, "uid", &user.uid);
    if !user.groups.is_empty() {
        key(out, "groups");
        strings(out, user.each_group());
    }
    if !user.extra.is_empty() {
        key(out, "extra");
        out.push(b'{');
        for (name, values) in &*user.extra {
            separate(out);
            string(out, name);
            out.push(b':');
            strings(out, values.iter().map(String::as_str));
        }
        out.push(b'}');
    }
    out.push(b'}');
}

/// Appends a quoted `MicroTime`.
pub fn time(out: &mut Vec<u8>, time: Timestamp) {
    // Without a fraction `jiff` prints `2026-11-20T08:00:00Z`, several times faster than `strftime`.
    let _ = write!(out, "\"{}", time.whole_seconds().jiff());
    out.pop();
    out.push(b'.');
    let micros = time.0.rem_euclid(1_000_000);
    out.extend([100_000, 10_000, 1000, 100, 10, 1].map(|unit| b'0' + (micros / unit % 10) as u8));
    raw(out, "Z\"");
}

fn strings<'a>(out: &mut Vec<u8>, items: impl Iterator<Item = &'a str>) {
    out.push(b'[');
    for item in items {
        separate(out);
        string(out, item);
    }
    out.push(b']');
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn audit_time_is_a_micro_time() {
        for micros in [0, 1, 120_000, 1_798_000_000_999_999] {
            let mut out = Vec::new();
            time(&mut out, Timestamp(micros));
            assert_eq!(out, format!("\"{}\"", Timestamp(micros).rfc3339_micro()).as_bytes());
        }
    }

    #[test]
    fn audit_field_is_escaped_and_truncated() {
        let mut out = b"{".to_vec();
        field(&mut out, "empty", "");
        field(&mut out, "a", "x\"\n\\{");
        limited_field(&mut out, "b", "aéb", 2);
        out.push(b'}');
        assert!(!out.contains(&b'\n'));
        assert_eq!(serde_json::from_slice::<Value>(&out).unwrap(), json!({ "a": "x\"\n\\{", "b": "a...TRUNCATED" }));
    }
}
