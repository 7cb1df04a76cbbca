//! The outline of an expression: its tokens with every name and literal replaced by a placeholder.
//!
//! The `cel` crate parses the outline instead of the source. It thus expands none of its own macros, which differ from
//! Kubernetes', and the column of an error is the index of a token.

use super::lexer::{Kind, Lexeme};
use crate::error::Issue;

/// The columns of each token in the outline.
pub const TOKEN_WIDTH: usize = 3;

/// The limit of the estimated depth. The builder enforces the exact limit, which is lower.
pub const DEPTH_MAX: usize = 300;

/// Levels of parentheses, brackets and braces.
const NESTING_MAX: usize = 250;

fn ends_operand(token: &Lexeme<'_>) -> bool {
    token.kind != Kind::Symbol || matches!(token.text, ")" | "]" | "}")
}

/// Makes the sign a part of a number, and drops the comma of `[,]` and `{,}`, which cel-go accepts.
pub fn normalize(tokens: Vec<Lexeme<'_>>) -> Vec<Lexeme<'_>> {
    let mut out: Vec<Lexeme<'_>> = Vec::with_capacity(tokens.len());
    for mut token in tokens {
        // In `--1`, both signs are operators.
        let is_sign = |before: &[Lexeme<'_>]| match before {
            [.., operand, last] if last.text == "-" => ends_operand(operand),
            [.., last] => !ends_operand(last) && last.text != "-",
            [] => true,
        };
        match (out.as_slice(), token.kind) {
            ([before @ .., sign], Kind::Int | Kind::Float) if sign.text == "-" && is_sign(before) => {
                token = Lexeme { offset: sign.offset, negative: true, ..token };
                out.pop();
            }
            ([.., open, comma], _)
                if matches!((open.text, comma.text, token.text), ("[", ",", "]") | ("{", ",", "}")) =>
            {
                out.pop();
            }
            _ => {}
        }
        out.push(token);
    }
    out
}

pub fn write(tokens: &[Lexeme<'_>]) -> String {
    let mut outline = String::with_capacity(tokens.len() * TOKEN_WIDTH);
    let mut previous = "";
    let mut after_prefix = false;
    let mut after_operand = false;
    for token in tokens {
        // The crate accepts `!-a`, `-!a` and `(a){}`, and cel-go does not.
        let is_prefix = !after_operand && matches!(token.text, "!" | "-");
        let is_refused = (is_prefix && after_prefix && token.text != previous) || (previous, token.text) == (")", "{");
        let text = match token.kind {
            Kind::Symbol if is_refused => "$",
            Kind::Symbol => token.text,
            Kind::Ident | Kind::QuotedIdent => "a",
            Kind::Int | Kind::Uint | Kind::Float | Kind::Quoted | Kind::Keyword => "0u",
            Kind::Invalid => "$",
            Kind::End => break,
        };
        outline.extend(text.chars().chain(std::iter::repeat(' ')).take(TOKEN_WIDTH));
        previous = token.text;
        after_prefix = is_prefix;
        after_operand = ends_operand(token);
    }
    outline
}

/// The estimate for the text between a pair of brackets.
#[derive(Default)]
struct Level {
    /// The depth of the operand so far, with its selections, indexes and calls.
    operand: usize,
    deepest_operand: usize,
    /// Binary operators since the last `&&` or `||`. Those two form balanced trees.
    operators: usize,
    deepest_term: usize,
    /// Conditionals since the last comma.
    conditionals: usize,
    deepest_item: usize,
}

impl Level {
    fn end_operand(&mut self) {
        self.deepest_operand = self.deepest_operand.max(std::mem::take(&mut self.operand));
    }

    fn end_term(&mut self) {
        self.end_operand();
        let term = std::mem::take(&mut self.deepest_operand) + std::mem::take(&mut self.operators);
        self.deepest_term = self.deepest_term.max(term);
    }

    fn end_item(&mut self) -> usize {
        self.end_term();
        let item = std::mem::take(&mut self.deepest_term) + std::mem::take(&mut self.conditionals);
        self.deepest_item = self.deepest_item.max(item);
        self.deepest_item
    }
}

/// Estimates the depth of the tree from above, apart from logical and unary operators. Fails if it is too deep.
pub fn depth(tokens: &[Lexeme<'_>]) -> Result<usize, Issue> {
    let mut outer: Vec<Level> = Vec::new();
    let mut level = Level::default();
    let mut after_operand = false;
    for (position, token) in tokens.iter().enumerate() {
        match token.text {
            _ if token.kind != Kind::Symbol => {}
            "(" | "[" | "{" if outer.len() + 1 >= NESTING_MAX => {
                return Err(Issue::general(format!("expression recursion limit exceeded: {NESTING_MAX}")));
            }
            "(" | "[" | "{" => outer.push(std::mem::take(&mut level)),
            ")" | "]" | "}" => close(&mut level, &mut outer),
            // A method call is one level, which its parentheses add.
            "." => level.operand += usize::from(tokens.get(position + 2).is_none_or(|next| next.text != "(")),
            "," => drop(level.end_item()),
            "&&" | "||" | ":" => level.end_term(),
            "?" if after_operand => {
                level.end_term();
                level.conditionals += 1;
            }
            _ if after_operand => {
                level.end_operand();
                level.operators += 1;
            }
            _ => {}
        }
        after_operand = ends_operand(token);
    }
    while !outer.is_empty() {
        close(&mut level, &mut outer);
    }
    let depth = level.end_item();
    if depth > DEPTH_MAX { Err(Issue::general("max recursion depth exceeded")) } else { Ok(depth) }
}

fn close(level: &mut Level, outer: &mut Vec<Level>) {
    if let Some(parent) = outer.pop() {
        let inside = level.end_item();
        *level = Level { operand: parent.operand.max(inside) + 1, ..parent };
    }
}
