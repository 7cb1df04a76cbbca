//! Validation: what an object may not be, in Kubernetes' words and with the path of the field.
//!
//! Which rules a kind has is said in its file in `kinds`; the longer ones are here. `field` and `causes` are what rules are
//! made of; `syntax` and `names` know names, addresses and paths, `amounts` numbers; `meta` holds for every kind, `pod` for pods
//! and templates alike, `selector` and `claim` for whoever has one; `statuses` for what may only change by itself; the others are for single kinds.

pub(crate) mod amounts;
pub mod ca_bundle;
pub(crate) mod causes;
pub(crate) mod certificate;
pub(crate) mod claim;
pub mod conversion;
pub(crate) mod definition;
pub(crate) mod devices;
pub(crate) mod endpoints;
pub(crate) mod event;
pub(crate) mod field;
mod finalizer;
pub(crate) mod flow;
pub(crate) mod hooks;
pub(crate) mod ingress;
pub(crate) mod job;
pub(crate) mod limits;
pub(crate) mod meta;
pub(crate) mod metrics;
pub(crate) mod names;
pub(crate) mod network_policy;
pub(crate) mod node;
pub(crate) mod pod;
pub(crate) mod pod_certificate;
pub(crate) mod rbac;
pub(crate) mod secret;
pub(crate) mod selector;
pub(crate) mod service;
pub(crate) mod small;
pub(crate) mod statuses;
pub mod trust_bundle;
pub(crate) mod volume;
pub(crate) mod warnings;
pub(crate) mod workload;

use serde_json::Value;
pub use shoal_cel::formats::syntax;

use self::causes::Causes;
use self::field::Field;
pub use self::pod::resources::is_extended as is_extended_resource;
pub use self::warnings::{on_create as warnings_on_create, on_update as warnings_on_update};
use super::resource::Resource;
use super::status::{Cause, Status};

/// What is wrong with a new object, after defaulting and `strategy::prepare_create`. Empty where nothing is.
pub fn create(res: &Resource, value: &Value) -> Vec<Cause> {
    let mut found = Causes::default();
    let object = Field::root(value);
    meta::object(res, &object.get("metadata"), &mut found);
    res.rules.validate(&object, &mut found);
    res.rules.validate_create(&object, &mut found);
    found.into_vec()
}

/// Checks an object as clients of `res` write it, where it is stored in another form. `old` is the last version.
///
/// # Errors
/// 422 with what is wrong.
pub fn as_written(res: &Resource, old: Option<&Value>, new: &Value) -> Result<(), Status> {
    let mut found = Causes::default();
    res.rules.validate_as_written(old.map(Field::root).as_ref(), &Field::root(new), &mut found);
    let name = crate::json::text(new, "/metadata/name");
    if found.is_empty() { Ok(()) } else { Err(Status::invalid(res.id.group, res.kind, name, found.into_vec())) }
}

/// What is wrong with the next version of an object, after defaulting and `strategy::prepare_update`.
///
/// What was wrong before and still is in the same way holds nothing up: the object may be older than the rule, and its
/// finalizers must come off, its replicas change all the same.
pub fn update(res: &Resource, subresource: Option<&str>, old: &Value, new: &Value) -> Vec<Cause> {
    let causes = change(res, subresource, old, new);
    if causes.is_empty() || res.custom().is_some() {
        return causes;
    }
    // An older release may have stored the same with other zeros and fewer defaults: that is no change.
    let mut current = old.clone();
    crate::default::apply(res, &mut current);
    if current == *old { causes } else { change(res, subresource, &current, new) }
}

fn change(res: &Resource, subresource: Option<&str>, old: &Value, new: &Value) -> Vec<Cause> {
    let mut found = Causes::default();
    let (before, after) = (Field::root(old), Field::root(new));
    meta::change(&before.get("metadata"), &after.get("metadata"), &mut found);
    let mut faults = whole(res, subresource, new);
    if !faults.is_empty() && !faults.is_full() {
        faults.forget(&whole(res, subresource, old).into_vec());
    }
    if !res.rules.tells_changes_first() {
        found.append(faults);
        faults = Causes::default();
    }
    match subresource.filter(|_| is_part(subresource)) {
        Some(part) => res.rules.validate_part(part, &before, &after, &mut found),
        None => res.rules.validate_update(subresource, &before, &after, &mut found),
    }
    found.append(faults);
    found.into_vec()
}

/// Whether a subresource leaves the object's own fields alone.
fn is_part(subresource: Option<&str>) -> bool {
    matches!(subresource, Some("status" | "finalize" | "approval"))
}

fn whole(res: &Resource, subresource: Option<&str>, value: &Value) -> Causes {
    let mut found = Causes::default();
    let object = Field::root(value);
    meta::object(res, &object.get("metadata"), &mut found);
    // The rules for updates of a custom resource validate it against its schema, with ratcheting.
    if !is_part(subresource) && res.custom().is_none() {
        res.rules.validate(&object, &mut found);
    }
    found
}

#[cfg(test)]
mod tests;
