//! The estimated cost and result size of each function.
//!
//! The figures are those of cel-go's `checker/cost.go`, `ext/lists.go` and `ext/sets.go`, and of Kubernetes'
//! `apiserver/pkg/cel/library/cost.go`. A function that is not listed costs 1.

use super::size::{Estimate, PathStep, Size};
use crate::ast::operator;
use crate::budget::{regex_cost, traversal_cost};
use crate::function::{Overload, Param};
use crate::types::Type;

pub const LIST_COST: u64 = 10;

/// The cost of an authorization check.
const CHECK_COST: u64 = 350_000;

/// A call's own cost, without that of its operands, and the size of its result if the function determines it.
type CallEstimate = (u64, Option<Size>);

/// `operands` are the target, if any, and then the arguments.
pub fn estimate(overload: &Overload, operands: &[Estimate<'_>]) -> CallEstimate {
    let known = standard(overload, operands).or_else(|| strings(overload, operands));
    known.or_else(|| lists(overload, operands)).unwrap_or_else(|| (kubernetes(overload, operands), None))
}

fn standard(overload: &Overload, operands: &[Estimate<'_>]) -> Option<CallEstimate> {
    let [first, second, third] = sizes(operands);
    let comparison = traversal_cost(first.max.min(second.max));
    Some(match (overload.name, overload.params) {
        (operator::AND | operator::OR, _) => (0, None),
        (operator::CONDITIONAL, _) => (0, Some(second.union(third))),
        (operator::ADD, [Param::List(_), _]) => (1, Some(first.plus(second))),
        (operator::ADD, [Param::String | Param::Bytes, _]) => traverse(first.plus(second)),
        (operator::IN, [_, Param::List(_)]) => (scale(second.max, 1.0), None),
        (operator::EQUALS, _) => (library_equality(operands).unwrap_or(comparison), None),
        (operator::NOT_EQUALS, _)
        | (
            operator::LESS | operator::LESS_EQUALS | operator::GREATER | operator::GREATER_EQUALS,
            [Param::String | Param::Bytes, _],
        ) => (comparison, None),
        ("bytes", [Param::String]) => (traversal_cost(first.max), Some(first.times(Size { min: 1, max: 4 }))),
        ("string", [Param::Bytes]) => (traversal_cost(first.max), Some(Size { min: first.min / 4, ..first })),
        ("startsWith" | "endsWith", _) => (traversal_cost(second.max), None),
        ("matches", _) if overload.member => (regex_cost(first.max, second.max), None),
        ("contains", _) => (traversal_cost(first.max).saturating_mul(traversal_cost(second.max)), None),
        _ => return None,
    })
}

/// The cost of `==` on two values of one library type.
fn library_equality(operands: &[Estimate<'_>]) -> Option<u64> {
    let [first, second] = operands else { return None };
    match first.of {
        _ if first.of != second.of => None,
        Type::Opaque("kubernetes.URL") => Some(traversal_cost(second.size.map_or(1, |size| size.max))),
        Type::Opaque("kubernetes.NamedFormat") => Some(traversal_cost(64)),
        Type::Opaque(_) => Some(1),
        _ => None,
    }
}

fn strings(overload: &Overload, operands: &[Estimate<'_>]) -> Option<CallEstimate> {
    let [text, second, third] = sizes(operands);
    Some(match overload.name {
        "format" => (traversal_cost(text.max), None),
        "strings.quote" => (traversal_cost(text.max), Some(text.times(Size { min: 1, max: 2 }).plus(Size::exactly(2)))),
        "url" | "jsonpatch.escapeKey" | "lowerAscii" | "upperAscii" | "substring" | "trim" => traverse(text),
        "replace" => (scale(text.max, 0.2), Some(replaced(text, second, third))),
        "split" => {
            let limit = operands.get(2).and_then(|limit| limit.integer).and_then(|limit| u64::try_from(limit).ok());
            (scale(text.max, 0.2), Some(Size::at_most(limit.unwrap_or(text.max))))
        }
        "join" => {
            let items = item(operands.first()?).map_or(Size::exactly(0), |(_, size)| text.times(size));
            let gaps = Size { min: text.min.saturating_sub(1), max: text.max.saturating_sub(1) };
            traverse(if operands.len() > 1 { items.plus(second.times(gaps)) } else { items })
        }
        "find" | "findAll" => (regex_cost(text.max, second.max), Some(Size::at_most(text.max))),
        _ => return None,
    })
}

/// The size of `text` after each `old` in it is replaced with `new`.
fn replaced(text: Size, old: Size, new: Size) -> Size {
    let bound = |text: u64, old: u64, new: u64, keeps_size: bool| match old {
        0 => text.saturating_add(1).saturating_mul(new).saturating_add(text),
        _ if keeps_size => text,
        _ => text.div_ceil(old).saturating_mul(new),
    };
    Size {
        min: bound(text.min, old.max, new.min, old.max <= new.min),
        max: bound(text.max, old.min, new.max, new.max <= old.min),
    }
}

fn lists(overload: &Overload, operands: &[Estimate<'_>]) -> Option<CallEstimate> {
    let [list, second, _] = sizes(operands);
    let constant = |index: usize, otherwise: u64| {
        operands.get(index).and_then(|operand| operand.integer).map_or(otherwise, |value| value.max(0).unsigned_abs())
    };
    let create = |factor: f64, size: Size| (scale(size.max, factor).saturating_add(1 + LIST_COST), Some(size));
    let sort = |keys: &Param, size: Size| {
        create(if matches!(keys, Param::String | Param::Bytes) { 2.1 } else { 2.0 }, size.times(size))
    };
    Some(match (overload.name, overload.params) {
        ("isSorted" | "sum" | "max" | "min" | "indexOf" | "lastIndexOf", _) => match item(operands.first()?) {
            Some((Type::String | Type::Bytes, size)) => (list.max.saturating_mul(1 + traversal_cost(size.max)), None),
            Some(_) => (list.max, None),
            None => (traversal_cost(list.max), None),
        },
        ("slice", _) => create(1.0, Size::exactly(constant(2, list.max).saturating_sub(constant(1, 0)))),
        ("lists.range", _) => create(1.0, Size::exactly(constant(0, u64::MAX))),
        ("reverse", _) => create(1.0, list),
        ("flatten", [_]) => create(1.0, list),
        ("flatten", _) => create(constant(1, u64::MAX) as f64, list),
        ("distinct", _) => create(2.0, list.times(list)),
        ("sort", [Param::List(keys)]) => sort(keys, list),
        (operator::SORT_BY_KEYS, [_, Param::List(keys)]) => sort(keys, second),
        ("sets.contains" | "sets.intersects", _) => (scale(list.times(second).max, 1.0).saturating_add(1), None),
        ("sets.equivalent", _) => (scale(list.times(second).max, 2.0).saturating_add(1), None),
        _ => return None,
    })
}

fn kubernetes(overload: &Overload, operands: &[Estimate<'_>]) -> u64 {
    let [first, second, _] = sizes(operands);
    let parsing = if overload.params.get(1) == Some(&Param::String) { traversal_cost(second.max) } else { 0 };
    match overload.name {
        "check" => CHECK_COST,
        "fieldSelector" | "labelSelector" => selector_cost(second.max),
        "ip" if overload.member => 1,
        "ip" | "cidr" | "isIP" | "isCIDR" | "quantity" | "isQuantity" | "semver" | "isSemver" => {
            traversal_cost(first.max)
        }
        "ip.isCanonical" => scale(first.max, 0.2),
        // Both compare two addresses of 16 bytes, and the second also masks one.
        "containsIP" => parsing + 4,
        "containsCIDR" => parsing + 7,
        "validate" => scale(traversal_cost(second.max), 32.0),
        _ => 1,
    }
}

/// Parsing a selector creates a list, and a list and a structure for each requirement, which has two characters or more.
fn selector_cost(length: u64) -> u64 {
    const REQUIREMENT_COST: u64 = LIST_COST + 40;
    scale(length, 0.5).saturating_mul(REQUIREMENT_COST).saturating_add(traversal_cost(length)).saturating_add(LIST_COST)
}

/// Returns the type and the size of a list's items. `None` if the operand is not known to be a list.
fn item<'a>(list: &Estimate<'a>) -> Option<(&'a Type, Size)> {
    let Type::List(item) = list.of else { return None };
    let origin = list.origin.step(PathStep::Element, None);
    Some((item, origin.size().unwrap_or(Size::UNKNOWN)))
}

fn sizes(operands: &[Estimate<'_>]) -> [Size; 3] {
    [0, 1, 2].map(|index| operands.get(index).map_or(Size::UNKNOWN, Estimate::size_or_unknown))
}

/// A call that reads or writes its result once.
fn traverse(result: Size) -> CallEstimate {
    (traversal_cost(result.max), Some(result))
}

/// Multiplies in floating point, to round as cel-go does. The conversion saturates.
fn scale(size: u64, factor: f64) -> u64 {
    (size as f64 * factor).ceil() as u64
}
