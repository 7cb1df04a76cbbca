//! The evaluator. It follows cel-go's `interpreter` package, and `runtimecost.go` for the cost of each node.
//!
//! An error is an ordinary result that some operators absorb, unless it is fatal. An operator evaluates and charges
//! the same operands as cel-go does, also after one has failed.

mod call;
mod fold;
mod path;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::activation::Activation;
use crate::budget::{Budget, MAP_SIZE, Meter, PER_CALL_LIMIT, VALUE_SIZE, traversal_cost};
use crate::error::EvalError;
use crate::function::EvalResult;
use crate::program::{Init, Op, Program};
use crate::value::{Key, Map, Struct, Text, Value};

const LIST_COST: u64 = 10;
const MAP_COST: u64 = 30;
const STRUCT_COST: u64 = 40;

struct Evaluator<'e, 'a> {
    activation: &'e Activation<'a>,
    budget: &'e mut Budget,
    meter: Meter,
    /// The local variables in scope, outermost first.
    locals: Vec<EvalResult<'a>>,
    /// The sum of the depths of this program and of the programs that wait for its result.
    depth: usize,
}

impl Program {
    /// Evaluates the expression and deducts its cost from `budget`, also if it fails.
    pub fn evaluate<'a>(&'a self, activation: &Activation<'a>, budget: &mut Budget) -> EvalResult<'a> {
        run(&self.root, activation, budget, self.depth, &mut activation.retained.get())
    }
}

/// `allocated` is the running count of bytes, before and after.
fn run<'a>(
    root: &'a Op,
    activation: &Activation<'a>,
    budget: &mut Budget,
    depth: usize,
    allocated: &mut u64,
) -> EvalResult<'a> {
    let mut evaluator = Evaluator { activation, meter: budget.meter(), budget, locals: Vec::new(), depth };
    evaluator.meter.allocated = *allocated;
    let outcome = evaluator.eval(root);
    *allocated = evaluator.meter.allocated;
    evaluator.budget.settle(&mut evaluator.meter);
    outcome
}

/// Evaluates a node whose operands are constants. Returns `None` if the result cannot be stored in a program.
pub(crate) fn evaluate_constant(node: &Op) -> Result<Option<Value<'static>>, EvalError> {
    run(node, &Activation::new(), &mut Budget::new(PER_CALL_LIMIT), 0, &mut 0).map(|value| value.to_constant())
}

impl<'a> Evaluator<'_, 'a> {
    fn eval(&mut self, node: &'a Op) -> EvalResult<'a> {
        match node {
            Op::Constant(Value::String(text)) => Ok(Value::String(Text::Borrowed(text))),
            Op::Constant(value) => Ok(value.clone()),
            Op::Type(name) => Ok(Value::Type(name)),
            Op::Path(path) => self.path(path),
            Op::Logical { decisive, terms } => self.logical(*decisive, terms),
            Op::Not(operand) => self.not(operand),
            Op::Equals { negated, operands } => self.equals(*negated, operands),
            Op::Compare { accepts, sized, operands } => self.compare(*accepts, *sized, operands),
            Op::InSet(test) => self.in_set(&test.0, &test.1),
            Op::Or { unwrap, operands } => self.or(*unwrap, operands),
            Op::Call(call) => self.call(call),
            Op::List(elements) => self.list(elements),
            Op::Map(entries) => self.map(entries),
            Op::Struct(literal) => self.object(&literal.0, &literal.1),
            Op::Fold(fold) => self.fold(fold),
            Op::Bind(parts) => self.bind(parts),
        }
    }

    /// Evaluates an operand whose error does not keep the next operand from being evaluated.
    #[inline]
    fn operand(&mut self, node: &'a Op) -> Result<EvalResult<'a>, EvalError> {
        match self.eval(node) {
            Err(error) if error.is_fatal() => Err(error),
            outcome => Ok(outcome),
        }
    }

    #[inline]
    fn condition(&mut self, node: &'a Op) -> Result<bool, EvalError> {
        self.eval(node)?.as_bool().ok_or_else(EvalError::no_such_overload)
    }

    #[inline(never)]
    fn logical(&mut self, decisive: bool, terms: &'a [Op]) -> EvalResult<'a> {
        let mut failure = None;
        for term in terms {
            match self.condition(term) {
                Ok(flag) if flag == decisive => return Ok(Value::Bool(decisive)),
                Ok(_) => {}
                Err(error) if error.is_fatal() => return Err(error),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        failure.map_or(Ok(Value::Bool(!decisive)), Err)
    }

    #[inline(never)]
    fn not(&mut self, operand: &'a Op) -> EvalResult<'a> {
        self.meter.charge(1)?;
        self.condition(operand).map(|flag| Value::Bool(!flag))
    }

    #[inline(never)]
    fn equals(&mut self, negated: bool, [left, right]: &'a [Op; 2]) -> EvalResult<'a> {
        let left = self.operand(left)?;
        let right = self.operand(right)?;
        let is_opaque = !negated && matches!(left, Ok(Value::Opaque(_)));
        self.meter.charge(if is_opaque { 1 } else { comparison_cost(&left, &right) })?;
        match left?.equals(&right?, &mut self.meter) {
            Ok(equal) => Ok(Value::Bool(equal != negated)),
            Err(error) if negated && !error.is_fatal() => Ok(Value::Bool(true)),
            Err(error) => Err(error),
        }
    }

    #[inline(never)]
    fn compare(&mut self, accepts: fn(Ordering) -> bool, sized: bool, [left, right]: &'a [Op; 2]) -> EvalResult<'a> {
        let left = self.operand(left)?;
        let right = self.operand(right)?;
        self.meter.charge(if sized { comparison_cost(&left, &right) } else { 1 })?;
        let (left, right) = (left?, right?);
        self.meter.work(left.byte_len().min(right.byte_len()) / 8)?;
        left.compare(&right).map(|order| Value::Bool(accepts(order)))
    }

    #[inline(never)]
    fn in_set(&mut self, value: &'a Op, set: &BTreeSet<Key<'a>>) -> EvalResult<'a> {
        let value = self.eval(value)?;
        self.meter.work(VALUE_SIZE + value.byte_len() / 8)?;
        Ok(Value::Bool(Key::new(&value).is_some_and(|key| set.contains(&key))))
    }

    #[inline(never)]
    fn or(&mut self, unwrap: bool, [left, right]: &'a [Op; 2]) -> EvalResult<'a> {
        match self.eval(left)? {
            Value::Optional(None) => self.eval(right),
            Value::Optional(Some(value)) if unwrap => Ok(Arc::unwrap_or_clone(value)),
            other => Ok(other),
        }
    }

    #[inline(never)]
    fn bind(&mut self, [value, body]: &'a [Op; 2]) -> EvalResult<'a> {
        // cel-go binds the value as an accumulator, which replaces an empty list with one that has no list type.
        let value = match self.operand(value)? {
            Ok(Value::List(list)) if list.is_empty() => Ok(Value::from(Vec::<Value<'a>>::new())),
            other => other,
        };
        self.locals.push(value);
        let outcome = self.eval(body);
        self.locals.pop();
        outcome
    }

    #[inline(never)]
    fn list(&mut self, elements: &'a [Init]) -> EvalResult<'a> {
        self.meter.charge(LIST_COST)?;
        self.meter.allocate_values(elements.len() + 2)?;
        let mut values = Vec::with_capacity(elements.len());
        for element in elements {
            match self.eval(&element.value)? {
                value if !element.optional => values.push(value),
                Value::Optional(value) => values.extend(value.map(Arc::unwrap_or_clone)),
                other => return Err(not_optional(None, &other)),
            }
        }
        Value::from(values).check_nesting()
    }

    #[inline(never)]
    fn map(&mut self, entries: &'a [(Op, Init)]) -> EvalResult<'a> {
        self.meter.charge(MAP_COST)?;
        Value::Map(self.entries(entries)?).check_nesting()
    }

    #[inline(never)]
    fn object(&mut self, name: &'a str, fields: &'a [(Op, Init)]) -> EvalResult<'a> {
        self.meter.charge(STRUCT_COST)?;
        let fields = self.entries(fields)?;
        if name == "JSONPatch" {
            check_patch(&fields)?;
        }
        Value::Struct(Arc::new(Struct { name, fields })).check_nesting()
    }

    fn entries(&mut self, entries: &'a [(Op, Init)]) -> Result<Map<'a>, EvalError> {
        self.meter.allocate(MAP_SIZE + entries.len() * 3 * VALUE_SIZE)?;
        let mut map = BTreeMap::new();
        for (key, init) in entries {
            let key = self.eval(key)?;
            self.meter.work(key.byte_len())?;
            let value = self.eval(&init.value)?;
            set_entry(&mut map, &key, value, init.optional)?;
        }
        Ok(map.into())
    }
}

#[inline(never)]
fn set_entry<'a>(
    map: &mut BTreeMap<Key<'a>, Value<'a>>,
    key: &Value<'a>,
    value: Value<'a>,
    optional: bool,
) -> Result<(), EvalError> {
    match value {
        value if !optional => map.insert(key.to_key()?, value),
        Value::Optional(Some(value)) => map.insert(key.to_key()?, Arc::unwrap_or_clone(value)),
        Value::Optional(None) => map.remove(&key.to_key()?),
        other => return Err(not_optional(Some(key), &other)),
    };
    Ok(())
}

#[cold]
fn not_optional(key: Option<&Value<'_>>, value: &Value<'_>) -> EvalError {
    let place = key.map_or_else(|| "list element".into(), |key| format!("entry '{key}'"));
    EvalError::new(format!("cannot initialize optional {place} from non-optional value {value}"))
}

#[inline(never)]
fn check_patch(fields: &Map<'_>) -> Result<(), EvalError> {
    for (name, value) in fields.iter().flatten() {
        let problem = match (name.as_str(), &value) {
            (Some("value"), _) | (Some("op" | "path" | "from"), Value::String(_)) => continue,
            (Some("op" | "path" | "from"), _) => {
                format!("unexpected type {} for JSONPatchType '{name}' field", value.type_name())
            }
            _ => format!("unexpected JSONPatchType field: {name}"),
        };
        return Err(EvalError::new(problem));
    }
    Ok(())
}

/// The cost of reading the smaller operand. It does not count the characters of the longer string.
#[inline(never)]
fn comparison_cost(left: &EvalResult<'_>, right: &EvalResult<'_>) -> u64 {
    fn inner<'v, 'a>(mut value: &'v Value<'a>) -> &'v Value<'a> {
        while let Value::Optional(Some(wrapped)) = value {
            value = wrapped;
        }
        value
    }
    let left = left.as_ref().map_or(&Value::Null, inner);
    let right = right.as_ref().map_or(&Value::Null, inner);
    let (short, long) = if left.byte_len() <= right.byte_len() { (left, right) } else { (right, left) };
    let size = match (short, long) {
        (Value::String(text), Value::String(_)) if text.len() <= 10 => return u64::from(!text.is_empty()),
        // A character has at most four bytes.
        (_, Value::String(text)) if text.len() as u64 / 4 >= short.size() => short.size(),
        _ => short.size().min(long.size()),
    };
    if size <= 10 { u64::from(size > 0) } else { traversal_cost(size) }
}
