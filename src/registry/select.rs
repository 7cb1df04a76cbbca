//! Whether a record is selected, reading no more of it than the selectors ask for.

use std::borrow::{Borrow, Cow};
use std::collections::BTreeMap;

use serde::Deserialize;

use crate::errors::parse;
use crate::options::Selection;
use shoal_kube::fields;
use shoal_kube::json::Reader;
use shoal_kube::resource::{Resource, id};
use shoal_kube::status::Status;
use shoal_model::json_text;
use shoal_model::selector::FieldTerm;
use shoal_store::{Record, RecordHandle};
use shoal_view::Stored as _;

/// A text that is copied only where it has escapes.
#[derive(Deserialize, PartialEq, Eq, PartialOrd, Ord)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

impl Borrow<str> for Text<'_> {
    fn borrow(&self) -> &str {
        &self.0
    }
}

/// The labels of an object.
pub struct Labels<'a>(BTreeMap<Text<'a>, Text<'a>>);

impl<'a> Labels<'a> {
    /// From their JSON.
    pub fn read(json: &'a str) -> Result<Self, Status> {
        serde_json::from_str(json).map(Self).map_err(|error| unreadable(&error))
    }

    /// The value of one.
    pub fn get(&self, key: &str) -> Option<&Cow<'a, str>> {
        self.0.get(key).map(|value| &value.0)
    }
}

/// The text that a selector on `path` compares with.
///
/// # Errors
/// Where the record cannot be read.
pub fn field<'r>(resource: &Resource, record: &'r Record, path: &str) -> Result<Cow<'r, str>, Status> {
    record.decoded.field(path, || {
        // The watch hub needs the node of every changed pod, often before the cache has decoded the pod.
        if resource.id == id::PODS
            && path == "spec.nodeName"
            && let Some(name) = node_name(record)
        {
            return Ok(name);
        }
        Ok(fields::value(resource, &parse(&record.value)?, path))
    })
}

/// Reads a pod's node without decoding the rest. `None` if the pod is malformed.
fn node_name(pod: &Record) -> Option<String> {
    let Some(name) = text_at(pod, &["spec", "nodeName"])? else { return Some(String::new()) };
    parse(name.as_bytes()).ok()?.as_str().map(str::to_owned)
}

/// See [`Reader::text_at`]. `None` if the record is unreadable.
fn text_at<'r>(record: &'r Record, path: &[&str]) -> Option<Option<&'r str>> {
    Reader::new(str::from_utf8(&record.value).ok().filter(|_| record.is_readable())?).text_at(path)
}

/// False if a remembered field rules the version out, so that it need not be unpacked for [`selected`].
pub fn may_be_selected(selection: &Selection, version: &RecordHandle) -> bool {
    let holds =
        |term: &FieldTerm| version.known_field(&term.path).is_none_or(|have| (have == term.value) == term.equal);
    matches!(version, RecordHandle::Whole(_)) || selection.fields.terms.iter().all(holds)
}

/// Like [`selected`], for a version that may be packed.
pub fn is_version_selected(resource: &Resource, selection: &Selection, version: &RecordHandle) -> Result<bool, Status> {
    Ok(may_be_selected(selection, version) && selected(resource, selection, &version.record())?)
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

/// For a custom resource that is converted, selectable fields must be read from the converted object. Returns the part
/// of `selection` that stored records can answer in that case, and `None` if they can answer all of it.
pub fn before_conversion(resource: &Resource, selection: &Selection) -> Option<Selection> {
    let is_metadata = |term: &FieldTerm| term.path.starts_with("metadata.");
    if resource.custom().is_none() || !resource.is_converted() || selection.fields.terms.iter().all(is_metadata) {
        return None;
    }
    let mut stored = selection.clone();
    stored.fields.terms.retain(is_metadata);
    Some(stored)
}

fn key_field<'a>(record: &'a Record, path: &str) -> Option<&'a str> {
    match path {
        "metadata.name" => Some(&record.key.name),
        "metadata.namespace" => Some(&record.key.namespace),
        _ => None,
    }
}

/// A record's labels as JSON. They are looked for once.
pub fn labels_text(record: &Record) -> Result<&str, Status> {
    let span = record.decoded.labels(|| {
        let field = |object, name| json_text::field(object, name).map_err(|error| unreadable(&error));
        let labels = match text_at(record, &["metadata", "labels"]) {
            Some(labels) => labels,
            None => field(&record.value, "metadata")?.map_or(Ok(None), |text| field(text.as_bytes(), "labels"))?,
        };
        let offset = |at: *const u8| u32::try_from(at.addr() - record.value.as_ptr().addr()).unwrap_or(0);
        let span = labels.map(|labels| labels.as_bytes().as_ptr_range());
        Ok::<_, Status>(span.map_or(0..0, |span| offset(span.start)..offset(span.end)))
    })?;
    let text = record.value.get(span.start as usize..span.end as usize).filter(|text| !text.is_empty());
    Ok(text.and_then(|text| str::from_utf8(text).ok()).unwrap_or("{}"))
}

/// Whether labels, as JSON, are selected.
pub fn labels_match(selection: &Selection, labels: &str) -> Result<bool, Status> {
    let labels = Labels::read(labels)?;
    Ok(selection.labels.matches_with(|key| labels.get(key).map(|value| &**value)))
}

fn unreadable(error: &serde_json::Error) -> Status {
    Status::internal(format!("a stored object cannot be decoded: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_kube::catalog::Catalog;
    use shoal_model::Revision;

    #[test]
    fn node_name_is_that_of_the_decoded_pod() {
        let pods = Catalog::built_in().by_id(id::PODS).unwrap();
        for json in [
            r#"{"spec":{"nodeName":"n\u0031"}}"#,
            r#"{"spec":{"nodeSelector":{"nodeName":"n"}}}"#,
            r#"{"spec":{"nodeName":null}}"#,
            r#"{"spec":{"nodeName":7}}"#,
            "{}",
            r#"{"metadata":{},"spec":{"nodeName":"n\u0031"}}"#,
            r#"{"metadata":{},"spec":{"nodeSelector":{"nodeName":"n"},"nodeName":null}}"#,
        ] {
            let record = Record::copied(pods.key("a", "b"), Revision(1), json.into());
            let expected = fields::value(pods, &parse(json.as_bytes()).unwrap(), "spec.nodeName");
            assert_eq!(field(pods, &record, "spec.nodeName").unwrap(), expected, "{json}");
        }
    }
}
