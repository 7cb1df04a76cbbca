//! Logical and relational operators, membership, sizes and string tests.

use crate::ast::operator;
use crate::budget::{regex_cost, traversal_cost};
use crate::error::EvalError;
use crate::function::Param::{Bool, Bytes, Double, Duration, Int, String, Timestamp, Uint};
use crate::function::{CallContext, EvalResult, Overload, Param, first_operand_cost, operand_size, planned};
use crate::value::Value;

const A: Param = Param::Var("A");
const B: Param = Param::Var("B");
const LIST: Param = Param::List(&A);
const MAP: Param = Param::Map(&A, &B);

pub const OPERATORS: &[Overload] = &[
    Overload::global(operator::CONDITIONAL, "conditional", &[Bool, A, A], A, planned),
    Overload::global(operator::AND, "logical_and", &[Bool, Bool], Bool, planned),
    Overload::global(operator::OR, "logical_or", &[Bool, Bool], Bool, planned),
    Overload::global(operator::NOT, "logical_not", &[Bool], Bool, planned),
    Overload::global(operator::NOT_STRICTLY_FALSE, "not_strictly_false", &[Bool], Bool, planned),
    Overload::global(operator::EQUALS, "equals", &[A, A], Bool, planned),
    Overload::global(operator::NOT_EQUALS, "not_equals", &[A, A], Bool, planned),
    Overload::global(operator::INDEX, "index_list", &[LIST, Int], A, planned),
    Overload::global(operator::INDEX, "index_map", &[MAP, A], B, planned),
    Overload::global(operator::MAP_INSERT, "@mapInsert_map_key_value", &[MAP, A, B], MAP, planned),
    Overload::global(operator::MAP_INSERT, "@mapInsert_map_map", &[MAP, MAP], MAP, planned),
    Overload::global(operator::IN, "in_list", &[A, LIST], Bool, is_in).cost_if_resolved(|args| operand_size(args, 1)),
    Overload::global(operator::IN, "in_map", &[A, MAP], Bool, is_in),
];

/// Declares the overloads of one relational operator.
macro_rules! relation {
    ($name:expr, $id:literal) => {
        [
            Overload::global($name, concat!($id, "_bool"), &[Bool, Bool], Bool, planned),
            Overload::global($name, concat!($id, "_int64"), &[Int, Int], Bool, planned),
            Overload::global($name, concat!($id, "_int64_double"), &[Int, Double], Bool, planned),
            Overload::global($name, concat!($id, "_int64_uint64"), &[Int, Uint], Bool, planned),
            Overload::global($name, concat!($id, "_uint64"), &[Uint, Uint], Bool, planned),
            Overload::global($name, concat!($id, "_uint64_double"), &[Uint, Double], Bool, planned),
            Overload::global($name, concat!($id, "_uint64_int64"), &[Uint, Int], Bool, planned),
            Overload::global($name, concat!($id, "_double"), &[Double, Double], Bool, planned),
            Overload::global($name, concat!($id, "_double_int64"), &[Double, Int], Bool, planned),
            Overload::global($name, concat!($id, "_double_uint64"), &[Double, Uint], Bool, planned),
            Overload::global($name, concat!($id, "_string"), &[String, String], Bool, planned),
            Overload::global($name, concat!($id, "_bytes"), &[Bytes, Bytes], Bool, planned),
            Overload::global($name, concat!($id, "_timestamp"), &[Timestamp, Timestamp], Bool, planned),
            Overload::global($name, concat!($id, "_duration"), &[Duration, Duration], Bool, planned),
        ]
    };
}

pub const LESS: [Overload; 14] = relation!(operator::LESS, "less");
pub const LESS_EQUALS: [Overload; 14] = relation!(operator::LESS_EQUALS, "less_equals");
pub const GREATER: [Overload; 14] = relation!(operator::GREATER, "greater");
pub const GREATER_EQUALS: [Overload; 14] = relation!(operator::GREATER_EQUALS, "greater_equals");

pub const FUNCTIONS: &[Overload] = &[
    Overload::global("size", "size_bytes", &[Bytes], Int, size),
    Overload::member("size", "bytes_size", &[Bytes], Int, size),
    Overload::global("size", "size_list", &[LIST], Int, size),
    Overload::member("size", "list_size", &[LIST], Int, size),
    Overload::global("size", "size_map", &[MAP], Int, size),
    Overload::member("size", "map_size", &[MAP], Int, size),
    Overload::global("size", "size_string", &[String], Int, size),
    Overload::member("size", "string_size", &[String], Int, size),
    Overload::member("contains", "contains_string", &[String, String], Bool, contains)
        .cost_if_resolved(|args| first_operand_cost(args) * traversal_cost(operand_size(args, 1))),
    Overload::member("endsWith", "ends_with_string", &[String, String], Bool, ends_with)
        .cost_if_resolved(first_operand_cost),
    Overload::member("startsWith", "starts_with_string", &[String, String], Bool, starts_with)
        .cost_if_resolved(first_operand_cost),
    // cel-go prices only the method.
    Overload::global("matches", "matches", &[String, String], Bool, matches).regex(1),
    Overload::member("matches", "matches_string", &[String, String], Bool, matches)
        .cost_if_resolved(|args| regex_cost(operand_size(args, 0), operand_size(args, 1)))
        .regex(1),
];

fn is_in<'a>(context: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    match args {
        [value, Value::List(list)] => list.contains(value, context.meter).map(Value::Bool),
        [key, Value::Map(map)] => {
            let found = map.get(key)?;
            // Bytes are decoded from base64 on every read.
            if let Some(Value::Bytes(bytes)) = &found {
                context.meter.work(bytes.len())?;
            }
            Ok(Value::Bool(found.is_some()))
        }
        _ => Err(EvalError::no_such_overload()),
    }
}

fn size<'a>(_: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    Ok(Value::Int(operand_size(args, 0) as i64))
}

fn strings<'v>(args: &'v [Value<'_>]) -> Result<(&'v str, &'v str), EvalError> {
    let [Value::String(first), Value::String(second)] = args else { return Err(EvalError::no_such_overload()) };
    Ok((first, second))
}

fn contains<'a>(_: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    strings(args).map(|(text, part)| Value::Bool(text.contains(part)))
}

fn starts_with<'a>(_: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    strings(args).map(|(text, prefix)| Value::Bool(text.starts_with(prefix)))
}

fn ends_with<'a>(_: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    strings(args).map(|(text, suffix)| Value::Bool(text.ends_with(suffix)))
}

fn matches<'a>(context: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    let (text, source) = strings(args)?;
    Ok(Value::Bool(context.pattern(source, text)?.is_match(text)))
}
