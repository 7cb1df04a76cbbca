//! Typed access to the operands of a call, and the costs and results that several libraries share.

use crate::budget::traversal_cost;
use crate::error::EvalError;
use crate::function::{CallContext, EvalResult};
use crate::value::{List, Opaque, Text, Value};

pub fn value<'v, 'a>(operands: &'v [Value<'a>], at: usize) -> Result<&'v Value<'a>, EvalError> {
    operands.get(at).ok_or_else(EvalError::no_such_overload)
}

pub fn text<'v, 'a>(operands: &'v [Value<'a>], at: usize) -> Result<&'v Text<'a>, EvalError> {
    match operands.get(at) {
        Some(Value::String(text)) => Ok(text),
        _ => Err(EvalError::no_such_overload()),
    }
}

pub fn list<'v, 'a>(operands: &'v [Value<'a>], at: usize) -> Result<&'v List<'a>, EvalError> {
    operands.get(at).and_then(Value::as_list).ok_or_else(EvalError::no_such_overload)
}

pub fn opaque<'v, T: Opaque>(operands: &'v [Value<'_>], at: usize) -> Result<&'v T, EvalError> {
    operands.get(at).and_then(Value::downcast).ok_or_else(EvalError::no_such_overload)
}

/// Returns an integer operand, or `None` if the overload has fewer operands.
pub fn int(operands: &[Value<'_>], at: usize) -> Option<i64> {
    operands.get(at).and_then(Value::as_int)
}

/// Returns an optional limit on the number of results. A negative limit means none.
pub fn limit(operands: &[Value<'_>], at: usize) -> usize {
    int(operands, at).and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}

/// Returns the size of an operand as cel-go counts it.
pub fn size(operands: &[Value<'_>], at: usize) -> u64 {
    operands.get(at).map_or(1, Value::size)
}

/// The cost of reading the first operand once.
pub fn one_pass(operands: &[Value<'_>]) -> u64 {
    traversal_cost(size(operands, 0))
}

/// The cost of reading the first operand and writing as much.
pub fn two_passes(operands: &[Value<'_>]) -> u64 {
    traversal_cost(size(operands, 0).saturating_mul(2))
}

/// The cost of an overload whose implementation charges for itself, because finding the cost takes work.
pub fn charged_by_call(_: &[Value<'_>]) -> u64 {
    0
}

/// Copies a string into a result.
pub fn copy<'a>(cx: &mut CallContext<'_>, text: &str) -> EvalResult<'a> {
    cx.meter.allocate(text.len())?;
    Ok(text.to_owned().into())
}

/// Returns whether `<` is defined for the type of a value.
pub fn is_ordered(value: &Value<'_>) -> bool {
    use Value::{Bool, Bytes, Double, Duration, Int, String, Timestamp, Uint};
    matches!(value, Bool(_) | Int(_) | Uint(_) | Double(_) | String(_) | Bytes(_) | Duration(_) | Timestamp(_))
}

/// Treats a CEL error value as `false`, as the libraries' searches do. Limits still stop the evaluation.
pub fn is_true(result: Result<bool, EvalError>) -> Result<bool, EvalError> {
    result.or_else(|error| if error.is_fatal() { Err(error) } else { Ok(false) })
}
