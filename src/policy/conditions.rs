//! The `matchConditions` of webhooks and policies.

use serde_json::Value;

use crate::expression::{Effort, Evaluator, Expression, ExpressionFailure, ExpressionInputs, UsedInputs};
use shoal_cel::budget::MATCH_CONDITIONS_BUDGET;
use shoal_kube::admission_cel::{ExpressionCompiler, ExpressionKind};
use shoal_kube::json::{list, text};

/// Compiled match conditions.
#[derive(Debug)]
pub struct MatchConditions {
    conditions: Vec<(String, Expression)>,
    used: UsedInputs,
}

/// The result of all conditions together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConditionOutcome {
    Matched,
    /// The condition of this name is false.
    Excluded(String),
    /// No condition is false, and at least one has an error. The failure policy decides.
    Failed(String),
}

impl MatchConditions {
    pub fn is_empty(&self) -> bool {
        self.conditions.is_empty()
    }

    /// As in Kubernetes, a false condition takes precedence over the errors of the others.
    pub fn evaluate(&self, inputs: &ExpressionInputs<'_>, effort: &mut Effort) -> ConditionOutcome {
        if self.is_empty() {
            return ConditionOutcome::Matched;
        }
        let request = self.used.request(inputs);
        let mut evaluator = Evaluator::new(inputs, self.used, &request, &[], MATCH_CONDITIONS_BUDGET, effort);
        let mut errors = Vec::new();
        for (name, expression) in &self.conditions {
            match evaluator.evaluate(expression) {
                Ok(value) if value.as_bool() == Some(false) => return ConditionOutcome::Excluded(name.clone()),
                Err(ExpressionFailure::Failed(message)) if !errors.contains(&message) => errors.push(message),
                Err(failure @ ExpressionFailure::OutOfBudget) => {
                    return ConditionOutcome::Failed(failure.into_message());
                }
                _ => {}
            }
        }
        match errors.as_slice() {
            [] => ConditionOutcome::Matched,
            [only] => ConditionOutcome::Failed(only.clone()),
            several => ConditionOutcome::Failed(format!("[{}]", several.join(", "))),
        }
    }

    /// Compiles the conditions of a webhook or a policy's `spec`. One that does not compile fails when it is evaluated.
    pub fn compile(holder: &Value, compiler: &mut ExpressionCompiler) -> Self {
        let compile = |condition: &Value| {
            let source = text(condition, "/expression");
            let program = compiler.compile(ExpressionKind::Condition, source);
            (text(condition, "/name").to_owned(), Expression { source: source.to_owned(), program })
        };
        let conditions: Vec<_> = list(holder, "/matchConditions").iter().map(compile).collect();
        let used = UsedInputs::of(conditions.iter().map(|(_, expression)| &expression.program));
        Self { conditions, used: used.without_namespace() }
    }
}
