//! cel-go's string extension, version 2, and Kubernetes' regex and JSON Patch libraries. Indexes count code points.

use std::ops::Range;

use super::operands::{charged_by_call, int, limit, list, one_pass, size, text, two_passes};
use crate::budget::{VALUE_SIZE, regex_cost, traversal_cost};
use crate::error::EvalError;
use crate::formats::quoting::short_escape;
use crate::function::{CallContext, EvalResult, Overload, Param};
use crate::value::{Text, Value};

const STRING: Param = Param::String;
const STRINGS: Param = Param::List(&STRING);
const INT: Param = Param::Int;

pub const OVERLOADS: &[Overload] = &[
    Overload::member("charAt", "string_char_at_int", &[STRING, INT], STRING, char_at),
    Overload::member("indexOf", "string_index_of_string", &[STRING; 2], INT, index_of).cost(search_cost),
    Overload::member("indexOf", "string_index_of_string_int", &[STRING, STRING, INT], INT, index_of).cost(search_cost),
    Overload::member("lastIndexOf", "string_last_index_of_string", &[STRING; 2], INT, last_index_of).cost(search_cost),
    Overload::member("lastIndexOf", "string_last_index_of_string_int", &[STRING, STRING, INT], INT, last_index_of)
        .cost(search_cost),
    Overload::member("lowerAscii", "string_lower_ascii", &[STRING], STRING, lower_ascii).cost(one_pass),
    Overload::member("upperAscii", "string_upper_ascii", &[STRING], STRING, upper_ascii).cost(one_pass),
    Overload::member("replace", "string_replace_string_string", &[STRING; 3], STRING, replace).cost(two_passes),
    Overload::member("replace", "string_replace_string_string_int", &[STRING, STRING, STRING, INT], STRING, replace)
        .cost(two_passes),
    Overload::member("split", "string_split_string", &[STRING; 2], STRINGS, split).cost(two_passes),
    Overload::member("split", "string_split_string_int", &[STRING, STRING, INT], STRINGS, split).cost(two_passes),
    Overload::member("substring", "string_substring_int", &[STRING, INT], STRING, substring).cost(one_pass),
    Overload::member("substring", "string_substring_int_int", &[STRING, INT, INT], STRING, substring).cost(one_pass),
    Overload::member("trim", "string_trim", &[STRING], STRING, trim).cost(one_pass),
    Overload::global("strings.quote", "strings_quote", &[STRING], STRING, quote).cost_if_resolved(one_pass),
    Overload::member("join", "list_join", &[STRINGS], STRING, join).cost(charged_by_call),
    Overload::member("join", "list_join_string", &[STRINGS, STRING], STRING, join).cost(charged_by_call),
    Overload::member("find", "string_find_string", &[STRING; 2], STRING, find).cost(find_cost).regex(1),
    Overload::member("findAll", "string_find_all_string", &[STRING; 2], STRINGS, find_all).cost(find_cost).regex(1),
    Overload::member("findAll", "string_find_all_string_int", &[STRING, STRING, INT], STRINGS, find_all)
        .cost(find_cost)
        .regex(1),
];

/// Functions that only mutating admission policies have.
pub const MUTATION: &[Overload] =
    &[Overload::global("jsonpatch.escapeKey", "string_jsonpatch_escapeKey_string", &[STRING], STRING, escape_key)
        .cost(one_pass)];

/// Unlike the other costs, this one counts bytes and rounds down.
fn search_cost(operands: &[Value<'_>]) -> u64 {
    text(operands, 0).map_or(1, |text| (text.len() as f64 * 0.1) as u64)
}

fn find_cost(operands: &[Value<'_>]) -> u64 {
    regex_cost(size(operands, 0), size(operands, 1))
}

fn char_at<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let text = text(operands, 0)?;
    let start = offset(text, int(operands, 1).unwrap_or(0))?;
    let length = text.split_at(start).1.chars().next().map_or(0, char::len_utf8);
    slice(cx, text, start..start + length)
}

fn index_of<'a>(_: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let haystack: &str = text(operands, 0)?;
    let needle: &str = text(operands, 1)?;
    let from = int(operands, 2).unwrap_or(0);
    if needle.is_empty() {
        return Ok(Value::Int(from));
    }
    let found = search_start(haystack, from)?.and_then(|start| Some(start + haystack.get(start..)?.find(needle)?));
    Ok(position(haystack, found))
}

fn last_index_of<'a>(_: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let haystack: &str = text(operands, 0)?;
    let needle: &str = text(operands, 1)?;
    let found = match int(operands, 2) {
        None => haystack.rfind(needle),
        Some(from) if needle.is_empty() => return Ok(Value::Int(from)),
        Some(from) => search_start(haystack, from)?.and_then(|start| {
            let end = haystack.floor_char_boundary(start + needle.len());
            haystack.get(..end)?.rfind(needle)
        }),
    };
    Ok(position(haystack, found))
}

fn lower_ascii<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let text = text(operands, 0)?;
    cx.meter.allocate(text.len())?;
    Ok(text.to_ascii_lowercase().into())
}

fn upper_ascii<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let text = text(operands, 0)?;
    cx.meter.allocate(text.len())?;
    Ok(text.to_ascii_uppercase().into())
}

fn replace<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let source = text(operands, 0)?;
    let old: &str = text(operands, 1)?;
    let new: &str = text(operands, 2)?;
    let count = source.matches(old).take(limit(operands, 3)).count();
    if count == 0 {
        return Ok(source.clone().into());
    }
    cx.meter.work(count.saturating_mul(VALUE_SIZE))?;
    cx.meter.allocate(count.saturating_mul(new.len()).saturating_add(source.len()))?;
    Ok(source.replacen(old, new, count).into())
}

fn split<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let source = text(operands, 0)?;
    let separator: &str = text(operands, 1)?;
    let limit = limit(operands, 2);
    let mut parts = Vec::new();
    if limit == 0 || (source.is_empty() && separator.is_empty()) {
        return Ok(parts.into());
    }
    // Go splits at an empty separator only between characters.
    let cuts = source.match_indices(separator).map(|(at, _)| at);
    let cuts = cuts.filter(|at| !separator.is_empty() || (1..source.len()).contains(at));
    let mut start = 0;
    for end in cuts.take(limit - 1).chain([source.len()]) {
        cx.meter.allocate_values(1)?;
        parts.push(slice(cx, source, start..end)?);
        start = end + separator.len();
    }
    Ok(parts.into())
}

fn substring<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let text = text(operands, 0)?;
    let start = int(operands, 1).unwrap_or(0);
    let range = match int(operands, 2) {
        Some(end) if start > end => {
            return Err(EvalError::new(format!("invalid substring range. start: {start}, end: {end}")));
        }
        Some(end) => offset(text, start)?..offset(text, end)?,
        None => offset(text, start)?..text.len(),
    };
    slice(cx, text, range)
}

fn trim<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let text = text(operands, 0)?;
    let start = text.len() - text.trim_start().len();
    slice(cx, text, start..start + text.trim().len())
}

fn quote<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let text = text(operands, 0)?;
    cx.meter.allocate(text.len().saturating_mul(2))?;
    let mut out = String::from('"');
    for next in text.chars() {
        match short_escape(next) {
            Some(escape) => out.push_str(escape),
            None => out.push(next),
        }
    }
    out.push('"');
    Ok(out.into())
}

/// The cost depends on the size of the result, so a first pass measures it.
fn join<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let items = list(operands, 0)?.to_vec(cx.meter)?;
    let separator = operands.get(1).and_then(Value::as_str).unwrap_or_default();
    let mut parts = Vec::with_capacity(items.len());
    let mut characters = separator.chars().count().saturating_mul(items.len().saturating_sub(1));
    for item in &items {
        let Some(part) = item.as_str() else {
            cx.meter.charge(1)?;
            return Err(EvalError::new(format!("join: invalid input: {item}")));
        };
        cx.meter.allocate(part.len() + separator.len())?;
        characters += part.chars().count();
        parts.push(part);
    }
    cx.meter.charge(traversal_cost((characters as u64).saturating_mul(2)))?;
    Ok(parts.join(separator).into())
}

fn find<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let found = matches(cx, operands, 1)?.pop();
    slice(cx, text(operands, 0)?, found.unwrap_or_default())
}

fn find_all<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let text = text(operands, 0)?;
    let found = matches(cx, operands, limit(operands, 2))?;
    cx.meter.allocate_values(found.len())?;
    let found: Result<Vec<_>, _> = found.into_iter().map(|range| slice(cx, text, range)).collect();
    Ok(found?.into())
}

fn matches(cx: &mut CallContext<'_>, operands: &[Value<'_>], limit: usize) -> Result<Vec<Range<usize>>, EvalError> {
    let haystack = text(operands, 0)?;
    let pattern = cx.pattern(text(operands, 1)?, haystack).map_err(|error| match error {
        EvalError::Failed(reason) => EvalError::new(format!("Illegal regex: {reason}")),
        fatal => fatal,
    })?;
    pattern.find_all(haystack, limit, cx.meter)
}

fn escape_key<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let key = text(operands, 0)?;
    cx.meter.allocate(key.len().saturating_mul(2))?;
    Ok(key.replace('~', "~0").replace('/', "~1").into())
}

fn slice<'a>(cx: &mut CallContext<'_>, text: &Text<'a>, range: Range<usize>) -> EvalResult<'a> {
    if matches!(text, Text::Shared(_)) {
        cx.meter.allocate(range.len())?;
    }
    Ok(text.slice(range).into())
}

/// Converts the index of a code point, or the number of code points, to a byte offset.
fn offset(text: &str, index: i64) -> Result<usize, EvalError> {
    let mut offsets = text.char_indices().map(|(at, _)| at).chain([text.len()]);
    usize::try_from(index).ok().and_then(|index| offsets.nth(index)).ok_or_else(|| out_of_range(index))
}

/// Converts the index at which a search starts to a byte offset. `None` if it is past the last code point.
fn search_start(text: &str, index: i64) -> Result<Option<usize>, EvalError> {
    let index = usize::try_from(index).map_err(|_| out_of_range(index))?;
    Ok(text.char_indices().nth(index).map(|(at, _)| at))
}

fn position<'a>(text: &str, offset: Option<usize>) -> Value<'a> {
    Value::Int(offset.and_then(|offset| text.get(..offset)).map_or(-1, |before| before.chars().count() as i64))
}

fn out_of_range(index: i64) -> EvalError {
    EvalError::new(format!("index out of range: {index}"))
}
