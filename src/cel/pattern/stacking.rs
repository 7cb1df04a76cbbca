//! Finds stacked repetitions such as `a++`, which Go refuses and the regex engine accepts.

use regex_syntax::ast::{self, Ast};

/// Returns the first two repetition operators that follow each other.
pub fn stacked_repetition(translated: &str) -> Option<String> {
    let tree = ast::parse::Parser::new().parse(translated).ok()?;
    let mut pending = vec![&tree];
    while let Some(node) = pending.pop() {
        match node {
            Ast::Repetition(outer) => match &*outer.ast {
                Ast::Repetition(inner) => {
                    return translated.get(inner.op.span.start.offset..outer.op.span.end.offset).map(str::to_owned);
                }
                other => pending.push(other),
            },
            Ast::Group(group) => pending.push(&group.ast),
            Ast::Concat(concat) => pending.extend(concat.asts.iter().rev()),
            Ast::Alternation(alternation) => pending.extend(alternation.asts.iter().rev()),
            _ => {}
        }
    }
    None
}
