//! Variables, selections and indexes.

use std::sync::Arc;

use super::{Evaluator, run};
use crate::budget::MAP_SIZE;
use crate::error::EvalError;
use crate::function::EvalResult;
use crate::program::{Attribute, Root, Selector};
use crate::value::{List, Value};

/// Levels of all the programs on the stack together, when composited variables refer to each other.
const DEPTH_MAX: usize = 400;

/// The levels that the call of a composited variable counts as.
const CALL_DEPTH: usize = 2;

type Found<'a> = Result<Option<Value<'a>>, EvalError>;

impl<'a> Evaluator<'_, 'a> {
    #[inline(never)]
    pub(super) fn path(&mut self, path: &'a Attribute) -> EvalResult<'a> {
        self.meter.charge(path.cost)?;
        let root = match &path.root {
            Root::Local(slot) => self.locals.get(*slot).cloned().unwrap_or_else(|| Err(no_such_attribute("local"))),
            Root::Global(name) => self.activation.lookup(name).cloned().ok_or_else(|| no_such_attribute(name)),
            Root::Composited(name) => self.meter.charge(1).and_then(|()| self.composited(name)),
            Root::AllComposited(only) => self.all_composited(only.as_deref()),
            Root::Node(node) => self.eval(node),
            Root::Conditional(parts) => {
                let [condition, then, otherwise] = &**parts;
                let branch = if self.condition(condition)? { then } else { otherwise };
                self.eval(branch)
            }
        };
        if path.steps.is_empty() { root } else { self.follow(root?, path) }
    }

    /// After an optional value or an optional step, a missing key yields `optional.none()` instead of an error.
    #[inline(never)]
    fn follow(&mut self, root: Value<'a>, path: &'a Attribute) -> EvalResult<'a> {
        let absent = || if path.test { Value::Bool(false) } else { Value::none() };
        let (mut value, mut optional) = match root {
            Value::Optional(None) => return Ok(absent()),
            Value::Optional(Some(value)) => (Arc::unwrap_or_clone(value), true),
            other => (other, false),
        };
        for (position, step) in path.steps.iter().enumerate() {
            optional |= step.optional;
            let is_test = path.test && position + 1 == path.steps.len();
            // cel-go refunds one unit for `has()`, even on a conditional, for which it charges none.
            let is_refunded = is_test && matches!(path.root, Root::Conditional(_));
            self.meter.charge(u64::from(!optional && !is_refunded))?;
            let required = !(optional || is_test);
            let found = match (&step.selector, &value) {
                (Selector::Field(name, declared), Value::Map(map)) => match map.field(name, declared.as_ref())? {
                    None if required => return Err(missing(&value, &Value::from(&**name))),
                    found => found,
                },
                (Selector::Field(name, _), _) => select(&value, &Value::from(&**name), required)?,
                (Selector::Index(index), _) => {
                    let key = self.eval(index)?;
                    self.meter.work(key.byte_len() / 8)?;
                    select(&value, &key, required)?
                }
            };
            let Some(found) = found else { return Ok(absent()) };
            if optional {
                self.meter.charge(1)?;
            }
            // Bytes are decoded from base64 on every read.
            if let Value::Bytes(bytes) = &found {
                self.meter.allocate(bytes.len())?;
            }
            value = found;
        }
        Ok(match (path.test, optional) {
            (true, _) => Value::Bool(true),
            (false, true) => Value::some(value),
            (false, false) => value,
        })
    }

    /// Evaluates a composited variable once, with a limit of its own and the shared budget.
    #[inline(never)]
    fn composited(&mut self, name: &'a str) -> EvalResult<'a> {
        let activation = self.activation;
        self.meter.work(activation.composited.len())?;
        let found = activation.composited.iter().enumerate().rfind(|(_, variable)| variable.name == name);
        let Some((position, variable)) = found else { return Err(missing(&Value::Null, &name.into())) };
        if let Some(Some(outcome)) = activation.results.borrow().get(position) {
            // A message can quote a whole operand, and is copied.
            if let Err(EvalError::Failed(message)) = outcome {
                self.meter.work(message.len())?;
            }
            return outcome.clone();
        }
        let program = variable.program.as_ref().map_err(|error| variable_error(name, "compile", error))?;
        let depth = self.depth + program.depth + CALL_DEPTH;
        if depth > DEPTH_MAX {
            return Err(variable_error(name, "evaluate", "max recursion depth exceeded"));
        }
        self.budget.settle(&mut self.meter);
        let retained = activation.retained.get();
        let allocated = self.meter.allocated;
        let outcome = run(&program.root, activation, self.budget, depth, &mut self.meter.allocated);
        activation.retained.set(retained.saturating_add(self.meter.allocated - allocated));
        self.budget.resume(&mut self.meter);
        let outcome = match outcome {
            Err(EvalError::OutOfBudget) => return Err(EvalError::OutOfBudget),
            other => other.map_err(|error| variable_error(name, "evaluate", &error.to_string())),
        };
        if let Some(result) = activation.results.borrow_mut().get_mut(position) {
            *result = Some(outcome.clone());
        }
        outcome
    }

    #[inline(never)]
    fn all_composited(&mut self, only: Option<&str>) -> EvalResult<'a> {
        self.meter.allocate(MAP_SIZE)?;
        self.meter.allocate_values(2 * self.activation.composited.len())?;
        let mut entries = Vec::new();
        for variable in self.activation.composited {
            if only.is_none_or(|only| only == variable.name) {
                entries.push((variable.name.as_str().into(), self.composited(&variable.name)?));
            }
        }
        Value::map(entries)?.check_nesting()
    }
}

#[inline(never)]
fn select<'a>(container: &Value<'a>, key: &Value<'a>, required: bool) -> Found<'a> {
    if !matches!(key, Value::String(_) | Value::Int(_) | Value::Uint(_) | Value::Double(_) | Value::Bool(_)) {
        return Err(EvalError::new(format!("invalid qualifier type: {}", key.type_name())));
    }
    let found = match container {
        Value::Map(map) => map.get(key)?.or_else(|| map.default_value()),
        Value::Struct(object) => object.fields.get(key)?,
        Value::List(list) => item(list, key)?,
        _ => None,
    };
    if required && found.is_none() { Err(missing(container, key)) } else { Ok(found) }
}

fn item<'a>(list: &List<'a>, key: &Value<'a>) -> Found<'a> {
    let index = match *key {
        Value::Int(index) => index,
        Value::Uint(index) if i64::try_from(index).is_ok() => index as i64,
        Value::Double(index) if index.fract() == 0.0 && index.abs() < i64::MAX as f64 => index as i64,
        Value::Uint(_) | Value::Double(_) => {
            return Err(EvalError::new(format!("unsupported index value {key} in list")));
        }
        _ => return Err(EvalError::new(format!("unsupported index type '{}' in list", key.type_name()))),
    };
    usize::try_from(index).ok().filter(|index| *index < list.len()).map(|index| list.get(index)).transpose()
}

#[cold]
fn missing(container: &Value<'_>, key: &Value<'_>) -> EvalError {
    let problem = if matches!(container, Value::List(_)) { "index out of bounds" } else { "no such key" };
    EvalError::new(format!("{problem}: {key}"))
}

#[cold]
fn no_such_attribute(name: &str) -> EvalError {
    EvalError::new(format!("no such attribute(s): {name}"))
}

#[cold]
fn variable_error(name: &str, verb: &str, cause: &str) -> EvalError {
    EvalError::new(format!("composited variable {name:?} fails to {verb}: {cause}"))
}
