//! Macro expansion, node for node as in cel-go's `parser/macro.go`, `ext/comprehensions.go` and `ext/lists.go`.

use super::builder::{Builder, Built};
use crate::ast::{ACCUMULATOR, Comprehension, Element, Expr, ExprKind, Literal, UNUSED_VARIABLE, operator};
use crate::error::Issue;
use crate::functions;

const SORT_INPUT: &str = "@__sortBy_input__";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fold {
    All,
    Exists,
    ExistsOne,
    Filter,
    List,
    Map,
    MapEntry,
}

/// Builds `function(args)`.
pub fn global_call(builder: &mut Builder, function: &str, mut args: Vec<Expr>) -> Built {
    match args.pop() {
        Some(arg) if function == "has" && args.is_empty() => match arg.kind {
            ExprKind::Select { operand, field, .. } => builder.node(ExprKind::Select { operand, field, test: true }),
            _ => Err(Issue::at(arg.offset, "invalid argument to has() macro")),
        },
        last => {
            args.extend(last);
            builder.call(function, args)
        }
    }
}

/// Builds `target.function(args)`, which may be a macro or a function in a namespace.
pub fn member_call(builder: &mut Builder, target: Expr, function: &str, args: Vec<Expr>) -> Built {
    let (fold, variables) = match (function, args.len()) {
        ("all", count @ (2 | 3)) => (Fold::All, count - 1),
        ("exists", count @ (2 | 3)) => (Fold::Exists, count - 1),
        ("exists_one" | "existsOne", count @ (2 | 3)) => (Fold::ExistsOne, count - 1),
        ("filter", 2) => (Fold::Filter, 1),
        ("map", 2 | 3) => (Fold::List, 1),
        ("transformList", 3 | 4) => (Fold::List, 2),
        ("transformMap", 3 | 4) => (Fold::Map, 2),
        ("transformMapEntry", 3 | 4) => (Fold::MapEntry, 2),
        ("optMap" | "optFlatMap", 2) => return optional_map(builder, target, function, args),
        ("sortBy", 2) => return sort_by(builder, target, args),
        ("bind", 3) if builder.has_bindings && matches!(&target.kind, ExprKind::Ident(name) if name == "cel") => {
            return cel_bind(builder, args);
        }
        _ => {
            let qualified = target.qualified_name().map(|name| format!("{}.{function}", name.trim_start_matches('.')));
            return match qualified.filter(|name| !functions::lookup(name).is_empty()) {
                Some(name) => builder.call(&name, args),
                None => builder.method(target, function, args),
            };
        }
    };
    comprehension(builder, fold, variables, target, args)
}

fn variable_names(fold: Fold, args: &[Expr]) -> Result<Vec<String>, Issue> {
    let mut names = Vec::new();
    for arg in args {
        let problem = match &arg.kind {
            ExprKind::Ident(name) if names.contains(name) => format!("duplicate variable name: {name}"),
            ExprKind::Ident(name) if name == "__result__" => {
                "iteration variable overwrites accumulator variable".into()
            }
            ExprKind::Ident(name) => {
                names.push(name.clone());
                continue;
            }
            _ if args.len() == 1 && matches!(fold, Fold::List | Fold::Filter) => "argument is not an identifier".into(),
            _ => "argument must be a simple name".into(),
        };
        return Err(Issue::at(arg.offset, problem));
    }
    Ok(names)
}

fn comprehension(builder: &mut Builder, fold: Fold, variables: usize, range: Expr, mut args: Vec<Expr>) -> Built {
    let mut rest = args.split_off(variables);
    let mut names = variable_names(fold, &args)?.into_iter();
    let variable = names.next().unwrap_or_default();
    if fold == Fold::Filter {
        rest.append(&mut args);
    } else if fold == Fold::ExistsOne {
        rest.push(builder.literal(Literal::Int(1))?);
    }
    let init = builder.node(match fold {
        Fold::All | Fold::Exists => ExprKind::Literal(Literal::Bool(fold == Fold::All)),
        Fold::ExistsOne => ExprKind::Literal(Literal::Int(0)),
        Fold::Filter | Fold::List => ExprKind::List(Vec::new()),
        Fold::Map | Fold::MapEntry => ExprKind::Map(Vec::new()),
    })?;
    let condition = loop_condition(builder, fold)?;
    let step = loop_step(builder, fold, &variable, rest)?;
    let mut result = builder.ident(ACCUMULATOR)?;
    if fold == Fold::ExistsOne {
        let one = builder.literal(Literal::Int(1))?;
        result = builder.call(operator::EQUALS, vec![result, one])?;
    }
    let second_variable = names.next();
    let accumulator = ACCUMULATOR.into();
    let fold = Comprehension { variable, second_variable, range, accumulator, init, condition, step, result };
    builder.node(ExprKind::Comprehension(Box::new(fold)))
}

fn loop_condition(builder: &mut Builder, fold: Fold) -> Built {
    if !matches!(fold, Fold::All | Fold::Exists) {
        return builder.literal(Literal::Bool(true));
    }
    let mut undecided = builder.ident(ACCUMULATOR)?;
    if fold == Fold::Exists {
        undecided = builder.call(operator::NOT, vec![undecided])?;
    }
    builder.call(operator::NOT_STRICTLY_FALSE, vec![undecided])
}

/// `args` holds the filter, if any, and then the operand that is combined with the accumulator.
fn loop_step(builder: &mut Builder, fold: Fold, variable: &str, mut args: Vec<Expr>) -> Built {
    let mut operands = vec![builder.ident(ACCUMULATOR)?];
    if fold == Fold::Map {
        operands.push(builder.ident(variable)?);
    }
    match (fold, args.pop()) {
        (Fold::Filter | Fold::List, Some(value)) => {
            operands.push(builder.node(ExprKind::List(vec![Element { value, optional: false }]))?);
        }
        (_, value) => operands.extend(value),
    }
    let function = match fold {
        Fold::All => operator::AND,
        Fold::Exists => operator::OR,
        Fold::ExistsOne | Fold::Filter | Fold::List => operator::ADD,
        Fold::Map | Fold::MapEntry => operator::MAP_INSERT,
    };
    let step = builder.call(function, operands)?;
    let Some(filter) = args.pop() else { return Ok(step) };
    let unchanged = builder.ident(ACCUMULATOR)?;
    builder.call(operator::CONDITIONAL, vec![filter, step, unchanged])
}

/// Binds a name by means of a comprehension over an empty list.
fn bind(builder: &mut Builder, name: &str, init: Expr, result: Expr) -> Built {
    let fold = Comprehension {
        variable: UNUSED_VARIABLE.into(),
        second_variable: None,
        range: builder.node(ExprKind::List(Vec::new()))?,
        accumulator: name.into(),
        init,
        condition: builder.literal(Literal::Bool(false))?,
        step: builder.ident(name)?,
        result,
    };
    builder.node(ExprKind::Comprehension(Box::new(fold)))
}

fn cel_bind(builder: &mut Builder, mut args: Vec<Expr>) -> Built {
    let (Some(body), Some(value), Some(Expr { kind: ExprKind::Ident(name), .. })) =
        (args.pop(), args.pop(), args.first())
    else {
        let offset = args.first().map_or(builder.offset, |arg| arg.offset);
        return Err(Issue::at(offset, "cel.bind() variable names must be simple identifiers"));
    };
    bind(builder, name, value, body)
}

fn optional_map(builder: &mut Builder, target: Expr, function: &str, mut args: Vec<Expr>) -> Built {
    let (Some(body), Some(Expr { kind: ExprKind::Ident(name), .. })) = (args.pop(), args.first()) else {
        let offset = args.first().map_or(builder.offset, |arg| arg.offset);
        return Err(Issue::at(offset, format!("{function}() variable name must be a simple identifier")));
    };
    let copy = builder.copy(&target)?;
    let is_present = builder.method(target, "hasValue", Vec::new())?;
    let value = builder.method(copy, "value", Vec::new())?;
    let mut mapped = bind(builder, name, value, body)?;
    if function == "optMap" {
        mapped = builder.call("optional.of", vec![mapped])?;
    }
    let none = builder.call("optional.none", Vec::new())?;
    builder.call(operator::CONDITIONAL, vec![is_present, mapped, none])
}

fn sort_by(builder: &mut Builder, target: Expr, args: Vec<Expr>) -> Built {
    if matches!(target.kind, ExprKind::Literal(_) | ExprKind::Map(_) | ExprKind::Struct(_)) {
        let message = "sortBy can only be applied to a list, identifier, comprehension, call or select expression";
        return Err(Issue::at(target.offset, message));
    }
    let input = builder.ident(SORT_INPUT)?;
    let keys = comprehension(builder, Fold::List, 1, input, args)?;
    let input = builder.ident(SORT_INPUT)?;
    let sorted = builder.method(input, operator::SORT_BY_KEYS, vec![keys])?;
    bind(builder, SORT_INPUT, target, sorted)
}
