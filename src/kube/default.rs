//! Defaulting: the values that Kubernetes fills in where a body leaves them out, so that `get -o yaml` shows the same.
//!
//! What a kind fills in is in its file in `kinds`. `pod` knows pods and pod templates, `service` services and the endpoints
//! behind them, `linked` the fields that say the same twice.

pub(crate) mod linked;
pub(crate) mod pod;
pub(crate) mod service;

use serde_json::{Value, json};

use super::kinds::Fields;
use super::resource::Resource;
use super::status::{Reason, Status};
pub use pod::pod_level_resources;

/// Brings a decoded body to its stored form: normalized (no nulls, canonical quantities) and with every default.
/// Idempotent.
pub fn apply(resource: &Resource, value: &mut Value) {
    resource.rules.normalize(resource, value);
    let Some(object) = value.as_object_mut() else { return };
    resource.rules.apply_defaults(object);
}

/// Like [`apply`], for an object that is being written.
///
/// # Errors
/// 413 if the defaults make a custom resource exceed the limits of a request.
pub fn try_apply(resource: &Resource, value: &mut Value) -> Result<(), Status> {
    let Some(custom) = resource.custom().filter(|_| value.is_object()) else {
        apply(resource, value);
        return Ok(());
    };
    resource.rules.normalize(resource, value);
    custom.schema.try_apply_defaults(value).map_err(|cause| Status::new(Reason::RequestEntityTooLarge, cause))
}

/// Checks the size that `value` would have with its defaults.
///
/// # Errors
/// As [`try_apply`].
pub fn check_size(resource: &Resource, value: &Value) -> Result<(), Status> {
    let Some(custom) = resource.custom() else { return Ok(()) };
    custom.schema.check_defaults(value).map_err(|cause| Status::new(Reason::RequestEntityTooLarge, cause))
}

/// A pod template as it would be stored now. An older release may have stored it with other zeros and fewer defaults.
pub fn current_template(mut template: Value) -> Value {
    crate::schema::normalize("io.k8s.api.core.v1.PodTemplateSpec", &mut template, false);
    let mut holder = Fields::from_iter([("template".to_owned(), template)]);
    pod::template(&mut holder);
    holder.remove("template").unwrap_or_default()
}

/// Sets `field` where it is unset.
pub(crate) fn put(map: &mut Fields, field: &str, value: impl Into<Value>) {
    if map.get(field).is_none_or(Value::is_null) {
        map.insert(field.into(), value.into());
    }
}

/// Like [`put`], and an empty text or zero counts as unset, as where Go has a plain value.
pub(crate) fn put_over_zero(map: &mut Fields, field: &str, value: impl Into<Value>) {
    let zero = |value: &Value| value.is_null() || value == "" || value == 0;
    if map.get(field).is_none_or(zero) {
        map.insert(field.into(), value.into());
    }
}

/// The object in `field`, made where it is unset. `None` where something else is there.
pub(crate) fn part<'a>(map: &'a mut Fields, field: &str) -> Option<&'a mut Fields> {
    put(map, field, json!({}));
    map.get_mut(field).and_then(Value::as_object_mut)
}

/// The object in `field`, where there is one.
pub(crate) fn existing<'a>(map: &'a mut Fields, field: &str) -> Option<&'a mut Fields> {
    map.get_mut(field).and_then(Value::as_object_mut)
}

/// The objects in the list in `field`.
pub(crate) fn items<'a>(map: &'a mut Fields, field: &str) -> impl Iterator<Item = &'a mut Fields> {
    map.get_mut(field).and_then(Value::as_array_mut).into_iter().flatten().filter_map(Value::as_object_mut)
}

#[cfg(test)]
mod tests;
