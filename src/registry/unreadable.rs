//! Records that this release cannot decode: what clients hear of them, and what stands in for one that is deleted.
//!
//! `get` shows such an object as far as it is JSON, with a warning that says what is wrong, so that it can be mended; lists
//! leave it out and name it; a watch treats it as not selected; a deletion needs its key and its revision only.

#![allow(clippy::indexing_slicing, reason = "a field of a JSON object that is made here")]

use serde_json::{Value, json};

use crate::errors::parse;
use shoal_kube::resource::{Resource, id};
use shoal_kube::status::Status;
use shoal_model::{ObjectKey, Timestamp, Uid};
use shoal_store::Record;
use shoal_view::Stored as _;

/// What a client is warned of that gets the object; `None` where it can be read.
///
/// # Errors
/// 500 where there is nothing to show: it is not even JSON.
pub fn warning(record: &Record) -> Result<Option<String>, Status> {
    if record.is_readable() {
        return Ok(None);
    }
    let _ = parse(&record.value)?;
    let fault = record.object().fault().map(|fault| fault.reason).unwrap_or_default();
    Ok(Some(format!("this object cannot be decoded, and controllers ignore it: {fault}; fix or delete it")))
}

/// What a client is warned of that gets a list without them; `None` where there are none.
pub fn left_out(keys: &[ObjectKey]) -> Option<String> {
    let first = keys.first()?;
    let names: Vec<String> = keys.iter().map(ToString::to_string).collect();
    Some(format!(
        "{} of the objects cannot be decoded and are omitted: {}; get {} to see why, then fix or delete them",
        keys.len(),
        names.join(", "),
        first.name
    ))
}

/// The object that is deleted in place of one that cannot be read: nothing holds it, but a namespace is emptied first, as
/// any other.
pub(super) fn stand_in(resource: &Resource, record: &Record, uid: Uid, now: Timestamp) -> Value {
    let known = record.object();
    let uid = if known.uid().is_empty() { uid.to_string() } else { known.uid().to_owned() };
    let mut object = json!({
        "apiVersion": resource.api_version(), "kind": resource.kind,
        "metadata": {
            "name": &*record.key.name, "uid": uid, "creationTimestamp": now.rfc3339(),
            "resourceVersion": record.modified.to_string(),
        },
    });
    if !record.key.namespace.is_empty() {
        object["metadata"]["namespace"] = (*record.key.namespace).into();
    }
    if resource.id == id::NAMESPACES {
        object["spec"] = json!({ "finalizers": ["kubernetes"] });
    }
    object
}
