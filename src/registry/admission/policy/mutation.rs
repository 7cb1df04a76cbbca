//! Runs mutating policies in the order of their names.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;

use super::selection::{Denial, Invocation, PolicyRun, PolicySet, cause};
use crate::admission::plugin::Reinvocation;
use shoal_kube::json::text;
use shoal_kube::status::{Reason, Status};
use shoal_policy::conditions::ConditionOutcome;
use shoal_policy::expression::{Effort, ExpressionInputs, error_type};
use shoal_policy::mutating::{self, PolicyMutation};

/// Maximum number of failures that a denial lists.
const MAX_CAUSES: usize = 100;

/// The binding and parameter names of the `IfNeeded` policies that ran in the first pass. Only they run in the second.
#[derive(Default)]
struct Reinvocable(BTreeSet<(String, String)>);

pub(super) async fn mutate(
    run: &PolicyRun<'_>,
    policies: &PolicySet,
    object: &mut Value,
    reinvocation: &mut Reinvocation,
) -> Result<(), Status> {
    let (invocations, mut denials) = policies.select(run, object).await;
    let reason = if denials.is_empty() { Reason::Invalid } else { Reason::Forbidden };
    let is_second_pass = reinvocation.is_second_pass();
    for invocation in &invocations {
        for params in invocation.params() {
            let key = || (invocation.binding.name.clone(), text(params, "/metadata/name").to_owned());
            if is_second_pass && !reinvocation.with_state(|ran: &mut Reinvocable| ran.0.contains(&key())) {
                continue;
            }
            let errors = match invoke(run, invocation, params, object).await {
                Ok(None) => continue,
                Ok(Some(errors)) => errors,
                Err(status) => vec![format!("failed to convert object version: {status}")],
            };
            if invocation.policy.is_reinvoked {
                reinvocation.with_state(|ran: &mut Reinvocable| ran.0.insert(key()));
            }
            if !run.ignores_failures_of(invocation.policy) {
                denials.extend(errors.into_iter().map(|message| invocation.denial(message)));
                denials.truncate(MAX_CAUSES);
            }
        }
    }
    let causes: Vec<_> = denials.iter().map(|denial| cause(describe(denial))).collect();
    let Some(first) = causes.first() else { return Ok(()) };
    // As in Kubernetes, the code is 403 whatever the reason.
    Err(Status { reason, message: first.message.clone(), causes, ..run.request.forbidden(object, "") })
}

/// Applies a policy to `object`. Returns its errors, or `None` if a match condition is false.
async fn invoke(
    run: &PolicyRun<'_>,
    invocation: &Invocation<'_>,
    params: &Value,
    object: &mut Value,
) -> Result<Option<Vec<String>>, Status> {
    let external = run.external;
    let matched = &invocation.matched;
    let resource = matched.resource(run.request.resource);
    let subresource = run.request.subresource.unwrap_or_default();
    let evaluate = |inputs: &ExpressionInputs<'_>, effort: &mut Effort| {
        mutating::mutate(invocation.policy, resource, subresource, inputs, effort)
    };
    let (outcome, took) = {
        let current = external.to_matched(matched, object).await?;
        let old = external.to_matched(matched, run.request.old.unwrap_or(&Value::Null)).await?;
        external.evaluate(matched, [&*current, &*old, params], &evaluate).await
    };
    observe(run, invocation, &outcome, took);
    if let Some(mutated) = outcome.object {
        *object = external.to_requested(matched, mutated).await?;
    }
    Ok(match outcome.conditions {
        ConditionOutcome::Matched => Some(outcome.results.into_iter().filter_map(Result::err).collect()),
        ConditionOutcome::Excluded(_) => None,
        ConditionOutcome::Failed(message) => Some(vec![message]),
    })
}

fn observe(run: &PolicyRun<'_>, invocation: &Invocation<'_>, outcome: &PolicyMutation, took: Duration) {
    let policy = invocation.policy.name.as_str();
    run.external.observe_conditions([policy, "policy", "admit"], &outcome.conditions, took);
    for result in &outcome.results {
        let error = result.as_ref().err().map_or("no_error", |message| error_type(message));
        let labels = [("policy", policy), ("policy_binding", invocation.binding.name.as_str()), ("error_type", error)];
        run.request.metrics.mutating_policy_checks.increment(&labels);
        run.request.metrics.mutating_policy_duration.observe(&labels, took);
    }
}

fn describe(Denial { policy, binding, message }: &Denial<'_>) -> String {
    match binding {
        Some(binding) => format!("policy '{policy}' with binding '{binding}' denied request: {message}"),
        None => format!("policy {policy:?} denied request: {message}"),
    }
}
