//! The metadata that a conversion webhook may change.

use serde_json::Value;

use super::causes::Causes;
use super::field::Field;
use super::meta;
use crate::status::Cause;

/// Validates the `labels` or `annotations`, as `name` says, in the `metadata` of a converted object.
pub fn converted_metadata(object: &Value, name: &str) -> Vec<Cause> {
    let mut found = Causes::default();
    let root = Field::root(object);
    let metadata = root.get("metadata");
    let entries = metadata.get(name);
    if name == "labels" {
        meta::labels(&entries, &mut found);
    } else {
        meta::annotations(&entries, &mut found);
    }
    found.into_vec()
}
