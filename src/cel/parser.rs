//! Parsing, with the Pratt parser of the `cel` crate.
//!
//! - `lexer` finds the tokens and the values of literals, in which the crate differs from cel-go.
//! - `outline` bounds the depth, which the crate does not, and writes the text that the crate parses.
//! - `convert` walks the crate's tree and the tokens together, which recovers names, values and source offsets.
//! - `macros` and `builder` expand macros and enforce the exact limits.

mod builder;
mod convert;
mod lexer;
mod macros;
mod outline;

use cel::parser::{ParseError, PrattParser};

use crate::ast::Ast;
use crate::error::Issue;
use lexer::{Kind, Lexeme};

/// The length of an expression, in code points.
const SIZE_MAX: usize = 100_000;

/// The estimated depth up to which an expression is parsed on the caller's stack.
const SHALLOW_MAX: usize = 24;

/// The stack on which deeper expressions are parsed. Only the pages in use take memory.
const DEEP_STACK_BYTES: usize = 16 << 20;

/// `has_bindings` enables the macro `cel.bind`.
pub fn parse(source: &str, has_bindings: bool) -> Result<Ast, Issue> {
    let size = source.chars().count();
    if size > SIZE_MAX {
        return Err(Issue::general(format!(
            "expression code point size exceeds limit: size: {size}, limit {SIZE_MAX}"
        )));
    }
    let tokens = outline::normalize(lexer::tokenize(source));
    if outline::depth(&tokens)? <= SHALLOW_MAX {
        return parse_tokens(&tokens, has_bindings);
    }
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("cel-parser".into()).stack_size(DEEP_STACK_BYTES);
        let thread = thread.spawn_scoped(scope, || parse_tokens(&tokens, has_bindings));
        let thread = thread.map_err(|error| Issue::general(format!("failed to start the parser's thread: {error}")))?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn parse_tokens(tokens: &[Lexeme<'_>], has_bindings: bool) -> Result<Ast, Issue> {
    let parser = PrattParser::new().max_recursion_depth(outline::DEPTH_MAX as u16).enable_optional_syntax(true);
    // Recovery from errors could skip the separators that the depth estimate relies on.
    match parser.error_recovery_limit(1).parse(&outline::write(tokens)) {
        Ok(tree) => convert::convert(&tree, tokens, has_bindings),
        Err(failure) => {
            let first = failure.errors.iter().find(|error| error.pos.0 > 0);
            Err(first.and_then(|error| syntax_error(error, tokens)).unwrap_or_else(|| Issue::general("Syntax error")))
        }
    }
}

/// Rewords an error about the outline as cel-go would word it about the source.
fn syntax_error(error: &ParseError, tokens: &[Lexeme<'_>]) -> Option<Issue> {
    let position = usize::try_from(error.pos.1 - 1).ok()? / outline::TOKEN_WIDTH;
    let token = tokens.get(position).or(tokens.last())?;
    let expected = error.msg.split_once("expecting ").or_else(|| error.msg.split_once("expected '"));
    let message = match (token.kind, expected.map(|(_, expected)| expected.trim_start_matches('\''))) {
        (Kind::Invalid, _) => format!("token recognition error at: '{}'", token.text),
        (Kind::End, Some(")'")) => "missing ')' at '<EOF>'".into(),
        (_, expected) => {
            let expected = match expected.and_then(|expected| expected.split_once('\'')) {
                Some((symbol, _)) => format!("'{symbol}'"),
                None if expected == Some("<EOF>") => "<EOF>".into(),
                None if error.msg.contains("identifier") || error.msg.contains("field name") => "IDENTIFIER".into(),
                None => "expression".into(),
            };
            format!("mismatched input '{}' expecting {expected}", token.text)
        }
    };
    Some(Issue::at(token.offset, format!("Syntax error: {message}")))
}
