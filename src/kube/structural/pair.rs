//! Pairs each value of an updated object with its previous value, as Kubernetes' `CorrelatedObject` does
//! (`apiserver/pkg/cel/common/equality.go`).
//!
//! Fields are paired by name, and the items of a list of type `map` by their keys. Items of other lists have no previous
//! value of their own. One walk builds the whole tree, and visits each old and each new value at most once.

use std::collections::{BTreeMap, VecDeque};

use serde_json::{Map, Value};

use super::subschema::{ListType, Subschema};

/// One node of the new object that has a previous value.
#[derive(Debug)]
pub struct Pair<'old> {
    /// The previous value.
    pub old: &'old Value,
    /// Whether the new value equals the previous value. The order of a list of type `map` does not count.
    pub unchanged: bool,
    /// One entry for each field or item of the new value, in its order. Empty if none can be paired.
    children: Vec<Option<Self>>,
}

impl<'old> Pair<'old> {
    /// Pairs `new` and everything below it with `old`. `schema` is `None` for a value that the schema does not describe.
    pub(super) fn of(schema: Option<&Subschema>, new: &Value, old: &'old Value) -> Self {
        let (children, old_len) = match (schema, new, old) {
            (Some(schema), Value::Object(new), Value::Object(old)) => (pair_fields(schema, new, old), old.len()),
            (Some(Subschema { list: ListType::Map(keys), items, .. }), Value::Array(new), Value::Array(old)) => {
                (pair_items(items.as_deref(), keys, new, old), old.len())
            }
            _ => return Self { old, unchanged: new == old, children: Vec::new() },
        };
        let is_unchanged = |child: &Option<Self>| child.as_ref().is_some_and(|child| child.unchanged);
        Self { old, unchanged: children.len() == old_len && children.iter().all(is_unchanged), children }
    }

    /// The pair of the new value's field or item at `index`; `None` if it has no previous value.
    pub fn child(&self, index: usize) -> Option<&Self> {
        self.children.get(index)?.as_ref()
    }
}

fn pair_fields<'old>(
    schema: &Subschema,
    new: &Map<String, Value>,
    old: &'old Map<String, Value>,
) -> Vec<Option<Pair<'old>>> {
    new.iter().map(|(name, value)| Some(Pair::of(schema.field(name), value, old.get(name)?))).collect()
}

/// Items with duplicate keys are paired in order, so that no old item is walked twice.
fn pair_items<'old>(
    schema: Option<&Subschema>,
    keys: &[String],
    new: &[Value],
    old: &'old [Value],
) -> Vec<Option<Pair<'old>>> {
    let mut by_key: BTreeMap<String, VecDeque<&Value>> = BTreeMap::new();
    for item in old {
        by_key.entry(item_key(item, keys)).or_default().push_back(item);
    }
    let pair = |item| Some(Pair::of(schema, item, by_key.get_mut(&item_key(item, keys))?.pop_front()?));
    new.iter().map(pair).collect()
}

fn item_key(item: &Value, keys: &[String]) -> String {
    let parts: Vec<Option<&Value>> = keys.iter().map(|key| item.get(key)).collect();
    serde_json::to_string(&parts).unwrap_or_default()
}
