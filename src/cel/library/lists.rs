//! cel-go's set extension, and its list extension in version 3.

use std::mem::discriminant;

use super::operands::{int, is_ordered, is_true, list, size};
use crate::budget::{Meter, VALUE_SIZE};
use crate::error::EvalError;
use crate::function::Param::{Bool, Bytes, Double, Duration, Dyn, Int, List, String, Timestamp, Uint, Var};
use crate::function::{CallContext, EvalResult, Overload, Param};
use crate::value::{self, Value};

/// The cost of a call and of creating its result, without the items.
const NEW_LIST_COST: u64 = 11;

const ANY: Param = List(&Var("T"));

pub const OVERLOADS: &[Overload] = &[
    Overload::global("sets.contains", "list_sets_contains_list", &[ANY; 2], Bool, |cx, operands| {
        Ok(contains_all(cx.meter, list(operands, 0)?, list(operands, 1)?)?.into())
    })
    .cost_if_resolved(|operands| set_cost(operands, 1)),
    Overload::global("sets.equivalent", "list_sets_equivalent_list", &[ANY; 2], Bool, equivalent)
        .cost_if_resolved(|operands| set_cost(operands, 2)),
    Overload::global("sets.intersects", "list_sets_intersects_list", &[ANY; 2], Bool, intersects)
        .cost_if_resolved(|operands| set_cost(operands, 1)),
    Overload::member("slice", "list_slice", &[ANY, Int, Int], ANY, slice)
        .cost_if_resolved(|operands| NEW_LIST_COST + slice_range(operands).map_or(1, |range| range.len() as u64)),
    Overload::member("flatten", "list_flatten", &[List(&ANY)], ANY, flatten).cost_if_resolved(flatten_cost),
    Overload::member("flatten", "list_flatten_int", &[List(&Dyn), Int], List(&Dyn), flatten)
        .cost_if_resolved(flatten_cost),
    Overload::global("lists.range", "lists_range", &[Int], List(&Int), range)
        .cost_if_resolved(|operands| NEW_LIST_COST + int(operands, 0).map_or(1, |end| end.max(0) as u64)),
    Overload::member("reverse", "list_reverse", &[ANY], ANY, reverse)
        .cost_if_resolved(|operands| NEW_LIST_COST + size(operands, 0)),
    Overload::member("distinct", "list_distinct", &[ANY], ANY, distinct).cost_if_resolved(pairwise_cost),
    sort("list_int_sort", &[List(&Int)], List(&Int)),
    sort("list_uint_sort", &[List(&Uint)], List(&Uint)),
    sort("list_double_sort", &[List(&Double)], List(&Double)),
    sort("list_bool_sort", &[List(&Bool)], List(&Bool)),
    sort("list_google.protobuf.Duration_sort", &[List(&Duration)], List(&Duration)),
    sort("list_google.protobuf.Timestamp_sort", &[List(&Timestamp)], List(&Timestamp)),
    sort("list_string_sort", &[List(&String)], List(&String)),
    sort("list_bytes_sort", &[List(&Bytes)], List(&Bytes)),
    sort_by("list_int_sortByAssociatedKeys", &[ANY, List(&Int)]),
    sort_by("list_uint_sortByAssociatedKeys", &[ANY, List(&Uint)]),
    sort_by("list_double_sortByAssociatedKeys", &[ANY, List(&Double)]),
    sort_by("list_bool_sortByAssociatedKeys", &[ANY, List(&Bool)]),
    sort_by("list_google.protobuf.Duration_sortByAssociatedKeys", &[ANY, List(&Duration)]),
    sort_by("list_google.protobuf.Timestamp_sortByAssociatedKeys", &[ANY, List(&Timestamp)]),
    sort_by("list_string_sortByAssociatedKeys", &[ANY, List(&String)]),
    sort_by("list_bytes_sortByAssociatedKeys", &[ANY, List(&Bytes)]),
];

const fn sort(id: &'static str, params: &'static [Param], result: Param) -> Overload {
    Overload::member("sort", id, params, result, sort_by_keys).checking_items().cost_if_resolved(pairwise_cost)
}

/// The function that the `sortBy` macro expands to.
const fn sort_by(id: &'static str, params: &'static [Param]) -> Overload {
    Overload::member("@sortByAssociatedKeys", id, params, ANY, sort_by_keys)
        .checking_items()
        .cost_if_resolved(pairwise_cost)
}

fn set_cost(operands: &[Value<'_>], passes: u64) -> u64 {
    size(operands, 0).saturating_mul(size(operands, 1)).saturating_mul(passes).saturating_add(1)
}

fn flatten_cost(operands: &[Value<'_>]) -> u64 {
    let depth = int(operands, 1).unwrap_or(1).max(0) as u64;
    size(operands, 0).saturating_mul(depth).saturating_add(NEW_LIST_COST)
}

/// The cost of comparing every item of the last operand with every other one.
fn pairwise_cost(operands: &[Value<'_>]) -> u64 {
    let Some(items) = operands.last().and_then(Value::as_list) else { return 1 };
    let is_text = matches!(items.iter().next(), Some(Ok(Value::String(_) | Value::Bytes(_))));
    let pairs = items.len().saturating_mul(items.len()) as f64;
    ((pairs * if is_text { 2.1 } else { 2.0 }) as u64).saturating_add(NEW_LIST_COST)
}

fn contains_all<'a>(meter: &mut Meter, all: &value::List<'a>, part: &value::List<'a>) -> Result<bool, EvalError> {
    for item in part.iter() {
        meter.work(VALUE_SIZE)?;
        if !all.contains(&item?, meter)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn equivalent<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let left = list(operands, 0)?;
    let right = list(operands, 1)?;
    Ok((contains_all(cx.meter, left, right)? && contains_all(cx.meter, right, left)?).into())
}

fn intersects<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let right = list(operands, 1)?;
    for item in list(operands, 0)?.iter() {
        cx.meter.work(VALUE_SIZE)?;
        if is_true(item.and_then(|item| right.contains(&item, cx.meter)))? {
            return Ok(Value::Bool(true));
        }
    }
    Ok(Value::Bool(false))
}

fn slice<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let items = list(operands, 0)?;
    let range = slice_range(operands)?;
    cx.meter.allocate_values(range.len())?;
    Ok(range.map(|index| items.read(index, cx.meter)).collect::<Result<Vec<_>, _>>()?.into())
}

fn slice_range(operands: &[Value<'_>]) -> Result<std::ops::Range<usize>, EvalError> {
    let length = list(operands, 0)?.len();
    let (start, end) = int(operands, 1).zip(int(operands, 2)).ok_or_else(EvalError::no_such_overload)?;
    let fail = |reason: &str| Err(EvalError::new(format!("cannot slice({start}, {end}), {reason}")));
    match (usize::try_from(start), usize::try_from(end)) {
        (Ok(start), Ok(end)) if start > end => fail("start index must be less than or equal to end index"),
        (Ok(_), Ok(end)) if end > length => fail(&format!("list is length {length}")),
        (Ok(start), Ok(end)) => Ok(start..end),
        _ => fail("negative indexes not supported"),
    }
}

fn flatten<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let depth = u64::try_from(int(operands, 1).unwrap_or(1));
    let depth = depth.map_err(|_| EvalError::new("level must be non-negative"))?;
    let mut flat = Vec::new();
    flatten_into(cx.meter, list(operands, 0)?, depth, &mut flat)?;
    Ok(flat.into())
}

fn flatten_into<'a>(
    meter: &mut Meter,
    items: &value::List<'a>,
    depth: u64,
    flat: &mut Vec<Value<'a>>,
) -> Result<(), EvalError> {
    meter.allocate_values(items.len())?;
    for index in 0..items.len() {
        match items.read(index, meter)? {
            Value::List(nested) if depth > 0 => flatten_into(meter, &nested, depth - 1, flat)?,
            other => flat.push(other),
        }
    }
    Ok(())
}

fn range<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let end = int(operands, 0).unwrap_or(0).max(0);
    cx.meter.allocate_values(usize::try_from(end).unwrap_or(usize::MAX))?;
    Ok((0..end).map(Value::Int).collect::<Vec<_>>().into())
}

fn reverse<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let mut items = list(operands, 0)?.to_vec(cx.meter)?;
    items.reverse();
    Ok(items.into())
}

fn distinct<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let input = list(operands, 0)?;
    if input.is_empty() {
        return Ok(Value::List(input.clone()));
    }
    let mut unique = Vec::new();
    'items: for item in input.to_vec(cx.meter)? {
        cx.meter.work(unique.len() * VALUE_SIZE)?;
        for seen in &unique {
            if is_true(item.equals(seen, cx.meter))? {
                continue 'items;
            }
        }
        unique.push(item);
    }
    Ok(unique.into())
}

/// Sorts the first operand by the last one. The sort is stable, and NaN comes last.
fn sort_by_keys<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let input = list(operands, 0)?;
    let items = input.to_vec(cx.meter)?;
    let keys = list(operands, operands.len().saturating_sub(1))?.to_vec(cx.meter)?;
    debug_assert_eq!(items.len(), keys.len(), "the macro derives one key from each item");
    let Some(first) = keys.first() else { return Ok(Value::List(input.clone())) };
    if !is_ordered(first) {
        return Err(EvalError::new("list elements must be comparable"));
    }
    if keys.iter().any(|key| discriminant(key) != discriminant(first)) {
        return Err(EvalError::new("list elements must have the same type"));
    }
    let pass: usize = keys.iter().map(|key| VALUE_SIZE + key.byte_len()).sum();
    cx.meter.work(pass.saturating_mul(keys.len().ilog2() as usize))?;
    let is_nan = |key: &Value<'_>| matches!(key, Value::Double(number) if number.is_nan());
    let mut pairs: Vec<_> = keys.into_iter().zip(items).collect();
    pairs.sort_by(|(a, _), (b, _)| a.compare(b).unwrap_or_else(|_| is_nan(a).cmp(&is_nan(b))));
    Ok(pairs.into_iter().map(|(_, item)| item).collect::<Vec<_>>().into())
}
