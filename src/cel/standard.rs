//! CEL's standard functions and optional values, with cel-go's overload IDs.

mod arithmetic;
mod basic;
mod conversions;
mod optional;
mod time;

pub use arithmetic::add;

use crate::function::Overload;

pub const OVERLOADS: &[&[Overload]] = &[
    basic::OPERATORS,
    &basic::LESS,
    &basic::LESS_EQUALS,
    &basic::GREATER,
    &basic::GREATER_EQUALS,
    basic::FUNCTIONS,
    arithmetic::OVERLOADS,
    conversions::OVERLOADS,
    optional::OVERLOADS,
    time::OVERLOADS,
];
