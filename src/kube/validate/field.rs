//! A field of an object: its value, and its path, which is written out only where there is something to say about it.

use std::fmt::Write as _;

use serde_json::Value;

use crate::json;
use shoal_model::Quantity;

/// A field, there or not: one that is missing reads as null.
#[derive(Debug, Clone, Copy)]
pub struct Field<'v, 'p> {
    value: &'v Value,
    path: Path<'p>,
    /// A Bloom filter of the names of its fields. All bits are set unless it is [indexed](Self::indexed).
    names: u64,
}

#[derive(Debug, Clone, Copy)]
struct Path<'p> {
    parent: Option<&'p Path<'p>>,
    step: Step<'p>,
}

#[derive(Debug, Clone, Copy)]
enum Step<'p> {
    /// `.name`
    Name(&'p str),
    /// `[key]`
    Key(&'p str),
    /// `[3]`
    Index(usize),
}

const NULL: &Value = &Value::Null;

impl<'v> Field<'v, '_> {
    /// An object as a whole.
    pub fn root(value: &'v Value) -> Field<'v, 'static> {
        Field { value, path: Path { parent: None, step: Step::Name("") }, names: u64::MAX }
    }

    /// The same field, on which [`Self::get`] rarely searches for an absent name. That pays from about five lookups on.
    #[must_use]
    pub fn indexed(&self) -> Self {
        let names = self.value.as_object().map_or(0, |fields| fields.keys().fold(0, |all, name| all | name_bits(name)));
        Self { names, ..*self }
    }

    /// A field of this one.
    pub fn get<'c>(&'c self, name: &'c str) -> Field<'v, 'c> {
        self.child(find(self.value, self.names, name), Step::Name(name))
    }

    /// The entry of a map.
    pub fn entry<'c>(&'c self, key: &'c str) -> Field<'v, 'c> {
        self.child(json::field(self.value, key).unwrap_or(NULL), Step::Key(key))
    }

    /// The items of a list.
    pub fn items(&self) -> impl Iterator<Item = Field<'v, '_>> {
        let items = self.value.as_array().into_iter().flatten().enumerate();
        items.map(|(at, item)| self.child(item, Step::Index(at)))
    }

    /// The entries of a map with their keys.
    pub fn entries(&self) -> impl Iterator<Item = (&'v str, Field<'v, '_>)> {
        let entries = self.value.as_object().into_iter().flatten();
        entries.map(|(key, value)| (key.as_str(), self.child(value, Step::Key(key))))
    }

    /// The same place with another value, for what Kubernetes tells on a list in place of an item.
    pub fn holding(&self, value: &'v Value) -> Self {
        Field { value, path: self.path, names: u64::MAX }
    }

    fn child<'c>(&'c self, value: &'v Value, step: Step<'c>) -> Field<'v, 'c> {
        Field { value, path: Path { parent: Some(&self.path), step }, names: u64::MAX }
    }

    /// Its value.
    pub fn value(&self) -> &'v Value {
        self.value
    }

    /// Whether it is there.
    pub fn is_set(&self) -> bool {
        !self.value.is_null()
    }

    /// Whether it is missing, or a text, list or map with nothing in it.
    pub fn is_empty(&self) -> bool {
        self.value.is_null() || self.value == "" || self.len() == 0 && (self.value.is_array() || self.value.is_object())
    }

    /// How many items or entries it has.
    pub fn len(&self) -> usize {
        self.value.as_array().map_or_else(|| self.value.as_object().map_or(0, serde_json::Map::len), Vec::len)
    }

    /// Its text; empty where it has none.
    pub fn text(&self) -> &'v str {
        self.value.as_str().unwrap_or_default()
    }

    /// Its number, where it has one.
    pub fn int(&self) -> Option<i64> {
        self.value.as_i64()
    }

    /// Its amount, where it has one.
    pub fn quantity(&self) -> Option<Quantity> {
        self.value.as_str().and_then(Quantity::parse)
    }

    /// Whether it is there and true.
    pub fn is_true(&self) -> bool {
        self.value == &Value::Bool(true)
    }

    /// Whether it is there and false.
    pub fn is_false(&self) -> bool {
        self.value == &Value::Bool(false)
    }

    /// Its path from the object: `spec.containers[0].image`.
    pub fn path(&self) -> String {
        let mut path = String::new();
        self.path.write(&mut path);
        path
    }
}

impl Path<'_> {
    fn write(&self, out: &mut String) {
        if let Some(parent) = self.parent {
            parent.write(out);
        }
        let _ = match self.step {
            Step::Name(name) if out.is_empty() => write!(out, "{name}"),
            Step::Name(name) => write!(out, ".{name}"),
            Step::Key(key) => write!(out, "[{key}]"),
            Step::Index(at) => write!(out, "[{at}]"),
        };
    }
}

/// Not inlined, because rules have thousands of lookups.
#[inline(never)]
fn find<'v>(object: &'v Value, names: u64, name: &str) -> &'v Value {
    if !object.is_object() || (names != u64::MAX && name_bits(name) & !names != 0) {
        return NULL;
    }
    json::field(object, name).unwrap_or(NULL)
}

fn name_bits(name: &str) -> u64 {
    let [first, .., last] = name.as_bytes() else { return 1 };
    (1 << ((usize::from(*first) + 7 * name.len()) % 64)) | (1 << ((5 * usize::from(*last) + name.len()) % 64))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn indexed_field_has_the_same_children() {
        let value = json!({ "": 1, "a": 2, "spec": 3, "status": 4, "é": 5 });
        let root = Field::root(&value).indexed();
        let replaced = Field::root(NULL).indexed().holding(&value);
        for name in ["", "a", "b", "spec", "sync", "status", "z", "é"] {
            assert_eq!((root.get(name).value(), replaced.get(name).value()), (&value[name], &value[name]), "{name}");
        }
    }

    #[test]
    fn a_path_is_that_of_kubernetes() {
        let value = json!({ "spec": { "containers": [{ "limits": { "a/b": "1" } }] }, "data": {} });
        let root = Field::root(&value);
        let (spec, data) = (root.get("spec"), root.get("data"));
        let containers = spec.get("containers");
        let first = containers.items().next().unwrap();
        let limits = first.get("limits");
        assert_eq!(limits.entries().next().unwrap().1.path(), "spec.containers[0].limits[a/b]");
        assert_eq!((data.entry("x").path(), data.entry("x").is_set()), ("data[x]".into(), false));
    }
}
