//! The parser. It stops at the first error, which it words as cel-go's generated parser does.
//!
//! Finished nodes wait on an explicit stack and errors in a field, so that the frames of the recursion stay small.

mod builder;
mod lexer;
mod macros;

use crate::ast::{Ast, Element, Entry, Expr, ExprKind, FieldInit, Literal, StructLiteral, operator};
use crate::error::Issue;
use crate::types::RESERVED_WORDS;
use builder::{Builder, Built};
use lexer::{Kind, Token};

/// The length of an expression, in code points.
const SIZE_MAX: usize = 100_000;

/// Levels of parentheses, brackets, arguments and conditionals.
const NESTING_MAX: usize = 250;

const EXPRESSION_START: &str =
    "{'[', '{', '(', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, IDENTIFIER}";

/// The precedence of `&&`. Only `||` is lower.
const AND_PRECEDENCE: u8 = 2;

pub fn parse(source: &str) -> Result<Ast, Issue> {
    let size = source.chars().count();
    if size > SIZE_MAX {
        let message = format!("expression code point size exceeds limit: size: {size}, limit {SIZE_MAX}");
        return Err(Issue { offset: None, message });
    }
    let mut parser = Parser { tokens: lexer::tokenize(source), ..Parser::default() };
    if parser.expression().is_ok() && parser.peek(0).kind != Kind::End {
        parser.unexpected("<EOF>", parser.peek(1).kind == Kind::End);
    }
    match parser.issue.take() {
        Some(issue) => Err(issue),
        None => Ok(Ast { root: parser.pop(), ids: parser.builder.ids() }),
    }
}

/// Parsing has failed, and [`Parser::issue`] holds the reason.
struct Stop;

/// On success, one more node is on the stack.
type Step = Result<(), Stop>;

/// A binary operator that waits for its right operand.
#[derive(Clone, Copy)]
struct Pending {
    function: &'static str,
    precedence: u8,
    offset: usize,
}

/// The part of an item of a literal that is not a node: whether it starts with `?`, and the token of a field's name.
#[derive(Clone, Copy)]
struct Item {
    optional: bool,
    position: usize,
}

#[derive(Default)]
struct Parser<'s> {
    tokens: Vec<Token<'s>>,
    position: usize,
    nesting: usize,
    builder: Builder,
    nodes: Vec<Expr>,
    operators: Vec<Pending>,
    items: Vec<Item>,
    issue: Option<Issue>,
}

impl<'s> Parser<'s> {
    fn expression(&mut self) -> Step {
        self.nesting += 1;
        if self.nesting > NESTING_MAX {
            return Err(self.too_deep());
        }
        self.binary()?;
        let question = self.position;
        if self.accept("?") {
            self.binary()?;
            self.expect(":", "':'")?;
            self.expression()?;
            self.reduce_call(operator::CONDITIONAL, question, 3)?;
        }
        self.nesting -= 1;
        Ok(())
    }

    fn binary(&mut self) -> Step {
        let base = self.operators.len();
        loop {
            self.unary()?;
            if !self.shift_operator(base)? {
                return Ok(());
            }
        }
    }

    /// Applies the operators above `base` that bind before the next token. Returns whether that is an operator too.
    #[inline(never)]
    fn shift_operator(&mut self, base: usize) -> Result<bool, Stop> {
        let next = binary_operator(self.peek(0));
        while let Some(&top) = self.operators.get(base..).and_then(<[Pending]>::last) {
            // A run of `&&` or `||` is reduced at once, into a balanced tree.
            let is_logical = top.precedence <= AND_PRECEDENCE;
            if next.is_some_and(|next| next.precedence + u8::from(is_logical) > top.precedence) {
                break;
            }
            let above = self.operators.iter().skip(base).rev();
            let run = above.take_while(|pending| pending.precedence == top.precedence).count();
            let operators = self.operators.split_off(self.operators.len() - run);
            let operands = self.pop_many(run + 1);
            let built = balance(&mut self.builder, &operators, operands);
            self.push(built)?;
        }
        self.operators.extend(next);
        self.position += usize::from(next.is_some());
        Ok(next.is_some())
    }

    fn unary(&mut self) -> Step {
        let first = self.position;
        let is_not = self.is_next("!");
        if is_not || !self.is_signed_number() {
            while self.accept(if is_not { "!" } else { "-" }) {}
        }
        let is_odd = (self.position - first) % 2 == 1;
        self.primary()?;
        while self.is_next(".") || self.is_next("[") {
            self.suffix()?;
        }
        if is_odd { self.reduce_call(if is_not { operator::NOT } else { operator::NEGATE }, first, 1) } else { Ok(()) }
    }

    fn suffix(&mut self) -> Step {
        let open = self.position;
        if self.accept("[") {
            let function = if self.accept("?") { operator::OPTIONAL_INDEX } else { operator::INDEX };
            self.expression()?;
            self.expect("]", "']'")?;
            return self.reduce_call(function, open, 2);
        }
        self.position += 1;
        if self.peek(0).kind == Kind::Ident && self.peek(1).text == "(" {
            self.position += 2;
            let count = self.arguments()?;
            return self.reduce_method(open + 1, count);
        }
        self.select(open)
    }

    #[inline(never)]
    fn select(&mut self, dot: usize) -> Step {
        let optional = self.accept("?");
        let name = self.peek(0);
        match name.kind {
            Kind::Ident => self.position += 1,
            Kind::QuotedIdent => return Err(self.fail(Issue::at(name.offset, "unsupported syntax: '`'"))),
            Kind::Keyword => return Err(self.unexpected("IDENTIFIER", false)),
            Kind::End => return Err(self.syntax_error("no viable alternative at input '.'")),
            _ => return Err(self.syntax_error(&format!("no viable alternative at input '.{}'", name.text))),
        }
        if optional {
            let field = self.at(self.position - 1).literal(Literal::String(name.text.into()));
            self.push(field)?;
            return self.reduce_call(operator::OPTIONAL_SELECT, dot, 2);
        }
        let operand = Box::new(self.pop());
        let built = self.at(dot).node(ExprKind::Select { operand, field: name.text.into(), test: false });
        self.push(built)
    }

    fn primary(&mut self) -> Step {
        let start = self.position;
        if self.accept("(") {
            self.expression()?;
            return self.expect(")", "')'");
        }
        if self.is_next("[") || self.is_next("{") || self.skip_type_name() {
            return self.aggregate(start);
        }
        if !self.atom()? {
            return Ok(());
        }
        let open = self.position - 1;
        let count = self.arguments()?;
        self.reduce_function(start, open, count)
    }

    /// Parses a literal or an identifier. Returns true, with no new node, after the name and `(` of a call.
    #[inline(never)]
    fn atom(&mut self) -> Result<bool, Stop> {
        let start = self.position;
        let sign = if self.is_signed_number() && self.accept("-") { "-" } else { "" };
        let has_dot = self.accept(".");
        let token = self.peek(0);
        let built = match token.kind {
            Kind::Ident if RESERVED_WORDS.contains(&token.text) => {
                Err(Issue::at(self.token(start).offset, format!("reserved identifier: {}", token.text)))
            }
            Kind::Ident if self.peek(1).text == "(" => {
                self.position += 2;
                return Ok(true);
            }
            Kind::Ident => {
                let name = self.text(start, self.position + 1);
                self.at(self.position).ident(&name)
            }
            _ if has_dot => return Err(self.unexpected("IDENTIFIER", false)),
            Kind::Int | Kind::Uint | Kind::Float | Kind::Quoted | Kind::Keyword => match lexer::literal(token, sign) {
                Ok(literal) => self.at(start).literal(literal),
                Err(message) => Err(Issue::at(self.token(start).offset, message)),
            },
            _ => return Err(self.unexpected(EXPRESSION_START, starts_expression(self.peek(1)))),
        };
        self.position += 1;
        self.push(built).map(|()| false)
    }

    /// Advances to the `{` if the next tokens are a dotted name and `{`.
    #[inline(never)]
    fn skip_type_name(&mut self) -> bool {
        let mut ahead = usize::from(self.is_next("."));
        while self.peek(ahead).kind == Kind::Ident {
            match self.peek(ahead + 1).text {
                "." => ahead += 2,
                "{" => {
                    self.position += ahead + 1;
                    return true;
                }
                _ => break,
            }
        }
        false
    }

    /// Parses the arguments after `(`. Returns their number.
    fn arguments(&mut self) -> Result<usize, Stop> {
        let before = self.nodes.len();
        if !self.is_next(")") {
            self.expression()?;
            while self.accept(",") {
                self.expression()?;
            }
        }
        self.expect(")", "')'")?;
        Ok(self.nodes.len() - before)
    }

    /// Parses a list, map or struct from its opening bracket. A struct's name starts at token `start`.
    fn aggregate(&mut self, start: usize) -> Step {
        let open = self.position;
        let is_list = self.is_next("[");
        let base = self.items.len();
        let close = if is_list { "]" } else { "}" };
        self.position += 1;
        while !self.is_next(close) && (self.items.len() > base || !self.accept(",")) {
            let optional = self.accept("?");
            self.items.push(Item { optional, position: self.position });
            if start == open {
                self.expression()?;
            } else if self.peek(0).kind == Kind::Ident {
                self.position += 1;
            } else {
                return Err(self.unexpected("{'}', ',', '?', IDENTIFIER, ESC_IDENTIFIER}", false));
            }
            if !is_list {
                self.expect(":", "':'")?;
                self.expression()?;
            }
            if !self.accept(",") {
                break;
            }
        }
        self.expect(close, if is_list { "{']', ','}" } else { "{'}', ','}" })?;
        self.reduce_aggregate(start, open, base)
    }

    #[inline(never)]
    fn reduce_aggregate(&mut self, start: usize, open: usize, base: usize) -> Step {
        let items = self.items.split_off(base);
        let is_map = start == open && self.token(open).text == "{";
        let mut nodes = self.pop_many(items.len() * if is_map { 2 } else { 1 }).into_iter();
        let kind = if is_map {
            let entry = |item: &Item| Some(Entry { key: nodes.next()?, value: nodes.next()?, optional: item.optional });
            ExprKind::Map(items.iter().filter_map(entry).collect())
        } else if start == open {
            ExprKind::List(nodes.zip(items).map(|(value, item)| Element { value, optional: item.optional }).collect())
        } else {
            let fields = nodes.zip(items).map(|(value, Item { optional, position })| FieldInit {
                offset: self.token(position + 1).offset,
                name: self.token(position).text.into(),
                value,
                optional,
            });
            ExprKind::Struct(Box::new(StructLiteral { name: self.text(start, open), fields: fields.collect() }))
        };
        let built = self.at(open).node(kind);
        self.push(built)
    }

    #[inline(never)]
    fn reduce_call(&mut self, function: &str, position: usize, count: usize) -> Step {
        let args = self.pop_many(count);
        let built = self.at(position).call(function, args);
        self.push(built)
    }

    #[inline(never)]
    fn reduce_function(&mut self, start: usize, open: usize, count: usize) -> Step {
        let function = self.text(start, open);
        let args = self.pop_many(count);
        let built = macros::global_call(self.at(open), &function, args);
        self.push(built)
    }

    #[inline(never)]
    fn reduce_method(&mut self, name: usize, count: usize) -> Step {
        let function = self.token(name).text;
        let args = self.pop_many(count);
        let target = self.pop();
        let built = macros::member_call(self.at(name + 1), target, function, args);
        self.push(built)
    }

    /// Returns the builder, set to the offset of a token.
    fn at(&mut self, position: usize) -> &mut Builder {
        self.builder.offset = self.token(position).offset;
        &mut self.builder
    }

    fn push(&mut self, built: Built) -> Step {
        built.map(|node| self.nodes.push(node)).map_err(|issue| self.fail(issue))
    }

    fn pop(&mut self) -> Expr {
        debug_assert!(!self.nodes.is_empty());
        self.nodes.pop().unwrap_or(Expr { id: 0, offset: 0, kind: ExprKind::Literal(Literal::Null) })
    }

    fn pop_many(&mut self, count: usize) -> Vec<Expr> {
        self.nodes.drain(self.nodes.len() - count..).collect()
    }

    fn token(&self, position: usize) -> Token<'s> {
        self.tokens.get(position).copied().unwrap_or(Token { kind: Kind::Invalid, text: "", offset: 0 })
    }

    fn peek(&self, ahead: usize) -> Token<'s> {
        self.token(self.position + ahead)
    }

    fn text(&self, start: usize, end: usize) -> String {
        (start..end).map(|position| self.token(position).text).collect()
    }

    fn is_next(&self, symbol: &str) -> bool {
        self.peek(0).text == symbol
    }

    fn is_signed_number(&self) -> bool {
        self.is_next("-") && matches!(self.peek(1).kind, Kind::Int | Kind::Float)
    }

    fn accept(&mut self, symbol: &str) -> bool {
        let found = self.is_next(symbol);
        self.position += usize::from(found);
        found
    }

    #[inline(never)]
    fn expect(&mut self, symbol: &str, expected: &str) -> Step {
        if self.accept(symbol) {
            return Ok(());
        }
        if self.peek(0).kind == Kind::End && self.nesting == 1 && matches!(expected, "')'" | "']'") {
            return Err(self.syntax_error(&format!("missing {expected} at '<EOF>'")));
        }
        Err(self.unexpected(expected, self.peek(1).text == symbol))
    }

    /// `is_extraneous` means that parsing could go on without the next token.
    #[cold]
    fn unexpected(&mut self, expected: &str, is_extraneous: bool) -> Stop {
        let problem = if is_extraneous { "extraneous" } else { "mismatched" };
        self.syntax_error(&format!("{problem} input '{}' expecting {expected}", self.peek(0).text))
    }

    #[cold]
    fn syntax_error(&mut self, message: &str) -> Stop {
        let token = self.peek(0);
        let message = match token.kind {
            Kind::Invalid => format!("Syntax error: token recognition error at: '{}'", token.text),
            _ => format!("Syntax error: {message}"),
        };
        self.fail(Issue::at(token.offset, message))
    }

    #[cold]
    fn too_deep(&mut self) -> Stop {
        self.fail(Issue { offset: None, message: format!("expression recursion limit exceeded: {NESTING_MAX}") })
    }

    fn fail(&mut self, issue: Issue) -> Stop {
        self.issue = Some(issue);
        Stop
    }
}

fn starts_expression(token: Token<'_>) -> bool {
    matches!(token.kind, Kind::Ident | Kind::Int | Kind::Uint | Kind::Float | Kind::Quoted | Kind::Keyword)
        || matches!(token.text, "[" | "{" | "(" | "." | "-" | "!")
}

fn binary_operator(token: Token<'_>) -> Option<Pending> {
    let (function, precedence) = match token.text {
        "||" => (operator::OR, 1),
        "&&" => (operator::AND, AND_PRECEDENCE),
        "==" => (operator::EQUALS, 3),
        "!=" => (operator::NOT_EQUALS, 3),
        "<" => (operator::LESS, 3),
        "<=" => (operator::LESS_EQUALS, 3),
        ">" => (operator::GREATER, 3),
        ">=" => (operator::GREATER_EQUALS, 3),
        "in" => (operator::IN, 3),
        "+" => (operator::ADD, 4),
        "-" => (operator::SUBTRACT, 4),
        "*" => (operator::MULTIPLY, 5),
        "/" => (operator::DIVIDE, 5),
        "%" => (operator::MODULO, 5),
        _ => return None,
    };
    Some(Pending { function, precedence, offset: token.offset })
}

/// Joins operands with the operators between them, splitting in the middle.
fn balance(builder: &mut Builder, operators: &[Pending], mut operands: Vec<Expr>) -> Built {
    let (before, [middle, after @ ..]) = operators.split_at(operators.len() / 2) else {
        return Ok(operands.swap_remove(0));
    };
    let right = operands.split_off(before.len() + 1);
    let args = vec![balance(builder, before, operands)?, balance(builder, after, right)?];
    builder.offset = middle.offset;
    builder.call(middle.function, args)
}
