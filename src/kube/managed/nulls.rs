//! Nulls in an apply configuration.
//!
//! As in structured-merge-diff, a null is a value that its manager owns. It replaces a scalar or an atomic value, but it does not
//! remove the entries of a map or the items of a keyed list that other managers own. Normalization then decides what is stored:
//! a built-in kind gets the zero value, and a custom resource gets the null or the default.

use std::collections::BTreeMap;

use serde_json::Value;

use super::path::FieldPath;
use super::place::{Merge, Place};
use crate::json::text;
use crate::resource::Resource;
use crate::status::{Cause, Status};
use crate::structural::MergeSchema;
use shoal_model::CollectTree as _;

/// As many causes as validation reports.
const MAX_CAUSES: usize = 100;

/// Whether a value contains a null at any depth.
pub(super) fn has_null(value: &Value) -> bool {
    match value {
        Value::Object(fields) => fields.values().any(has_null),
        Value::Array(items) => items.iter().any(has_null),
        _ => value.is_null(),
    }
}

/// Removes every field that is null.
pub(super) fn drop_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, value| !value.is_null());
            fields.values_mut().for_each(drop_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(drop_nulls),
        _ => {}
    }
}

/// Replaces with null each map or list that `config` sets to null and that pruning has emptied.
///
/// Kubernetes 1.34 does the same. Kubernetes 1.36 leaves the empty value until the configuration is applied a second time.
pub(super) fn replace_emptied(object: &mut Value, config: &Value, place: Place<'_>) {
    match (place.merge(config), object, config) {
        (Merge::Fields, Value::Object(fields), Value::Object(config)) => {
            for (name, applied) in config {
                let inner = place.field(name);
                match fields.get_mut(name) {
                    Some(value) if inner.has_parts(value) => replace_emptied(value, applied, inner),
                    _ if applied.is_null() => drop(fields.insert(name.clone(), Value::Null)),
                    _ => {}
                }
            }
        }
        (merge @ Merge::Keys(_), Value::Array(items), Value::Array(config)) => {
            let config: BTreeMap<String, &Value> = place.steps(&merge, config).into_iter().collect_tree();
            for item in items {
                if let Some(applied) = place.step(&merge, item).and_then(|step| config.get(&step)) {
                    replace_emptied(item, applied, place.item());
                }
            }
        }
        _ => {}
    }
}

/// Fails with 422 if the applied object has a null in a field that is neither nullable nor has a default.
///
/// Other writes drop such a null when they decode the body. Kubernetes does not decode the result of an apply, so the null
/// reaches validation. `is_written` selects the top-level fields that the request can change.
pub(super) fn check_nullable(
    resource: &Resource,
    object: &Value,
    is_written: impl Fn(&str) -> bool,
) -> Result<(), Status> {
    let Some(custom) = resource.custom() else { return Ok(()) };
    let mut causes = Vec::new();
    for (name, value) in object.as_object().into_iter().flatten() {
        if let Some(schema) = custom.merge_schema().field(name).filter(|_| name != "metadata" && is_written(name)) {
            find_invalid(value, schema, &FieldPath::Field(&FieldPath::Root, name), &mut causes);
        }
    }
    if causes.is_empty() {
        return Ok(());
    }
    Err(Status::invalid(resource.id.group, resource.kind, text(object, "/metadata/name"), causes))
}

fn find_invalid(value: &Value, schema: MergeSchema<'_>, path: &FieldPath<'_>, causes: &mut Vec<Cause>) {
    match value {
        Value::Null if causes.len() < MAX_CAUSES => {
            causes.extend(schema.type_violated_by_null().map(|expected| type_error(path, expected)));
        }
        Value::Object(fields) => {
            for (name, value) in fields {
                let is_object_meta = name == "metadata" && schema.is_embedded_resource();
                if let Some(inner) = schema.field(name).filter(|_| !is_object_meta) {
                    find_invalid(value, inner, &FieldPath::Field(path, name), causes);
                }
            }
        }
        Value::Array(items) => {
            let Some(inner) = schema.items() else { return };
            for (index, item) in items.iter().enumerate() {
                find_invalid(item, inner, &FieldPath::Index(path, index), causes);
            }
        }
        _ => {}
    }
}

fn type_error(path: &FieldPath<'_>, expected: &str) -> Cause {
    let path = path.print();
    let field = path.strip_prefix('.').unwrap_or(&path);
    let detail = format!("{field} in body must be of type {expected}: \"null\"");
    Cause { reason: "FieldValueTypeInvalid", ..Cause::invalid(field, &"null".into(), &detail) }
}
