//! Kubernetes' list library. Every function costs one deep traversal of the list.

use std::cmp::Ordering;

use super::operands::{charged_by_call, is_ordered, is_true, list, value};
use crate::budget::{Meter, VALUE_SIZE};
use crate::error::EvalError;
use crate::function::Param::{Bool, Bytes, Double, Duration, Int, List, String, Timestamp, Uint, Var};
use crate::function::{CallContext, EvalResult, Implementation, Overload, Param};
use crate::standard;
use crate::value::Value;

pub const OVERLOADS: &[Overload] = &[
    sorted_test("list_int_is_sorted_bool", &[List(&Int)]),
    sorted_test("list_uint_is_sorted_bool", &[List(&Uint)]),
    sorted_test("list_double_is_sorted_bool", &[List(&Double)]),
    sorted_test("list_bool_is_sorted_bool", &[List(&Bool)]),
    sorted_test("list_duration_is_sorted_bool", &[List(&Duration)]),
    sorted_test("list_timestamp_is_sorted_bool", &[List(&Timestamp)]),
    sorted_test("list_string_is_sorted_bool", &[List(&String)]),
    sorted_test("list_bytes_is_sorted_bool", &[List(&Bytes)]),
    aggregate("sum", "list_int_sum_int", &[List(&Int)], Int, |cx, operands| sum(cx, operands, Value::Int(0))),
    aggregate("sum", "list_uint_sum_uint", &[List(&Uint)], Uint, |cx, operands| sum(cx, operands, Value::Uint(0))),
    aggregate("sum", "list_double_sum_double", &[List(&Double)], Double, |cx, operands| {
        sum(cx, operands, Value::Double(0.0))
    }),
    aggregate("sum", "list_duration_sum_duration", &[List(&Duration)], Duration, |cx, operands| {
        sum(cx, operands, Value::Duration(0))
    }),
    aggregate("max", "list_int_max_int", &[List(&Int)], Int, max),
    aggregate("max", "list_uint_max_uint", &[List(&Uint)], Uint, max),
    aggregate("max", "list_double_max_double", &[List(&Double)], Double, max),
    aggregate("max", "list_bool_max_bool", &[List(&Bool)], Bool, max),
    aggregate("max", "list_duration_max_duration", &[List(&Duration)], Duration, max),
    aggregate("max", "list_timestamp_max_timestamp", &[List(&Timestamp)], Timestamp, max),
    aggregate("max", "list_string_max_string", &[List(&String)], String, max),
    aggregate("max", "list_bytes_max_bytes", &[List(&Bytes)], Bytes, max),
    aggregate("min", "list_int_min_int", &[List(&Int)], Int, min),
    aggregate("min", "list_uint_min_uint", &[List(&Uint)], Uint, min),
    aggregate("min", "list_double_min_double", &[List(&Double)], Double, min),
    aggregate("min", "list_bool_min_bool", &[List(&Bool)], Bool, min),
    aggregate("min", "list_duration_min_duration", &[List(&Duration)], Duration, min),
    aggregate("min", "list_timestamp_min_timestamp", &[List(&Timestamp)], Timestamp, min),
    aggregate("min", "list_string_min_string", &[List(&String)], String, min),
    aggregate("min", "list_bytes_min_bytes", &[List(&Bytes)], Bytes, min),
    aggregate("indexOf", "list_a_index_of_int", &[List(&Var("A")), Var("A")], Int, index_of),
    aggregate("lastIndexOf", "list_a_last_index_of_int", &[List(&Var("A")), Var("A")], Int, last_index_of),
];

const fn aggregate(
    name: &'static str,
    id: &'static str,
    params: &'static [Param],
    result: Param,
    call: Implementation,
) -> Overload {
    Overload::member(name, id, params, result, call).cost(charged_by_call)
}

const fn sorted_test(id: &'static str, params: &'static [Param]) -> Overload {
    aggregate("isSorted", id, params, Bool, is_sorted)
}

fn is_sorted<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    charge_traversal(cx.meter, value(operands, 0)?)?;
    let mut previous: Option<Value<'a>> = None;
    for item in list(operands, 0)?.iter() {
        let item = ordered(item?)?;
        if previous.is_some_and(|previous| previous.compare(&item) == Ok(Ordering::Greater)) {
            return Ok(Value::Bool(false));
        }
        previous = Some(item);
    }
    Ok(Value::Bool(true))
}

fn sum<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>], zero: Value<'a>) -> EvalResult<'a> {
    charge_traversal(cx.meter, value(operands, 0)?)?;
    list(operands, 0)?.iter().try_fold(zero, |sum, item| standard::add(cx, &[sum, item?]))
}

fn max<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    extreme(cx, operands, Ordering::Greater)?.ok_or_else(|| EvalError::new("max called on empty list"))
}

fn min<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    extreme(cx, operands, Ordering::Less)?.ok_or_else(|| EvalError::new("min called on empty list"))
}

/// As in Kubernetes, an item that cannot be compared with the best one so far is skipped.
fn extreme<'a>(
    cx: &mut CallContext<'_>,
    operands: &[Value<'a>],
    wanted: Ordering,
) -> Result<Option<Value<'a>>, EvalError> {
    charge_traversal(cx.meter, value(operands, 0)?)?;
    let mut best: Option<Value<'a>> = None;
    for item in list(operands, 0)?.iter() {
        let item = ordered(item?)?;
        if best.as_ref().is_none_or(|best| item.compare(best) == Ok(wanted)) {
            best = Some(item);
        }
    }
    Ok(best)
}

fn index_of<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    search(cx, operands, &mut (0..list(operands, 0)?.len()))
}

fn last_index_of<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    search(cx, operands, &mut (0..list(operands, 0)?.len()).rev())
}

fn search<'a>(
    cx: &mut CallContext<'_>,
    operands: &[Value<'a>],
    indexes: &mut dyn Iterator<Item = usize>,
) -> EvalResult<'a> {
    charge_traversal(cx.meter, value(operands, 0)?)?;
    let items = list(operands, 0)?;
    let wanted = value(operands, 1)?;
    for index in indexes {
        if is_true(items.get(index).and_then(|item| item.equals(wanted, cx.meter)))? {
            return Ok(Value::Int(index as i64));
        }
    }
    Ok(Value::Int(-1))
}

/// Charges while it walks, because a list that holds another one many times can be far larger than its memory.
fn charge_traversal(meter: &mut Meter, value: &Value<'_>) -> Result<(), EvalError> {
    meter.work(VALUE_SIZE + value.byte_len())?;
    match value {
        Value::String(_) | Value::Bytes(_) => meter.charge((value.byte_len() as f64 * 0.1) as u64),
        Value::List(items) => items.iter().try_for_each(|item| charge_traversal(meter, &item.unwrap_or(Value::Null))),
        Value::Map(entries) => entries.iter().try_for_each(|entry| {
            let (key, value) = entry.unwrap_or((Value::Null, Value::Null));
            charge_traversal(meter, &key)?;
            charge_traversal(meter, &value)
        }),
        _ => meter.charge(1),
    }
}

fn ordered(value: Value<'_>) -> EvalResult<'_> {
    if is_ordered(&value) { Ok(value) } else { Err(EvalError::no_such_overload()) }
}
