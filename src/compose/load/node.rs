//! A tree of values that keep their file and line while they are rewritten and merged.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde_json::Value;
use shoal_model::sort::CollectTree;

use crate::project::{SourceLine, SourceTree};

/// The approximate memory of a node without its text.
pub(super) const NODE_BYTES: usize = 128;

#[derive(Debug, Clone, Default)]
pub(super) struct ComposeNode {
    pub source: SourceLine,
    pub tag: Option<MergeTag>,
    pub data: Data,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MergeTag {
    /// `!reset` removes the value of earlier files.
    Reset,
    /// `!override` replaces it instead of merging with it.
    Override,
}

#[derive(Debug, Clone, Default)]
pub(super) enum Data {
    #[default]
    Null,
    Scalar(Value),
    List(Vec<ComposeNode>),
    Map(BTreeMap<String, ComposeNode>),
}

impl ComposeNode {
    /// Converts a value whose parts all come from one line.
    pub fn new(source: &SourceLine, value: Value) -> Self {
        let data = match value {
            Value::Null => Data::Null,
            Value::Array(items) => Data::List(items.into_iter().map(|item| Self::new(source, item)).collect()),
            Value::Object(fields) => {
                Data::Map(fields.into_iter().map(|(key, value)| (key, Self::new(source, value))).collect_tree())
            }
            scalar => Data::Scalar(scalar),
        };
        Self { source: source.clone(), tag: None, data }
    }

    pub fn to_json(&self) -> Value {
        match &self.data {
            Data::Null => Value::Null,
            Data::Scalar(value) => value.clone(),
            Data::List(items) => items.iter().map(Self::to_json).collect(),
            Data::Map(fields) => {
                Value::Object(fields.iter().map(|(key, node)| (key.clone(), node.to_json())).collect_tree())
            }
        }
    }

    pub fn to_sources(&self) -> SourceTree {
        let items = self.items().iter().enumerate().map(|(index, item)| (index.to_string(), item.to_sources()));
        let fields = self.entries().map(|(key, node)| (key.clone(), node.to_sources()));
        SourceTree { source: self.source.clone(), children: items.chain(fields).collect_tree() }
    }

    /// The approximate memory of the tree.
    pub fn size_bytes(&self) -> usize {
        let items: usize = self.items().iter().map(Self::size_bytes).sum();
        let fields: usize = self.entries().map(|(key, node)| key.len() + node.size_bytes()).sum();
        NODE_BYTES + self.text().len() + items + fields
    }

    /// The nodes at a dotted path, in which `*` matches every key or index.
    pub fn select(&mut self, pattern: &str) -> Vec<&mut Self> {
        let mut nodes = vec![self];
        for step in pattern.split('.') {
            for node in std::mem::take(&mut nodes) {
                match (&mut node.data, step) {
                    (Data::List(items), "*") => nodes.extend(items),
                    (Data::Map(fields), "*") => nodes.extend(fields.values_mut()),
                    (Data::Map(fields), key) => nodes.extend(fields.get_mut(key)),
                    _ => {}
                }
            }
        }
        nodes
    }

    /// The node at a dotted path, or null.
    pub fn at(&self, path: &str) -> &Self {
        static NULL: LazyLock<ComposeNode> = LazyLock::new(ComposeNode::default);
        path.split('.').try_fold(self, Self::get).unwrap_or(&NULL)
    }

    /// Returns a field, after inserting `value` if it is absent. Any other kind of node becomes a mapping.
    pub fn or_insert(&mut self, key: &str, value: Value) -> &mut Self {
        if let Data::Map(ref mut fields) = self.data {
            return fields.entry(key.into()).or_insert_with(|| Self::new(&self.source, value));
        }
        self.data = Data::Map(BTreeMap::new());
        self.or_insert(key, value)
    }

    /// Returns a field, which is an empty mapping if it was absent.
    pub fn mapping(&mut self, key: &str) -> &mut Self {
        self.or_insert(key, Value::Object(Default::default()))
    }

    pub fn insert(&mut self, key: &str, node: Self) {
        *self.or_insert(key, Value::Null) = node;
    }

    /// Replaces the value, and keeps the source and the tag.
    pub fn set(&mut self, value: Value) {
        self.data = Self::new(&self.source, value).data;
    }

    /// Filters the children. The key of a list item is empty.
    pub fn retain(&mut self, keep: &mut dyn FnMut(&str, &mut Self) -> bool) {
        match &mut self.data {
            Data::List(items) => items.retain_mut(|item| keep("", item)),
            Data::Map(fields) => fields.retain(|key, node| keep(key, node)),
            _ => {}
        }
    }

    pub fn get(&self, key: &str) -> Option<&Self> {
        if let Data::Map(fields) = &self.data { fields.get(key) } else { None }
    }

    pub fn remove(&mut self, key: &str) -> Option<Self> {
        if let Data::Map(fields) = &mut self.data { fields.remove(key) } else { None }
    }

    pub fn entries(&self) -> std::collections::btree_map::Iter<'_, String, Self> {
        if let Data::Map(fields) = &self.data { fields.iter() } else { Default::default() }
    }

    pub fn entries_mut(&mut self) -> std::collections::btree_map::IterMut<'_, String, Self> {
        if let Data::Map(fields) = &mut self.data { fields.iter_mut() } else { Default::default() }
    }

    pub fn items(&self) -> &[Self] {
        if let Data::List(items) = &self.data { items } else { &[] }
    }

    /// The string, or an empty one for any other kind of node.
    pub fn text(&self) -> &str {
        if let Data::Scalar(Value::String(text)) = &self.data { text } else { "" }
    }

    /// A string, number or boolean as text.
    pub fn scalar_text(&self) -> Option<String> {
        let Data::Scalar(value) = &self.data else { return None };
        Some(value.as_str().map_or_else(|| value.to_string(), String::from))
    }

    pub fn is_null(&self) -> bool {
        matches!(self.data, Data::Null)
    }

    pub fn as_bool(&self) -> Option<bool> {
        if let Data::Scalar(value) = &self.data { value.as_bool() } else { None }
    }
}
