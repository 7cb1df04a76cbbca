//! The `ApplyConfiguration` of a mutating admission policy: a server-side apply without a field manager.

use serde_json::Value;

use super::path::FieldPath;
use super::place::{Merge, Place};
use super::{keys, merge};
use crate::resource::Resource;

/// Maximum number of atomic fields that an error names.
const MAX_REPORTED: usize = 20;

/// Merges `configuration` into `object`. `type_name` is set if the object has a subresource's own type, such as `Scale`.
///
/// # Errors
/// If the items of a list cannot be told apart, or if the configuration sets an atomic list, map or struct. Merging
/// would replace such a value and silently drop what the client sent.
pub fn merge_configuration(
    resource: &Resource,
    type_name: Option<&'static str>,
    object: &mut Value,
    configuration: &Value,
) -> Result<(), String> {
    let place = type_name.map_or_else(|| Place::root(resource), Place::object);
    keys::check(configuration, place, &FieldPath::Root)
        .map_err(|cause| format!("failed to convert patch object to typed object: {cause}"))?;
    let mut atomic = Vec::new();
    find_atomic(configuration, place, &FieldPath::Root, &mut atomic);
    if !atomic.is_empty() {
        let paths = atomic.join(", ");
        return Err(format!("invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: {paths}"));
    }
    merge::merge(object, configuration, place);
    Ok(())
}

/// As in Kubernetes, only fields that the schema declares are searched.
fn find_atomic(value: &Value, place: Place<'_>, path: &FieldPath<'_>, found: &mut Vec<String>) {
    if found.len() == MAX_REPORTED {
        return;
    }
    match value {
        Value::Object(_) | Value::Array(_) if matches!(place.merge(value), Merge::Whole) => found.push(path.print()),
        Value::Object(fields) => {
            for (name, value) in fields.iter().filter(|(name, _)| place.declares(&format!("f:{name}"))) {
                find_atomic(value, place.field(name), &FieldPath::Field(path, name), found);
            }
        }
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                find_atomic(item, place.item(), &FieldPath::Index(path, index), found);
            }
        }
        _ => {}
    }
}
