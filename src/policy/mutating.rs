//! Evaluates a `MutatingAdmissionPolicy` for one request and one parameter object.

use serde_json::Value;

use crate::conditions::ConditionOutcome;
use crate::definition::{AdmissionPolicy, PolicyPrograms};
use crate::expression::{Effort, Evaluator, Expression, ExpressionFailure, ExpressionInputs};
use shoal_cel::budget::RUNTIME_BUDGET;
use shoal_kube::admission_cel::ExpressionKind;
use shoal_kube::decode::Limits;
use shoal_kube::json::{at, text};
use shoal_kube::resource::Resource;
use shoal_kube::schema::{self, Fault};
use shoal_kube::{default, managed, patch};

/// The effort of copying, checking and defaulting an object that is small enough to be handled in place.
const PATCH_EFFORT: u64 = 2000;
/// The effort of applying one operation of a JSON patch.
const OPERATION_EFFORT: u64 = 200;

/// The result of a policy, before its `failurePolicy` is applied.
#[derive(Debug)]
pub struct PolicyMutation {
    pub conditions: ConditionOutcome,
    /// The object after the mutations that succeeded, with its defaults. `None` if it is unchanged.
    pub object: Option<Value>,
    /// One result for each mutation. As in Kubernetes, a failed mutation does not stop the next one.
    pub results: Vec<Result<(), String>>,
}

/// The type of the object that is mutated.
#[derive(Clone, Copy)]
struct Subject<'a> {
    resource: &'a Resource,
    /// Set for the own type of a subresource, such as `Scale`.
    type_name: Option<&'static str>,
}

/// Evaluates the match conditions of `policy`, and applies its mutations in order. `resource` is the matched version.
pub fn mutate(
    policy: &AdmissionPolicy,
    resource: &Resource,
    subresource: &str,
    inputs: &ExpressionInputs<'_>,
    effort: &mut Effort,
) -> PolicyMutation {
    let mut outcome = PolicyMutation { conditions: ConditionOutcome::Matched, object: None, results: Vec::new() };
    let Some(programs) = policy.programs(effort) else { return outcome };
    outcome.conditions = programs.conditions.evaluate(inputs, effort);
    if outcome.conditions != ConditionOutcome::Matched {
        return outcome;
    }
    // The options of a CONNECT have no published schema, so their kind stands in for the name of the type.
    let own_type =
        resource.subresource(subresource).and_then(|row| row.type_name.or(row.connects().then_some(row.kind)));
    let subject = Subject { resource, type_name: own_type };
    let request = programs.used.request(inputs);
    for (kind, expression) in &programs.mutations {
        let current = ExpressionInputs { object: outcome.object.as_ref().unwrap_or(inputs.object), ..*inputs };
        let patch = evaluate(programs, expression, &current, &request, effort);
        let operations = patch.as_ref().ok().and_then(Value::as_array).map_or(0, Vec::len);
        if !effort.spend(PATCH_EFFORT + OPERATION_EFFORT * operations as u64) {
            break;
        }
        let patched = patch.and_then(|patch| match kind {
            ExpressionKind::JsonPatch => subject.apply_json_patch(current.object, patch),
            _ => subject.apply_configuration(current.object, &patch).map(Some),
        });
        outcome.results.push(patched.map(|patched| {
            if let Some(patched) = patched {
                outcome.object = Some(patched);
            }
        }));
    }
    outcome.object.take_if(|object| object == inputs.object);
    outcome
}

/// Evaluates one mutation to JSON. Each has its own budget, and `variables` see the result of the previous one.
fn evaluate(
    programs: &PolicyPrograms,
    expression: &Expression,
    inputs: &ExpressionInputs<'_>,
    request: &Value,
    effort: &mut Effort,
) -> Result<Value, String> {
    expression.program.as_ref().map_err(String::clone)?;
    let mut evaluator = Evaluator::new(inputs, programs.used, request, &programs.variables, RUNTIME_BUDGET, effort);
    let value = evaluator.evaluate(expression).map_err(ExpressionFailure::into_message)?;
    value.check_type_names().map_err(|cause| format!("type mismatch: {cause}"))?;
    value.to_json().map_err(|cause| format!("the result of the expression is not JSON: {cause}"))
}

impl Subject<'_> {
    fn apply_configuration(self, object: &Value, configuration: &Value) -> Result<Value, String> {
        let apply = || {
            Limits::REQUEST.check(configuration)?;
            let untyped = |cause| format!("failed to convert patch object to typed object: {cause}");
            self.check_fields(configuration, true).map_err(untyped)?;
            let mut merged = object.clone();
            managed::merge_configuration(self.resource, self.type_name, &mut merged, configuration)?;
            self.finish(object, merged)
        };
        apply().map_err(|cause: String| format!("error applying patch: {cause}"))
    }

    /// Returns `None` if a `test` operation fails, which skips the whole patch without an error.
    fn apply_json_patch(self, object: &Value, mut patch: Value) -> Result<Option<Value>, String> {
        // Kubernetes' library accepts a test for null if the field is absent, which policies use as a guard.
        if let Some(operations) = patch.as_array_mut() {
            let mut is_leading = true;
            operations.retain(|operation| {
                is_leading &= text(operation, "/op") == "test";
                !(is_leading && at(operation, "/value").is_null() && at(object, text(operation, "/path")).is_null())
            });
        }
        let patched = match patch::apply(patch::Kind::Json, self.resource.type_name, object, &patch) {
            Ok(patched) => patched,
            Err(status) => {
                let cause = status.message.split_once("in our request: ").map_or(&*status.message, |(_, cause)| cause);
                let is_test = cause.starts_with("testing path ") || cause.starts_with("test operation ");
                return if is_test { Ok(None) } else { Err(format!("JSON Patch: {cause}")) };
            }
        };
        // The unknown fields of a custom resource are pruned.
        let is_strict = self.resource.custom().is_none() || self.type_name.is_some();
        let checked = self.check_fields(&patched, is_strict).and_then(|()| self.finish(object, patched));
        checked.map(Some).map_err(|cause| format!("JSON Patch: {cause}"))
    }

    fn check_fields(self, value: &Value, is_strict: bool) -> Result<(), String> {
        let findings = match self.type_name {
            Some(type_name) if !schema::knows(type_name) => Vec::new(),
            Some(type_name) => schema::check(type_name, value),
            None => self.resource.rules.check(self.resource, value),
        };
        findings.into_iter().try_for_each(|finding| match finding.fault {
            Fault::WrongType(cause) => Err(cause),
            Fault::Unknown if is_strict => Err(format!(".{}: field not declared in schema", finding.path)),
            Fault::Unknown | Fault::SwitchedOff => Ok(()),
        })
    }

    /// Sets the defaults of a mutated object, so that the next mutation sees them.
    fn finish(self, before: &Value, mut after: Value) -> Result<Value, String> {
        if let Some(field) = ["apiVersion", "kind"].into_iter().find(|field| before.get(field) != after.get(field)) {
            return Err(format!("a mutation may not change {field}"));
        }
        if self.type_name.is_none() {
            default::apply(self.resource, &mut after);
        }
        Ok(after)
    }
}
