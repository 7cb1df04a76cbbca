//! Converts the tree of an outline. Nodes are visited in source order, so each one's token is the next of its kind.

use cel::common::ast::{CallExpr, EntryExpr, Expr as Outline, IdedEntryExpr, IdedExpr};

use super::builder::{Builder, Built};
use super::lexer::{self, Kind, Lexeme};
use super::macros;
use crate::ast::{Ast, Element, Expr, ExprKind, FieldInit, Literal, MapEntry, StructLiteral, operator};
use crate::error::Issue;
use crate::types::RESERVED_WORDS;

pub fn convert(tree: &IdedExpr, tokens: &[Lexeme<'_>], has_bindings: bool) -> Result<Ast, Issue> {
    let source_bytes = tokens.iter().map(|token| token.text.len()).sum();
    let mut converter = Converter { tokens: tokens.iter(), builder: Builder::new(source_bytes, has_bindings) };
    let root = converter.expr(tree)?;
    Ok(Ast { root, ids: converter.builder.ids() })
}

struct Converter<'t, 's> {
    tokens: std::slice::Iter<'t, Lexeme<'s>>,
    builder: Builder,
}

impl<'s> Converter<'_, 's> {
    fn expr(&mut self, tree: &IdedExpr) -> Built {
        match &tree.expr {
            Outline::Literal(_) => {
                let token = self.next(|token| token.kind != Kind::Symbol)?;
                let literal = lexer::literal(token).map_err(|message| Issue::at(token.offset, message))?;
                self.at(token).literal(literal)
            }
            Outline::Ident(placeholder) => {
                let (token, name) = self.global_name(placeholder)?;
                self.at(token).ident(&name)
            }
            Outline::Select(select) => {
                let operand = Box::new(self.expr(&select.operand)?);
                let dot = self.symbol(".")?;
                let field = self.name()?.text.into();
                self.at(dot).node(ExprKind::Select { operand, field, test: false })
            }
            Outline::Call(call) if call.func_name.ends_with('a') => self.call(call),
            Outline::Call(call) => self.operator(call),
            Outline::List(list) => {
                let open = self.symbol("[")?;
                let is_optional = |index| list.optional_indices.binary_search(&index).is_ok();
                let values = self.all(&list.elements)?.into_iter().enumerate();
                let elements = values.map(|(index, value)| Element { value, optional: is_optional(index) }).collect();
                self.at(open).node(ExprKind::List(elements))
            }
            Outline::Map(map) => self.map(&map.entries),
            Outline::Struct(literal) => self.object(&literal.type_name, &literal.entries),
            Outline::Comprehension(_) | Outline::Unspecified => Err(mismatch()),
        }
    }

    fn all(&mut self, trees: &[IdedExpr]) -> Result<Vec<Expr>, Issue> {
        trees.iter().map(|tree| self.expr(tree)).collect()
    }

    fn call(&mut self, call: &CallExpr) -> Built {
        let target = call.target.as_ref().map(|target| self.expr(target)).transpose()?;
        let name = if target.is_some() { self.name()?.text.into() } else { self.global_name(&call.func_name)?.1 };
        let open = self.symbol("(")?;
        let args = self.all(&call.args)?;
        match target {
            Some(target) => macros::member_call(self.at(open), target, &name, args),
            None => macros::global_call(self.at(open), &name, args),
        }
    }

    fn operator(&mut self, call: &CallExpr) -> Built {
        let function = call.func_name.as_str();
        let symbol = match function {
            operator::CONDITIONAL => "?",
            operator::INDEX | operator::OPTIONAL_INDEX => "[",
            operator::OPTIONAL_SELECT => ".",
            other => other.trim_matches(['_', '@']),
        };
        let (before, after) = call.args.split_at(usize::from(call.args.len() > 1));
        let mut args = self.all(before)?;
        let token = self.symbol(symbol)?;
        if function == operator::OPTIONAL_SELECT {
            let field = self.name()?;
            args.push(self.at(field).literal(Literal::String(field.text.into()))?);
        } else {
            args.append(&mut self.all(after)?);
        }
        self.at(token).call(function, args)
    }

    fn map(&mut self, trees: &[IdedEntryExpr]) -> Built {
        let open = self.symbol("{")?;
        let mut entries = Vec::new();
        for tree in trees {
            let EntryExpr::MapEntry(entry) = &tree.expr else { return Err(mismatch()) };
            entries.push(MapEntry {
                key: self.expr(&entry.key)?,
                value: self.expr(&entry.value)?,
                optional: entry.optional,
            });
        }
        self.at(open).node(ExprKind::Map(entries))
    }

    fn object(&mut self, placeholder: &str, trees: &[IdedEntryExpr]) -> Built {
        let parts = placeholder.split('.').map(|part| if part.is_empty() { Ok("") } else { Ok(self.name()?.text) });
        let name = parts.collect::<Result<Vec<_>, Issue>>()?.join(".");
        let open = self.symbol("{")?;
        let mut fields = Vec::new();
        for tree in trees {
            let EntryExpr::StructField(field) = &tree.expr else { return Err(mismatch()) };
            let name = self.name()?.text.into();
            let offset = self.symbol(":")?.offset;
            fields.push(FieldInit { offset, name, value: self.expr(&field.value)?, optional: field.optional });
        }
        self.at(open).node(ExprKind::Struct(Box::new(StructLiteral { name, fields })))
    }

    /// Reads the name of a variable or of a global function, which has a leading dot if its placeholder has.
    fn global_name(&mut self, placeholder: &str) -> Result<(Lexeme<'s>, String), Issue> {
        let token = self.name()?;
        if RESERVED_WORDS.contains(&token.text) {
            return Err(Issue::at(token.offset, format!("reserved identifier: {}", token.text)));
        }
        Ok((token, [placeholder.trim_end_matches('a'), token.text].concat()))
    }

    fn name(&mut self) -> Result<Lexeme<'s>, Issue> {
        let token = self.next(|token| token.kind != Kind::Symbol)?;
        if token.kind == Kind::Ident { Ok(token) } else { Err(Issue::at(token.offset, "unsupported syntax: '`'")) }
    }

    fn symbol(&mut self, symbol: &str) -> Result<Lexeme<'s>, Issue> {
        // Only punctuation may be skipped: a skipped name or literal would change the meaning of all later nodes.
        let token = self.next(|token| token.kind != Kind::Symbol || token.text == symbol)?;
        if token.kind == Kind::Symbol { Ok(token) } else { Err(mismatch()) }
    }

    fn next(&mut self, accept: impl Fn(&Lexeme<'_>) -> bool) -> Result<Lexeme<'s>, Issue> {
        self.tokens.find(|token| accept(token)).copied().ok_or_else(mismatch)
    }

    /// Returns the builder, set to the offset of a token.
    fn at(&mut self, token: Lexeme<'_>) -> &mut Builder {
        self.builder.offset = token.offset;
        &mut self.builder
    }
}

fn mismatch() -> Issue {
    Issue::general("internal error: the syntax tree does not match the source")
}
