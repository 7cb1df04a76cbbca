//! Creates nodes. No tree that is too deep or too large is ever built, so that walking or dropping one is safe.

use crate::ast::{Call, Expr, ExprKind, Literal};
use crate::error::Issue;

/// Levels of the tree after macro expansion. It admits the 250 chained operators that cel-go admits.
const HEIGHT_MAX: usize = 251;

/// Nodes of one tree.
const NODES_MAX: usize = 250_000;

/// Nodes that macros may copy for each byte of the source. `optMap` copies its target, so a chain of them doubles the
/// tree at each call. A fixed limit would let each of a schema's many short rules take megabytes.
const COPIES_PER_BYTE: usize = 4;

/// The bytes of names and literals that count as one more node.
const NODE_BYTES: usize = 64;

pub type Built = Result<Expr, Issue>;

pub struct Builder {
    /// By node ID.
    heights: Vec<usize>,
    /// The offset that new nodes get.
    pub offset: usize,
    /// The nodes that may still be copied.
    copies_left: usize,
    /// Whether `cel.bind` is a macro.
    pub has_bindings: bool,
}

impl Builder {
    pub fn new(source_bytes: usize, has_bindings: bool) -> Self {
        Self { heights: Vec::new(), offset: 0, copies_left: source_bytes.saturating_mul(COPIES_PER_BYTE), has_bindings }
    }

    pub fn ids(&self) -> usize {
        self.heights.len()
    }

    pub fn node(&mut self, kind: ExprKind) -> Built {
        let expr = Expr { id: self.heights.len(), offset: self.offset, kind };
        let height = expr.children().iter().filter_map(|child| self.heights.get(child.id)).max().unwrap_or(&0) + 1;
        if height > HEIGHT_MAX {
            return Err(Issue::general("max recursion depth exceeded"));
        }
        self.register(height)?;
        Ok(expr)
    }

    fn register(&mut self, height: usize) -> Result<usize, Issue> {
        if self.heights.len() >= NODES_MAX {
            return Err(Issue { offset: None, message: format!("expression node count exceeds limit: {NODES_MAX}") });
        }
        self.heights.push(height);
        Ok(self.heights.len() - 1)
    }

    pub fn literal(&mut self, literal: Literal) -> Built {
        self.node(ExprKind::Literal(literal))
    }

    pub fn ident(&mut self, name: &str) -> Built {
        self.node(ExprKind::Ident(name.into()))
    }

    pub fn call(&mut self, function: &str, args: Vec<Expr>) -> Built {
        self.node(ExprKind::Call(Box::new(Call { function: function.into(), target: None, args })))
    }

    pub fn method(&mut self, target: Expr, function: &str, args: Vec<Expr>) -> Built {
        self.node(ExprKind::Call(Box::new(Call { function: function.into(), target: Some(target), args })))
    }

    /// Copies a tree and gives the copy new IDs.
    pub fn copy(&mut self, original: &Expr) -> Built {
        let size = original.descendants().map(|expr| 1 + text_bytes(expr) / NODE_BYTES).sum();
        let too_large = || Issue::general("macro expansion exceeds limit: too many chained optMap or optFlatMap calls");
        self.copies_left = self.copies_left.checked_sub(size).ok_or_else(too_large)?;
        let mut copy = original.clone();
        let mut pending = vec![&mut copy];
        while let Some(expr) = pending.pop() {
            expr.id = self.register(self.heights.get(expr.id).copied().unwrap_or(HEIGHT_MAX))?;
            match &mut expr.kind {
                ExprKind::Literal(_) | ExprKind::Ident(_) => {}
                ExprKind::Select { operand, .. } => pending.push(operand),
                ExprKind::Call(call) => pending.extend(call.target.iter_mut().chain(&mut call.args)),
                ExprKind::List(elements) => pending.extend(elements.iter_mut().map(|element| &mut element.value)),
                ExprKind::Map(entries) => {
                    pending.extend(entries.iter_mut().flat_map(|entry| [&mut entry.key, &mut entry.value]));
                }
                ExprKind::Struct(literal) => pending.extend(literal.fields.iter_mut().map(|field| &mut field.value)),
                ExprKind::Comprehension(fold) => {
                    pending.extend([&mut fold.range, &mut fold.init, &mut fold.condition]);
                    pending.extend([&mut fold.step, &mut fold.result]);
                }
            }
        }
        Ok(copy)
    }
}

/// The length of the names and the literal that a node holds, without its children.
fn text_bytes(expr: &Expr) -> usize {
    match &expr.kind {
        ExprKind::Literal(Literal::String(text)) | ExprKind::Ident(text) | ExprKind::Select { field: text, .. } => {
            text.len()
        }
        ExprKind::Literal(Literal::Bytes(bytes)) => bytes.len(),
        ExprKind::Call(call) => call.function.len(),
        ExprKind::Struct(literal) => {
            literal.name.len() + literal.fields.iter().map(|field| field.name.len()).sum::<usize>()
        }
        ExprKind::Comprehension(fold) => {
            fold.variable.len() + fold.accumulator.len() + fold.second_variable.as_ref().map_or(0, String::len)
        }
        ExprKind::Literal(_) | ExprKind::List(_) | ExprKind::Map(_) => 0,
    }
}
