//! The static estimate of an expression's highest cost, in Kubernetes' units.
//!
//! The estimate follows cel-go's, quirks included, so that Shoal accepts the rules that Kubernetes accepts. It is
//! therefore no upper bound: the evaluator's budget is what limits an evaluation.

mod calls;
mod size;
#[cfg(test)]
mod tests;

use crate::ast::{Ast, Call, Comprehension, Element, Expr, ExprKind, Literal, MapEntry, operator};
use crate::checker::Checked;
use crate::function::Param;
use crate::types::{DeclType, Type};
use calls::LIST_COST;
use size::{EntrySizes, Estimate, PathStep, Provenance, Size};

const MAP_COST: u64 = 30;
const STRUCT_COST: u64 = 40;

/// Estimates the highest cost of an expression. `root` is the schema of `self` and `oldSelf`.
pub fn estimate(ast: &Ast, checked: &Checked, root: Option<&DeclType>) -> u64 {
    Estimator { checked, root, locals: Vec::new() }.estimate(&ast.root).cost
}

struct Estimator<'a> {
    checked: &'a Checked,
    root: Option<&'a DeclType>,
    /// The variables of the enclosing comprehensions, innermost last.
    locals: Vec<(&'a str, Estimate<'a>)>,
}

impl<'a> Estimator<'a> {
    fn estimate(&mut self, expr: &'a Expr) -> Estimate<'a> {
        let of = self.checked.type_of(expr.id);
        match &expr.kind {
            ExprKind::Literal(literal) => constant(literal, of),
            ExprKind::Ident(name) => self.variable(name, of),
            ExprKind::Select { operand, .. } if self.checked.is_qualifier(operand.id) => self.variable("", of),
            ExprKind::Select { operand, field, test } => self.select(operand, field, *test, of),
            ExprKind::Call(call) => self.call(expr.id, call, of),
            ExprKind::List(elements) => self.list(elements, of),
            ExprKind::Map(entries) => self.map(entries, of),
            ExprKind::Struct(literal) => {
                let fields = literal.fields.iter().map(|field| self.estimate(&field.value).cost);
                Estimate::new(fields.fold(STRUCT_COST, u64::saturating_add), of, Provenance::Computed)
            }
            ExprKind::Comprehension(fold) => self.comprehension(fold, of),
        }
    }

    fn variable(&self, name: &str, of: &'a Type) -> Estimate<'a> {
        let Some((_, local)) = self.locals.iter().rev().find(|(local, _)| *local == name) else {
            return Estimate::new(1, of, self.root.map_or(Provenance::Unknown, Provenance::Schema));
        };
        let found = Estimate::new(1, of, local.origin);
        Estimate { size: found.size.or(local.size), entries: local.entries, ..found }
    }

    fn select(&mut self, operand: &'a Expr, field: &str, is_test: bool, of: &'a Type) -> Estimate<'a> {
        let operand = self.estimate(operand);
        if is_test {
            return Estimate::new(operand.cost, of, Provenance::Computed);
        }
        let own = u64::from(matches!(operand.of, Type::Map(..) | Type::Object(_)));
        Estimate::new(operand.cost.saturating_add(own), of, operand.origin.step(PathStep::Field(field), self.root))
    }

    fn call(&mut self, id: usize, call: &'a Call, of: &'a Type) -> Estimate<'a> {
        let mut operands = Vec::new();
        for operand in call.operands() {
            operands.push(self.estimate(operand));
        }
        self.apply(id, &call.function, &operands, of)
    }

    /// Takes the most expensive of the overloads that the call can dispatch to.
    fn apply(&self, id: usize, function: &str, operands: &[Estimate<'a>], of: &'a Type) -> Estimate<'a> {
        let mut result = Estimate::new(0, of, Provenance::Computed);
        let mut own_cost = u64::from(function == operator::OPTIONAL_SELECT);
        let mut size: Option<Size> = None;
        for overload in self.checked.overloads(id) {
            let (cost, returned) = calls::estimate(overload, operands);
            own_cost = own_cost.max(cost);
            size = size.into_iter().chain(returned).reduce(Size::union);
            match (overload.name, overload.params, operands) {
                (operator::INDEX, [Param::List(_) | Param::Map(..), _], [container, _]) => {
                    result = Estimate::new(0, of, container.origin.step(PathStep::Element, self.root));
                    size = container.entries.map(|entries| entries.value);
                }
                (operator::ADD | operator::CONDITIONAL, _, [.., first, second]) => {
                    result.entries = EntrySizes::union(first.entries, second.entries);
                }
                ("dyn", _, [value]) => {
                    size = value.size;
                    result.entries = value.entries;
                }
                _ => {}
            }
            size = size.or(result.size);
        }
        let operand_cost = match (function, operands) {
            (operator::CONDITIONAL, [condition, first, second]) => {
                condition.cost.saturating_add(first.cost.max(second.cost))
            }
            _ => operands.iter().map(|operand| operand.cost).fold(0, u64::saturating_add),
        };
        Estimate { cost: operand_cost.saturating_add(own_cost), size: size.or(result.size), ..result }
    }

    fn list(&mut self, elements: &'a [Element], of: &'a Type) -> Estimate<'a> {
        let (cost, value) = self.parts(&mut elements.iter().map(|element| &element.value));
        Estimate {
            size: Some(Size::exactly(elements.len() as u64)),
            entries: Some(EntrySizes { is_list: true, key: Size::exactly(1), value }),
            ..Estimate::new(cost.saturating_add(LIST_COST), of, Provenance::Computed)
        }
    }

    fn map(&mut self, entries: &'a [MapEntry], of: &'a Type) -> Estimate<'a> {
        let (key_cost, key) = self.parts(&mut entries.iter().map(|entry| &entry.key));
        let (value_cost, value) = self.parts(&mut entries.iter().map(|entry| &entry.value));
        Estimate {
            size: Some(Size::exactly(entries.len() as u64)),
            entries: Some(EntrySizes { is_list: false, key, value }),
            ..Estimate::new(key_cost.saturating_add(value_cost).saturating_add(MAP_COST), of, Provenance::Computed)
        }
    }

    /// Returns the total cost of the parts of a literal, and the size of any one of them.
    fn parts(&mut self, parts: &mut dyn Iterator<Item = &'a Expr>) -> (u64, Size) {
        let mut cost = 0_u64;
        let mut size: Option<Size> = None;
        for part in parts {
            let part = self.estimate(part);
            cost = cost.saturating_add(part.cost);
            size = size.into_iter().chain([part.size_or_unknown()]).reduce(Size::union);
        }
        (cost, size.unwrap_or(Size::exactly(0)))
    }

    fn comprehension(&mut self, fold: &'a Comprehension, of: &'a Type) -> Estimate<'a> {
        let range = self.estimate(&fold.range);
        let init = self.estimate(&fold.init);
        let outer = self.locals.len();
        self.locals.push((&fold.accumulator, init));
        self.declare_iteration_variables(fold, &range);
        let condition = self.estimate(&fold.condition);
        let step = self.estimate(&fold.step);
        self.locals.truncate(outer + 1);
        let result = self.estimate(&fold.result);
        self.locals.truncate(outer);

        let count = range.size_or_unknown();
        let iterations = count.max.saturating_mul(condition.cost.saturating_add(step.cost));
        let cost = [range.cost, init.cost, result.cost].into_iter().fold(iterations, u64::saturating_add);
        let whole = Estimate::new(cost, of, Provenance::Computed);
        match fold.init.kind {
            // A comprehension that never iterates only binds a name, as `sortBy` and `optMap` do.
            _ if matches!(fold.condition.kind, ExprKind::Literal(Literal::Bool(false))) => {
                Estimate { size: result.size.or(whole.size), entries: result.entries, ..whole }
            }
            ExprKind::Literal(_) => Estimate { size: init.size, ..whole },
            ExprKind::List(_) | ExprKind::Map(_) => Estimate { size: Some(count), entries: step.entries, ..whole },
            _ => whole,
        }
    }

    fn declare_iteration_variables(&mut self, fold: &'a Comprehension, range: &Estimate<'a>) {
        let is_list = range.entries.map_or(matches!(range.of, Type::List(_)), |entries| entries.is_list);
        let part = |step, size| Estimate { size, ..Estimate::new(0, &Type::Dyn, range.origin.step(step, self.root)) };
        let key = part(if is_list { PathStep::Index } else { PathStep::Key }, range.entries.map(|entries| entries.key));
        let value = part(PathStep::Element, range.entries.map(|entries| entries.value));
        match &fold.second_variable {
            Some(second) => self.locals.extend([(fold.variable.as_str(), key), (second.as_str(), value)]),
            None => self.locals.push((&fold.variable, if is_list { value } else { key })),
        }
    }
}

fn constant<'a>(literal: &Literal, of: &'a Type) -> Estimate<'a> {
    let size = match literal {
        Literal::String(text) => text.chars().count(),
        Literal::Bytes(bytes) => bytes.len(),
        _ => 1,
    };
    let integer = if let Literal::Int(value) = literal { Some(*value) } else { None };
    Estimate { size: Some(Size::exactly(size as u64)), integer, ..Estimate::new(0, of, Provenance::Computed) }
}
