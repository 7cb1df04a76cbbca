//! Checks a constant format string against a literal list of arguments, as in `'%d items'.format([count])`.

use super::checked::Checked;
use crate::ast::{Call, Expr, ExprKind, Literal};
use crate::error::Issue;
use crate::library::format::{Clause, Piece, pieces};
use crate::types::Type;

pub fn validate(expr: &Expr, call: &Call, checked: &Checked) -> Option<Issue> {
    let (ExprKind::Literal(Literal::String(text)), ExprKind::List(arguments)) =
        (&call.target.as_ref()?.kind, &call.args.first()?.kind)
    else {
        return None;
    };
    let fail = |message: String| Some(Issue::at(expr.offset, message));
    let mut used = 0;
    for piece in pieces(text) {
        let Piece::Clause(clause) = piece else { continue };
        let issue = match (clause, arguments.get(used)) {
            (Err(message), argument) if argument.is_some() || message == "unexpected end of string" => {
                return fail(message);
            }
            (Ok(clause), Some(argument)) => wrong_type(clause, &argument.value, checked),
            _ => return fail(format!("index {used} out of range")),
        };
        if issue.is_some() {
            return issue;
        }
        used += 1;
    }
    let given = arguments.len();
    fail(format!("too many arguments supplied to string.format (expected {used}, got {given})"))
        .filter(|_| given > used)
}

fn wrong_type(clause: Clause, argument: &Expr, checked: &Checked) -> Option<Issue> {
    let found = checked.type_of(argument.id);
    let is_accepted = match (clause.verb, found) {
        ('s', Type::Optional(_) | Type::Opaque(_) | Type::Object(_)) => false,
        ('s', _)
        | (_, Type::Dyn)
        | ('d' | 'o' | 'b' | 'x' | 'X', Type::Int | Type::Uint)
        | ('f' | 'e', Type::Double | Type::String)
        | ('b', Type::Bool)
        | ('x' | 'X', Type::String | Type::Bytes) => true,
        _ => false,
    };
    if !is_accepted {
        return Some(Issue::at(argument.offset, clause.type_error(&runtime_name(found))));
    }
    let is_literal = matches!(argument.kind, ExprKind::List(_) | ExprKind::Map(_));
    argument.children().into_iter().filter(|_| is_literal).find_map(|child| wrong_type(clause, child, checked))
}

fn runtime_name(of: &Type) -> String {
    match of {
        Type::Null => "null_type".into(),
        Type::Duration => "google.protobuf.Duration".into(),
        Type::Timestamp => "google.protobuf.Timestamp".into(),
        Type::List(_) => "list".into(),
        Type::Map(..) => "map".into(),
        Type::Optional(_) => "optional_type".into(),
        Type::Type(_) => "type".into(),
        other => other.to_string(),
    }
}
