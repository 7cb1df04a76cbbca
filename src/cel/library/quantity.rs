//! Kubernetes' quantity library.
//!
//! Stored quantities are fixed-point numbers, but an expression can observe how Go represents one: `1000m` is not an
//! integer, and `1e100` is not capped. This file therefore keeps Go's mantissa and exponent.

use std::any::Any;
use std::cmp::Ordering;

use super::operands::{int, one_pass, opaque, text};
use crate::error::EvalError;
use crate::function::Param::{Bool, Double, Int};
use crate::function::{CallContext, EvalResult, Overload, Param};
use crate::types::Type;
use crate::value::{Opaque, Value};

const TYPE_NAME: &str = "kubernetes.Quantity";
/// The static type of a quantity.
pub const QUANTITY_TYPE: Type = Type::Opaque(TYPE_NAME);
const QUANTITY: Param = Param::Opaque(TYPE_NAME);

/// The exponent of the smallest unit. Finer amounts are rounded away from zero.
const NANO: i64 = -9;
/// Decimal digits that always fit in an `i128`. Go keeps any number; further digits are rounded here.
const DIGITS_MAX: usize = 38;

const BAD_FORMAT: &str = "quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'";

pub const OVERLOADS: &[Overload] = &[
    Overload::global("quantity", "string_to_quantity", &[Param::String], QUANTITY, |_, operands| {
        Amount::parse(text(operands, 0)?).map(Value::opaque).map_err(EvalError::new)
    })
    .cost(one_pass),
    Overload::global("isQuantity", "is_quantity_string", &[Param::String], Bool, |_, operands| {
        Ok(Amount::parse(text(operands, 0)?).is_ok().into())
    })
    .cost(one_pass),
    // Kubernetes documents a method, but declares a function.
    Overload::global("sign", "quantity_sign", &[QUANTITY], Int, |_, operands| {
        Ok(Value::Int(amount(operands, 0)?.mantissa.signum() as i64))
    }),
    Overload::member("isGreaterThan", "quantity_is_greater_than", &[QUANTITY; 2], Bool, |_, operands| {
        Ok(compare(operands)?.is_gt().into())
    }),
    Overload::member("isLessThan", "quantity_is_less_than", &[QUANTITY; 2], Bool, |_, operands| {
        Ok(compare(operands)?.is_lt().into())
    }),
    Overload::member("compareTo", "quantity_compare_to", &[QUANTITY; 2], Int, |_, operands| {
        Ok(Value::Int(compare(operands)? as i64))
    }),
    Overload::member("asApproximateFloat", "quantity_get_float", &[QUANTITY], Double, |_, operands| {
        Ok(amount(operands, 0)?.to_float().into())
    }),
    Overload::member("asInteger", "quantity_get_int", &[QUANTITY], Int, |_, operands| {
        let integer = amount(operands, 0)?.to_integer();
        integer.map(Value::Int).ok_or_else(|| EvalError::new("cannot convert value to integer"))
    }),
    Overload::member("isInteger", "quantity_is_integer", &[QUANTITY], Bool, |_, operands| {
        Ok(amount(operands, 0)?.to_integer().is_some().into())
    }),
    Overload::member("add", "quantity_add", &[QUANTITY; 2], QUANTITY, add),
    Overload::member("add", "quantity_add_int", &[QUANTITY, Int], QUANTITY, add),
    Overload::member("sub", "quantity_sub", &[QUANTITY; 2], QUANTITY, subtract),
    Overload::member("sub", "quantity_sub_int", &[QUANTITY, Int], QUANTITY, subtract),
];

/// Returns the value of `quantity(text)`.
pub fn parse_quantity(text: &str) -> Result<Value<'static>, String> {
    Amount::parse(text).map(Value::opaque).map_err(str::to_owned)
}

/// `mantissa * 10^exponent`. The mantissa has at most [`DIGITS_MAX`] digits, or is 10^38.
#[derive(Debug, Clone, Copy)]
struct Amount {
    mantissa: i128,
    exponent: i64,
    /// Whether Go holds it as a big decimal, which never converts to an integer.
    is_big: bool,
}

impl Amount {
    fn parse(text: &str) -> Result<Self, &'static str> {
        let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
        let (whole, rest) = split_digits(unsigned);
        let (fraction, suffix) = rest.strip_prefix('.').map_or(("", rest), split_digits);
        let power = suffix.trim_start_matches(|next| "eEinumkKMGTP".contains(next));
        if text.is_empty() || !split_digits(power.strip_prefix(['+', '-']).unwrap_or(power)).1.is_empty() {
            return Err(BAD_FORMAT);
        }
        let (tens, twos) = parse_suffix(suffix).ok_or("unable to parse quantity's suffix")?;
        let exponent = tens - fraction.len() as i64;
        let significant = whole.trim_start_matches('0');
        let length = significant.len().max(1) + fraction.len();
        // The conditions under which Go's parser stays within 64 bits.
        let is_small = match twos {
            0 => length <= 18 && exponent >= NANO,
            _ => fraction.is_empty() && length + twos as usize * 3 / 10 <= 14,
        };
        if !is_small && whole.is_empty() && fraction.is_empty() {
            return Err("unable to parse numeric part of quantity");
        }
        let digits = significant.bytes().chain(fraction.bytes()).map(|digit| digit - b'0');
        let mut amount = Self::from_digits(shift_left(digits.collect(), twos), exponent);
        amount.is_big = !is_small;
        let largest = Self { mantissa: i64::MAX.into(), exponent: 0, is_big: true };
        if twos > 0 && amount.compare(largest).is_gt() {
            amount = largest;
        } else if amount.is_big && amount.mantissa != 0 {
            amount = amount.lower_exponent(NANO);
        }
        Ok(if text.starts_with('-') { amount.negate() } else { amount })
    }

    /// Rounds up to nanos and to [`DIGITS_MAX`] digits.
    fn from_digits(digits: Vec<u8>, exponent: i64) -> Self {
        let zeros = digits.iter().take_while(|digit| **digit == 0).count();
        let digits = digits.split_at(zeros).1;
        let excess = (NANO - exponent).max(digits.len() as i64 - DIGITS_MAX as i64).max(0);
        let (kept, dropped) = digits.split_at(digits.len().saturating_sub(excess as usize));
        let mantissa = kept.iter().fold(0, |sum, digit| sum * 10 + i128::from(*digit));
        let rounds_up = dropped.iter().any(|digit| *digit != 0);
        Self { mantissa: mantissa + i128::from(rounds_up), exponent: exponent + excess, is_big: true }
    }

    /// Moves the exponent down to `target`, or as far as the mantissa has digits to spare.
    fn lower_exponent(self, target: i64) -> Self {
        let Some(log) = self.mantissa.unsigned_abs().checked_ilog10() else {
            return Self { exponent: target, ..self };
        };
        let steps = (self.exponent - target).min(DIGITS_MAX as i64 - 1 - i64::from(log)).max(0);
        Self { mantissa: self.mantissa * 10_i128.pow(steps as u32), exponent: self.exponent - steps, ..self }
    }

    /// Moves the exponent up to `target`, which drops digits.
    fn raise_exponent(self, target: i64) -> Self {
        let divisor = u32::try_from(target - self.exponent).ok().and_then(|steps| 10_i128.checked_pow(steps));
        Self { mantissa: divisor.map_or(0, |divisor| self.mantissa / divisor), exponent: target, ..self }
    }

    fn compare(self, other: Self) -> Ordering {
        // With all digits in use, exponents order the magnitudes.
        let magnitude = |amount: Self| {
            let full = amount.lower_exponent(i64::from(i32::MIN) * 2);
            let full = if full.is_overlong() { full.raise_exponent(full.exponent + 1) } else { full };
            (full.exponent, full.mantissa.abs())
        };
        match (self.mantissa.signum(), other.mantissa.signum()) {
            (1, 1) => magnitude(self).cmp(&magnitude(other)),
            (-1, -1) => magnitude(other).cmp(&magnitude(self)),
            (left, right) => left.cmp(&right),
        }
    }

    fn add(self, other: Self) -> Self {
        let is_big = self.is_big || other.is_big;
        if !is_big && (self.mantissa == 0 || other.mantissa == 0) {
            return if other.mantissa == 0 { self } else { other };
        }
        let lowest = self.exponent.min(other.exponent);
        let terms = [self, other].map(|term| term.lower_exponent(lowest));
        let [left, right] = terms;
        let mut exponent = left.exponent.max(right.exponent);
        loop {
            let [left, right] = terms.map(|term| term.raise_exponent(exponent).mantissa);
            let mantissa = left.saturating_add(right);
            let overflows = [left, right, mantissa].into_iter().any(|number| i64::try_from(number).is_err());
            let sum = Self { mantissa, exponent, is_big: is_big || overflows };
            if !sum.is_overlong() {
                return sum;
            }
            exponent += 1;
        }
    }

    fn to_integer(self) -> Option<i64> {
        let exponent = u32::try_from(self.exponent).ok().filter(|_| !self.is_big)?;
        let mantissa = i64::try_from(self.mantissa).ok()?;
        if mantissa == 0 { Some(0) } else { mantissa.checked_mul(10_i64.checked_pow(exponent)?) }
    }

    /// Multiplies as Go does, so that the result is rounded alike.
    fn to_float(self) -> f64 {
        let power = |exponent: i64| format!("1e{exponent}").parse().unwrap_or(f64::NAN);
        let factor = match self.exponent {
            negative @ ..0 => 1.0 / power(-negative),
            positive => power(positive / 32 * 32) * power(positive % 32),
        };
        self.mantissa as f64 * factor
    }

    fn negate(self) -> Self {
        Self { mantissa: -self.mantissa, ..self }
    }

    fn is_overlong(self) -> bool {
        self.mantissa.unsigned_abs() >= 10_u128.pow(DIGITS_MAX as u32)
    }
}

impl Opaque for Amount {
    fn type_name(&self) -> &'static str {
        TYPE_NAME
    }

    fn equals(&self, other: &dyn Opaque) -> bool {
        (other as &dyn Any).downcast_ref().is_some_and(|other| self.compare(*other).is_eq())
    }
}

/// Returns an operand that is a quantity or an integer.
fn amount(operands: &[Value<'_>], at: usize) -> Result<Amount, EvalError> {
    match int(operands, at) {
        Some(integer) => Ok(Amount { mantissa: integer.into(), exponent: 0, is_big: false }),
        None => opaque(operands, at).copied(),
    }
}

fn compare(operands: &[Value<'_>]) -> Result<Ordering, EvalError> {
    Ok(amount(operands, 0)?.compare(amount(operands, 1)?))
}

fn add<'a>(_: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    Ok(Value::opaque(amount(operands, 0)?.add(amount(operands, 1)?)))
}

fn subtract<'a>(_: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    Ok(Value::opaque(amount(operands, 0)?.add(amount(operands, 1)?.negate())))
}

/// Returns the powers of ten and of two that a suffix stands for.
fn parse_suffix(suffix: &str) -> Option<(i64, u32)> {
    let decimal = ["n", "u", "m", "", "k", "M", "G", "T", "P", "E"].iter().position(|known| *known == suffix);
    let binary = ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"].iter().position(|known| *known == suffix);
    match (decimal, binary) {
        (Some(at), _) => Some((NANO + 3 * at as i64, 0)),
        (_, Some(at)) => Some((0, 10 * (at as u32 + 1))),
        // Go truncates the exponent to 32 bits.
        _ => Some((i64::from(suffix.strip_prefix(['e', 'E'])?.parse::<i64>().ok()? as i32), 0)),
    }
}

/// Multiplies decimal digits, the most significant first, by `2^bits`. `bits` is at most 60.
fn shift_left(mut digits: Vec<u8>, bits: u32) -> Vec<u8> {
    let mut carry = 0_u64;
    for digit in digits.iter_mut().rev() {
        carry += u64::from(*digit) << bits;
        *digit = (carry % 10) as u8;
        carry /= 10;
    }
    if carry > 0 {
        digits.splice(..0, carry.to_string().bytes().map(|digit| digit - b'0'));
    }
    digits
}

fn split_digits(text: &str) -> (&str, &str) {
    text.split_at(text.find(|next: char| !next.is_ascii_digit()).unwrap_or(text.len()))
}
