//! Optional values.

use crate::ast::operator::{INDEX, OPTIONAL_INDEX, OPTIONAL_SELECT};
use crate::error::EvalError;
use crate::function::Param::{Bool, Dyn, Int, List, Optional, String};
use crate::function::{CallContext, EvalResult, Overload, Param, planned};
use crate::value::Value;

const K: Param = Param::Var("K");
const V: Param = Param::Var("V");
const MAYBE: Param = Optional(&V);
const LIST: Param = List(&V);
const MAP: Param = Param::Map(&K, &V);

pub const OVERLOADS: &[Overload] = &[
    Overload::global("optional.of", "optional_of", &[V], MAYBE, of),
    Overload::global("optional.ofNonZeroValue", "optional_ofNonZeroValue", &[V], MAYBE, of_non_zero),
    Overload::global("optional.none", "optional_none", &[], MAYBE, |_, _| Ok(Value::none())),
    Overload::member("value", "optional_value", &[MAYBE], V, value),
    Overload::member("hasValue", "optional_hasValue", &[MAYBE], Bool, has_value),
    Overload::member("or", "optional_or_optional", &[MAYBE, MAYBE], MAYBE, planned),
    Overload::member("orValue", "optional_orValue_value", &[MAYBE, V], V, planned),
    Overload::global(OPTIONAL_SELECT, "select_optional_field", &[Dyn, String], MAYBE, planned),
    Overload::global(OPTIONAL_INDEX, "list_optindex_optional_int", &[LIST, Int], MAYBE, planned),
    Overload::global(OPTIONAL_INDEX, "optional_list_optindex_optional_int", &[Optional(&LIST), Int], MAYBE, planned),
    Overload::global(OPTIONAL_INDEX, "map_optindex_optional_value", &[MAP, K], MAYBE, planned),
    Overload::global(OPTIONAL_INDEX, "optional_map_optindex_optional_value", &[Optional(&MAP), K], MAYBE, planned),
    Overload::global(INDEX, "optional_list_index_int", &[Optional(&LIST), Int], MAYBE, planned),
    Overload::global(INDEX, "optional_map_index_value", &[Optional(&MAP), K], MAYBE, planned),
    Overload::member("last", "list_last", &[LIST], MAYBE, last),
    Overload::member("first", "list_first", &[LIST], MAYBE, first),
    Overload::global("optional.unwrap", "optional_unwrap", &[List(&MAYBE)], LIST, unwrap),
    Overload::member("unwrapOpt", "optional_unwrapOpt", &[List(&MAYBE)], LIST, unwrap),
];

fn wrap(value: Option<EvalResult<'_>>) -> EvalResult<'_> {
    value.transpose()?.map_or_else(Value::none, Value::some).check_nesting()
}

fn of<'a>(_: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    wrap(args.first().cloned().map(Ok))
}

fn of_non_zero<'a>(_: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    wrap(args.first().filter(|value| !value.is_zero()).cloned().map(Ok))
}

fn value<'a>(_: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    let [Value::Optional(Some(value))] = args else { return Err(EvalError::new("optional.none() dereference")) };
    Ok(Value::clone(value))
}

fn has_value<'a>(_: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    Ok(Value::Bool(matches!(args, [Value::Optional(Some(_))])))
}

fn first<'a>(context: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    let list = args.first().and_then(Value::as_list).filter(|list| !list.is_empty());
    wrap(list.map(|list| list.read(0, context.meter)))
}

fn last<'a>(context: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    let list = args.first().and_then(Value::as_list).filter(|list| !list.is_empty());
    wrap(list.map(|list| list.read(list.len() - 1, context.meter)))
}

fn unwrap<'a>(context: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    let [Value::List(list)] = args else { return Err(EvalError::no_such_overload()) };
    context.meter.allocate_values(list.len())?;
    let mut values = Vec::new();
    for item in list.iter() {
        match item? {
            Value::Optional(value) => values.extend(value.as_deref().cloned()),
            other => return Err(EvalError::new(format!("value {other} is not optional"))),
        }
    }
    Ok(values.into())
}
