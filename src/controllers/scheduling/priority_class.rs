//! The priority classes that every cluster has.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde_json::json;

use crate::kept::{KeptObjects, encode_table};
use shoal_kube::kinds::SYSTEM_CLASSES;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

static CLASSES: LazyLock<BTreeMap<ObjectKey, Box<str>>> = LazyLock::new(|| {
    let class = |(name, value, description): &(&str, i64, &str)| {
        let body = json!({
            "apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass",
            "metadata": { "name": name }, "value": value, "description": description,
        });
        (ObjectKey::new(id::PRIORITY_CLASSES, "", name), body)
    };
    encode_table(SYSTEM_CLASSES.iter().map(class))
});

/// Keeps them. Nothing of theirs can change.
pub const PRIORITY_CLASSES: KeptObjects = KeptObjects {
    name: "priority-class-controller",
    resources: &[id::PRIORITY_CLASSES],
    wanted: &CLASSES,
    mended: |_, _| None,
};
