//! Arithmetic and concatenation. Integers, durations and timestamps fail on overflow.

use crate::ast::operator::{ADD, DIVIDE, MODULO, MULTIPLY, NEGATE, SUBTRACT};
use crate::budget::traversal_cost;
use crate::error::EvalError;
use crate::function::Param::{Bytes, Double, Duration, Int, String, Timestamp, Uint};
use crate::function::{CallContext, EvalResult, Overload, Param};
use crate::value::Value;

const LIST: Param = Param::List(&Param::Var("A"));

pub const OVERLOADS: &[Overload] = &[
    Overload::global(ADD, "add_bytes", &[Bytes, Bytes], Bytes, add).cost_if_resolved(concatenation_cost),
    Overload::global(ADD, "add_double", &[Double, Double], Double, add),
    Overload::global(ADD, "add_duration_duration", &[Duration, Duration], Duration, add),
    Overload::global(ADD, "add_duration_timestamp", &[Duration, Timestamp], Timestamp, add),
    Overload::global(ADD, "add_timestamp_duration", &[Timestamp, Duration], Timestamp, add),
    Overload::global(ADD, "add_int64", &[Int, Int], Int, add),
    Overload::global(ADD, "add_list", &[LIST, LIST], LIST, add),
    Overload::global(ADD, "add_string", &[String, String], String, add).cost_if_resolved(concatenation_cost),
    Overload::global(ADD, "add_uint64", &[Uint, Uint], Uint, add),
    Overload::global(DIVIDE, "divide_double", &[Double, Double], Double, divide),
    Overload::global(DIVIDE, "divide_int64", &[Int, Int], Int, divide),
    Overload::global(DIVIDE, "divide_uint64", &[Uint, Uint], Uint, divide),
    Overload::global(MODULO, "modulo_int64", &[Int, Int], Int, modulo),
    Overload::global(MODULO, "modulo_uint64", &[Uint, Uint], Uint, modulo),
    Overload::global(MULTIPLY, "multiply_double", &[Double, Double], Double, multiply),
    Overload::global(MULTIPLY, "multiply_int64", &[Int, Int], Int, multiply),
    Overload::global(MULTIPLY, "multiply_uint64", &[Uint, Uint], Uint, multiply),
    Overload::global(NEGATE, "negate_double", &[Double], Double, negate),
    Overload::global(NEGATE, "negate_int64", &[Int], Int, negate),
    Overload::global(SUBTRACT, "subtract_double", &[Double, Double], Double, subtract),
    Overload::global(SUBTRACT, "subtract_duration_duration", &[Duration, Duration], Duration, subtract),
    Overload::global(SUBTRACT, "subtract_int64", &[Int, Int], Int, subtract),
    Overload::global(SUBTRACT, "subtract_timestamp_duration", &[Timestamp, Duration], Timestamp, subtract),
    Overload::global(SUBTRACT, "subtract_timestamp_timestamp", &[Timestamp, Timestamp], Duration, subtract),
    Overload::global(SUBTRACT, "subtract_uint64", &[Uint, Uint], Uint, subtract),
];

fn concatenation_cost(args: &[Value<'_>]) -> u64 {
    traversal_cost(args.iter().map(Value::size).sum())
}

fn signed(result: Option<i64>) -> Result<i64, EvalError> {
    result.ok_or_else(|| EvalError::new("integer overflow"))
}

fn unsigned<'a>(result: Option<u64>) -> EvalResult<'a> {
    result.map(Value::Uint).ok_or_else(|| EvalError::new("unsigned integer overflow"))
}

pub fn add<'a>(context: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    match args {
        [Value::Int(left), Value::Int(right)] => signed(left.checked_add(*right)).map(Value::Int),
        [Value::Uint(left), Value::Uint(right)] => unsigned(left.checked_add(*right)),
        [Value::Double(left), Value::Double(right)] => Ok(Value::Double(left + right)),
        [Value::Duration(left), Value::Duration(right)] => signed(left.checked_add(*right)).map(Value::Duration),
        [Value::Timestamp(time), Value::Duration(nanos)] | [Value::Duration(nanos), Value::Timestamp(time)] => {
            time.shift(i128::from(*nanos)).map(Value::Timestamp)
        }
        [Value::String(left), Value::String(right)] => {
            context.meter.allocate(left.len() + right.len())?;
            Ok([&**left, &**right].concat().into())
        }
        [Value::Bytes(left), Value::Bytes(right)] => {
            context.meter.allocate(left.len() + right.len())?;
            Ok(Value::Bytes([&**left, &**right].concat().into()))
        }
        [Value::List(left), Value::List(right)] => left.concat(right, context.meter).map(Value::List),
        _ => Err(EvalError::no_such_overload()),
    }
}

fn subtract<'a>(_: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    match args {
        [Value::Int(left), Value::Int(right)] => signed(left.checked_sub(*right)).map(Value::Int),
        [Value::Uint(left), Value::Uint(right)] => unsigned(left.checked_sub(*right)),
        [Value::Double(left), Value::Double(right)] => Ok(Value::Double(left - right)),
        [Value::Duration(left), Value::Duration(right)] => signed(left.checked_sub(*right)).map(Value::Duration),
        [Value::Timestamp(time), Value::Duration(nanos)] => time.shift(-i128::from(*nanos)).map(Value::Timestamp),
        [Value::Timestamp(left), Value::Timestamp(right)] => {
            signed((left.unix_nanos() - right.unix_nanos()).try_into().ok()).map(Value::Duration)
        }
        _ => Err(EvalError::no_such_overload()),
    }
}

fn multiply<'a>(_: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    match args {
        [Value::Int(left), Value::Int(right)] => signed(left.checked_mul(*right)).map(Value::Int),
        [Value::Uint(left), Value::Uint(right)] => unsigned(left.checked_mul(*right)),
        [Value::Double(left), Value::Double(right)] => Ok(Value::Double(left * right)),
        _ => Err(EvalError::no_such_overload()),
    }
}

fn divide<'a>(_: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    match args {
        [_, Value::Int(0) | Value::Uint(0)] => Err(EvalError::new("division by zero")),
        [Value::Int(left), Value::Int(right)] => signed(left.checked_div(*right)).map(Value::Int),
        [Value::Uint(left), Value::Uint(right)] => unsigned(left.checked_div(*right)),
        [Value::Double(left), Value::Double(right)] => Ok(Value::Double(left / right)),
        _ => Err(EvalError::no_such_overload()),
    }
}

fn modulo<'a>(_: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    match args {
        [_, Value::Int(0) | Value::Uint(0)] => Err(EvalError::new("modulus by zero")),
        [Value::Int(left), Value::Int(right)] => signed(left.checked_rem(*right)).map(Value::Int),
        [Value::Uint(left), Value::Uint(right)] => unsigned(left.checked_rem(*right)),
        _ => Err(EvalError::no_such_overload()),
    }
}

fn negate<'a>(_: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    match args {
        [Value::Int(number)] => signed(number.checked_neg()).map(Value::Int),
        [Value::Double(number)] => Ok(Value::Double(-number)),
        _ => Err(EvalError::no_such_overload()),
    }
}
