//! How the values of a schema are merged: what server-side apply must know of each place.

use serde_json::Value;

use super::subschema::{Form, JsonType, ListType, Subschema};

/// A place in a schema. The way to it starts at `Schema::merge_schema`.
#[derive(Debug, Clone, Copy)]
pub struct MergeSchema<'s>(pub(super) &'s Subschema);

/// What a merge takes as one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Merge<'s> {
    /// The whole value: scalars, atomic lists and maps, and what has no type.
    Atomic,
    /// Each field of an object.
    Fields,
    /// Each item of a list, which is its own key.
    Set,
    /// Each item of a list; its key is the values of these fields.
    Keys(&'s [String]),
}

impl<'s> MergeSchema<'s> {
    /// The schema of a field or of a map's entry; `None` where the schema does not say.
    pub fn field(self, name: &str) -> Option<Self> {
        self.0.field(name).map(Self)
    }

    /// Whether a field is among the schema's `properties`.
    pub fn declares(self, name: &str) -> bool {
        self.0.fields.contains_key(name)
    }

    /// Whether values of any type may be here.
    pub fn is_untyped(self) -> bool {
        self.0.kind.is_none()
    }

    /// Whether the value is an object with its own `apiVersion`, `kind` and `metadata`.
    pub fn is_embedded_resource(self) -> bool {
        self.0.form == Form::Embedded
    }

    /// The type that a null violates here. `None` if null is allowed or replaced by a default.
    pub fn type_violated_by_null(self) -> Option<&'static str> {
        if self.0.nullable || self.0.default.is_some() {
            return None;
        }
        if self.0.form == Form::IntOrString { Some("integer,string") } else { self.0.kind.map(JsonType::name) }
    }

    /// The schema of a list's items.
    pub fn items(self) -> Option<Self> {
        self.0.items.as_deref().map(Self)
    }

    /// The value that stands for a missing one.
    pub fn default(self) -> Option<&'s Value> {
        self.0.default.as_ref()
    }

    /// How values at this place are merged.
    pub fn merge(self) -> Merge<'s> {
        match (self.0.kind, &self.0.list) {
            (Some(JsonType::Object), _) if !self.0.atomic => Merge::Fields,
            (Some(JsonType::Array), ListType::Set) => Merge::Set,
            (Some(JsonType::Array), ListType::Map(names)) => Merge::Keys(names),
            _ => Merge::Atomic,
        }
    }
}
