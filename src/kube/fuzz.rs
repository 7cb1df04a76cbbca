//! What must hold of any bytes that a client or a disk may have: what is accepted can be decoded by the type of its kind,
//! and loses nothing by it. For fuzzing, and for tests that draw documents.

#![allow(clippy::panic, reason = "a finding of the fuzzer is a panic")]

use serde_json::{Value, json};

use super::decode::{Format, Limits, decode};
use super::object::{self, Object};
use super::print::{self, IncludeObject};
use super::resource::ObjectType;
use super::resource::{Resource, TABLE, Verb};
use super::schema::{self, Fault};
use super::{default, managed, patch};
use shoal_model::{Revision, Timestamp};

/// Kinds that clients can make.
pub fn rows() -> impl Iterator<Item = &'static Resource> {
    TABLE.iter().map(|row| &**row).filter(|row| row.verbs.contains(&Verb::Create))
}

/// The kind that a byte chooses.
pub fn row(at: u8) -> Option<&'static Resource> {
    rows().nth(usize::from(at))
}

/// Reads a body: its first byte chooses the format, its second the kind.
///
/// # Panics
/// Where what is accepted could not be read back.
pub fn document(bytes: &[u8]) {
    let [format, kind, body @ ..] = bytes else { return };
    let Some(format) = [Format::Json, Format::Yaml, Format::Protobuf].get(usize::from(*format)) else { return };
    let Some(row) = row(*kind) else { return };
    if let Ok(decoded) = decode(body, *format, Limits::REQUEST) {
        accept(row, decoded.value);
    }
}

/// Patches an object: the first byte chooses the language, the second the kind; a newline parts the object from the patch.
///
/// # Panics
/// Where what comes out is deeper or larger than a body may be, or could not be read back.
pub fn patches(bytes: &[u8]) {
    let [language, kind, rest @ ..] = bytes else { return };
    let languages = [patch::Kind::Json, patch::Kind::Merge, patch::Kind::Strategic];
    let Some(language) = languages.get(usize::from(*language)) else { return };
    let Some(row) = row(*kind) else { return };
    let Some(end) = rest.iter().position(|byte| *byte == b'\n') else { return };
    let (object, asked) = rest.split_at(end);
    let read = |bytes: &[u8]| decode(bytes, Format::Json, Limits::REQUEST).map(|decoded| decoded.value);
    let (Ok(object), Ok(asked)) = (read(object), read(asked)) else { return };
    if let Ok(patched) = patch::apply(*language, row.type_name, &object, &asked) {
        assert_eq!(Limits::REQUEST.check(&patched), Ok(()), "{patched}");
        accept(row, patched);
    }
}

/// Applies configurations, one a line, by two managers in turn; the first byte chooses the kind.
///
/// # Panics
/// Where a forced apply conflicts, or a manager conflicts with what it has just applied.
pub fn applies(bytes: &[u8]) {
    let [kind, lines @ ..] = bytes else { return };
    let Some(row) = row(*kind) else { return };
    let (api_version, mut live) = (&row.api_version(), None);
    for (line, manager) in lines.split(|byte| *byte == b'\n').zip(["one", "other"].into_iter().cycle()) {
        let Ok(decoded) = decode(line, Format::Json, Limits::REQUEST) else { continue };
        let config = headed(row, decoded.value);
        let names_managers = config.pointer("/metadata/managedFields").is_some();
        if !config.is_object() || names_managers || !schema::check(row.type_name, &config).is_empty() {
            continue;
        }
        let by = managed::Writer { manager, is_named: true, api_version, subresource: None, now: Timestamp::default() };
        match managed::apply(row, live.as_ref(), &config, &by, true) {
            Ok(object) => {
                assert_eq!(managed::apply(row, Some(&object), &config, &by, false).err(), None, "{config}");
                live = Some(object);
            }
            Err(status) => assert_ne!(status.code, 409, "{config}"),
        }
    }
}

/// Reads a stored record; the first byte chooses the kind.
///
/// # Panics
/// Where it passes for readable, and is not.
pub fn record(bytes: &[u8]) {
    let [kind, value @ ..] = bytes else { return };
    let Some(row) = row(*kind).filter(|row| row.stored_as.is_none()) else { return };
    let object = Object::read(row.key("a", "b"), Revision(1), value.to_vec().into());
    if object.is_readable() {
        through_type(row, value).unwrap_or_else(|error| panic!("{}: {error}: {value:?}", row.kind));
    }
}

/// Takes a document as the API does, where its schema lets it; gives whether it was taken.
///
/// # Panics
/// Where what is taken could not be read back, or not all of it.
pub fn accept(row: &Resource, mut document: Value) -> bool {
    let is_wrong = |found: &schema::Finding| matches!(found.fault, Fault::WrongType(_));
    if !document.is_object() || schema::check(row.type_name, &document).iter().any(is_wrong) {
        return false;
    }
    let row = match (&row.stored_as, row.conversion) {
        (Some(stored), Some(conversion)) => {
            document = (conversion.to_storage)(document);
            &**stored
        }
        _ => row,
    };
    default::apply(row, &mut document);
    crate::strategy::times::settle(row, &Value::Null, &mut document, Timestamp::default());
    let document = headed(row, document);
    assert_eq!(object::check(&row.id.to_string(), &document), Ok(()), "{document}");
    let read = through_type(row, document.to_string().as_bytes());
    let read = read.unwrap_or_else(|error| panic!("{}: {error}: {document}", row.kind));
    assert_eq!(lost(&document, &read, ""), None, "{}: {document}", row.kind);
    print::table(row, [&document], Timestamp::default(), IncludeObject::Metadata, true, json!({}));
    true
}

/// A document with the head that the API gives every object.
pub fn headed(row: &Resource, mut document: Value) -> Value {
    if let Some(fields) = document.as_object_mut() {
        if !fields.get("metadata").is_some_and(Value::is_object) {
            fields.insert("metadata".into(), json!({}));
        }
        fields.insert("kind".into(), row.kind.into());
        fields.insert("apiVersion".into(), row.api_version().into());
    }
    document
}

/// What the type that planners, agents and clients use makes of a document.
///
/// # Errors
/// Where it is none of that type.
pub fn through_type(row: &Resource, bytes: &[u8]) -> Result<Value, String> {
    if let ObjectType::BuiltIn(built_in) = &row.object_type {
        return (built_in.through)(bytes);
    }
    serde_json::from_slice(bytes).map_err(|error| format!("{}: {error}", row.kind))
}

/// The first place where `whole` lacks something that `part` says. Absent, null and unset are the same.
pub fn lost(part: &Value, whole: &Value, path: &str) -> Option<String> {
    match (part, whole) {
        (Value::Null, _) => None,
        (Value::Object(part), Value::Object(whole)) => part
            .iter()
            .find_map(|(name, value)| lost(value, whole.get(name).unwrap_or(&Value::Null), &format!("{path}.{name}"))),
        (Value::Array(part), Value::Array(whole)) if part.len() == whole.len() => {
            let mut pairs = part.iter().zip(whole).enumerate();
            pairs.find_map(|(at, (part, whole))| lost(part, whole, &format!("{path}[{at}]")))
        }
        (part, whole) if part == whole || part.as_f64().is_some_and(|part| whole.as_f64() == Some(part)) => None,
        (part, whole) => Some(format!("{path}: {part} became {whole}")),
    }
}
