//! Places in objects, and how their values are merged: as the schema of a type says, built in or custom.

use std::borrow::Cow;

use serde_json::{Map, Value};

use crate::facts::{self, Facts, ListType};
use crate::json::{self, is_plain};
use crate::resource::Resource;
use crate::schema::{self, Shape, Type};
use crate::structural::{self, MergeSchema};

const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";
/// The only key of lists that may be left out.
const PROTOCOL: (&str, &str) = ("protocol", "TCP");

/// A place in an object of some type.
#[derive(Clone, Copy)]
pub(super) enum Place<'s> {
    BuiltIn {
        shape: Shape,
        /// The object type, or that of a list's items or a map's values.
        kind: Option<&'static Type>,
        facts: &'static Facts,
    },
    /// The root of a custom resource or of an embedded resource. Its `metadata` is an `ObjectMeta`.
    CustomRoot(MergeSchema<'s>),
    Custom(MergeSchema<'s>),
    /// No schema says what is here: objects are merged field by field, everything else as a whole.
    Unknown,
}

/// How a value is merged.
pub(super) enum Merge<'s> {
    /// As a whole.
    Whole,
    /// Each field, or each entry of a map.
    Fields,
    /// Each item of a list, which is its own key.
    Set,
    /// Each item of a list, by the values of these fields.
    Keys(Cow<'s, [&'s str]>),
}

impl<'s> Place<'s> {
    /// Where objects of a resource begin.
    pub fn root(resource: &'s Resource) -> Self {
        resource.custom().map_or_else(|| Self::object(resource.type_name), |own| Self::CustomRoot(own.merge_schema()))
    }

    /// Where objects of a built-in type begin.
    pub fn object(type_name: &str) -> Self {
        Self::of_type(schema::type_of(type_name))
    }

    fn of_type(kind: Option<&'static Type>) -> Self {
        Self::BuiltIn { shape: Shape::Object, kind, facts: &facts::NONE }
    }

    fn custom(schema: MergeSchema<'s>) -> Self {
        let is_root = schema.is_embedded_resource() && schema.merge() == structural::Merge::Fields;
        if is_root { Self::CustomRoot(schema) } else { Self::Custom(schema) }
    }

    /// Whether a value is a map or a list whose entries or items are merged separately.
    pub fn is_granular(self, value: &Value) -> bool {
        (value.is_object() || value.is_array()) && !matches!(self.merge(value), Merge::Whole)
    }

    /// Whether a value is granular and not empty.
    pub fn has_parts(self, value: &Value) -> bool {
        let is_empty = value.as_object().is_some_and(Map::is_empty) || value.as_array().is_some_and(Vec::is_empty);
        !is_empty && self.is_granular(value)
    }

    pub fn merge(self, value: &Value) -> Merge<'s> {
        match self {
            Self::BuiltIn { shape, kind, facts } => built_in(shape, kind, facts),
            Self::CustomRoot(_) => Merge::Fields,
            Self::Custom(schema) if schema.is_untyped() => Self::Unknown.merge(value),
            Self::Custom(schema) => match schema.merge() {
                structural::Merge::Atomic => Merge::Whole,
                structural::Merge::Fields => Merge::Fields,
                structural::Merge::Set => Merge::Set,
                structural::Merge::Keys(names) => Merge::Keys(names.iter().map(String::as_str).collect()),
            },
            Self::Unknown if value.is_object() => Merge::Fields,
            Self::Unknown => Merge::Whole,
        }
    }

    /// The place of a field or of a map's entry.
    pub fn field(self, name: &str) -> Self {
        match self {
            Self::BuiltIn { shape: Shape::Object, kind: Some(kind), .. } => {
                kind.field(name).map_or(Self::Unknown, |field| {
                    let (shape, kind) = schema::shape_of(field);
                    Self::BuiltIn { shape, kind, facts: field.facts }
                })
            }
            Self::BuiltIn { kind: Some(kind), .. } => Self::of_type(Some(kind)),
            Self::CustomRoot(_) if name == "metadata" => Self::object(OBJECT_META),
            Self::CustomRoot(schema) | Self::Custom(schema) => schema.field(name).map_or(Self::Unknown, Self::custom),
            Self::BuiltIn { .. } | Self::Unknown => Self::Unknown,
        }
    }

    /// Whether a step leads to a field that the schema names, and not to an item or an entry of a map.
    pub fn declares(self, step: &str) -> bool {
        let Some(name) = step.strip_prefix("f:") else { return false };
        match self {
            Self::BuiltIn { shape, .. } => shape == Shape::Object,
            Self::CustomRoot(_) if name == "metadata" => true,
            Self::CustomRoot(schema) | Self::Custom(schema) => schema.declares(name),
            Self::Unknown => false,
        }
    }

    /// The place of a list's items.
    pub fn item(self) -> Self {
        match self {
            Self::BuiltIn { kind: Some(kind), .. } => Self::of_type(Some(kind)),
            Self::Custom(schema) => schema.items().map_or(Self::Unknown, Self::custom),
            _ => Self::Unknown,
        }
    }

    /// The items of a list that is merged by `merge`, with the steps to them. One that lacks a key is known by its place.
    pub fn steps<'v>(self, merge: &Merge<'_>, items: &'v [Value]) -> Vec<(String, &'v Value)> {
        let step = |(at, item)| (self.step(merge, item).unwrap_or_else(|| format!("i:{at}")), item);
        items.iter().enumerate().map(step).collect()
    }

    /// The step to an item; `None` where it lacks one of its keys.
    pub fn step(self, merge: &Merge<'_>, item: &Value) -> Option<String> {
        let Merge::Keys(names) = merge else { return Some(format!("v:{item}")) };
        if let [name] = names[..]
            && let Some(Value::String(key)) = json::field(item, name)
            && is_plain(name.as_bytes())
            && is_plain(key.as_bytes())
        {
            let mut step = String::with_capacity(r#"k:{"":""}"#.len() + name.len() + key.len());
            step.extend(["k:{\"", name, "\":\"", key, "\"}"]);
            return Some(step);
        }
        let key = |name: &&str| {
            let said = item.get(*name).filter(|value| !value.is_null()).cloned();
            let default = || match self.item() {
                Self::CustomRoot(schema) | Self::Custom(schema) => schema.field(name)?.default().cloned(),
                _ => (*name == PROTOCOL.0).then(|| PROTOCOL.1.into()),
            };
            Some(((*name).to_owned(), said.or_else(default)?))
        };
        let keys: Map<String, Value> = names.iter().map(key).collect::<Option<_>>()?;
        Some(format!("k:{}", Value::Object(keys)))
    }
}

fn built_in<'s>(shape: Shape, kind: Option<&Type>, facts: &'static Facts) -> Merge<'s> {
    let is_atomic = |facts: &Facts| facts.map_type == Some("atomic");
    match shape {
        Shape::Object | Shape::Map if is_atomic(facts) => Merge::Whole,
        Shape::Object if kind.is_some_and(|kind| is_atomic(kind.facts)) => Merge::Whole,
        Shape::Object | Shape::Map => Merge::Fields,
        Shape::List => match facts.list_type {
            Some(ListType::Set) => Merge::Set,
            Some(ListType::Map) => Merge::Keys(Cow::Borrowed(facts.map_keys.as_slice())),
            Some(ListType::Atomic) | None => Merge::Whole,
        },
        Shape::Leaf => Merge::Whole,
    }
}
