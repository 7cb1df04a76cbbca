//! The compiled form of a schema: a tree of what a value may be.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;

use super::format::Format;
use shoal_cel::pattern::Pattern;

/// What a value may be, and what is below it.
#[derive(Debug, Default)]
pub struct Subschema {
    /// None for any type.
    pub kind: Option<JsonType>,
    pub form: Form,
    pub nullable: bool,
    /// Unknown fields stay.
    pub preserve: bool,
    pub default: Option<Value>,
    pub fields: BTreeMap<String, Arc<Subschema>>,
    pub others: Others,
    pub items: Option<Arc<Subschema>>,
    pub list: ListType,
    /// An object that is replaced as a whole by a merge.
    pub atomic: bool,
    /// None where only the structure counts, which is most often so.
    pub checks: Option<Box<Checks>>,
}

/// The types of `OpenAPI`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JsonType {
    Array,
    Boolean,
    Integer,
    Number,
    Object,
    String,
}

/// What a value is beyond its type.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Form {
    #[default]
    Plain,
    /// `x-kubernetes-int-or-string`.
    IntOrString,
    /// `x-kubernetes-embedded-resource`: an object with `apiVersion`, `kind` and `metadata`.
    Embedded,
}

/// `additionalProperties`.
#[derive(Debug, Default)]
pub enum Others {
    #[default]
    Undefined,
    /// `true`.
    Any,
    /// `false`.
    Nothing,
    Schema(Arc<Subschema>),
}

/// `x-kubernetes-list-type`.
#[derive(Debug, Default, PartialEq, Eq)]
pub enum ListType {
    #[default]
    Atomic,
    Set,
    /// With `x-kubernetes-list-map-keys`.
    Map(Vec<String>),
}

/// Conditions on a value that say nothing about its structure.
#[derive(Debug, Default)]
pub struct Checks {
    pub format: Option<Format>,
    pub pattern: Option<Pattern>,
    /// Characters of a text.
    pub length: Range,
    /// Items of a list.
    pub items: Range,
    /// Fields of an object.
    pub fields: Range,
    pub least: Option<Limit>,
    pub most: Option<Limit>,
    pub multiple_of: Option<f64>,
    /// Empty allows all.
    pub allowed: Vec<Value>,
    pub required: Vec<String>,
    pub all: Vec<Subschema>,
    pub any: Vec<Subschema>,
    pub one: Vec<Subschema>,
    pub not: Option<Subschema>,
}

/// Bounds of a count, both included.
#[derive(Debug, Clone, Copy, Default)]
pub struct Range {
    pub min: Option<i64>,
    pub max: Option<i64>,
}

/// A bound of a number.
#[derive(Debug, Clone, Copy)]
pub struct Limit {
    pub value: f64,
    /// The bound itself is outside.
    pub exclusive: bool,
}

impl JsonType {
    pub const ALL: [Self; 6] = [Self::Array, Self::Boolean, Self::Integer, Self::Number, Self::Object, Self::String];

    pub fn name(self) -> &'static str {
        match self {
            Self::Array => "array",
            Self::Boolean => "boolean",
            Self::Integer => "integer",
            Self::Number => "number",
            Self::Object => "object",
            Self::String => "string",
        }
    }
}

impl Subschema {
    /// The schema of a field; `None` where the schema does not say.
    pub fn field(&self, name: &str) -> Option<&Self> {
        match (self.fields.get(name), &self.others) {
            (Some(field), _) => Some(field),
            (None, Others::Schema(schema)) => Some(schema),
            _ => None,
        }
    }

    /// The types that a value may have; empty for all.
    pub fn types(&self) -> &'static [JsonType] {
        match (self.form, self.kind) {
            (Form::IntOrString, _) => &[JsonType::Integer, JsonType::String],
            (_, Some(JsonType::Array)) => &[JsonType::Array],
            (_, Some(JsonType::Boolean)) => &[JsonType::Boolean],
            (_, Some(JsonType::Integer)) => &[JsonType::Integer],
            (_, Some(JsonType::Number)) => &[JsonType::Number],
            (_, Some(JsonType::Object)) => &[JsonType::Object],
            (_, Some(JsonType::String)) => &[JsonType::String],
            (_, None) => &[],
        }
    }
}
