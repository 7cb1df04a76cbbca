//! What the estimator knows about the size of a value.

use crate::types::{DeclKind, DeclType, Type};

/// Bounds on a number of characters, bytes, items or entries.
#[derive(Debug, Clone, Copy)]
pub struct Size {
    pub min: u64,
    pub max: u64,
}

impl Size {
    pub const UNKNOWN: Self = Self::at_most(u64::MAX);

    pub const fn exactly(size: u64) -> Self {
        Self { min: size, max: size }
    }

    pub const fn at_most(max: u64) -> Self {
        Self { min: 0, max }
    }

    pub fn plus(self, other: Self) -> Self {
        Self { min: self.min.saturating_add(other.min), max: self.max.saturating_add(other.max) }
    }

    pub fn times(self, other: Self) -> Self {
        Self { min: self.min.saturating_mul(other.min), max: self.max.saturating_mul(other.max) }
    }

    pub fn union(self, other: Self) -> Self {
        Self { min: self.min.min(other.min), max: self.max.max(other.max) }
    }
}

/// The sizes of the keys and values of a list or map that the expression builds.
#[derive(Debug, Clone, Copy)]
pub struct EntrySizes {
    pub is_list: bool,
    pub key: Size,
    pub value: Size,
}

impl EntrySizes {
    /// Returns `None` unless both are known.
    pub fn union(first: Option<Self>, second: Option<Self>) -> Option<Self> {
        let (first, second) = first.zip(second)?;
        Some(Self { key: first.key.union(second.key), value: first.value.union(second.value), ..first })
    }
}

/// Where in the schema a value comes from.
#[derive(Debug, Clone, Copy)]
pub enum Provenance<'a> {
    /// The value is computed.
    Computed,
    Schema(&'a DeclType),
    /// A key of a map. Kubernetes takes its size for zero.
    Key,
    /// A part of a variable that the schema does not describe.
    Unknown,
}

/// A step from a value to a part of it.
#[derive(Clone, Copy)]
pub enum PathStep<'s> {
    Field(&'s str),
    /// An item of a list or a value of a map.
    Element,
    Key,
    Index,
}

impl<'a> Provenance<'a> {
    /// Kubernetes takes the first step of every path for `self`. A part of a computed value therefore has the size of
    /// `root`, and rules that pass there rely on it.
    pub fn step(self, step: PathStep<'_>, root: Option<&'a DeclType>) -> Self {
        let next = match self {
            Self::Computed => root,
            Self::Key | Self::Unknown => None,
            Self::Schema(parent) => match (&parent.kind, step) {
                (DeclKind::List(element, _) | DeclKind::Map(element), PathStep::Element) => Some(&**element),
                (DeclKind::Map(_), PathStep::Key) => return Self::Key,
                // The attributes of a device. No schema declares a map of such values.
                (DeclKind::Map(element), PathStep::Field(_)) if matches!(element.kind, DeclKind::Dyn) => {
                    Some(&**element)
                }
                (DeclKind::Object(object), PathStep::Field(name)) => object.field(name).map(|field| &*field.decl),
                _ => None,
            },
        };
        next.map_or(Self::Unknown, Self::Schema)
    }

    pub fn size(self) -> Option<Size> {
        match self {
            Self::Schema(decl) => Some(Size::at_most(decl.max_elements)),
            Self::Key => Some(Size::exactly(0)),
            Self::Computed | Self::Unknown => None,
        }
    }
}

/// The estimate of one node.
#[derive(Debug, Clone, Copy)]
pub struct Estimate<'a> {
    /// The highest cost of evaluating the node.
    pub cost: u64,
    pub of: &'a Type,
    pub origin: Provenance<'a>,
    pub size: Option<Size>,
    pub entries: Option<EntrySizes>,
    /// The value of an integer literal.
    pub integer: Option<i64>,
}

impl<'a> Estimate<'a> {
    /// An estimate whose size follows from its origin or its type.
    pub fn new(cost: u64, of: &'a Type, origin: Provenance<'a>) -> Self {
        let size = origin.size().or_else(|| is_scalar(of).then_some(Size::exactly(1)));
        Self { cost, of, origin, size, entries: None, integer: None }
    }

    pub fn size_or_unknown(&self) -> Size {
        self.size.unwrap_or(Size::UNKNOWN)
    }
}

fn is_scalar(of: &Type) -> bool {
    match of {
        Type::Bool | Type::Double | Type::Duration | Type::Int | Type::Timestamp | Type::Uint => true,
        Type::Optional(value) => is_scalar(value),
        _ => false,
    }
}
