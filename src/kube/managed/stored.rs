//! The stored text of `metadata.managedFields`, read and written without decoding the sets of fields.

use bytes::Bytes;

use super::encoded::EncodedSteps;
use super::entries::{Entry, Manager, ManagerOperation};
use super::field_set::FieldSet;
use crate::json::{Reader, TooDeep, close, write_key, write_string, write_value};

/// The maximum nesting of a top-level step that stays text. With the five levels above it, it is within the limit for objects.
pub const MAX_ENCODED_DEPTH: usize = 90;

/// Reads a list exactly as [`write`] wrote it. `None` for any other text, which may still be valid.
pub(super) fn read(list: &Bytes) -> Option<Vec<Entry>> {
    let mut reader = Reader::new(str::from_utf8(list).ok()?);
    let mut entries = Vec::new();
    reader.skip("[")?;
    loop {
        entries.push(read_entry(&mut reader, list)?);
        if reader.skip(",").is_none() {
            return (reader.rest() == b"]").then_some(entries);
        }
    }
}

fn read_entry(reader: &mut Reader<'_>, list: &Bytes) -> Option<Entry> {
    let api_version = read_text(reader, r#"{"apiVersion":""#)?;
    reader.skip(r#","fieldsType":"FieldsV1","fieldsV1":{""#)?;
    let mut encoded = EncodedSteps::default();
    loop {
        let step = reader.string()?;
        reader.skip(":")?;
        encoded.0.push((step, list.slice_ref(reader.skip_tree(MAX_ENCODED_DEPTH)?)));
        if reader.skip(",\"").is_none() {
            break;
        }
    }
    let name = read_text(reader, r#"},"manager":""#)?;
    let is_apply = reader.skip(r#","operation":"Apply""#).is_some();
    if !is_apply {
        reader.skip(r#","operation":"Update""#)?;
    }
    let operation = if is_apply { ManagerOperation::Apply } else { ManagerOperation::Update };
    let subresource = read_optional_text(reader, r#","subresource":""#)?;
    let time = read_optional_text(reader, r#","time":""#)?;
    reader.skip("}")?;
    Some(Entry {
        manager: Manager { name, operation, api_version, subresource },
        time,
        fields: FieldSet::default(),
        encoded,
    })
}

/// Reads the string after `opening`. An empty one is rejected, because normalization would remove its field.
fn read_text(reader: &mut Reader<'_>, opening: &str) -> Option<String> {
    reader.skip(opening)?;
    reader.string().filter(|text| !text.is_empty())
}

fn read_optional_text(reader: &mut Reader<'_>, opening: &str) -> Option<String> {
    if reader.rest().starts_with(opening.as_bytes()) { read_text(reader, opening) } else { Some(String::new()) }
}

/// Appends the list. Each set of fields may have `levels` nested objects.
pub(super) fn write(out: &mut Vec<u8>, entries: &[Entry], levels: usize) -> Result<(), TooDeep> {
    out.push(b'[');
    for entry in entries {
        out.extend_from_slice(br#"{"apiVersion":"#);
        write_string(out, &entry.manager.api_version);
        out.extend_from_slice(br#","fieldsType":"FieldsV1","fieldsV1":"#);
        write_fields(out, entry, levels)?;
        out.extend_from_slice(br#","manager":"#);
        write_string(out, &entry.manager.name);
        out.extend_from_slice(br#","operation":"#);
        write_string(out, entry.manager.operation.as_str());
        for (name, text) in [("subresource", &entry.manager.subresource), ("time", &entry.time)] {
            if !text.is_empty() {
                out.push(b',');
                write_key(out, name);
                write_string(out, text);
            }
        }
        out.extend_from_slice(b"},");
    }
    close(out, b']');
    Ok(())
}

/// Appends the decoded and the encoded steps of an entry, both of which are sorted, as one sorted object.
pub(super) fn write_fields(out: &mut Vec<u8>, entry: &Entry, levels: usize) -> Result<(), TooDeep> {
    let copy = |out: &mut Vec<u8>, (step, text): &(String, Bytes)| {
        write_key(out, step);
        out.extend_from_slice(text);
        out.push(b',');
    };
    let mut encoded = entry.encoded.0.iter().peekable();
    out.push(b'{');
    for (step, node) in &entry.fields.0 {
        while let Some(earlier) = encoded.next_if(|(other, _)| other < step) {
            copy(out, earlier);
        }
        write_key(out, step);
        write_value(out, node, levels.saturating_sub(1))?;
        out.push(b',');
    }
    encoded.for_each(|later| copy(out, later));
    close(out, b'}');
    Ok(())
}
