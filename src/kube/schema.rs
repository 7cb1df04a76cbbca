//! Shapes of types at run time: what a field is, and whether a body fits its type.
//!
//! `roots` lists the types that bodies can have and asks `k8s-openapi` for their schemas; `graph` compiles them, once, to
//! a compact table; `check` and `normalize` walk a body beside it, `stored` what is read back from the store.
//! `zero` knows where a zero value and an absent field are the same.

mod check;
mod graph;
mod normalize;
mod roots;
mod stored;
mod zero;

pub use check::{Fault, Finding, check};
pub use normalize::normalize;
pub use roots::{definitions, list_type};

use crate::facts::Facts;
use crate::resource::Resource;
pub(crate) use graph::{Leaf, Node, SchemaField, Type};
pub(crate) use stored::{Named, Stored, Trace};

/// What a field holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// An object with known fields.
    Object,
    /// A list.
    List,
    /// Free keys to values of one type.
    Map,
    /// A scalar, or anything that has no known fields.
    Leaf,
}

/// A field of a type.
#[derive(Debug, Clone, Copy)]
pub struct Field {
    /// The object type, or that of the list's items or the map's values; `None` where that is a leaf.
    pub type_name: Option<&'static str>,
    /// What the field holds.
    pub shape: Shape,
    /// Whether the type's schema requires it.
    pub required: bool,
    /// How it merges.
    pub facts: &'static Facts,
}

/// A field of a type, by the type's full schema name; `None` where the type or the field is unknown.
pub fn field(type_name: &str, field: &str) -> Option<Field> {
    let entry = type_of(type_name)?.field(field)?;
    let (shape, kind) = shape_of(entry);
    Some(Field { type_name: kind.map(|kind| &*kind.name), shape, required: entry.required, facts: entry.facts })
}

/// What a field holds, and its object type, or that of its items or values.
pub(crate) fn shape_of(entry: &SchemaField) -> (Shape, Option<&'static Type>) {
    let (shape, inner) = match &entry.node {
        Node::Object(_) => (Shape::Object, &entry.node),
        Node::List(item) => (Shape::List, &**item),
        Node::Map(value) => (Shape::Map, &**value),
        Node::Leaf(_) => (Shape::Leaf, &entry.node),
    };
    (shape, if let Node::Object(id) = inner { type_by_id(*id) } else { None })
}

/// A type by its full schema name.
pub(crate) fn type_of(name: &str) -> Option<&'static Type> {
    graph::graph().by_name(name)
}

/// Row and type of the objects that are stored under keys of a resource (`pods`, `deployments.apps`).
pub(crate) fn stored_under(resource: &str) -> Option<(&'static Resource, &'static Type)> {
    graph::graph().by_resource(resource)
}

/// A type by the number that a [`Node`] holds.
pub(crate) fn type_by_id(id: u16) -> Option<&'static Type> {
    graph::graph().by_id(id)
}

/// Whether every reader can decode `text` as a time.
pub(crate) fn is_time(text: &str) -> bool {
    check::text_fault(Leaf::Time, text).is_none()
}

/// Whether the type is known here.
pub fn knows(type_name: &str) -> bool {
    graph::graph().by_name(type_name).is_some()
}

#[cfg(test)]
mod tests;
