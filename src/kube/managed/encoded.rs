//! Top-level parts of a set of fields, such as `f:spec`, as JSON text.
//!
//! The fields of an object's creator are as large as the object, and most writes change none of them. Their text is
//! written directly from a new object, and later copied from one stored version to the next.

use std::cmp::Ordering;

use bytes::Bytes;
use serde_json::Value;

use super::field_set::{FieldSet, field_step};
use super::place::{Merge, Place};
use super::scope::{IDENTITY, is_managed};
use crate::json::{self, close, is_plain, write_escaped, write_key};
use crate::resource::Resource;

/// Structures that built-in types have even if the client has not written them.
pub(super) const ALWAYS_THERE: [&str; 9] = [
    "containers",
    "jobTemplate",
    "metadata",
    "scaleTargetRef",
    "spec",
    "status",
    "strategy",
    "template",
    "updateStrategy",
];

/// Initial capacity of the text of a new object's fields.
const USUAL_BYTES: usize = 4 << 10;

/// Steps from the root of a set, each with the text of its node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct EncodedSteps(pub Vec<(String, Bytes)>);

impl EncodedSteps {
    /// The fields that the creator of `object` manages.
    pub fn of_new(resource: &Resource, object: &Value) -> Self {
        let root = Place::root(resource);
        let has_implied = matches!(root, Place::BuiltIn { .. });
        let mut text = Vec::with_capacity(USUAL_BYTES);
        let mut ranges = Vec::new();
        for (name, value) in object.as_object().into_iter().flatten() {
            let start = text.len();
            let is_written = match name.as_str() {
                "metadata" => write_parts(&mut text, value, root.field(name), has_implied, &IDENTITY),
                _ if !is_managed(resource, None, name) => false,
                _ => write_field(&mut text, name, value, root, has_implied),
            };
            if is_written {
                ranges.push((field_step(name), start..text.len()));
            }
        }
        let text = Bytes::from(text);
        Self(ranges.into_iter().map(|(step, range)| (step, text.slice(range))).collect())
    }

    /// Moves the steps that `is_wanted` selects to `fields`.
    pub fn decode_into(&mut self, fields: &mut FieldSet, is_wanted: impl Fn(&str) -> bool) {
        self.0.retain(|(step, text)| {
            if !is_wanted(step) {
                return true;
            }
            // The text is as deep as the object or the stored text that it came from.
            let node = json::read(text, usize::MAX);
            debug_assert!(node.is_some(), "the fields of {step} are not JSON");
            node.map(|node| fields.0.insert(step.clone(), node)).is_none()
        });
    }
}

/// Writes the node of a field of the object at `parent`. Returns false, and writes nothing, if it has no members.
///
/// If `has_implied`, the fields in [`ALWAYS_THERE`] existed before the write, so only their content is new.
fn write_field(out: &mut Vec<u8>, name: &str, value: &Value, parent: Place<'_>, has_implied: bool) -> bool {
    let is_implied = has_implied && !value.is_string() && ALWAYS_THERE.contains(&name);
    if !value.is_object() && !value.is_array() {
        out.extend_from_slice(b"{}");
        return true;
    }
    let place = parent.field(name);
    if is_implied && place.is_granular(value) {
        return write_parts(out, value, place, true, &[]);
    }
    if is_implied && is_blank(value) {
        return false;
    }
    write_member(out, value, place);
    true
}

/// Writes the node of a value that is a member itself.
fn write_member(out: &mut Vec<u8>, value: &Value, place: Place<'_>) {
    let start = out.len();
    out.extend_from_slice(br#"{".":{},"#);
    if !write_steps(out, value, place, false, &[]) {
        out.truncate(start + 1);
    }
    close(out, b'}');
}

/// Writes the node of a value that is no member itself, unless nothing in it is one.
fn write_parts(out: &mut Vec<u8>, value: &Value, place: Place<'_>, has_implied: bool, ignored: &[&str]) -> bool {
    out.push(b'{');
    let has_members = write_steps(out, value, place, has_implied, ignored);
    if has_members {
        close(out, b'}');
    } else {
        out.pop();
    }
    has_members
}

/// Writes the steps below a value in the order of their bytes, each with a comma after it. Returns whether there are any.
fn write_steps(out: &mut Vec<u8>, value: &Value, place: Place<'_>, has_implied: bool, ignored: &[&str]) -> bool {
    let start = out.len();
    match (place.merge(value), value) {
        (Merge::Fields, Value::Object(fields)) => {
            for (name, value) in fields.iter().filter(|(name, _)| !ignored.contains(&name.as_str())) {
                let before = out.len();
                out.extend_from_slice(b"\"f:");
                write_escaped(out, name);
                if value.is_string() {
                    out.extend_from_slice(b"\":{},");
                    continue;
                }
                out.extend_from_slice(b"\":");
                if write_field(out, name, value, place, has_implied) {
                    out.push(b',');
                } else {
                    out.truncate(before);
                }
            }
        }
        (merge @ (Merge::Set | Merge::Keys(_)), Value::Array(items)) => {
            if write_named_items(out, &merge, items, place.item()).is_some() {
                return out.len() > start;
            }
            let mut steps = place.steps(&merge, items);
            // Of several items with one key, the last counts.
            steps.sort_by(|one, other| one.0.cmp(&other.0));
            for (step, item) in steps.chunk_by(|one, other| one.0 == other.0).filter_map(<[_]>::last) {
                write_key(out, step);
                write_member(out, item, place.item());
                out.push(b',');
            }
        }
        _ => {}
    }
    out.len() > start
}

/// Writes the steps of a list whose only key is `name`, as most lists of a pod have it, without building and escaping each step.
/// Returns `None`, and writes nothing, for other lists and for names with escapes.
fn write_named_items(out: &mut Vec<u8>, merge: &Merge<'_>, items: &[Value], place: Place<'_>) -> Option<()> {
    if !matches!(merge, Merge::Keys(keys) if matches!(keys[..], ["name"])) {
        return None;
    }
    let mut named: Vec<(&[u8], &Value)> = Vec::with_capacity(items.len());
    for item in items {
        named.push((json::field(item, "name")?.as_str().map(str::as_bytes).filter(|name| is_plain(name))?, item));
    }
    named.sort_by(|one, other| compare_quoted(one.0, other.0));
    for (name, item) in named.chunk_by(|one, other| one.0 == other.0).filter_map(<[_]>::last) {
        out.extend_from_slice(br#""k:{\"name\":\""#);
        out.extend_from_slice(name);
        out.extend_from_slice(br#"\"}":"#);
        write_member(out, item, place);
        out.push(b',');
    }
    Some(())
}

/// Compares two names as if a quote followed each.
fn compare_quoted(one: &[u8], other: &[u8]) -> Ordering {
    let common = one.len().min(other.len());
    let next = |name: &[u8]| name.get(common).copied().unwrap_or(b'"');
    one.get(..common).cmp(&other.get(..common)).then_with(|| next(one).cmp(&next(other)))
}

/// Whether a value consists only of empty structures that are always there.
fn is_blank(value: &Value) -> bool {
    let is_implied = |(name, value): (&String, &Value)| ALWAYS_THERE.contains(&name.as_str()) && is_blank(value);
    value.as_object().is_some_and(|fields| fields.iter().all(is_implied))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::catalog::Catalog;
    use crate::managed::compare::Difference;

    #[test]
    fn named_items_are_written_like_decoded_steps() {
        let pods = Catalog::built_in().by_kind("v1", "Pod").unwrap();
        let place = Place::root(pods).field("spec").field("containers").item().field("env");
        for names in [["a", "a b", "a!", "a#", ""], ["b", "a", "b", "é", "ab"], ["a", "\"", "\\", "\n", "b"]] {
            let items: Value = names.iter().map(|name| json!({ "name": name, "value": "v" })).collect();
            let mut text = Vec::new();
            assert!(write_parts(&mut text, &items, place, false, &[]));
            let decoded = Difference::between(&json!([]), &items, place).set;
            assert_eq!(String::from_utf8(text).unwrap(), Value::Object(decoded.0).to_string());
        }
    }
}
