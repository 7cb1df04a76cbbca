//! Type conversions.

use crate::error::EvalError;
use crate::function::Param::{Bool, Bytes, Double, Duration, Dyn, Int, String, Timestamp, Uint};
use crate::function::{CallContext, EvalResult, Overload, Param, first_operand_cost};
use crate::time;
use crate::value::Value;

const A: Param = Param::Var("A");

pub const OVERLOADS: &[Overload] = &[
    Overload::global("type", "type", &[A], Param::Type(&A), type_of),
    Overload::global("dyn", "to_dyn", &[A], Dyn, identity),
    Overload::global("bool", "bool_to_bool", &[Bool], Bool, identity),
    Overload::global("bool", "string_to_bool", &[String], Bool, to_bool),
    Overload::global("bytes", "bytes_to_bytes", &[Bytes], Bytes, identity),
    Overload::global("bytes", "string_to_bytes", &[String], Bytes, to_bytes).cost_if_resolved(first_operand_cost),
    Overload::global("double", "double_to_double", &[Double], Double, identity),
    Overload::global("double", "int64_to_double", &[Int], Double, to_double),
    Overload::global("double", "string_to_double", &[String], Double, to_double),
    Overload::global("double", "uint64_to_double", &[Uint], Double, to_double),
    Overload::global("duration", "duration_to_duration", &[Duration], Duration, identity),
    // cel-go declares this overload and fails every call of it.
    Overload::global("duration", "int64_to_duration", &[Int], Duration, to_duration),
    Overload::global("duration", "string_to_duration", &[String], Duration, to_duration),
    Overload::global("int", "int64_to_int64", &[Int], Int, identity),
    Overload::global("int", "double_to_int64", &[Double], Int, to_int),
    Overload::global("int", "duration_to_int64", &[Duration], Int, to_int),
    Overload::global("int", "string_to_int64", &[String], Int, to_int),
    Overload::global("int", "timestamp_to_int64", &[Timestamp], Int, to_int),
    Overload::global("int", "uint64_to_int64", &[Uint], Int, to_int),
    Overload::global("string", "string_to_string", &[String], String, identity),
    Overload::global("string", "bool_to_string", &[Bool], String, to_string),
    Overload::global("string", "bytes_to_string", &[Bytes], String, to_string).cost_if_resolved(first_operand_cost),
    Overload::global("string", "double_to_string", &[Double], String, to_string),
    Overload::global("string", "duration_to_string", &[Duration], String, to_string),
    Overload::global("string", "int64_to_string", &[Int], String, to_string),
    Overload::global("string", "timestamp_to_string", &[Timestamp], String, to_string),
    Overload::global("string", "uint64_to_string", &[Uint], String, to_string),
    Overload::global("timestamp", "timestamp_to_timestamp", &[Timestamp], Timestamp, identity),
    Overload::global("timestamp", "int64_to_timestamp", &[Int], Timestamp, to_timestamp),
    Overload::global("timestamp", "string_to_timestamp", &[String], Timestamp, to_timestamp),
    Overload::global("uint", "uint64_to_uint64", &[Uint], Uint, identity),
    Overload::global("uint", "double_to_uint64", &[Double], Uint, to_uint),
    Overload::global("uint", "int64_to_uint64", &[Int], Uint, to_uint),
    Overload::global("uint", "string_to_uint64", &[String], Uint, to_uint),
];

#[cold]
fn conversion_error(args: &[Value<'_>], target: &str) -> EvalError {
    let source = args.first().map_or("", Value::type_name);
    EvalError::new(format!("type conversion error from '{source}' to '{target}'"))
}

/// Parses the string operand.
fn parse<T>(
    context: &mut CallContext<'_>,
    args: &[Value<'_>],
    target: &str,
    parser: fn(&str) -> Option<T>,
) -> Result<T, EvalError> {
    let text = args.first().and_then(Value::as_str);
    context.meter.work(text.map_or(0, str::len) * 4)?;
    text.and_then(parser).ok_or_else(|| conversion_error(args, target))
}

fn identity<'a>(_: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    args.first().cloned().ok_or_else(EvalError::no_such_overload)
}

fn type_of<'a>(_: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    args.first().map(|value| Value::Type(value.type_name())).ok_or_else(EvalError::no_such_overload)
}

fn to_bool<'a>(_: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    match args.first().and_then(Value::as_str) {
        Some("1" | "t" | "T" | "true" | "True" | "TRUE") => Ok(Value::Bool(true)),
        Some("0" | "f" | "F" | "false" | "False" | "FALSE") => Ok(Value::Bool(false)),
        _ => Err(conversion_error(args, "bool")),
    }
}

fn to_bytes<'a>(context: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    let [Value::String(text)] = args else { return Err(conversion_error(args, "bytes")) };
    context.meter.allocate(text.len())?;
    Ok(Value::Bytes(text.as_bytes().into()))
}

fn to_double<'a>(context: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    Ok(Value::Double(match args {
        [Value::Int(number)] => *number as f64,
        [Value::Uint(number)] => *number as f64,
        // Go refuses a finite number that rounds to infinity.
        _ => parse(context, args, "double", |text| {
            // Go allows an underscore between two digits.
            let is_digit = |character: char| character.is_ascii_digit();
            let mut neighbors = text.split('_').zip(text.split('_').skip(1));
            let is_valid = neighbors.all(|(left, right)| left.ends_with(is_digit) && right.starts_with(is_digit));
            let number: f64 = text.replace('_', "").parse().ok()?;
            (is_valid && (!number.is_infinite() || text.contains(['i', 'I']))).then_some(number)
        })?,
    }))
}

fn to_duration<'a>(context: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    parse(context, args, "google.protobuf.Duration", time::parse_duration).map(Value::Duration)
}

fn to_int<'a>(context: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    let converted = match args {
        [Value::Double(number)] => (number.abs() < i64::MAX as f64).then_some(*number as i64),
        [Value::Uint(number)] => i64::try_from(*number).ok(),
        [Value::Duration(nanos)] => Some(*nanos),
        [Value::Timestamp(time)] => Some(time.seconds),
        _ => Some(parse(context, args, "int", |text| text.parse().ok())?),
    };
    converted.map(Value::Int).ok_or_else(|| EvalError::new("integer overflow"))
}

fn to_uint<'a>(context: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    let converted = match args {
        [Value::Double(number)] => (0.0..u64::MAX as f64).contains(number).then_some(*number as u64),
        [Value::Int(number)] => u64::try_from(*number).ok(),
        _ => Some(parse(context, args, "uint", |text| text.parse().ok().filter(|_| !text.starts_with('+')))?),
    };
    converted.map(Value::Uint).ok_or_else(|| EvalError::new("unsigned integer overflow"))
}

fn to_string<'a>(context: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    match args {
        [Value::Bytes(bytes)] => {
            context.meter.allocate(bytes.len())?;
            let text = std::str::from_utf8(bytes);
            Ok(text.map_err(|_| EvalError::new("invalid UTF-8 in bytes, cannot convert to string"))?.to_owned().into())
        }
        [scalar] => Ok(scalar.to_string().into()),
        _ => Err(EvalError::no_such_overload()),
    }
}

fn to_timestamp<'a>(context: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    let time = match args {
        [Value::Int(seconds)] => time::Timestamp::from_seconds(*seconds),
        _ => parse(context, args, "google.protobuf.Timestamp", time::Timestamp::parse)?.checked(),
    };
    time.map(Value::Timestamp)
}
