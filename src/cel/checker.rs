//! The type checker. It accepts what cel-go 0.26 accepts, and words its errors alike because clients match the texts.
//!
//! - `declarations`: the variables and type names.
//! - `unify`: assignability and type parameters.
//! - `checked`: the result.
//! - `literals`, `format`: the checks of constants that follow a successful type check.

mod checked;
mod declarations;
mod format;
mod literals;
#[cfg(test)]
mod tests;
mod unify;

pub use checked::Checked;
pub use declarations::{Declarations, type_constant};

use std::fmt;

use crate::ast::{Ast, Call, Comprehension, Element, Expr, ExprKind, Literal, MapEntry, StructLiteral, operator};
use crate::error::Issue;
use crate::function::Overload;
use crate::functions;
use crate::pattern::Patterns;
use crate::types::{ObjectType, Type};
use checked::CheckedNode;
use unify::Unifier;

/// Issues that get a message. An error reports only this many, and counts the others.
const MAX_MESSAGES: usize = 100;

/// Operand types that the message about a call lists.
const MAX_LISTED_OPERANDS: usize = 32;

/// Checks the types of an expression and its constants. Constant regular expressions are compiled into `patterns`.
pub fn check(ast: &Ast, declarations: &Declarations, patterns: &mut Patterns) -> Result<Checked, Vec<Issue>> {
    let mut checker = Checker {
        declarations,
        unifier: Unifier::new(ast.ids),
        locals: Vec::new(),
        nodes: vec![CheckedNode::default(); ast.ids],
        issues: Vec::new(),
    };
    checker.check(&ast.root);
    let Checker { mut unifier, mut nodes, mut issues, .. } = checker;
    for of in nodes.iter_mut().filter_map(|node| node.of.as_mut()) {
        *of = unifier.finish(of);
    }
    if unifier.is_exhausted() {
        return Err(vec![Issue { offset: None, message: "expression is too complex to type check".into() }]);
    }
    let checked = Checked { nodes };
    if issues.is_empty() {
        issues = literals::validate(&ast.root, &checked, patterns);
    }
    if issues.is_empty() { Ok(checked) } else { Err(issues) }
}

struct Checker<'a> {
    declarations: &'a Declarations,
    unifier: Unifier,
    /// The variables of the enclosing comprehensions, innermost last.
    locals: Vec<(&'a str, Type)>,
    nodes: Vec<CheckedNode>,
    issues: Vec<Issue>,
}

impl<'a> Checker<'a> {
    fn check(&mut self, expr: &'a Expr) -> Type {
        let found = match &expr.kind {
            ExprKind::Literal(literal) => literal_type(literal),
            ExprKind::Ident(name) => self.lookup(name).unwrap_or_else(|| self.undeclared(expr, name)),
            ExprKind::Select { operand, field, test } => self.check_select(expr, operand, field, *test),
            ExprKind::Call(call) => self.check_call(expr, call),
            ExprKind::List(elements) => self.check_list(elements),
            ExprKind::Map(entries) => self.check_map(entries),
            ExprKind::Struct(literal) => self.check_struct(expr, literal),
            ExprKind::Comprehension(fold) => self.check_comprehension(fold),
        };
        let found = self.unifier.bounded(found);
        if let Some(node) = self.nodes.get_mut(expr.id) {
            node.of = Some(found.clone());
        }
        found
    }

    fn lookup(&self, name: &str) -> Option<Type> {
        let plain = name.strip_prefix('.').unwrap_or(name);
        let local = self.locals.iter().rev().find(|(local, _)| *local == plain);
        local.map(|(_, of)| of.clone()).or_else(|| self.declarations.lookup(name))
    }

    fn check_select(&mut self, expr: &Expr, operand: &'a Expr, field: &str, is_test: bool) -> Type {
        if let Some(named) = expr.qualified_name().and_then(|name| self.declarations.lookup(&name)) {
            return named;
        }
        let operand = self.check(operand);
        let selected = self.select(expr, &operand, field, false);
        if is_test { Type::Bool } else { selected }
    }

    fn select(&mut self, expr: &Expr, operand: &Type, field: &str, is_optional: bool) -> Type {
        let (target, is_optional) = match self.unifier.resolve(operand) {
            Type::Optional(value) => (Type::clone(&value), true),
            other => (other, is_optional),
        };
        let selected = match &target {
            Type::Map(_, value) => Type::clone(value),
            Type::Object(object) => self.field_type(expr.offset, object, field),
            Type::Param(_) => {
                self.unifier.assign([(&Type::Dyn, &target)]);
                Type::Dyn
            }
            Type::Dyn | Type::Error => Type::Dyn,
            _ => {
                self.report(expr.offset, format_args!("type '{target}' does not support field selection"));
                Type::Dyn
            }
        };
        if is_optional { Type::optional(selected) } else { selected }
    }

    fn field_type(&mut self, offset: usize, object: &ObjectType, field: &str) -> Type {
        match object.field(field) {
            Some(field) => field.decl.cel_type.clone(),
            None if object.is_open() => Type::Dyn,
            None => self.report(offset, format_args!("undefined field '{field}'")),
        }
    }

    fn check_call(&mut self, expr: &Expr, call: &'a Call) -> Type {
        // As in cel-go, the arguments are checked before the target.
        let mut operands = Vec::with_capacity(call.args.len() + 1);
        for arg in &call.args {
            operands.push(self.check(arg));
        }
        if let Some(target) = &call.target {
            operands.insert(0, self.check(target));
        }
        self.resolve_call(expr, call, &operands)
    }

    fn resolve_call(&mut self, expr: &Expr, call: &Call, operands: &[Type]) -> Type {
        if let (operator::OPTIONAL_SELECT, [operand, _], Some(ExprKind::Literal(Literal::String(field)))) =
            (call.function.as_str(), operands, call.args.last().map(|arg| &arg.kind))
        {
            return self.select(expr, operand, field, true);
        }
        let name = call.function.strip_prefix('.').unwrap_or(&call.function);
        let overloads = functions::lookup(name);
        if overloads.is_empty() || (name == "jsonpatch.escapeKey" && !self.declarations.has_mutation_types()) {
            return self.undeclared(expr, &call.function);
        }
        let (result, matching) = if matches!(name, operator::AND | operator::OR) {
            (Some(self.check_logical(call, operands)), overloads.to_vec())
        } else {
            self.match_overloads(overloads, call.target.is_some(), operands)
        };
        if let Some(node) = self.nodes.get_mut(expr.id) {
            node.overloads = matching;
        }
        result.unwrap_or_else(|| {
            let signature = self.signature(call.target.is_some(), operands);
            self.report(expr.offset, format_args!("found no matching overload for '{name}' applied to '{signature}'"))
        })
    }

    fn check_logical(&mut self, call: &Call, operands: &[Type]) -> Type {
        let mut result = Type::Bool;
        for (arg, found) in call.args.iter().zip(operands) {
            if !self.unifier.assign([(found, &Type::Bool)]) {
                result = self.mismatch(arg, &Type::Bool, found);
            }
        }
        result
    }

    /// Returns the result type, which is `dyn` if the matching overloads disagree, and those overloads.
    fn match_overloads(
        &mut self,
        overloads: &[&'static Overload],
        is_member: bool,
        operands: &[Type],
    ) -> (Option<Type>, Vec<&'static Overload>) {
        let mut result = None;
        let mut matching = Vec::new();
        let mut params = Vec::new();
        for overload in overloads.iter().filter(|overload| overload.member == is_member) {
            let mut variables = Vec::new();
            params.clear();
            params.extend(overload.params.iter().map(|param| self.unifier.instantiate(param, &mut variables)));
            if params.len() != operands.len() || !self.unifier.assign(operands.iter().zip(&params)) {
                continue;
            }
            let returned = self.unifier.instantiate(&overload.result, &mut variables);
            let returned = self.unifier.resolve(&returned);
            result = Some(if result.is_none_or(|earlier| earlier == returned) { returned } else { Type::Dyn });
            matching.push(*overload);
        }
        (result, matching)
    }

    /// Formats the operands of a call as `(int, string)` or `string.(int)`.
    fn signature(&mut self, is_member: bool, operands: &[Type]) -> String {
        let listed = if self.issues.len() < MAX_MESSAGES { MAX_LISTED_OPERANDS } else { 0 };
        let mut names = operands.iter().take(listed).map(|operand| self.unifier.finish(operand).to_string());
        let target = if is_member { names.next().unwrap_or_default() + "." } else { String::new() };
        format!("{target}({})", names.collect::<Vec<_>>().join(", "))
    }

    fn check_list(&mut self, elements: &'a [Element]) -> Type {
        let mut items = None;
        for element in elements {
            let found = self.check_element(&element.value, element.optional);
            items = Some(self.join(items, found));
        }
        Type::list(items.unwrap_or_else(|| self.unifier.new_variable()))
    }

    fn check_map(&mut self, entries: &'a [MapEntry]) -> Type {
        let mut keys = None;
        let mut values = None;
        for entry in entries {
            let key = self.check(&entry.key);
            keys = Some(self.join(keys, key));
            let value = self.check_element(&entry.value, entry.optional);
            values = Some(self.join(values, value));
        }
        let keys = keys.unwrap_or_else(|| self.unifier.new_variable());
        Type::map(keys, values.unwrap_or_else(|| self.unifier.new_variable()))
    }

    /// Returns the type that a part of a literal contributes. With `?`, that is the optional's value.
    fn check_element(&mut self, value: &'a Expr, is_optional: bool) -> Type {
        match self.check(value) {
            Type::Optional(inner) if is_optional => Type::clone(&inner),
            found if is_optional && found != Type::Dyn => {
                self.mismatch(value, &Type::optional(found.clone()), &found);
                found
            }
            found => found,
        }
    }

    fn join(&mut self, earlier: Option<Type>, next: Type) -> Type {
        match earlier {
            Some(earlier) => self.unifier.join(earlier, next),
            None => next,
        }
    }

    fn check_struct(&mut self, expr: &Expr, literal: &'a StructLiteral) -> Type {
        let created = match self.lookup(&literal.name) {
            None => return self.undeclared(expr, &literal.name),
            Some(Type::Type(named)) => Type::clone(&named),
            Some(other) => return self.report(expr.offset, format_args!("'{other}' is not a type")),
        };
        let Type::Object(object) = &created else {
            return self.report(expr.offset, format_args!("'{created}' is not a message type"));
        };
        for field in &literal.fields {
            let found = self.check_element(&field.value, field.optional);
            let expected = self.field_type(field.offset, object, &field.name);
            if !self.unifier.assign([(&expected, &found)]) {
                let name = &field.name;
                self.report(
                    field.offset,
                    format_args!("expected type of field '{name}' is '{expected}' but provided type is '{found}'"),
                );
            }
        }
        created
    }

    fn check_comprehension(&mut self, fold: &'a Comprehension) -> Type {
        let range = self.check(&fold.range);
        let accumulator = self.check(&fold.init);
        let (first, second) = self.iteration_types(fold, &range);
        let outer = self.locals.len();
        self.locals.push((&fold.accumulator, accumulator.clone()));
        self.locals.push((&fold.variable, first));
        self.locals.extend(fold.second_variable.as_deref().map(|name| (name, second)));
        self.check_as(&fold.condition, &Type::Bool);
        self.check_as(&fold.step, &accumulator);
        self.locals.truncate(outer + 1);
        let result = self.check(&fold.result);
        self.locals.truncate(outer);
        self.unifier.resolve(&result)
    }

    /// Returns the types of the first and the second variable.
    fn iteration_types(&mut self, fold: &Comprehension, range: &Type) -> (Type, Type) {
        match self.unifier.resolve(range) {
            Type::List(item) if fold.second_variable.is_some() => (Type::Int, Type::clone(&item)),
            Type::List(item) => (Type::clone(&item), Type::Error),
            Type::Map(key, value) => (Type::clone(&key), Type::clone(&value)),
            unknown @ (Type::Dyn | Type::Error | Type::Param(_)) => {
                self.unifier.assign([(&Type::Dyn, &unknown)]);
                (Type::Dyn, Type::Dyn)
            }
            other => {
                let problem = "cannot be range of a comprehension (must be list, map, or dynamic)";
                (self.report(fold.range.offset, format_args!("expression of type '{other}' {problem}")), Type::Error)
            }
        }
    }

    fn check_as(&mut self, expr: &'a Expr, expected: &Type) {
        let found = self.check(expr);
        if !self.unifier.assign([(expected, &found)]) {
            self.mismatch(expr, expected, &found);
        }
    }

    fn mismatch(&mut self, expr: &Expr, expected: &Type, found: &Type) -> Type {
        self.report(expr.offset, format_args!("expected type '{expected}' but found '{found}'"))
    }

    fn undeclared(&mut self, expr: &Expr, name: &str) -> Type {
        self.report(expr.offset, format_args!("undeclared reference to '{name}' (in container '')"))
    }

    /// Adds an issue, and returns the type of the expression that has it.
    fn report(&mut self, offset: usize, message: fmt::Arguments<'_>) -> Type {
        let message = if self.issues.len() < MAX_MESSAGES { message.to_string() } else { String::new() };
        self.issues.push(Issue::at(offset, message));
        Type::Error
    }
}

fn literal_type(literal: &Literal) -> Type {
    match literal {
        Literal::Null => Type::Null,
        Literal::Bool(_) => Type::Bool,
        Literal::Int(_) => Type::Int,
        Literal::Uint(_) => Type::Uint,
        Literal::Double(_) => Type::Double,
        Literal::String(_) => Type::String,
        Literal::Bytes(_) => Type::Bytes,
    }
}
