//! Adapts recorded fields to a `CustomResourceDefinition` whose schema has changed.

use serde_json::{Map, Value};

use super::entries::Entry;
use super::place::{Merge, Place};
use crate::resource::Resource;

/// Makes the managers of parts of a value that is now atomic own the whole value, as Kubernetes does.
pub(super) fn with_schema(resource: &Resource, entries: &mut [Entry]) {
    if resource.custom().is_some() {
        for entry in entries {
            entry.decode();
            collapse_atomic(&mut entry.fields.0, Place::root(resource));
        }
    }
}

/// Like [`with_schema`], with the schema of each manager's own version if a webhook converts between versions.
pub(super) fn with_own_schemas(resource: &Resource, entries: &mut [Entry]) {
    let Some(versioning) = resource.custom().map(|custom| &custom.versioning) else { return };
    for entry in entries {
        let own = versioning.webhook().and_then(|_| versioning.row(&entry.manager.api_version));
        with_schema(own.unwrap_or(resource), std::slice::from_mut(entry));
    }
}

fn collapse_atomic(steps: &mut Map<String, Value>, place: Place<'_>) {
    for (step, node) in steps {
        let Some(below) = node.as_object_mut().filter(|below| !below.is_empty()) else { continue };
        match step.strip_prefix("f:").map_or_else(|| place.item(), |name| place.field(name)) {
            // Only the custom schema can change.
            Place::BuiltIn { .. } | Place::Unknown => {}
            inner if matches!(inner.merge(&Map::new().into()), Merge::Whole) => below.clear(),
            inner => collapse_atomic(below, inner),
        }
    }
}
