//! Evaluates a `ValidatingAdmissionPolicy` for one request and one parameter object.

use crate::conditions::ConditionOutcome;
use crate::definition::{AdmissionPolicy, CompiledValidation, PolicyPrograms};
use crate::expression::{Effort, Evaluator, ExpressionFailure, ExpressionInputs};
use shoal_cel::budget::RUNTIME_BUDGET;
use shoal_kube::status::Reason;

/// A longer result of a `messageExpression` is replaced by the static message, as in Kubernetes.
const MESSAGE_BYTES_MAX: usize = 5 << 10;
/// The value of an audit annotation is truncated to this length, as in Kubernetes.
const ANNOTATION_BYTES_MAX: usize = 10 << 10;

/// The result of a policy, before its `failurePolicy` and the binding's `validationActions` are applied.
#[derive(Debug)]
pub struct PolicyVerdict {
    pub conditions: ConditionOutcome,
    /// In the order of `validations`.
    pub failures: Vec<FailedValidation>,
    /// The key and the value of each audit annotation that has a value.
    pub annotations: Vec<(String, String)>,
    /// Errors of audit annotations. They deny the request whatever the `validationActions`, unless failures are ignored.
    pub annotation_errors: Vec<String>,
}

/// A validation that is false or could not be evaluated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailedValidation {
    /// The index in `validations`; zero if the policy failed as a whole.
    pub index: usize,
    pub message: String,
    pub reason: Reason,
    /// Whether the evaluation failed, so that the `failurePolicy` applies.
    pub is_error: bool,
}

/// Evaluates the match conditions, the validations and the audit annotations of `policy`.
pub fn validate(policy: &AdmissionPolicy, inputs: &ExpressionInputs<'_>, effort: &mut Effort) -> PolicyVerdict {
    let mut verdict = PolicyVerdict {
        conditions: ConditionOutcome::Matched,
        failures: Vec::new(),
        annotations: Vec::new(),
        annotation_errors: Vec::new(),
    };
    let Some(programs) = policy.programs(effort) else { return verdict };
    verdict.conditions = programs.conditions.evaluate(inputs, effort);
    let evaluated = match &verdict.conditions {
        ConditionOutcome::Matched => evaluate(programs, inputs, effort, &mut verdict),
        ConditionOutcome::Excluded(_) => Ok(()),
        ConditionOutcome::Failed(message) => Err(message.clone()),
    };
    if let Err(message) = evaluated {
        verdict.failures = vec![FailedValidation::error(0, message)];
        verdict.annotations.clear();
        verdict.annotation_errors.clear();
    }
    verdict
}

impl FailedValidation {
    fn error(index: usize, message: String) -> Self {
        Self { index, message, reason: Reason::Invalid, is_error: true }
    }
}

/// Fails if a budget is used up.
fn evaluate(
    programs: &PolicyPrograms,
    inputs: &ExpressionInputs<'_>,
    effort: &mut Effort,
    verdict: &mut PolicyVerdict,
) -> Result<(), String> {
    let request = programs.used.request(inputs);
    let mut evaluator = Evaluator::new(inputs, programs.used, &request, &programs.variables, RUNTIME_BUDGET, effort);
    for (index, validation) in programs.validations.iter().enumerate() {
        match evaluator.evaluate(&validation.expression) {
            Ok(value) if value.as_bool() == Some(true) => {}
            Ok(_) => verdict.failures.push(match message(validation, &mut evaluator) {
                Ok(message) => FailedValidation { index, message, reason: validation.reason, is_error: false },
                Err(error) => FailedValidation::error(index, format!("failed messageExpression: {error}")),
            }),
            Err(ExpressionFailure::Failed(message)) => verdict.failures.push(FailedValidation::error(index, message)),
            Err(failure) => return Err(failure.into_message()),
        }
    }
    evaluator.start_budget(RUNTIME_BUDGET);
    for (key, expression) in &programs.annotations {
        match evaluator.evaluate(expression) {
            Ok(value) => {
                let mut value = value.as_str().unwrap_or_default().trim().to_owned();
                value.truncate(value.floor_char_boundary(ANNOTATION_BYTES_MAX));
                verdict.annotations.extend((!value.is_empty()).then(|| (key.clone(), value)));
            }
            Err(ExpressionFailure::Failed(message)) => verdict.annotation_errors.push(message),
            Err(failure) => return Err(failure.into_message()),
        }
    }
    Ok(())
}

/// The first usable one of `messageExpression`, `message` and the expression itself. Fails if the budget is used up.
fn message<'a>(validation: &'a CompiledValidation, evaluator: &mut Evaluator<'a, '_>) -> Result<String, String> {
    match validation.message_expression.as_ref().map(|expression| evaluator.evaluate(expression)) {
        Some(Ok(value)) => {
            let message = value.as_str().unwrap_or_default().trim();
            if !message.is_empty() && message.len() <= MESSAGE_BYTES_MAX && !message.contains('\n') {
                return Ok(message.to_owned());
            }
        }
        Some(Err(failure @ ExpressionFailure::OutOfBudget)) => return Err(failure.into_message()),
        _ => {}
    }
    if validation.message.is_empty() {
        return Ok(format!("failed expression: {}", validation.expression.source.trim()));
    }
    Ok(validation.message.clone())
}
