//! Objects as `kubectl get` shows them: the server's Table, and objects reduced to their metadata.
//!
//! Rooms: `column` what a column is; `peek` reads fields of untyped objects; `pod`,
//! `workload`, `network`, `cluster` the columns and cells of each kind, `printer` what puts them together.

pub(crate) mod cluster;
pub(crate) mod column;
pub(crate) mod network;
pub(crate) mod peek;
pub(crate) mod pod;
mod printer;
#[cfg(test)]
mod tests;
pub(crate) mod workload;

use serde_json::{Map, Value};

use super::resource::Resource;
use shoal_model::{CollectTree as _, Timestamp};

pub use self::printer::Printer;
pub use shoal_model::age::{age, human_duration};

/// How much of an object a table row carries.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum IncludeObject {
    /// Nothing.
    None,
    /// Its metadata.
    #[default]
    Metadata,
    /// All of it.
    Object,
}

impl IncludeObject {
    /// Reads the query parameter `includeObject`; `None` where it is neither of `None`, `Metadata`, `Object`.
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "" | "Metadata" => Some(Self::Metadata),
            "None" => Some(Self::None),
            "Object" => Some(Self::Object),
            _ => None,
        }
    }
}

/// A `meta.k8s.io/v1` Table of objects. `list_meta` is the metadata of the list (of the object, where there is one):
/// `resourceVersion`, `continue`, `remainingItemCount`. In a watch only the first table has columns.
pub fn table<'v>(
    resource: &Resource,
    objects: impl IntoIterator<Item = &'v Value>,
    now: Timestamp,
    include: IncludeObject,
    with_columns: bool,
    list_meta: Value,
) -> Value {
    let printer = &resource.printer;
    let rows: Vec<Value> = objects.into_iter().map(|object| row(printer, object, now, include)).collect();
    let definitions = if with_columns { printer.definitions().into() } else { Value::Null };
    let parts = [("columnDefinitions", definitions), ("rows", Value::Array(rows))];
    document("Table", list_meta, parts)
}

/// One row of a [`table`].
pub fn table_row(resource: &Resource, object: &Value, now: Timestamp, include: IncludeObject) -> Value {
    row(&resource.printer, object, now, include)
}

/// The Table of a `Scale`.
pub fn scale_table(scale: &Value, now: Timestamp, include: IncludeObject) -> Value {
    const COLUMNS: &[column::Column] = &[
        column::NAME,
        column::Column::number("Desired", "The desired number of replicas."),
        column::Column::number("Available", "The current number of replicas."),
        column::AGE,
    ];
    let printer = Printer::new(COLUMNS, |shown| {
        let count = |pointer| crate::json::number(shown.object, pointer).into();
        vec![shown.name().into(), count("/spec/replicas"), count("/status/replicas"), shown.age().into()]
    });
    let metadata = serde_json::json!({ "resourceVersion": scale.pointer("/metadata/resourceVersion") });
    let rows = vec![row(&printer, scale, now, include)];
    document("Table", metadata, [("columnDefinitions", printer.definitions().into()), ("rows", rows.into())])
}

fn row(printer: &Printer, object: &Value, now: Timestamp, include: IncludeObject) -> Value {
    let (cells, conditions) = printer.row(column::Shown { object, now });
    let mut row = Map::new();
    row.insert("cells".to_owned(), cells);
    if let Some(conditions) = conditions {
        row.insert("conditions".to_owned(), conditions);
    }
    let carried = match include {
        IncludeObject::None => Value::Null,
        IncludeObject::Metadata => partial(object),
        IncludeObject::Object => object.clone(),
    };
    row.insert("object".to_owned(), carried);
    Value::Object(row)
}

/// An object as `PartialObjectMetadata` of `meta.k8s.io/v1`.
pub fn partial(object: &Value) -> Value {
    document("PartialObjectMetadata", object.get("metadata").cloned().unwrap_or_default(), [])
}

/// Moves the parts into a document; `json!` would copy them.
fn document<const N: usize>(kind: &str, metadata: Value, parts: [(&str, Value); N]) -> Value {
    let head = [("kind", kind.into()), ("apiVersion", "meta.k8s.io/v1".into()), ("metadata", metadata)];
    Value::Object(head.into_iter().chain(parts).map(|(name, value)| (name.to_owned(), value)).collect_tree())
}
