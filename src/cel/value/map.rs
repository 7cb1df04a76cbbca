//! Maps and objects. Fields of an object with a schema have escaped names, and a null field is absent.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value as Json;

use super::{Entries, Key, Map, MapData, Value};
use crate::budget::{Meter, VALUE_SIZE};
use crate::error::EvalError;
use crate::types::{DeclField, DeclKind, DeclType, ObjectType};

type Found<'a> = Result<Option<Value<'a>>, EvalError>;

impl<'a> Value<'a> {
    /// Builds a map. Of two entries with the same key, the later one wins.
    pub fn map(entries: Vec<(Self, Self)>) -> Result<Self, EvalError> {
        let mut map = BTreeMap::new();
        for (key, value) in entries {
            map.insert(key.to_key()?, value);
        }
        Ok(Self::Map(map.into()))
    }

    pub fn to_key(&self) -> Result<Key<'a>, EvalError> {
        Key::new(self).ok_or_else(|| EvalError::new(format!("unsupported key type: {}", self.type_name())))
    }
}

impl<'a> From<BTreeMap<Key<'a>, Value<'a>>> for Map<'a> {
    fn from(entries: BTreeMap<Key<'a>, Value<'a>>) -> Self {
        let nesting = entries.values().map(Value::nesting).max().unwrap_or(0) + 1;
        Self(MapData::Built(Arc::new(Entries { entries, default: None, nesting })))
    }
}

impl<'a> Map<'a> {
    /// Builds a map in which selecting a missing key yields `default`.
    pub fn with_default(entries: BTreeMap<Key<'a>, Value<'a>>, default: Value<'a>) -> Self {
        let nesting = entries.values().chain([&default]).map(Value::nesting).max().unwrap_or(0) + 1;
        Self(MapData::Built(Arc::new(Entries { entries, default: Some(default), nesting })))
    }

    /// The result of selecting a missing key.
    pub(crate) fn default_value(&self) -> Option<Value<'a>> {
        if let MapData::Built(built) = &self.0 { built.default.clone() } else { None }
    }

    pub fn len(&self) -> usize {
        match &self.0 {
            MapData::Json(fields, _) => fields.len(),
            MapData::Built(built) => built.entries.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn nesting(&self) -> usize {
        if let MapData::Built(built) = &self.0 { built.nesting } else { 0 }
    }

    pub(super) fn has_schema(&self) -> bool {
        matches!(self.0, MapData::Json(_, Some(_)))
    }

    pub fn get(&self, key: &Value<'a>) -> Found<'a> {
        match (&self.0, key) {
            (MapData::Built(built), _) => Ok(Key::new(key).and_then(|key| built.entries.get(&key).cloned())),
            (MapData::Json(fields, decl), Value::String(name)) => select(fields, *decl, name),
            (MapData::Json(_, Some(_)), _) => Err(EvalError::no_such_overload()),
            (MapData::Json(_, None), _) => Ok(None),
        }
    }

    /// Selects a field. `declared` saves the search of the schema if this object has the type that the checker saw.
    #[inline]
    pub fn field(&self, name: &'a str, declared: Option<&'a (Arc<ObjectType>, DeclField)>) -> Found<'a> {
        match (&self.0, declared) {
            (MapData::Json(fields, Some(DeclType { kind: DeclKind::Object(object), .. })), Some((expected, field)))
                if Arc::ptr_eq(object, expected) =>
            {
                read_field(fields, field)
            }
            (MapData::Json(fields, decl), _) => select(fields, *decl, name),
            (MapData::Built(built), _) => Ok(built.entries.get(&Key(name.into())).or(built.default.as_ref()).cloned()),
        }
    }

    /// Reads a field by its JSON name, without the schema. An absent field is null.
    pub(super) fn raw_field(&self, name: &str) -> Value<'a> {
        let found = match &self.0 {
            MapData::Json(fields, _) => fields.get(name).map(Value::json),
            MapData::Built(built) => built.entries.get(&Key(name.to_owned().into())).cloned(),
        };
        found.unwrap_or(Value::Null)
    }

    /// Yields the entries in key order, without the fields that an object's schema does not declare.
    pub fn iter(&self) -> impl Iterator<Item = Result<(Value<'a>, Value<'a>), EvalError>> {
        self.entries().map(|(key, value)| Ok((key, value?)))
    }

    /// Like [`Self::iter`], but yields the key even if the value does not match its schema.
    pub fn entries(&self) -> impl Iterator<Item = (Value<'a>, Result<Value<'a>, EvalError>)> {
        let (json, decl, built) = match &self.0 {
            MapData::Json(fields, decl) => (Some(*fields), *decl, None),
            MapData::Built(built) => (None, None, Some(&built.entries)),
        };
        let json = json.into_iter().flatten().filter_map(move |(name, json)| match decl.map(|decl| &decl.kind) {
            Some(DeclKind::Object(object)) => {
                let field = object.property(name)?;
                Some((field.escaped.as_deref().unwrap_or(name).into(), Value::typed(json, &field.decl)))
            }
            Some(DeclKind::Map(values)) => Some((name.as_str().into(), Value::typed(json, values))),
            _ => Some((name.as_str().into(), Ok(Value::json(json)))),
        });
        json.chain(built.into_iter().flatten().map(|(key, value)| (key.0.clone(), Ok(value.clone()))))
    }

    pub(super) fn equals(&self, other: &Self, meter: &mut Meter) -> Result<bool, EvalError> {
        if self.len() != other.len() {
            return Ok(false);
        }
        if let (MapData::Json(left, Some(decl)), MapData::Json(right, _)) = (&self.0, &other.0)
            && let DeclKind::Object(object) = &decl.kind
        {
            return objects_equal(object, left, right, meter);
        }
        for entry in self.iter() {
            let (key, value) = entry?;
            meter.work(VALUE_SIZE + key.byte_len())?;
            match other.get(&key)? {
                Some(found) if value.equals(&found, meter)? => {}
                _ => return Ok(false),
            }
        }
        Ok(true)
    }
}

type Fields = serde_json::Map<String, Json>;

#[inline]
fn select<'a>(fields: &'a Fields, decl: Option<&'a DeclType>, name: &str) -> Found<'a> {
    match decl.map(|decl| &decl.kind) {
        Some(DeclKind::Object(object)) => object.field(name).map_or(Ok(None), |field| read_field(fields, field)),
        Some(DeclKind::Map(values)) => fields.get(name).map(|json| Value::typed(json, values)).transpose(),
        _ => Ok(fields.get(name).map(Value::json)),
    }
}

#[inline]
fn read_field<'a>(fields: &'a Fields, field: &'a DeclField) -> Found<'a> {
    fields.get(&*field.name).filter(|json| !json.is_null()).map(|json| Value::typed(json, &field.decl)).transpose()
}

/// Declared fields are compared through the schema, and preserved unknown fields as plain JSON.
fn objects_equal(object: &ObjectType, left: &Fields, right: &Fields, meter: &mut Meter) -> Result<bool, EvalError> {
    // The objects have equally many fields, but a null on the left also matches an absent field.
    for (name, json) in right {
        meter.work(VALUE_SIZE + name.len())?;
        if !json.is_null() && !left.contains_key(name) {
            return Ok(false);
        }
    }
    for (name, json) in left {
        meter.work(VALUE_SIZE + name.len())?;
        let pair = match object.property(name) {
            Some(field) => (read_field(left, field)?, read_field(right, field)?),
            None => (Some(Value::json(json)), right.get(name).map(Value::json)),
        };
        match pair {
            (None, None) => {}
            (Some(left), Some(right)) if left.equals(&right, meter)? => {}
            _ => return Ok(false),
        }
    }
    Ok(true)
}
