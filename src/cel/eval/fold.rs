//! Comprehensions. The accumulator is a Rust value, and the costs are those of the nodes of the expanded macro.

use std::collections::BTreeMap;

use super::{Evaluator, LIST_COST};
use crate::budget::{MAP_SIZE, VALUE_SIZE};
use crate::error::EvalError;
use crate::function::EvalResult;
use crate::program::{FoldKind, FoldNode, Op};
use crate::value::{Key, Map, Value};

#[derive(Default)]
struct Accumulator<'a> {
    /// The elements that decided `all` or `exists`, or that passed the predicate of `exists_one`.
    count: usize,
    items: Vec<Value<'a>>,
    entries: BTreeMap<Key<'a>, Value<'a>>,
    failure: Option<EvalError>,
}

impl<'a> Evaluator<'_, 'a> {
    #[inline(never)]
    pub(super) fn fold(&mut self, fold: &'a FoldNode) -> EvalResult<'a> {
        let range = self.eval(&fold.range)?;
        let mut accumulator = Accumulator::default();
        let scope = self.locals.len();
        let finished = match &range {
            Value::List(list) => (0..list.len()).try_for_each(|index| {
                self.locals.truncate(scope);
                if fold.two_variables {
                    self.locals.push(Ok(Value::Int(index as i64)));
                }
                self.locals.push(list.get(index));
                self.iterate(fold, &mut accumulator)
            }),
            Value::Map(map) => self.iterate_map(fold, map, &mut accumulator),
            other => return Err(not_iterable(fold, other)),
        };
        self.locals.truncate(scope);
        if let Err(Some(fatal)) = finished {
            return Err(fatal);
        }
        self.finish(fold.kind, accumulator)
    }

    #[inline(never)]
    fn iterate_map(&mut self, fold: &'a FoldNode, map: &Map<'a>, accumulator: &mut Accumulator<'a>) -> Flow {
        let scope = self.locals.len();
        for (key, value) in map.entries() {
            if let Ok(Value::Bytes(bytes)) = &value {
                self.meter.work(bytes.len())?;
            }
            self.locals.truncate(scope);
            self.locals.push(Ok(key));
            if fold.two_variables {
                self.locals.push(value);
            }
            self.iterate(fold, accumulator)?;
        }
        Ok(())
    }

    /// Runs the loop condition and one step. The iteration variables are the last locals.
    fn iterate(&mut self, fold: &'a FoldNode, accumulator: &mut Accumulator<'a>) -> Flow {
        self.meter.work(fold.work)?;
        if let Some(Ok(Value::Bytes(bytes))) = self.locals.last() {
            self.meter.allocate(bytes.len())?;
        }
        let stepped = if matches!(fold.kind, FoldKind::All | FoldKind::Exists) {
            let decisive = fold.kind == FoldKind::Exists;
            // `@not_strictly_false(@result)`, with a `!` in `exists`.
            self.meter.charge(2 + u64::from(decisive))?;
            if accumulator.count > 0 {
                return Err(None);
            }
            self.meter.charge(1)?;
            self.condition(&fold.body).map(|flag| accumulator.count += usize::from(flag == decisive))
        } else {
            match fold.filter.as_ref().map_or(Ok(true), |filter| self.condition(filter)) {
                Ok(true) => self.accumulate(fold, accumulator),
                Ok(false) => Ok(()),
                Err(error) => {
                    // The conditional's error replaces the accumulator, even if that is an earlier error.
                    accumulator.failure = None;
                    Err(error)
                }
            }
        };
        match stepped {
            Err(error) if error.is_fatal() => return Err(Some(error)),
            Err(error) if accumulator.failure.is_none() => accumulator.failure = Some(error),
            _ => {}
        }
        Ok(())
    }

    #[inline(never)]
    fn accumulate(&mut self, fold: &'a FoldNode, accumulator: &mut Accumulator<'a>) -> Result<(), EvalError> {
        // `@result` and the call that extends it, and then the list of one element or the key.
        self.meter.charge(match (fold.kind, &fold.body) {
            (FoldKind::List, Op::Constant(_) | Op::Type(_)) => 2,
            (FoldKind::List, _) => 2 + LIST_COST,
            (FoldKind::Map, _) => 3,
            _ => 2,
        })?;
        let value = self.eval(&fold.body)?;
        match fold.kind {
            FoldKind::List => {
                self.meter.allocate_values(1)?;
                accumulator.items.push(value);
            }
            FoldKind::Map | FoldKind::MapEntries => self.insert(fold.kind, value, accumulator)?,
            _ => accumulator.count += 1,
        }
        Ok(())
    }

    #[inline(never)]
    fn insert(&mut self, kind: FoldKind, value: Value<'a>, accumulator: &mut Accumulator<'a>) -> Result<(), EvalError> {
        let mut insert = |key: &Value<'a>, value: Value<'a>| {
            self.meter.allocate(3 * VALUE_SIZE + key.byte_len() / 8)?;
            match accumulator.entries.insert(key.to_key()?, value) {
                Some(_) => Err(EvalError::new(format!("insert failed: key {key} already exists"))),
                None => Ok(()),
            }
        };
        match (kind, value, self.locals.last_chunk()) {
            (FoldKind::Map, value, Some([Ok(key), _])) => insert(key, value),
            (FoldKind::MapEntries, Value::Map(entries), _) => {
                entries.iter().try_for_each(|entry| entry.and_then(|(key, value)| insert(&key, value)))
            }
            (_, other, _) => {
                Err(EvalError::new(format!("no such overload: cel.@mapInsert(map, {})", other.type_name())))
            }
        }
    }

    #[inline(never)]
    fn finish(&mut self, kind: FoldKind, accumulator: Accumulator<'a>) -> EvalResult<'a> {
        self.meter.charge(1 + u64::from(kind == FoldKind::ExistsOne))?;
        match (kind, accumulator.failure) {
            (FoldKind::All | FoldKind::Exists, _) if accumulator.count > 0 => Ok(Value::Bool(kind == FoldKind::Exists)),
            (_, Some(error)) => Err(error),
            (FoldKind::All | FoldKind::Exists, None) => Ok(Value::Bool(kind == FoldKind::All)),
            (FoldKind::ExistsOne, None) => Ok(Value::Bool(accumulator.count == 1)),
            (FoldKind::List, None) => {
                self.meter.allocate_values(2)?;
                Value::from(accumulator.items).check_nesting()
            }
            (FoldKind::Map | FoldKind::MapEntries, None) => {
                self.meter.allocate(MAP_SIZE)?;
                Value::Map(accumulator.entries.into()).check_nesting()
            }
        }
    }
}

/// An error ends the loop: with a fatal error, or with `None` if the result is decided.
type Flow = Result<(), Option<EvalError>>;

#[cold]
fn not_iterable(fold: &FoldNode, range: &Value<'_>) -> EvalError {
    let name = match range {
        Value::Null => "types.Null",
        Value::Bool(_) => "types.Bool",
        Value::Int(_) => "types.Int",
        Value::Double(_) => "types.Double",
        Value::String(_) => "types.String",
        other => other.type_name(),
    };
    EvalError::new(if fold.two_variables {
        format!("unsupported comprehension range type: {name}")
    } else {
        format!("got '{name}', expected iterable type")
    })
}
