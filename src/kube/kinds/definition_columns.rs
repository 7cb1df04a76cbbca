//! The table columns of CustomResourceDefinitions.

use serde_json::Value;

use crate::print::Printer;
use crate::print::column::{Column, NAME, Shown};
use crate::print::peek::{is_true, list, text};

const COLUMNS: &[Column] = &[
    NAME,
    Column::text("Scope", "Cluster or Namespaced."),
    Column::text("Versions", "The served versions."),
    Column { kind: "date", ..Column::text("Created At", "The creation time of the object.") },
    Column::text("Group", "The API group.").wide(),
    Column::text("Kind", "The kind of the custom resource.").wide(),
    Column::text("ShortNames", "The short names of the custom resource.").wide(),
    Column::flag("Established", "Whether the custom resource is served.").wide(),
];

pub(super) fn printer() -> Printer {
    Printer::new(COLUMNS, cells)
}

fn cells(shown: Shown<'_>) -> Vec<Value> {
    let object = shown.object;
    let served = list(object, "/spec/versions").iter().filter(|version| is_true(version, "/served"));
    let label = |version: &Value| {
        format!("{}{}", text(version, "/name"), if is_true(version, "/storage") { "(storage)" } else { "" })
    };
    let mut versions: Vec<String> = served.map(label).collect();
    versions.sort();
    let short_names: Vec<&str> = list(object, "/spec/names/shortNames").iter().filter_map(Value::as_str).collect();
    let is_established = |one: &Value| text(one, "/type") == "Established" && text(one, "/status") == "True";
    vec![
        shown.name().into(),
        text(object, "/spec/scope").into(),
        versions.join(",").into(),
        text(object, "/metadata/creationTimestamp").into(),
        text(object, "/spec/group").into(),
        text(object, "/spec/names/kind").into(),
        short_names.join(",").into(),
        list(object, "/status/conditions").iter().any(is_established).into(),
    ]
}
