//! What the server itself does to an object on its way in: identity, times, generation, who may write which half.
//!
//! `deletion` decides what a DELETE means for an object; `times` settles since when taints and conditions hold; `service`
//! and `pod` hold what only those kinds need.

mod deletion;
pub(crate) mod ephemeral;
mod pairing;
pub(crate) mod pod;
pub(crate) mod resize;
pub(crate) mod service;
pub(crate) mod times;

pub use pod::{container_qos_class, has_pod_level_resources};

use serde_json::{Map, Value, json};

pub use deletion::{Deletion, Mark, Propagation, deletion, finished, mark};
pub use pod::set_condition;

use crate::json;
use crate::resource::Resource;
use crate::status::{Cause, Status};
use shoal_model::{Timestamp, Uid};

/// Who writes, as objects tell it.
pub trait Requester: std::fmt::Debug + Sync {
    /// `username`, and `uid`, `groups` and `extra` where there are any.
    fn user_info(&self) -> Value;
}

/// What a write is stamped with.
#[derive(Debug, Clone, Copy)]
pub struct Stamp<'a> {
    /// When it happens.
    pub now: Timestamp,
    /// The uid of a new object.
    pub uid: Uid,
    /// What `generateName` is completed with.
    pub suffix: &'a str,
    /// Who asks.
    pub requester: &'a dyn Requester,
}

/// Kubernetes cuts the prefix so that the made name has at most 63 bytes.
const GENERATE_NAME_MAX: usize = 58;

/// Makes a client's body a new object: identity, creation time, first generation, no status of its own. Whoever took the body
/// has checked that it is one of this resource.
///
/// # Errors
/// Where the body names another namespace than the request, or a version.
pub fn prepare_create(res: &Resource, namespace: &str, value: &mut Value, stamp: &Stamp) -> Result<(), Status> {
    identify(res, value);
    let meta = metadata(value)?;
    agree_on_namespace(meta, namespace)?;
    if text(meta, "resourceVersion").is_some_and(|version| version.parse::<u64>().is_ok_and(|version| version > 0)) {
        return Err(Status::bad_request("resourceVersion should not be set on objects to be created"));
    }
    complete_name(meta, stamp.suffix);
    for field in ["resourceVersion", "selfLink", "deletionTimestamp", "deletionGracePeriodSeconds"] {
        meta.remove(field);
    }
    meta.insert("creationTimestamp".into(), stamp.now.rfc3339().into());
    meta.insert("uid".into(), stamp.uid.to_string().into());
    if res.rules.counts_generations() {
        meta.insert("generation".into(), 1.into());
    }
    if let Some(status) = res.rules.initial_status() {
        json::set(value, "status", status);
    }
    res.rules.prepare_create(value, stamp);
    times::settle(res, &Value::Null, value, stamp.now);
    Ok(())
}

/// Makes a client's body the next version of `old`: what the server owns is carried over, spec and status change only
/// through their own doors, and the generation counts changes of the spec. Whoever took the body has checked that it is about
/// this object.
///
/// # Errors
/// Where its metadata are none, or would begin its deletion.
pub fn prepare_update(
    res: &Resource,
    subresource: Option<&str>,
    old: &Value,
    new: &mut Value,
    stamp: &Stamp,
) -> Result<(), Status> {
    // A binding is made from `old` itself, so there is nothing to carry over.
    if subresource == Some("binding") {
        return Ok(());
    }
    identify(res, new);
    if subresource.is_none() {
        refuse_deletion(res, old, new)?;
    }
    carry_identity(json::at(old, "/metadata"), metadata(new)?);
    match subresource {
        Some("status" | "approval") => carry(old, new, "spec"),
        Some("finalize") => carry(old, new, "status"),
        _ if res.subresource("status").is_some() => carry(old, new, "status"),
        _ => {}
    }
    res.rules.prepare_update(subresource, old, new);
    times::settle(res, old, new, stamp.now);
    if subresource != Some("status") {
        count_generation(res, old, new);
    }
    Ok(())
}

/// Takes out owners that are named twice; gives the warning about that.
pub fn merge_owners(value: &mut Value) -> Option<String> {
    let owners = value.get_mut("metadata")?.get_mut("ownerReferences")?.as_array_mut();
    let owners = owners.filter(|owners| owners.len() > 1)?;
    let (mut seen, mut twice) = (std::collections::BTreeSet::new(), Vec::new());
    owners.retain(|owner| {
        let is_new = seen.insert(owner.to_string());
        if !is_new {
            twice.push(json::text(owner, "/uid").to_owned());
        }
        is_new
    });
    let said = ".metadata.ownerReferences contains duplicate entries, which are merged; duplicate UID(s) observed";
    (!twice.is_empty()).then(|| format!("{said}: {}", twice.join(", ")))
}

/// Only a DELETE marks an object as deleted.
fn refuse_deletion(res: &Resource, old: &Value, new: &Value) -> Result<(), Status> {
    let cause = |name: &str| {
        let value = json::field(json::at(new, "/metadata"), name).filter(|value| !value.is_null())?;
        Some(Cause::invalid(format!("metadata.{name}"), value, "field is immutable"))
    };
    let causes: Vec<Cause> =
        ["deletionTimestamp", "deletionGracePeriodSeconds"].into_iter().filter_map(cause).collect();
    if causes.is_empty() || !json::at(old, "/metadata/deletionTimestamp").is_null() {
        return Ok(());
    }
    Err(Status::invalid(res.id.group, res.kind, json::text(old, "/metadata/name"), causes))
}

fn identify(res: &Resource, value: &mut Value) {
    json::set(value, "apiVersion", res.api_version());
    json::set(value, "kind", res.kind);
}

/// The object's metadata, made where it is missing.
fn metadata(value: &mut Value) -> Result<&mut Map<String, Value>, Status> {
    let meta = value.as_object_mut().map(|object| object.entry("metadata").or_insert(Value::Null));
    if let Some(meta) = meta {
        if meta.is_null() {
            *meta = json!({});
        }
        if let Value::Object(meta) = meta {
            return Ok(meta);
        }
    }
    Err(Status::bad_request("metadata is not an object"))
}

fn text<'a>(map: &'a Map<String, Value>, field: &str) -> Option<&'a str> {
    map.get(field).and_then(Value::as_str)
}

fn agree_on_namespace(meta: &mut Map<String, Value>, namespace: &str) -> Result<(), Status> {
    let have = text(meta, "namespace").unwrap_or_default();
    if namespace.is_empty() {
        meta.remove("namespace");
    } else if have.is_empty() {
        meta.insert("namespace".into(), namespace.into());
    } else if have != namespace {
        let why = "the namespace of the provided object does not match the namespace sent on the request";
        return Err(Status::bad_request(why));
    }
    Ok(())
}

fn complete_name(meta: &mut Map<String, Value>, suffix: &str) {
    if text(meta, "name").is_some_and(|name| !name.is_empty()) {
        return;
    }
    if let Some(prefix) = text(meta, "generateName").filter(|prefix| !prefix.is_empty()) {
        let prefix: String = prefix.chars().take(GENERATE_NAME_MAX).collect();
        meta.insert("name".into(), format!("{prefix}{suffix}").into());
    }
}

/// What of an object's metadata only the server says, once it exists.
const IDENTITY: [&str; 7] =
    ["name", "namespace", "uid", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds", "generation"];

fn carry_identity(old: &Value, meta: &mut Map<String, Value>) {
    IDENTITY.iter().for_each(|field| carry_field(old, meta, field));
    if text(meta, "generateName").is_none() {
        carry_field(old, meta, "generateName");
    }
    meta.remove("selfLink");
}

fn carry_field(old: &Value, new: &mut Map<String, Value>, field: &str) {
    match json::field(old, field) {
        // Most writes leave the field alone, and comparing is cheaper than copying.
        Some(value) if new.get(field) == Some(value) => None,
        Some(value) => new.insert(field.into(), value.clone()),
        None => new.remove(field),
    };
}

/// Gives the next version a field of the last one.
pub(crate) fn carry(old: &Value, new: &mut Value, field: &str) {
    if let Some(new) = new.as_object_mut() {
        carry_field(old, new, field);
    }
}

/// Gives the next version a field of the last one's metadata.
pub(crate) fn carry_metadata_field(old: &Value, new: &mut Value, field: &str) {
    if let Some(meta) = new.get_mut("metadata").and_then(Value::as_object_mut) {
        carry_field(json::at(old, "/metadata"), meta, field);
    }
}

/// Keeps the metadata that a status update cannot change, like `ResetObjectMetaForStatus` in Kubernetes.
pub(crate) fn carry_user_metadata(old: &Value, new: &mut Value) {
    for field in ["labels", "annotations", "finalizers", "ownerReferences"] {
        carry_metadata_field(old, new, field);
    }
}

/// Gives the next version a field that is below a part of the last one.
pub(crate) fn carry_field_in(old: &Value, new: &mut Value, part: &str, field: &str) {
    let Some(object) = new.as_object_mut() else { return };
    let part_of_new = object.entry(part).or_insert_with(|| json!({}));
    if let Some(part_of_new) = part_of_new.as_object_mut() {
        carry_field(old.get(part).unwrap_or(&Value::Null), part_of_new, field);
    }
}

fn count_generation(res: &Resource, old: &Value, new: &mut Value) {
    let changed = res.rules.counts_generations() && res.rules.is_new_generation(old, new);
    if changed && let Some(meta) = new.get_mut("metadata").and_then(Value::as_object_mut) {
        let generation = meta.get("generation").and_then(Value::as_i64).unwrap_or(0);
        meta.insert("generation".into(), generation.saturating_add(1).into());
    }
}

#[cfg(test)]
pub(crate) mod tests;
