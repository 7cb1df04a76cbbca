//! Whether a record is selected, reading no more of it than the selectors ask for.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::value::RawValue;

use super::parse;
use crate::options::Selection;
use shoal_kube::fields;
use shoal_kube::resource::Resource;
use shoal_kube::status::Status;
use shoal_model::selector::FieldTerm;
use shoal_store::Record;

#[derive(Deserialize)]
struct Head<'a> {
    #[serde(borrow, default)]
    metadata: Metadata<'a>,
}

#[derive(Deserialize, Default)]
struct Metadata<'a> {
    #[serde(borrow, default)]
    labels: Option<&'a RawValue>,
}

/// A text that is copied only where it has escapes.
#[derive(Deserialize, PartialEq, Eq, PartialOrd, Ord)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

/// The text that a selector on `path` compares with.
///
/// # Errors
/// Where the record cannot be read.
pub fn field<'r>(resource: &Resource, record: &'r Record, path: &str) -> Result<Cow<'r, str>, Status> {
    record.decoded.field(path, || Ok(fields::value(resource, &parse(&record.value)?, path)))
}

/// Whether `record` is in the selection.
pub fn selected(resource: &Resource, selection: &Selection, record: &Record) -> Result<bool, Status> {
    let terms = &selection.fields.terms;
    let by_key = |term: &FieldTerm| key_field(record, &term.path).map(|have| (have == term.value) == term.equal);
    if terms.iter().any(|term| by_key(term) == Some(false)) {
        return Ok(false);
    }
    let mut rest = terms.iter().filter(|term| key_field(record, &term.path).is_none());
    match (rest.next(), rest.next()) {
        (None, _) => {}
        (Some(term), None) if (field(resource, record, &term.path)? == term.value) != term.equal => return Ok(false),
        (Some(_), None) => {}
        (Some(_), Some(_)) => {
            return Ok(fields::matches(resource, &selection.labels, &selection.fields, &parse(&record.value)?));
        }
    }
    if selection.labels.is_empty() { Ok(true) } else { labels_match(selection, labels_text(record)?) }
}

fn key_field<'a>(record: &'a Record, path: &str) -> Option<&'a str> {
    match path {
        "metadata.name" => Some(&record.key.name),
        "metadata.namespace" => Some(&record.key.namespace),
        _ => None,
    }
}

/// A record's labels as JSON.
pub fn labels_text(record: &Record) -> Result<&str, Status> {
    let head: Head<'_> = serde_json::from_slice(&record.value).map_err(|error| unreadable(&error))?;
    Ok(head.metadata.labels.map_or("{}", RawValue::get))
}

/// Whether labels, as JSON, are selected.
pub fn labels_match(selection: &Selection, labels: &str) -> Result<bool, Status> {
    let labels: BTreeMap<Text<'_>, Text<'_>> = serde_json::from_str(labels).map_err(|error| unreadable(&error))?;
    Ok(selection.labels.matches_with(|key| labels.iter().find(|(own, _)| own.0 == key).map(|(_, value)| &*value.0)))
}

fn unreadable(error: &serde_json::Error) -> Status {
    Status::internal(format!("a stored object cannot be read: {error}"))
}
