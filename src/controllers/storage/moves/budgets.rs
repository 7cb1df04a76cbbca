//! PodDisruptionBudgets. A move stops all its pods together, so each budget must allow all of its pods among them.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetStatus};

use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::Timestamp;
use shoal_plan::{Command, Snapshot, disruption_budget, readiness, select, write};
use shoal_procedure::volume_move::coordinator::StopClearance;

/// A budget, and the pods that would be charged to it.
struct Charge<'s> {
    budget: &'s Arc<Object>,
    status: PodDisruptionBudgetStatus,
    pods: Vec<&'s str>,
}

impl Charge<'_> {
    fn is_current(&self) -> bool {
        self.status.observed_generation >= self.budget.meta.generation
    }

    fn is_allowed(&self) -> bool {
        self.is_current() && self.status.disruptions_allowed.unwrap_or(0) >= write::counter(self.pods.len())
    }

    fn is_never_allowed(&self) -> bool {
        let at_best = self.status.expected_pods.unwrap_or(0) - self.status.desired_healthy.unwrap_or(0);
        self.is_current() && !self.is_allowed() && at_best < write::counter(self.pods.len())
    }
}

/// The name of a budget that never allows the eviction of `pod`. A budget with an owner does not count, because
/// database operators react to the cordon with a switchover.
pub(super) fn blocking(pod: &Arc<Object>, snapshot: &Snapshot) -> Option<String> {
    let is_unowned = |budget: &Object| budget.meta.owner_references.iter().flatten().next().is_none();
    let all = charges(&[pod], snapshot);
    let charge = all.iter().find(|charge| charge.is_never_allowed() && is_unowned(charge.budget))?;
    Some(charge.budget.key.name.to_string())
}

/// Refuses if a budget would forbid the stop even with all of its pods healthy.
pub(super) fn clearance(pods: &[&Arc<Object>], snapshot: &Snapshot) -> StopClearance {
    let mut clearance = StopClearance::Granted;
    for charge in charges(pods, snapshot).iter().filter(|charge| !charge.is_allowed()) {
        let Charge { budget, pods, .. } = charge;
        let name = format!("PodDisruptionBudget {}/{}", budget.key.namespace, budget.key.name);
        if charge.is_never_allowed() {
            let pods = pods.join(", ");
            return StopClearance::Refused(format!(
                "{name} never allows pod {pods} to stop; change it, or run `shoal volume move --ignore-budgets`"
            ));
        }
        clearance = StopClearance::Wait(format!("{name} does not allow pod {} to stop now", pods.join(", ")));
    }
    clearance
}

/// Takes the disruptions from the budgets, as the eviction API does. A concurrent eviction causes a conflict.
pub(super) fn charge(pods: &[&Arc<Object>], snapshot: &Snapshot, now: Timestamp) -> Result<Vec<Command>, DecodeError> {
    let mut commands = Vec::new();
    for Charge { budget, mut status, pods } in charges(pods, snapshot) {
        for pod in pods {
            disruption_budget::spend(&mut status, pod, now);
        }
        let mut body = budget.value()?;
        write::set(&mut body, "status", write::to_value(budget, &status)?);
        commands.push(write::replace(budget, Some("status"), body));
    }
    Ok(commands)
}

/// A pod that is not Ready does not count as healthy, so stopping it costs nothing.
fn charges<'s>(pods: &[&'s Arc<Object>], snapshot: &'s Snapshot) -> Vec<Charge<'s>> {
    let is_healthy =
        |pod: &Object| !pod.is_terminating() && pod.view::<Pod>().is_ok_and(|pod| readiness::is_ready(&pod));
    let Some(first) = pods.first() else { return Vec::new() };
    let charge = |budget: &'s Arc<Object>| {
        let typed = budget.view::<PodDisruptionBudget>().ok()?;
        let selector = disruption_budget::selector(&typed)?;
        let status = typed.status.clone().unwrap_or_default();
        let is_charged = |name: &str| status.disrupted_pods.as_ref().is_some_and(|all| all.contains_key(name));
        let selected = pods.iter().copied().filter(|pod| is_healthy(pod) && select::matches(&selector, pod));
        let pods: Vec<_> = selected.map(|pod| &*pod.key.name).filter(|name| !is_charged(name)).collect();
        (!pods.is_empty()).then_some(Charge { budget, status, pods })
    };
    snapshot.list(id::POD_DISRUPTION_BUDGETS, Some(&first.key.namespace)).filter_map(charge).collect()
}
