//! Pairs the items of a list with those of its previous version, in linear time.

use std::collections::HashMap;

use serde_json::Value;

/// The items of a list by the values of some of their fields. Of equal items, the first counts.
pub(super) struct ItemIndex<'v, const N: usize> {
    fields: [&'static str; N],
    items: HashMap<[Option<Value>; N], &'v Value>,
}

impl<'v, const N: usize> ItemIndex<'v, N> {
    pub(super) fn new(list: &'v [Value], fields: [&'static str; N]) -> Self {
        let items = list.iter().rev().map(|item| (key(item, fields), item)).collect();
        Self { fields, items }
    }

    /// The item that has the same values in these fields as `item`.
    pub(super) fn find(&self, item: &Value) -> Option<&'v Value> {
        self.items.get(&key(item, self.fields)).copied()
    }
}

fn key<const N: usize>(item: &Value, fields: [&str; N]) -> [Option<Value>; N] {
    fields.map(|field| item.get(field).cloned())
}
