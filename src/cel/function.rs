//! The declaration of a function overload: signature, implementation and run-time cost.

use std::borrow::Cow;

use crate::authorizer::Authorizer;
use crate::budget::{Meter, traversal_cost};
use crate::error::EvalError;
use crate::pattern::{Pattern, Patterns};
use crate::value::Value;

/// The longest regular expression that is compiled at run time. Its syntax trees take hundreds of times as much memory.
const REGEX_BYTES_MAX: usize = 128 << 10;

pub type EvalResult<'a> = Result<Value<'a>, EvalError>;

/// Receives the target, if any, and then the arguments. Their outer types match the signature.
pub type Implementation = for<'a> fn(&mut CallContext<'_>, &[Value<'a>]) -> EvalResult<'a>;

/// Computes Kubernetes' cost of a call from its operands, before the call.
pub type CostFn = fn(&[Value<'_>]) -> u64;

/// A type in a signature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Param {
    Dyn,
    Null,
    Bool,
    Int,
    Uint,
    Double,
    String,
    Bytes,
    Duration,
    Timestamp,
    List(&'static Param),
    Map(&'static Param, &'static Param),
    Optional(&'static Param),
    Type(&'static Param),
    /// A library type, by its [`crate::value::Opaque::type_name`].
    Opaque(&'static str),
    /// A type parameter.
    Var(&'static str),
}

impl Param {
    /// Whether a value has this type. As in cel-go, a list is judged by its first element.
    #[inline]
    pub fn accepts(&self, value: &Value<'_>) -> bool {
        match (self, value) {
            (Self::Dyn | Self::Var(_), _)
            | (Self::Null, Value::Null)
            | (Self::Bool, Value::Bool(_))
            | (Self::Int, Value::Int(_))
            | (Self::Uint, Value::Uint(_))
            | (Self::Double, Value::Double(_))
            | (Self::String, Value::String(_))
            | (Self::Bytes, Value::Bytes(_))
            | (Self::Duration, Value::Duration(_))
            | (Self::Timestamp, Value::Timestamp(_))
            | (Self::List(Self::Dyn | Self::Var(_) | Self::List(_)), Value::List(_))
            | (Self::Map(..), Value::Map(_))
            | (Self::Optional(_), Value::Optional(_))
            | (Self::Type(_), Value::Type(_)) => true,
            (Self::List(item), Value::List(list)) => list.iter().take(1).flatten().all(|first| item.accepts(&first)),
            (Self::Opaque(name), Value::Opaque(opaque)) => opaque.type_name() == *name,
            _ => false,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub struct Overload {
    pub name: &'static str,
    /// cel-go's overload ID.
    pub id: &'static str,
    /// Whether the first parameter is the target of a method call.
    pub member: bool,
    pub params: &'static [Param],
    pub result: Param,
    pub call: Implementation,
    /// `None` means a cost of 1.
    pub cost: Option<CostFn>,
    /// Whether `cost` applies only if the checker chose this overload alone.
    pub cost_needs_resolution: bool,
    /// The operand that is a regular expression. A constant one is compiled with the program.
    pub regex_operand: Option<usize>,
    /// Whether the implementation receives lists of any item type, and checks the items itself.
    pub checks_items: bool,
}

impl Overload {
    pub const fn global(
        name: &'static str,
        id: &'static str,
        params: &'static [Param],
        result: Param,
        call: Implementation,
    ) -> Self {
        Self {
            name,
            id,
            member: false,
            params,
            result,
            call,
            cost: None,
            cost_needs_resolution: false,
            regex_operand: None,
            checks_items: false,
        }
    }

    pub const fn member(
        name: &'static str,
        id: &'static str,
        params: &'static [Param],
        result: Param,
        call: Implementation,
    ) -> Self {
        Self { member: true, ..Self::global(name, id, params, result, call) }
    }

    /// Sets a cost that upstream selects by function name.
    #[must_use]
    pub const fn cost(self, cost: CostFn) -> Self {
        Self { cost: Some(cost), ..self }
    }

    /// Sets a cost that upstream selects by overload ID. A call that is dispatched at run time has no ID and costs 1.
    #[must_use]
    pub const fn cost_if_resolved(self, cost: CostFn) -> Self {
        Self { cost: Some(cost), cost_needs_resolution: true, ..self }
    }

    #[must_use]
    pub const fn regex(self, operand: usize) -> Self {
        Self { regex_operand: Some(operand), ..self }
    }

    /// For a function that upstream binds once for all of its overloads.
    #[must_use]
    pub const fn checking_items(self) -> Self {
        Self { checks_items: true, ..self }
    }

    #[inline]
    pub fn accepts(&self, operands: &[Value<'_>]) -> bool {
        self.params.len() == operands.len()
            && self.params.iter().zip(operands).all(|pair| match pair {
                (Param::List(_), Value::List(_)) if self.checks_items => true,
                (param, value) => param.accepts(value),
            })
    }
}

/// The evaluation that an implementation runs in.
///
/// The evaluator has charged the overload's cost and one reading of each string operand. An implementation accounts
/// with `meter` for its allocations and for any longer loop, before it starts them.
pub struct CallContext<'c> {
    pub meter: &'c mut Meter,
    pub authorizer: Option<&'c dyn Authorizer>,
    /// The compiled [`Overload::regex_operand`], if it is a constant.
    pub constant_pattern: Option<&'c Pattern>,
}

impl<'c> CallContext<'c> {
    /// Returns the compiled form of the regex operand `source`, and accounts for one search of `text`.
    pub fn pattern(&mut self, source: &str, text: &str) -> Result<Cow<'c, Pattern>, EvalError> {
        let pattern = match self.constant_pattern {
            Some(pattern) => Cow::Borrowed(pattern),
            None if source.len() > REGEX_BYTES_MAX => return Err(EvalError::CostLimit),
            None => {
                let mut patterns = Patterns::with_work_limit(self.meter.work_left());
                let compiled = patterns.compile_strict(source);
                self.meter.work(patterns.work())?;
                Cow::Owned(compiled.map_err(EvalError::new)?)
            }
        };
        self.meter.work(pattern.cost(text).saturating_mul(4))?;
        Ok(pattern)
    }
}

/// The implementation of an overload that the planner replaces with a node of its own.
pub fn planned<'a>(_: &mut CallContext<'_>, _: &[Value<'a>]) -> EvalResult<'a> {
    Err(EvalError::no_such_overload())
}

pub fn operand_size(operands: &[Value<'_>], index: usize) -> u64 {
    operands.get(index).map_or(1, Value::size)
}

/// The cost of reading the first operand once.
pub fn first_operand_cost(operands: &[Value<'_>]) -> u64 {
    traversal_cost(operand_size(operands, 0))
}
