//! Turns a syntax tree into a program. It folds exactly the constants that cel-go folds, because they then cost nothing.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use crate::ast::{Ast, Call, Comprehension, Expr, ExprKind, Literal, UNUSED_VARIABLE, operator};
use crate::checker::{Checked, Declarations};
use crate::error::CompileError;
use crate::eval::evaluate_constant;
use crate::function::{Overload, Param};
use crate::functions;
use crate::pattern::Patterns;
use crate::program::{Attribute, CallNode, FoldKind, FoldNode, Init, Op, Program, Qualifier, Root, Selector};
use crate::types::Type;
use crate::value::{Key, Value};

/// The work of evaluating one node.
const NODE_WORK: usize = 4;

const CONVERSIONS: [&str; 10] =
    ["bool", "bytes", "double", "duration", "dyn", "int", "string", "timestamp", "type", "uint"];

/// `composited` is the name of the variable whose fields are evaluated lazily.
pub fn plan(
    ast: &Ast,
    checked: Option<&Checked>,
    declarations: &Declarations,
    composited: Option<&str>,
    patterns: &mut Patterns,
) -> Result<Program, CompileError> {
    let mut planner = Planner {
        checked,
        declarations,
        composited,
        patterns,
        locals: Vec::new(),
        references: BTreeSet::new(),
        planned: 0,
        depth: 0,
        deepest: 0,
        failure: None,
        foreign_flag: None,
    };
    let root = planner.plan(&ast.root);
    if let Some(failure) = planner.failure {
        return Err(CompileError::Instantiation(failure));
    }
    let result_type = checked.map_or(Type::Dyn, |checked| checked.type_of(ast.root.id).clone());
    let Planner { deepest: depth, references, foreign_flag, .. } = planner;
    Ok(Program { root, depth, result_type, references, foreign_flag })
}

struct Planner<'p> {
    checked: Option<&'p Checked>,
    declarations: &'p Declarations,
    composited: Option<&'p str>,
    patterns: &'p mut Patterns,
    /// The local variables in scope, innermost last.
    locals: Vec<&'p str>,
    references: BTreeSet<(Box<str>, Option<Box<str>>)>,
    /// Nodes so far, without the parts of folded constants.
    planned: usize,
    depth: usize,
    deepest: usize,
    /// The first error. Planning continues with a placeholder.
    failure: Option<String>,
    foreign_flag: Option<char>,
}

impl<'p> Planner<'p> {
    fn plan(&mut self, expr: &'p Expr) -> Op {
        let before = self.planned;
        self.depth += 1;
        self.deepest = self.deepest.max(self.depth);
        let node = match &expr.kind {
            ExprKind::Comprehension(fold) if fold.variable == UNUSED_VARIABLE => self.bind(fold),
            ExprKind::Comprehension(fold) => self.fold(fold),
            _ => match self.name(expr) {
                Some(node) => node,
                None => {
                    let mut operands = Vec::new();
                    for child in expr.children() {
                        operands.push(self.plan(child));
                    }
                    self.combine(expr, operands)
                }
            },
        };
        self.depth -= 1;
        self.planned = 1 + if matches!(node, Op::Constant(_)) { before } else { self.planned };
        node
    }

    /// Resolves an identifier, or a dotted name that is declared as a whole.
    #[inline(never)]
    fn name(&mut self, expr: &Expr) -> Option<Op> {
        let name = expr.qualified_name()?;
        let name = name.strip_prefix('.').unwrap_or(&name);
        let root = if let Some(slot) = self.locals.iter().rposition(|local| *local == name) {
            Root::Local(slot)
        } else if self.composited == Some(name) {
            self.references.insert((name.into(), None));
            Root::AllComposited(None)
        } else {
            match self.declarations.lookup(name) {
                Some(Type::Type(_)) => return Some(Op::Type(name.into())),
                None if name.contains('.') => return None,
                _ => {
                    self.references.insert((name.into(), None));
                    Root::Global(name.into())
                }
            }
        };
        Some(Op::Path(Box::new(Attribute { root, steps: Vec::new(), cost: 1, test: false })))
    }

    /// Builds the node of an expression from the nodes of its children.
    #[inline(never)]
    fn combine(&mut self, expr: &Expr, mut operands: Vec<Op>) -> Op {
        let is_constant = operands.iter().all(|operand| matches!(operand, Op::Constant(_) | Op::Type(_)));
        let node = match &expr.kind {
            ExprKind::Literal(literal) => return Op::Constant(literal_value(literal)),
            ExprKind::Select { operand, field, test } => {
                let step = Qualifier { selector: self.field(operand, field), optional: false };
                return self.extend(operands.swap_remove(0), step, *test);
            }
            ExprKind::Call(call) => match self.call(expr.id, call, operands) {
                Op::Call(call) if call.operands.len() == 1 && CONVERSIONS.contains(&&*call.name) => Op::Call(call),
                other => return other,
            },
            ExprKind::List(elements) => {
                let elements = operands.into_iter().zip(elements);
                Op::List(elements.map(|(value, element)| Init { value, optional: element.optional }).collect())
            }
            ExprKind::Map(entries) => {
                let mut operands = operands.into_iter();
                let mut next = |optional| Some((operands.next()?, Init { value: operands.next()?, optional }));
                Op::Map(entries.iter().filter_map(|entry| next(entry.optional)).collect())
            }
            ExprKind::Struct(literal) => {
                let name = literal.name.trim_start_matches('.');
                if !matches!(self.declarations.lookup(name), Some(Type::Type(of)) if matches!(*of, Type::Object(_))) {
                    return self.fail(format!("unknown type: {name}"));
                }
                let fields = operands.into_iter().zip(&literal.fields).map(|(value, field)| {
                    (Op::Constant(field.name.clone().into()), Init { value, optional: field.optional })
                });
                return Op::Struct(Box::new((name.into(), fields.collect())));
            }
            ExprKind::Ident(_) | ExprKind::Comprehension(_) => return self.fail("unsupported expression".into()),
        };
        if is_constant { self.fold_constant(node) } else { node }
    }

    fn fold_constant(&mut self, node: Op) -> Op {
        match evaluate_constant(&node) {
            Ok(Some(value)) => Op::Constant(value),
            Err(error) if matches!(node, Op::Call(_)) => self.fail(error.to_string()),
            _ => node,
        }
    }

    fn field(&self, operand: &Expr, name: &str) -> Selector {
        let declared = self.checked.and_then(|checked| match checked.type_of(operand.id) {
            Type::Object(object) => Some((object.clone(), object.field(name)?.clone())),
            _ => None,
        });
        Selector::Field(name.into(), declared)
    }

    /// Appends a selection to a path, or starts a path at another node.
    fn extend(&mut self, operand: Op, step: Qualifier, test: bool) -> Op {
        let mut path = match operand {
            Op::Path(path) if !path.test => path,
            other => Box::new(Attribute { root: Root::Node(other), steps: Vec::new(), cost: 1, test: false }),
        };
        match (&path.root, &step.selector) {
            (Root::Global(name), Selector::Field(field, _)) if path.steps.is_empty() => {
                self.references.insert((name.clone(), Some(field.clone())));
            }
            (Root::AllComposited(None), Selector::Field(field, _)) if path.steps.is_empty() => {
                self.references.extend(self.composited.map(|name| (name.into(), Some(field.clone()))));
                if !test && !step.optional {
                    path.root = Root::Composited(field.clone());
                    return Op::Path(path);
                }
                path.root = Root::AllComposited(Some(field.clone()));
            }
            _ => {}
        }
        path.steps.push(step);
        path.test = test;
        path.cost *= u64::from(!test);
        Op::Path(path)
    }

    fn call(&mut self, id: usize, call: &Call, operands: Vec<Op>) -> Op {
        let resolved = match self.checked.map(|checked| checked.overloads(id)) {
            Some([only]) => Some(*only),
            _ => None,
        };
        let operands = match <[Op; 2]>::try_from(operands) {
            Ok(pair) => match self.binary(call, resolved, Box::new(pair)) {
                Ok(node) => return node,
                Err(pair) => Vec::from(*pair),
            },
            Err(operands) => operands,
        };
        match (call.function.as_str(), <[Op; 3]>::try_from(operands)) {
            (operator::CONDITIONAL, Ok([condition, then, otherwise])) => {
                let root = Root::Conditional(Box::new([condition, uncharged(then), uncharged(otherwise)]));
                Op::Path(Box::new(Attribute { root, steps: Vec::new(), cost: 0, test: false }))
            }
            (operator::NOT, Err(mut operands)) => Op::Not(Box::new(operands.swap_remove(0))),
            (name, operands) => {
                self.function(name.trim_start_matches('.'), resolved, operands.map_or_else(|other| other, Vec::from))
            }
        }
    }

    /// Plans the operators with two operands that have nodes of their own. Returns the operands of any other call.
    fn binary(
        &mut self,
        call: &Call,
        resolved: Option<&'static Overload>,
        operands: Box<[Op; 2]>,
    ) -> Result<Op, Box<[Op; 2]>> {
        let name = call.function.as_str();
        let sized = resolved.is_some_and(|overload| matches!(overload.params, [Param::String | Param::Bytes, _]));
        Ok(match name {
            operator::AND | operator::OR => logical(name == operator::OR, *operands),
            operator::EQUALS | operator::NOT_EQUALS => Op::Equals { negated: name != operator::EQUALS, operands },
            operator::LESS => Op::Compare { accepts: Ordering::is_lt, sized, operands },
            operator::LESS_EQUALS => Op::Compare { accepts: Ordering::is_le, sized, operands },
            operator::GREATER => Op::Compare { accepts: Ordering::is_gt, sized, operands },
            operator::GREATER_EQUALS => Op::Compare { accepts: Ordering::is_ge, sized, operands },
            "or" | "orValue" => Op::Or { unwrap: name == "orValue", operands },
            operator::IN if resolved.is_some_and(|overload| overload.id == "in_list") => return membership(operands),
            operator::INDEX | operator::OPTIONAL_INDEX | operator::OPTIONAL_SELECT => {
                let [operand, index] = *operands;
                let selector = match (index, call.args.first()) {
                    (Op::Constant(Value::String(field)), Some(operand)) => self.field(operand, &field),
                    (index, _) => Selector::Index(uncharged(index)),
                };
                self.extend(operand, Qualifier { selector, optional: name != operator::INDEX }, false)
            }
            _ => return Err(operands),
        })
    }

    fn function(&mut self, name: &str, resolved: Option<&'static Overload>, operands: Vec<Op>) -> Op {
        let candidates = functions::lookup(name).iter().filter(|overload| overload.params.len() == operands.len());
        let overloads: Vec<_> = resolved.map_or_else(|| candidates.copied().collect(), |overload| vec![overload]);
        let regex = overloads.first().and_then(|overload| operands.get(overload.regex_operand?));
        let pattern = match regex {
            Some(Op::Constant(Value::String(source))) => match self.patterns.compile_strict(source) {
                Ok(pattern) => Some(pattern),
                Err(error) => return self.fail(error),
            },
            _ => None,
        };
        self.foreign_flag = self.foreign_flag.or_else(|| pattern.as_ref()?.foreign_flag());
        Op::Call(Box::new(CallNode { name: name.into(), overloads, resolved: resolved.is_some(), operands, pattern }))
    }

    #[inline(never)]
    fn bind(&mut self, fold: &'p Comprehension) -> Op {
        // cel-go evaluates the value only if the name is read.
        let value = self.plan(&fold.init);
        let value = if fold.result.reads(&fold.accumulator) { value } else { Op::Constant(Value::Null) };
        self.locals.push(&fold.accumulator);
        let body = self.plan(&fold.result);
        self.locals.pop();
        Op::Bind(Box::new([value, body]))
    }

    #[inline(never)]
    fn fold(&mut self, fold: &'p Comprehension) -> Op {
        let Some((kind, filter, body)) = recognize(fold) else { return self.fail("unsupported comprehension".into()) };
        let range = self.plan(&fold.range);
        let scope = self.locals.len();
        let before = self.planned;
        self.locals.push(&fold.variable);
        self.locals.extend(fold.second_variable.as_deref());
        let filter = filter.map(|filter| self.plan(filter));
        let body = self.plan(body);
        self.locals.truncate(scope);
        let work = (self.planned - before + 4) * NODE_WORK;
        Op::Fold(Box::new(FoldNode { kind, range, two_variables: fold.second_variable.is_some(), filter, body, work }))
    }

    #[cold]
    fn fail(&mut self, message: String) -> Op {
        self.failure.get_or_insert(message);
        Op::Constant(Value::Null)
    }
}

/// Finds the macro, the filter and the body in an expanded comprehension.
fn recognize(fold: &Comprehension) -> Option<(FoldKind, Option<&Expr>, &Expr)> {
    let ExprKind::Call(step) = &fold.step.kind else { return None };
    let (filter, step) = match (step.function.as_str(), step.args.as_slice()) {
        (operator::CONDITIONAL, [filter, Expr { kind: ExprKind::Call(step), .. }, _]) => (Some(filter), step),
        _ => (None, step),
    };
    let (kind, body) = match (step.function.as_str(), step.args.as_slice()) {
        (operator::AND, [_, body]) => (FoldKind::All, body),
        (operator::OR, [_, body]) => (FoldKind::Exists, body),
        (operator::ADD, [_, Expr { kind: ExprKind::List(added), .. }]) => (FoldKind::List, &added.first()?.value),
        (operator::ADD, [_, one]) => (FoldKind::ExistsOne, one),
        (operator::MAP_INSERT, [_, _, value]) => (FoldKind::Map, value),
        (operator::MAP_INSERT, [_, entries]) => (FoldKind::MapEntries, entries),
        _ => return None,
    };
    Some((kind, filter, body))
}

fn literal_value(literal: &Literal) -> Value<'static> {
    match literal {
        Literal::Null => Value::Null,
        Literal::Bool(flag) => Value::Bool(*flag),
        Literal::Int(number) => Value::Int(*number),
        Literal::Uint(number) => Value::Uint(*number),
        Literal::Double(number) => Value::Double(*number),
        Literal::String(text) => text.clone().into(),
        Literal::Bytes(bytes) => Value::Bytes(bytes.as_slice().into()),
    }
}

/// cel-go does not charge for the identifier of a path that is an index or a branch of a conditional.
fn uncharged(mut node: Op) -> Op {
    if let Op::Path(path) = &mut node {
        path.cost = 0;
    }
    node
}

fn logical(decisive: bool, operands: [Op; 2]) -> Op {
    let mut terms = Vec::new();
    for operand in operands {
        match operand {
            Op::Logical { decisive: inner, terms: nested } if inner == decisive => terms.extend(nested),
            other => terms.push(other),
        }
    }
    Op::Logical { decisive, terms }
}

fn membership(operands: Box<[Op; 2]>) -> Result<Op, Box<[Op; 2]>> {
    let [_, Op::Constant(Value::List(list))] = &*operands else { return Err(operands) };
    let keys = list.iter().map(|item| match item.ok()? {
        Value::Double(number) if number.is_nan() => None,
        item @ (Value::Bool(_) | Value::Int(_) | Value::Uint(_) | Value::Double(_) | Value::String(_)) => {
            Key::new(&item)
        }
        _ => None,
    });
    let Some(keys) = keys.collect::<Option<BTreeSet<_>>>() else { return Err(operands) };
    let [value, _] = *operands;
    Ok(if keys.is_empty() { Op::Constant(Value::Bool(false)) } else { Op::InSet(Box::new((value, keys))) })
}
