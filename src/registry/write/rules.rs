//! Evaluates the validation rules of a custom resource, on the pool if they are expensive.

use futures::future::BoxFuture;
use serde_json::Value;

use shoal_cel::RUNTIME_BUDGET;
use shoal_kube::json::at;
use shoal_kube::status::Cause;
use shoal_kube::structural::{RuleWrite, Schema, Violation};
use shoal_world::pool;

/// The cost that rules may use on the request's own thread. It takes less than a millisecond.
const INLINE_BUDGET: u64 = 20_000;

/// After these faults, values may lack the types, fields or size limits that the rules and their estimates assume.
const BLOCKING_REASONS: [&str; 5] =
    ["FieldValueNotSupported", "FieldValueRequired", "FieldValueTooLong", "FieldValueTooMany", "FieldValueTypeInvalid"];

/// Adds the failures of the rules to `causes`, which holds those of the schema. Returns the warnings.
pub(super) fn evaluate<'a>(
    schema: &'a Schema,
    subresource: Option<&'a str>,
    old: Option<&'a Value>,
    new: &'a Value,
    causes: &'a mut Vec<Cause>,
) -> BoxFuture<'a, Vec<String>> {
    Box::pin(async move {
        if subresource.is_none() && old.is_some_and(|old| is_finalization(old, new)) {
            return Vec::new();
        }
        if causes.iter().any(|cause| BLOCKING_REASONS.contains(&cause.reason)) {
            let detail = "some validation rules were not checked because the object was invalid; \
                          correct the existing errors to complete validation";
            causes.push(Cause::invalid("<nil>", &Value::Null, detail));
            return Vec::new();
        }
        let write = RuleWrite { old, new, is_subresource: subresource.is_some() };
        let mut outcome = schema.evaluate_rules(write, INLINE_BUDGET);
        if outcome.is_out_of_budget {
            outcome = pool::offload(async { schema.evaluate_rules(write, RUNTIME_BUDGET) }).await;
        }
        causes.extend(outcome.violations.into_iter().map(Cause::from));
        let warning = |Violation { path, message, .. }| format!("{path}: {message}");
        let uncompiled = schema.rule_faults().describe_uncompiled("openAPIV3Schema").filter(|_| subresource.is_none());
        outcome.ratcheted.into_iter().map(warning).chain(uncompiled).collect()
    })
}

/// Whether an update changes only the metadata of a deleted object. No rule may keep its finalizers in place.
fn is_finalization(old: &Value, new: &Value) -> bool {
    !at(old, "/metadata/deletionTimestamp").is_null()
        && at(old, "/metadata/generation") == at(new, "/metadata/generation")
}
