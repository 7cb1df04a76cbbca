//! PodDisruptionBudgets: how many of the selected pods may be evicted now. The eviction API spends what is counted here.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec, PodDisruptionBudgetStatus};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use rand::Rng;

use crate::workload;
use shoal_kube::json::number;
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::disruption_budget::{CONDITION, allow, selector};
use shoal_plan::{Controller, Follows, Plan, Snapshot, readiness, write};
use shoal_plan::{owner, select};

/// How long a pod whose eviction was granted counts as gone although nobody has deleted it.
const DELETION_TIMEOUT: Duration = Duration::from_mins(2);

/// Keeps the status of budgets. It follows everything, as custom resources can control pods.
#[derive(Debug, Default)]
pub struct DisruptionBudgets;

impl Controller for DisruptionBudgets {
    fn name(&self) -> &'static str {
        "disruption-controller"
    }

    fn follows(&self) -> Follows {
        Follows::Everything
    }

    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        if object.key.is(id::POD_DISRUPTION_BUDGETS) {
            return vec![object.key.clone()];
        }
        if object.key.is(id::CUSTOM_RESOURCE_DEFINITIONS) {
            // It may have gained or lost the scale subresource.
            return snapshot.list(id::POD_DISRUPTION_BUDGETS, None).map(|budget| budget.key.clone()).collect();
        }
        let concerns = |budget: &&Arc<Object>| {
            if object.key.is(id::PODS) {
                budget
                    .view()
                    .ok()
                    .and_then(|view| selector(&view))
                    .is_some_and(|selector| select::matches(&selector, object))
            } else {
                snapshot.owned_by(object.uid()).next().is_some()
            }
        };
        snapshot
            .list(id::POD_DISRUPTION_BUDGETS, Some(&object.key.namespace))
            .filter(concerns)
            .map(|budget| budget.key.clone())
            .collect()
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let mut plan = Plan::default();
        let Some(budget) = snapshot.get(key) else { return Ok(plan) };
        let view = budget.view::<PodDisruptionBudget>()?;
        let (selector, seen) = (selector(&view), view.status.clone().unwrap_or_default());
        let is_selected = |pod: &&Arc<Object>| selector.as_ref().is_some_and(|selector| select::matches(selector, pod));
        let pods: Vec<_> = snapshot.list(id::PODS, Some(&key.namespace)).filter(is_selected).collect();
        let mut status = PodDisruptionBudgetStatus { observed_generation: budget.meta.generation, ..seen.clone() };
        let healthy = count_healthy(&pods, &mut status, now, &mut plan)?;
        let counts = expect(&view.spec.clone().unwrap_or_default(), &pods, snapshot);
        let (expected, desired) = counts.clone().unwrap_or_default();
        (status.current_healthy, status.expected_pods, status.desired_healthy) =
            (Some(healthy), Some(expected), Some(desired));
        allow(
            &mut status,
            if expected > 0 { (healthy - desired).max(0) } else { 0 },
            counts.as_ref().err().map(String::as_str),
            now,
        );
        if status != seen {
            plan.commands.push(write::status(budget, &status, &[CONDITION])?);
            plan.commands.extend(match counts {
                Err(why) => Some(write::event(budget, true, "CalculateExpectedPodCountFailed", why)),
                Ok(_) if pods.is_empty() => Some(write::event(budget, false, "NoPods", "No matching pods found")),
                Ok((0, _)) if pods.iter().any(|pod| owner::controller(pod).is_none()) => Some(write::event(
                    budget,
                    true,
                    "UnmanagedPods",
                    "Pods without a controller need an integer minAvailable",
                )),
                Ok(_) => None,
            });
        }
        Ok(plan)
    }
}

/// Pods that are ready and not about to be evicted. Keeps in `disruptedPods` those whose deletion is still expected.
fn count_healthy(
    pods: &[&Arc<Object>],
    status: &mut PodDisruptionBudgetStatus,
    now: Timestamp,
    plan: &mut Plan,
) -> Result<i32, DecodeError> {
    let (granted, mut healthy) = (status.disrupted_pods.take().unwrap_or_default(), 0);
    for pod in pods.iter().filter(|pod| !pod.is_terminating()) {
        match workload::instant(granted.get(&*pod.key.name)) {
            Some(at) if plan.waits((at + DELETION_TIMEOUT).since(now)) => {
                status.disrupted_pods.get_or_insert_default().insert(pod.key.name.to_string(), write::time(at));
            }
            _ => healthy += i32::from(readiness::is_ready(&*pod.view::<Pod>()?)),
        }
    }
    Ok(healthy)
}

/// How many pods there should be, and how many of them must be healthy.
fn expect(spec: &PodDisruptionBudgetSpec, pods: &[&Arc<Object>], snapshot: &Snapshot) -> Result<(i32, i32), String> {
    let share = |limit, all| workload::share(Some(limit), all, true);
    match (&spec.max_unavailable, &spec.min_available) {
        (Some(most), _) => scale(pods, snapshot).map(|all| (all, (all - share(most, all)).max(0))),
        (None, Some(IntOrString::Int(least))) => Ok((write::counter(pods.len()), *least)),
        (None, Some(least)) => scale(pods, snapshot).map(|all| (all, share(least, all))),
        (None, None) => Ok((0, 0)),
    }
}

/// The replicas that the pods' controllers ask for; a Deployment stands for its ReplicaSets.
fn scale(pods: &[&Arc<Object>], snapshot: &Snapshot) -> Result<i32, String> {
    let controller = |object: &Object| snapshot.by_uid(&owner::controller(object)?.uid);
    let mut workloads = BTreeMap::new();
    for pod in pods.iter().filter(|pod| owner::controller(pod).is_some()) {
        let direct = controller(pod).ok_or_else(|| format!("found no controllers for pod {:?}", pod.key.name))?;
        let top = controller(direct).filter(|above| above.key.is(id::DEPLOYMENTS)).unwrap_or(direct);
        workloads.insert(&top.key, top);
    }
    let catalog = snapshot.catalog().current();
    workloads.into_iter().try_fold(0i32, |sum, (key, object)| {
        let row = catalog.of_key(key).filter(|row| row.subresource("scale").is_some());
        let row = row.ok_or_else(|| format!("{} does not implement the scale subresource", &*key.resource))?;
        let pointer =
            row.custom().and_then(|custom| custom.scale.as_ref()).map_or("/spec/replicas", |paths| &paths.replicas);
        let replicas = number(&object.value().map_err(|error| error.to_string())?, pointer);
        Ok(sum.saturating_add(i32::try_from(replicas.max(0)).unwrap_or(i32::MAX)))
    })
}

#[cfg(test)]
mod tests;
