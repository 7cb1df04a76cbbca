//! Evaluates admission expressions within Kubernetes' cost budgets.

use serde_json::Value;

use shoal_cel::budget::Budget;
use shoal_cel::library::authz;
pub use shoal_cel::{AccessCheck, AccessDecision, Authorizer};
use shoal_cel::{Activation, Composited, EvalError, Program, Value as CelValue};

/// The effort that an evaluation counts besides its cost, so that many trivial expressions add up too.
const EVALUATION_EFFORT: u64 = 20;

/// Supplies the inputs that few expressions need. Its access checks are for the user of the request.
pub trait ExpressionHost: Authorizer {
    /// The variable `request`.
    fn request(&self) -> Value;

    /// The variable `namespaceObject`; null for a cluster-scoped object.
    fn namespace(&self) -> &Value;

    /// The resource of `authorizer.requestResource`.
    fn request_resource(&self) -> AccessCheck;
}

/// The inputs of a policy or of match conditions. An absent object is null.
#[derive(Clone, Copy)]
pub struct ExpressionInputs<'a> {
    pub object: &'a Value,
    pub old: &'a Value,
    pub params: &'a Value,
    pub host: &'a (dyn ExpressionHost + Sync),
}

/// Limits a trial evaluation on a thread that must not block, in units of CEL cost.
///
/// If the limit is exceeded, the result means nothing, and the caller evaluates again without a limit.
#[derive(Debug, Clone, Copy)]
pub struct Effort {
    /// `None` if only Kubernetes' budgets apply.
    limit: Option<u64>,
    used: u64,
}

/// An expression with its compiled form, or with the reason why it does not compile.
#[derive(Debug)]
pub(crate) struct Expression {
    pub source: String,
    pub program: Result<Program, String>,
}

/// The inputs that a group of expressions reads. The others are not built.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UsedInputs {
    request: bool,
    namespace: bool,
    authorizer: bool,
}

/// Evaluates expressions on one object. They share the values of `variables`.
pub(crate) struct Evaluator<'a, 'e> {
    activation: Activation<'a>,
    budget: Budget,
    /// Whether `effort` made the budget smaller than Kubernetes'.
    is_budget_lowered: bool,
    effort: &'e mut Effort,
}

/// Why an expression has no value, with Kubernetes' message.
#[derive(Debug)]
pub(crate) enum ExpressionFailure {
    Failed(String),
    /// No further expression may run.
    OutOfBudget,
}

impl Effort {
    pub const UNLIMITED: Self = Self { limit: None, used: 0 };

    pub fn limited(units: u64) -> Self {
        Self { limit: Some(units), used: 0 }
    }

    pub fn is_exceeded(&self) -> bool {
        self.limit.is_some_and(|limit| self.used > limit)
    }

    /// The units that are left.
    pub fn remaining(&self) -> u64 {
        self.limit.map_or(u64::MAX, |limit| limit.saturating_sub(self.used))
    }

    /// Counts work, and returns whether it is within the limit.
    pub(crate) fn spend(&mut self, units: u64) -> bool {
        self.used = self.used.saturating_add(units);
        !self.is_exceeded()
    }
}

impl UsedInputs {
    pub fn of<'p>(programs: impl Iterator<Item = &'p Result<Program, String>> + Clone) -> Self {
        let uses = |name| programs.clone().flatten().any(|program| program.uses(name));
        Self {
            request: uses("request"),
            namespace: uses("namespaceObject"),
            authorizer: uses("authorizer") || uses("authorizer.requestResource"),
        }
    }

    /// Builds the variable `request`, or null if no expression reads it.
    pub fn request(self, inputs: &ExpressionInputs<'_>) -> Value {
        if self.request { inputs.host.request() } else { Value::Null }
    }

    /// As in Kubernetes, `namespaceObject` is null in match conditions.
    pub fn without_namespace(self) -> Self {
        Self { namespace: false, ..self }
    }
}

impl<'a, 'e> Evaluator<'a, 'e> {
    /// `request` is the result of [`UsedInputs::request`], and `budget` the cost that all evaluations may have together.
    pub fn new(
        inputs: &ExpressionInputs<'a>,
        used: UsedInputs,
        request: &'a Value,
        variables: &'a [Composited],
        budget: u64,
        effort: &'e mut Effort,
    ) -> Self {
        let mut activation = Activation::new();
        activation.bind("object", CelValue::json(inputs.object));
        activation.bind("oldObject", CelValue::json(inputs.old));
        activation.bind("params", CelValue::json(inputs.params));
        activation.bind("request", CelValue::json(request));
        let namespace = if used.namespace { CelValue::json(inputs.host.namespace()) } else { CelValue::Null };
        activation.bind("namespaceObject", namespace);
        if used.authorizer {
            activation.bind("authorizer", authz::authorizer());
            activation.bind("authorizer.requestResource", authz::request_resource(inputs.host.request_resource()));
            activation.set_authorizer(inputs.host);
        }
        if !variables.is_empty() {
            activation.set_composited("variables", variables);
        }
        let mut evaluator = Self { activation, budget: Budget::new(0), is_budget_lowered: false, effort };
        evaluator.start_budget(budget);
        evaluator
    }

    /// Replaces the budget for the following evaluations.
    pub fn start_budget(&mut self, limit: u64) {
        let lowered = limit.min(self.effort.remaining());
        self.budget = Budget::new(lowered);
        self.is_budget_lowered = lowered < limit;
    }

    pub fn evaluate(&mut self, expression: &'a Expression) -> Result<CelValue<'a>, ExpressionFailure> {
        if !self.effort.spend(EVALUATION_EFFORT) {
            return Err(ExpressionFailure::OutOfBudget);
        }
        let program = expression.program.as_ref();
        let program = program.map_err(|error| ExpressionFailure::Failed(format!("compilation error: {error}")))?;
        let before = self.budget.used();
        let result = program.evaluate(&self.activation, &mut self.budget);
        self.effort.spend(self.budget.used().saturating_sub(before));
        result.map_err(|error| {
            if error != EvalError::OutOfBudget {
                return ExpressionFailure::Failed(format!(
                    "expression '{}' resulted in error: {error}",
                    expression.source
                ));
            }
            if self.is_budget_lowered {
                self.effort.spend(u64::MAX);
            }
            ExpressionFailure::OutOfBudget
        })
    }
}

impl ExpressionFailure {
    pub fn into_message(self) -> String {
        match self {
            Self::Failed(message) => message,
            Self::OutOfBudget => EvalError::OutOfBudget.to_string(),
        }
    }
}

/// The `error_type` label of Kubernetes' policy metrics for a failure with this message.
pub fn error_type(message: &str) -> &'static str {
    if message.starts_with("compilation") {
        "compile_error"
    } else if message.starts_with("validation failed due to running out of cost budget") {
        "out_of_budget"
    } else {
        "invalid_error"
    }
}
