//! The parts of a PodDisruptionBudget that its controller and the eviction API share.

use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

use crate::{select, write};
use shoal_model::Timestamp;
use shoal_model::selector::LabelSelector;

/// The condition that reports whether a pod may be evicted.
pub const CONDITION: &str = "DisruptionAllowed";

/// The pods of a budget: none without a selector, all of the namespace with an empty one.
pub fn selector(budget: &PodDisruptionBudget) -> Option<LabelSelector> {
    budget.spec.as_ref()?.selector.as_ref().map(select::of_object)
}

/// Takes one disruption from a budget for the eviction of `pod`.
pub fn spend(status: &mut PodDisruptionBudgetStatus, pod: &str, now: Timestamp) {
    status.disrupted_pods.get_or_insert_default().insert(pod.to_owned(), write::time(now));
    allow(status, status.disruptions_allowed.unwrap_or(0) - 1, None, now);
}

/// Sets `disruptionsAllowed` and the condition.
pub fn allow(status: &mut PodDisruptionBudgetStatus, allowed: i32, failure: Option<&str>, now: Timestamp) {
    let (so, reason) = match failure {
        Some(_) => ("False", "SyncFailed"),
        None if allowed > 0 => ("True", "SufficientPods"),
        None => ("False", "InsufficientPods"),
    };
    status.disruptions_allowed = Some(allowed);
    let all = status.conditions.get_or_insert_default();
    let since =
        all.iter().find(|one| one.type_ == CONDITION && one.status == so).map(|one| one.last_transition_time.clone());
    let place = all.iter().position(|one| one.type_ == CONDITION).unwrap_or(all.len());
    all.retain(|one| one.type_ != CONDITION);
    all.insert(
        place,
        Condition {
            type_: CONDITION.into(),
            status: so.into(),
            reason: reason.into(),
            message: failure.unwrap_or_default().into(),
            observed_generation: status.observed_generation,
            last_transition_time: since.unwrap_or(write::time(now)),
        },
    );
}
