//! Runs validating policies and enforces their verdicts: denials, warnings and audit annotations.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use super::selection::{Denial, Invocation, PolicyRun, PolicySet, cause};
use crate::admission::external::Matched;
use shoal_kube::status::{Reason, Status};
use shoal_policy::definition::ValidationAction;
use shoal_policy::expression::{Effort, ExpressionInputs, error_type};
use shoal_policy::validating::{self, FailedValidation, PolicyVerdict};

/// The audit annotation of a failed validation whose binding has the action `Audit`.
const FAILURE_ANNOTATION: &str = "validation.policy.admission.k8s.io/validation_failure";

/// The results of all policies so far.
struct Findings<'r, 's> {
    run: &'r PolicyRun<'r>,
    /// As in Kubernetes, all policies are evaluated, and the client gets the first denial.
    denial: Option<(Denial<'s>, Reason)>,
    /// The distinct values of each audit annotation.
    annotations: BTreeMap<String, Vec<String>>,
}

/// The object and the old object in the version that a policy matched.
struct Versioned<'v> {
    version: (bool, &'static str),
    object: Cow<'v, Value>,
    old: Cow<'v, Value>,
}

pub(super) async fn validate(run: &PolicyRun<'_>, policies: &PolicySet, object: &Value) -> Result<(), Status> {
    let (invocations, denials) = policies.select(run, object).await;
    let denial = denials.into_iter().next().map(|denial| (denial, Reason::Invalid));
    let mut findings = Findings { run, denial, annotations: BTreeMap::new() };
    let mut previous: Option<Versioned<'_>> = None;
    for invocation in &invocations {
        if invocation.params().is_empty() {
            continue;
        }
        let matched = &invocation.matched;
        let versioned = match previous.take().filter(|known| known.version == version_of(matched)) {
            Some(known) => Ok(known),
            None => convert(run, matched, object).await,
        };
        let versioned = match versioned {
            Ok(versioned) => previous.insert(versioned),
            Err(_) if run.ignores_failures_of(invocation.policy) => continue,
            Err(status) => {
                let message = format!("failed to configure binding: failed to convert object version: {status}");
                findings.deny(invocation, message, Reason::Invalid);
                continue;
            }
        };
        let evaluate = |inputs: &ExpressionInputs<'_>, effort: &mut Effort| {
            validating::validate(invocation.policy, inputs, effort)
        };
        for params in invocation.params() {
            let inputs = [&*versioned.object, &*versioned.old, params];
            let (verdict, took) = run.external.evaluate(matched, inputs, &evaluate).await;
            findings.add(invocation, verdict, took);
        }
    }
    findings.finish(object)
}

impl<'s> Findings<'_, 's> {
    fn add(&mut self, invocation: &Invocation<'s>, verdict: PolicyVerdict, took: Duration) {
        let policy = invocation.policy;
        let ignores_failures = self.run.ignores_failures_of(policy);
        self.run.external.observe_conditions([&policy.name, "policy", "validate"], &verdict.conditions, took);
        for failure in verdict.failures {
            if failure.is_error && ignores_failures {
                self.observe(invocation, &failure.message, "allow", took);
                continue;
            }
            for action in &invocation.binding.actions {
                let label = self.enforce(invocation, *action, &failure);
                self.observe(invocation, &failure.message, label, took);
            }
        }
        for message in verdict.annotation_errors.into_iter().filter(|_| !ignores_failures) {
            self.observe(invocation, &message, "deny", took);
            self.deny(invocation, message, Reason::Invalid);
        }
        for (key, value) in verdict.annotations {
            let values = self.annotations.entry(format!("{}/{key}", policy.name)).or_default();
            if !values.contains(&value) {
                values.push(value);
            }
        }
    }

    /// Returns the label `enforcement_action` of the metrics.
    fn enforce(
        &mut self,
        invocation: &Invocation<'s>,
        action: ValidationAction,
        failure: &FailedValidation,
    ) -> &'static str {
        let policy = &invocation.policy.name;
        let binding = invocation.binding;
        match action {
            ValidationAction::Deny => {
                self.deny(invocation, failure.message.clone(), failure.reason);
                "deny"
            }
            ValidationAction::Warn => {
                self.run.request.warnings.add(format!(
                    "Validation failed for ValidatingAdmissionPolicy '{policy}' with binding '{}': {}",
                    binding.name, failure.message
                ));
                "warn"
            }
            ValidationAction::Audit => {
                let actions: Vec<&str> = binding.actions.iter().map(|action| action.as_str()).collect();
                let value = json!([{
                    "message": failure.message,
                    "policy": policy,
                    "binding": binding.name,
                    "expressionIndex": failure.index,
                    "validationActions": actions,
                }]);
                self.run.request.audit.add(FAILURE_ANNOTATION, value.to_string());
                "audit"
            }
        }
    }

    fn deny(&mut self, invocation: &Invocation<'s>, message: String, reason: Reason) {
        self.denial.get_or_insert_with(|| (invocation.denial(message), reason));
    }

    fn observe(&self, invocation: &Invocation<'_>, message: &str, action: &str, took: Duration) {
        let labels = [
            ("policy", invocation.policy.name.as_str()),
            ("policy_binding", invocation.binding.name.as_str()),
            ("error_type", error_type(message)),
            ("enforcement_action", action),
        ];
        let metrics = self.run.request.metrics;
        metrics.validating_policy_checks.increment(&labels);
        metrics.validating_policy_duration.observe(&labels, took);
    }

    fn finish(self, object: &Value) -> Result<(), Status> {
        let request = self.run.request;
        for (key, values) in self.annotations {
            request.audit.add(key, values.join(", "));
        }
        let Some((denial, reason)) = self.denial else { return Ok(()) };
        let binding = denial.binding.map_or_default(|name| format!(" with binding '{name}'"));
        let message =
            format!("ValidatingAdmissionPolicy '{}'{binding} denied request: {}", denial.policy, denial.message);
        let forbidden = request.forbidden(object, &message);
        Err(Status { code: reason.code(), reason, causes: vec![cause(message)], ..forbidden })
    }
}

async fn convert<'v>(run: &PolicyRun<'v>, matched: &Matched, object: &'v Value) -> Result<Versioned<'v>, Status> {
    Ok(Versioned {
        version: version_of(matched),
        object: run.external.to_matched(matched, object).await?,
        old: run.external.to_matched(matched, run.request.old.unwrap_or(&Value::Null)).await?,
    })
}

/// The two versions of an Event are both `v1`, but only one of them is the requested one.
fn version_of(matched: &Matched) -> (bool, &'static str) {
    (matched.is_requested(), matched.version())
}
