//! Lists, with the semantics of `x-kubernetes-list-type` for `==` and `+`.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Items, Key, List, ListData, Value};
use crate::budget::{Meter, VALUE_SIZE};
use crate::error::EvalError;
use crate::types::{DeclKind, DeclType, ListKind};

impl<'a> From<Vec<Value<'a>>> for Value<'a> {
    fn from(values: Vec<Value<'a>>) -> Self {
        Self::List(List::build(values, None))
    }
}

impl<'a> List<'a> {
    fn build(values: Vec<Value<'a>>, kind: Option<&'a ListKind>) -> Self {
        let nesting = values.iter().map(Value::nesting).max().unwrap_or(0) + 1;
        Self(ListData::Built(Arc::new(Items { values, kind, nesting })))
    }

    #[inline]
    pub fn len(&self) -> usize {
        match &self.0 {
            ListData::Json(items, _) => items.len(),
            ListData::Built(items) => items.values.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Fails if the index is out of bounds, or if the item does not match its schema.
    #[inline]
    pub fn get(&self, index: usize) -> Result<Value<'a>, EvalError> {
        let item = match &self.0 {
            ListData::Json(items, Some(DeclType { kind: DeclKind::List(item, _), .. })) => {
                items.get(index).map(|json| Value::typed(json, item))
            }
            ListData::Json(items, _) => items.get(index).map(|json| Ok(Value::json(json))),
            ListData::Built(items) => items.values.get(index).cloned().map(Ok),
        };
        item.unwrap_or_else(|| Err(EvalError::new(format!("index out of bounds: {index}"))))
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Result<Value<'a>, EvalError>> + ExactSizeIterator {
        (0..self.len()).map(|index| self.get(index))
    }

    /// Like [`Self::get`], for an item that the caller keeps. Bytes are decoded from base64 on every read.
    pub fn read(&self, index: usize, meter: &mut Meter) -> Result<Value<'a>, EvalError> {
        let item = self.get(index)?;
        if matches!((&item, &self.0), (Value::Bytes(_), ListData::Json(..))) {
            meter.allocate(item.byte_len())?;
        }
        Ok(item)
    }

    pub fn to_vec(&self, meter: &mut Meter) -> Result<Vec<Value<'a>>, EvalError> {
        meter.allocate_values(self.len())?;
        let mut values = Vec::with_capacity(self.len());
        for index in 0..self.len() {
            values.push(self.read(index, meter)?);
        }
        Ok(values)
    }

    pub fn contains(&self, wanted: &Value<'a>, meter: &mut Meter) -> Result<bool, EvalError> {
        let mut failure = None;
        for item in self.iter() {
            match item.and_then(|item| wanted.equals(&item, meter)) {
                Ok(true) => return Ok(true),
                Ok(false) => {}
                Err(error) if error.is_fatal() => return Err(error),
                Err(error) if self.kind().is_some() => failure = failure.or(Some(error)),
                Err(_) => {}
            }
        }
        failure.map_or(Ok(false), Err)
    }

    /// Returns the list type, or `None` if no schema describes this list.
    pub(super) fn kind(&self) -> Option<&'a ListKind> {
        match &self.0 {
            ListData::Json(_, Some(DeclType { kind: DeclKind::List(_, kind), .. })) => Some(kind),
            ListData::Json(..) => None,
            ListData::Built(items) => items.kind,
        }
    }

    fn unordered_kind(&self) -> Option<&'a ListKind> {
        self.kind().filter(|kind| **kind != ListKind::Atomic)
    }

    /// The left operand decides whether order matters.
    pub(super) fn equals(&self, other: &Self, meter: &mut Meter) -> Result<bool, EvalError> {
        if self.len() != other.len() {
            return Ok(false);
        }
        let positions = match self.unordered_kind() {
            Some(kind) => Some((kind, self.positions(kind, meter)?)),
            None => None,
        };
        for (index, item) in other.iter().enumerate() {
            let item = item?;
            let position = match &positions {
                Some((kind, positions)) => positions.get(&identity(kind, &item, meter)?).copied(),
                None => Some(index),
            };
            let Some(position) = position else { return Ok(false) };
            if !self.get(position)?.equals(&item, meter)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Appends `other`. In a set or map list, an item replaces the one with the same identity.
    pub fn concat(&self, other: &Self, meter: &mut Meter) -> Result<Self, EvalError> {
        // As in cel-go, the result is then `other` itself, with its list type.
        if self.is_empty() && self.kind().is_none() {
            return Ok(other.clone());
        }
        if other.is_empty() {
            return Ok(self.clone());
        }
        let mut values = self.to_vec(meter)?;
        let mut added = other.to_vec(meter)?;
        let Some(kind) = self.unordered_kind() else {
            values.append(&mut added);
            return Ok(Self::build(values, self.kind()));
        };
        let mut positions = self.positions(kind, meter)?;
        for item in added {
            let position = *positions.entry(identity(kind, &item, meter)?).or_insert(values.len());
            match values.get_mut(position) {
                Some(existing) => *existing = item,
                None => values.push(item),
            }
        }
        Ok(Self::build(values, Some(kind)))
    }

    fn positions(&self, kind: &ListKind, meter: &mut Meter) -> Result<BTreeMap<Vec<Key<'a>>, usize>, EvalError> {
        let mut positions = BTreeMap::new();
        for (index, item) in self.iter().enumerate() {
            positions.insert(identity(kind, &item?, meter)?, index);
        }
        Ok(positions)
    }
}

/// Returns the key fields of an item of a map list, or the item of a set itself.
fn identity<'a>(kind: &ListKind, item: &Value<'a>, meter: &mut Meter) -> Result<Vec<Key<'a>>, EvalError> {
    let mut key = |value: &Value<'a>| {
        meter.work(4 * VALUE_SIZE + value.byte_len())?;
        match Key::new(value) {
            Some(key) => Ok(key),
            None => Ok(Key(value.to_json_metered(meter)?.to_string().into())),
        }
    };
    match (kind, item) {
        (ListKind::Map(names), Value::Map(map)) => names.iter().map(|name| key(&map.raw_field(name))).collect(),
        _ => Ok(vec![key(item)?]),
    }
}
