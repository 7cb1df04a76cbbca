//! Function calls: dispatch by the types of the operands, and the charge before the call.

use super::Evaluator;
use crate::ast::operator;
use crate::error::EvalError;
use crate::function::{CallContext, EvalResult};
use crate::program::CallNode;
use crate::value::Value;

impl<'a> Evaluator<'_, 'a> {
    #[inline(never)]
    pub(super) fn call(&mut self, call: &'a CallNode) -> EvalResult<'a> {
        if call.operands.len() > 2 {
            return self.call_with_many(call);
        }
        let mut values = [Value::Null, Value::Null];
        let mut failure = None;
        for (operand, value) in call.operands.iter().zip(&mut values) {
            match self.eval(operand) {
                Ok(found) => *value = found,
                Err(error) if error.is_fatal() => return Err(error),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        self.dispatch(call, values.get(..call.operands.len()).unwrap_or_default(), failure)
    }

    #[inline(never)]
    fn call_with_many(&mut self, call: &'a CallNode) -> EvalResult<'a> {
        let mut values = Vec::with_capacity(call.operands.len());
        for operand in &call.operands {
            values.push(self.eval(operand)?);
        }
        self.dispatch(call, &values, None)
    }

    /// A call is charged even if an operand has failed. Null stands for that operand.
    #[inline(never)]
    fn dispatch(&mut self, call: &'a CallNode, operands: &[Value<'a>], failure: Option<EvalError>) -> EvalResult<'a> {
        let chosen = call.overloads.iter().find(|overload| overload.accepts(operands));
        let priced =
            chosen.or(call.overloads.first()).filter(|overload| call.resolved || !overload.cost_needs_resolution);
        self.meter.work(operands.iter().map(Value::byte_len).sum::<usize>() / 8)?;
        self.meter.charge(priced.and_then(|overload| overload.cost).map_or(1, |cost| cost(operands)))?;
        if let Some(error) = failure {
            return Err(error);
        }
        let overload = chosen.ok_or_else(|| no_such_overload(call, operands))?;
        let mut context = CallContext {
            meter: &mut self.meter,
            authorizer: self.activation.authorizer,
            constant_pattern: call.pattern.as_ref(),
        };
        let outcome = (overload.call)(&mut context, operands);
        if let Err(EvalError::Failed(message)) = &outcome {
            // Some messages quote a whole operand.
            self.meter.work(message.len())?;
        }
        outcome
    }
}

/// cel-go has three wordings, depending on how the function is bound.
#[cold]
fn no_such_overload(call: &CallNode, operands: &[Value<'_>]) -> EvalError {
    let name = &*call.name;
    match name {
        operator::IN | "contains" | "startsWith" | "endsWith" => EvalError::no_such_overload(),
        _ if name.contains('_') || matches!(name, "size" | "matches") => {
            let is_supported = |first: &Value<'_>| {
                let mut overloads = crate::functions::lookup(name).iter();
                matches!(first, Value::String(_) | Value::Duration(_) | Value::Timestamp(_))
                    || overloads.any(|overload| overload.params.first().is_some_and(|param| param.accepts(first)))
            };
            if operands.first().is_some_and(is_supported) {
                EvalError::no_such_overload()
            } else {
                EvalError::new(format!("no such overload: {name}"))
            }
        }
        _ => {
            let types: Vec<&str> = operands.iter().map(Value::type_name).collect();
            EvalError::new(format!("no such overload: {name}({})", types.join(", ")))
        }
    }
}
