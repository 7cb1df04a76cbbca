//! Run-time values.
//!
//! A value borrows the JSON that it was read from, together with the schema's declaration, and is converted one level
//! at a time when an expression selects from it. Constructed values are shared, so that a clone never copies data.
//! Maps iterate in key order.

mod compare;
mod convert;
mod list;
mod map;

use std::any::Any;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Deref, Range};
use std::sync::Arc;

use serde_json::Value as Json;

use crate::error::EvalError;
use crate::time::Timestamp;
use crate::types::{DeclType, ListKind};

/// Levels of constructed values inside each other. It bounds the recursion of comparing and dropping them.
const NESTING_MAX: usize = 100;

#[derive(Debug, Clone)]
pub enum Value<'a> {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    String(Text<'a>),
    Bytes(Arc<[u8]>),
    /// In nanoseconds.
    Duration(i64),
    Timestamp(Timestamp),
    List(List<'a>),
    Map(Map<'a>),
    Struct(Arc<Struct<'a>>),
    Optional(Option<Arc<Value<'a>>>),
    /// A type, by its name.
    Type(&'a str),
    Opaque(Arc<dyn Opaque>),
}

/// A value of a library's type, such as a URL or a quantity.
pub trait Opaque: Any + fmt::Debug + Send + Sync {
    fn type_name(&self) -> &'static str;

    fn equals(&self, other: &dyn Opaque) -> bool;

    /// The size that costs are computed from.
    fn size(&self) -> u64 {
        1
    }

    /// The memory that the value holds, which a comparison may read.
    fn bytes(&self) -> usize {
        0
    }
}

#[derive(Debug, Clone)]
pub enum Text<'a> {
    Borrowed(&'a str),
    Shared(Arc<str>),
}

#[derive(Debug, Clone)]
pub struct List<'a>(ListData<'a>);

#[derive(Debug, Clone)]
enum ListData<'a> {
    /// With the declaration of the list itself. The reference to the vector keeps `Value` three words long.
    Json(&'a Vec<Json>, Option<&'a DeclType>),
    Built(Arc<Items<'a>>),
}

#[derive(Debug)]
struct Items<'a> {
    values: Vec<Value<'a>>,
    /// The sum of two lists keeps the list type of the first.
    kind: Option<&'a ListKind>,
    nesting: usize,
}

#[derive(Debug, Clone)]
pub struct Map<'a>(MapData<'a>);

#[derive(Debug, Clone)]
enum MapData<'a> {
    /// With the declaration of the object or map itself.
    Json(&'a serde_json::Map<String, Json>, Option<&'a DeclType>),
    Built(Arc<Entries<'a>>),
}

#[derive(Debug)]
struct Entries<'a> {
    entries: BTreeMap<Key<'a>, Value<'a>>,
    /// The result of selecting a missing key. `in` and comprehensions do not see it.
    default: Option<Value<'a>>,
    nesting: usize,
}

/// The value of `Object{..}`, `Object.spec{..}` or `JSONPatch{..}`.
#[derive(Debug)]
pub struct Struct<'a> {
    pub name: &'a str,
    pub fields: Map<'a>,
}

/// A scalar as the key of a map or set. Numbers of different types are the same key if they are equal.
#[derive(Debug, Clone)]
pub struct Key<'a>(Value<'a>);

impl<'a> Key<'a> {
    /// Returns `None` if the value is not a scalar.
    pub fn new(value: &Value<'a>) -> Option<Self> {
        rank(value).map(|_| Self(value.clone()))
    }
}

fn rank<'v>(value: &'v Value<'_>) -> Option<(u8, i128, &'v [u8])> {
    Some(match value {
        Value::String(text) => (3, 0, text.as_bytes()),
        Value::Bool(flag) => (0, i128::from(*flag), &[]),
        Value::Int(number) => (1, i128::from(*number), &[]),
        Value::Uint(number) => (1, i128::from(*number), &[]),
        Value::Double(number) if number.fract() == 0.0 && number.abs() < 1e30 => (1, *number as i128, &[]),
        Value::Double(number) => (2, i128::from(number.to_bits()), &[]),
        Value::Bytes(bytes) => (4, 0, bytes),
        Value::Duration(nanos) => (5, i128::from(*nanos), &[]),
        Value::Timestamp(time) => (6, time.unix_nanos(), &[]),
        Value::Type(name) => (7, 0, name.as_bytes()),
        Value::Null => (8, 0, &[]),
        _ => return None,
    })
}

impl Ord for Key<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        rank(&self.0).cmp(&rank(&other.0))
    }
}

impl PartialOrd for Key<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Key<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Key<'_> {}

impl<'a> Text<'a> {
    /// Returns the text in a byte range, without a copy if it is borrowed. A range that splits a character is empty.
    #[must_use]
    pub fn slice(&self, range: Range<usize>) -> Text<'a> {
        match self {
            Self::Borrowed(text) => Self::Borrowed(text.get(range).unwrap_or_default()),
            Self::Shared(text) if range == (0..text.len()) => self.clone(),
            Self::Shared(text) => Self::Shared(text.get(range).unwrap_or_default().into()),
        }
    }
}

impl Deref for Text<'_> {
    type Target = str;

    #[inline]
    fn deref(&self) -> &str {
        match self {
            Self::Borrowed(text) => text,
            Self::Shared(text) => text,
        }
    }
}

impl fmt::Display for Text<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self)
    }
}

impl<'a> Value<'a> {
    pub fn some(value: Self) -> Self {
        Self::Optional(Some(Arc::new(value)))
    }

    pub fn none() -> Self {
        Self::Optional(None)
    }

    pub fn opaque(value: impl Opaque) -> Self {
        Self::Opaque(Arc::new(value))
    }

    pub fn downcast<T: Opaque>(&self) -> Option<&T> {
        let Self::Opaque(opaque) = self else { return None };
        (&**opaque as &dyn Any).downcast_ref()
    }

    pub fn as_bool(&self) -> Option<bool> {
        if let Self::Bool(flag) = self { Some(*flag) } else { None }
    }

    pub fn as_int(&self) -> Option<i64> {
        if let Self::Int(number) = self { Some(*number) } else { None }
    }

    pub fn as_str(&self) -> Option<&str> {
        if let Self::String(text) = self { Some(text) } else { None }
    }

    pub fn as_list(&self) -> Option<&List<'a>> {
        if let Self::List(list) = self { Some(list) } else { None }
    }

    /// The name of the run-time type.
    pub fn type_name(&self) -> &'a str {
        match self {
            Self::Null => "null_type",
            Self::Bool(_) => "bool",
            Self::Int(_) => "int",
            Self::Uint(_) => "uint",
            Self::Double(_) => "double",
            Self::String(_) => "string",
            Self::Bytes(_) => "bytes",
            Self::Duration(_) => "google.protobuf.Duration",
            Self::Timestamp(_) => "google.protobuf.Timestamp",
            Self::List(_) => "list",
            Self::Map(_) => "map",
            Self::Struct(object) => object.name,
            Self::Optional(_) => "optional_type",
            Self::Type(_) => "type",
            Self::Opaque(opaque) => opaque.type_name(),
        }
    }

    /// The size that costs are computed from: code points, bytes, items or entries, and 1 for other values.
    pub fn size(&self) -> u64 {
        match self {
            Self::String(text) => text.chars().count() as u64,
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::List(list) => list.len() as u64,
            Self::Map(map) => map.len() as u64,
            Self::Optional(Some(value)) => value.size(),
            Self::Opaque(opaque) => opaque.size(),
            _ => 1,
        }
    }

    /// The length in bytes of a string or of bytes, and 0 for other values.
    #[inline]
    pub fn byte_len(&self) -> usize {
        match self {
            Self::String(text) => text.len(),
            Self::Bytes(bytes) => bytes.len(),
            _ => 0,
        }
    }

    /// Fails if too many constructed values are nested in this one.
    pub fn check_nesting(self) -> Result<Self, EvalError> {
        if self.nesting() > NESTING_MAX {
            return Err(EvalError::new(format!("value nesting exceeds limit: {NESTING_MAX}")));
        }
        Ok(self)
    }

    fn nesting(&self) -> usize {
        match self {
            Self::List(List(ListData::Built(items))) => items.nesting,
            Self::Map(map) => map.nesting(),
            Self::Struct(object) => object.fields.nesting(),
            Self::Optional(Some(value)) => value.nesting() + 1,
            _ => 0,
        }
    }
}

impl From<bool> for Value<'_> {
    fn from(flag: bool) -> Self {
        Self::Bool(flag)
    }
}

impl From<i64> for Value<'_> {
    fn from(number: i64) -> Self {
        Self::Int(number)
    }
}

impl From<u64> for Value<'_> {
    fn from(number: u64) -> Self {
        Self::Uint(number)
    }
}

impl From<f64> for Value<'_> {
    fn from(number: f64) -> Self {
        Self::Double(number)
    }
}

impl<'a> From<&'a str> for Value<'a> {
    fn from(text: &'a str) -> Self {
        Self::String(Text::Borrowed(text))
    }
}

impl From<String> for Value<'_> {
    fn from(text: String) -> Self {
        Self::String(Text::Shared(text.into()))
    }
}

impl<'a> From<Text<'a>> for Value<'a> {
    fn from(text: Text<'a>) -> Self {
        Self::String(text)
    }
}

/// Formats a number as Go's `%g` does.
pub fn format_double(number: f64) -> String {
    if number.is_infinite() {
        return if number > 0.0 { "+Inf" } else { "-Inf" }.into();
    }
    let scientific = format!("{number:e}");
    let parts = scientific.split_once('e').and_then(|(digits, exponent)| Some((digits, exponent.parse::<i32>().ok()?)));
    match parts {
        Some((digits, exponent)) if !(-4..6).contains(&exponent) => format!("{digits}e{exponent:+03}"),
        _ => number.to_string(),
    }
}
