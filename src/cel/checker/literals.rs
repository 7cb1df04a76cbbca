//! Checks of constants: lists and maps have one item type, and durations, timestamps and regular expressions parse.

use super::checked::Checked;
use super::format;
use crate::ast::{Call, Expr, ExprKind, Literal};
use crate::error::Issue;
use crate::pattern::Patterns;
use crate::time::{Timestamp, parse_duration};
use crate::types::Type;

/// The check stops after this many issues.
const MAX_ISSUES: usize = 100;

pub fn validate(root: &Expr, checked: &Checked, patterns: &mut Patterns) -> Vec<Issue> {
    let mut issues = Vec::new();
    // The arguments of `format` may have mixed types.
    let mut pending = vec![(root, false)];
    while let Some((expr, mut is_in_format)) = pending.pop().filter(|_| issues.len() < MAX_ISSUES) {
        match &expr.kind {
            ExprKind::Call(call) if call.function == "format" => {
                is_in_format = true;
                issues.extend(format::validate(expr, call, checked));
            }
            ExprKind::Call(call) => issues.extend(invalid_argument(call, patterns)),
            ExprKind::List(elements) if !is_in_format => {
                issues.extend(mixed(elements.iter().map(|item| (&item.value, item.optional)), checked).next());
            }
            ExprKind::Map(entries) if !is_in_format => {
                let keys = mixed(entries.iter().map(|entry| (&entry.key, false)), checked);
                let values = mixed(entries.iter().map(|entry| (&entry.value, entry.optional)), checked);
                issues.extend(keys.chain(values).take(MAX_ISSUES));
            }
            _ => {}
        }
        pending.extend(expr.children().into_iter().rev().map(|child| (child, is_in_format)));
    }
    issues
}

fn invalid_argument(call: &Call, patterns: &mut Patterns) -> Option<Issue> {
    let argument = call.args.first()?;
    let ExprKind::Literal(literal) = &argument.kind else { return None };
    let is_valid = match (call.function.as_str(), literal) {
        ("duration", Literal::String(text)) => parse_duration(text).is_some(),
        // cel-go declares this overload, but every call of it fails.
        ("duration", Literal::Int(_)) => false,
        ("timestamp", Literal::String(text)) => Timestamp::parse(text).is_some_and(|time| time.checked().is_ok()),
        ("timestamp", Literal::Int(seconds)) => Timestamp::from_seconds(*seconds).is_ok(),
        // cel-go takes the first argument for the pattern even in the global form, `matches(text, pattern)`.
        // The planner reports the work limit, with its own message.
        ("matches", Literal::String(text)) => patterns.compile_strict(text).is_ok() || patterns.is_exhausted(),
        _ => true,
    };
    (!is_valid).then(|| Issue::at(argument.offset, format!("invalid {} argument", call.function)))
}

/// Reports the values whose type differs from the first one's. Each comes with whether it is marked with `?`.
fn mixed<'a>(values: impl Iterator<Item = (&'a Expr, bool)>, checked: &'a Checked) -> impl Iterator<Item = Issue> {
    let mut first = None;
    values.filter_map(move |(value, is_optional)| {
        let found = match checked.type_of(value.id) {
            Type::Optional(inner) if is_optional => inner,
            other => other,
        };
        let expected = *first.get_or_insert(found);
        (expected != found).then(|| Issue::at(value.offset, format!("expected type '{expected}' but found '{found}'")))
    })
}
