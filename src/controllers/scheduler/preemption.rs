//! Preemption: on which node pods of lower priority make room at the least cost, and which.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use rand::{Rng, RngExt as _};

use super::evaluation::Evaluation;
use super::node::{NodeState, PlacedPod};
use super::plugins::{Nodes, Reservation};
use super::report;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::selector::LabelSelector;
use shoal_model::{ObjectKey, SharedSort as _, Timestamp};
use shoal_plan::Snapshot;
use shoal_plan::select;

/// Nodes that are compared, once one is found on which no budget is broken (`minCandidateNodesAbsolute`).
const CANDIDATES: usize = 100;

/// A node, and the pods that must leave it.
pub(super) struct Preemption {
    pub at: usize,
    pub victims: Vec<PlacedPod>,
    /// How many of them a disruption budget does not allow to go.
    violations: usize,
}

/// Disruption budgets by namespace, read when they are first needed, and what this round has spent of each.
#[derive(Default)]
pub(super) struct DisruptionAllowances {
    known: BTreeMap<Arc<str>, Vec<(ObjectKey, LabelSelector, Arc<PodDisruptionBudget>)>>,
    spent: BTreeMap<ObjectKey, i32>,
}

/// The best node to make room on.
///
/// # Errors
/// Why there is none, as `FailedScheduling` words it.
pub(super) fn choose(
    evaluation: &mut Evaluation<'_>,
    nodes: &Nodes<'_>,
    budgets: &mut DisruptionAllowances,
    rng: &mut dyn Rng,
) -> Result<Preemption, String> {
    if evaluation.inputs.demand.spec.preemption_policy.as_deref() == Some("Never") {
        return Err("not eligible due to preemptionPolicy=Never.".into());
    }
    let mut possible = evaluation.diagnosis(nodes).preemptible.clone();
    let first = rng.random_range(0..=possible.len());
    possible.rotate_left(first);
    let mut found: Vec<Preemption> = Vec::new();
    let mut harmless = false;
    for (at, node) in nodes.among(&possible) {
        found.extend(fewest_victims(evaluation, nodes, (at, node), budgets));
        harmless |= found.last().is_some_and(|last| last.violations == 0);
        if harmless && found.len() >= CANDIDATES {
            break;
        }
    }
    let best = found.into_iter().min_by_key(Preemption::cost);
    let best = best.ok_or_else(|| report::no_preemption(nodes.count(), evaluation.diagnosis(nodes)))?;
    for victim in &best.victims {
        for (budget, _) in budgets.covering(&victim.object, evaluation.inputs.snapshot) {
            *budgets.spent.entry(budget).or_default() += 1;
        }
    }
    Ok(best)
}

/// Takes all pods of lower priority away, then puts back each that leaves enough room: first those that a budget protects, the more
/// important before the others.
fn fewest_victims(
    evaluation: &mut Evaluation<'_>,
    nodes: &Nodes<'_>,
    (at, node): (usize, &NodeState),
    budgets: &mut DisruptionAllowances,
) -> Option<Preemption> {
    let suppose = |evaluation: &mut Evaluation<'_>, pod: &PlacedPod, delta| {
        evaluation.suppose(Reservation { at, pod, delta, nominated: false }, nodes);
    };
    let priority = evaluation.inputs.demand.footprint.priority;
    let (lower, others): (Vec<_>, Vec<_>) =
        node.pods.iter().cloned().partition(|pod| pod.footprint.priority < priority);
    let mut node = NodeState::holding(Arc::clone(&node.info), others);
    lower.iter().for_each(|pod| suppose(evaluation, pod, -1));
    if !evaluation.fits(at, &node) {
        lower.iter().for_each(|pod| suppose(evaluation, pod, 1));
        return None;
    }
    let mut found = Preemption { at, victims: Vec::new(), violations: 0 };
    for (protected, pod) in budgets.protected_first(lower, evaluation.inputs.snapshot) {
        node.add(pod.clone());
        suppose(evaluation, &pod, 1);
        if !evaluation.fits(at, &node) {
            node.remove(&pod);
            suppose(evaluation, &pod, -1);
            found.violations += usize::from(protected);
            found.victims.push(pod);
        }
    }
    found.victims.iter().for_each(|pod| suppose(evaluation, pod, 1));
    Some(found)
}

impl Preemption {
    /// In kube-scheduler's order: broken budgets, the highest priority, the sum of priorities, the number of victims, their age.
    fn cost(&self) -> impl Ord + use<> {
        let foremost = self.victims.iter().map(importance).max();
        let sum: i64 = self.victims.iter().map(|pod| i64::from(pod.footprint.priority) - i64::from(i32::MIN)).sum();
        (self.violations, foremost.map(|(priority, _)| priority), sum, self.victims.len(), foremost)
    }
}

impl DisruptionAllowances {
    /// The pods in the order in which they are spared, each with whether its going would break a budget.
    fn protected_first(&mut self, mut pods: Vec<PlacedPod>, snapshot: &Snapshot) -> Vec<(bool, PlacedPod)> {
        pods.shared_sort_by_key(|pod| (pod.object.is_terminating(), Reverse(importance(pod))));
        let mut left = BTreeMap::new();
        let mut breaks = |(budget, allowed): &(ObjectKey, i32)| {
            let left = left.entry(budget.clone()).or_insert(*allowed);
            *left -= 1;
            *left < 0
        };
        let judge =
            |pod: PlacedPod| (self.covering(&pod.object, snapshot).into_iter().filter(&mut breaks).count() > 0, pod);
        let mut judged: Vec<_> = pods.into_iter().map(judge).collect();
        judged.shared_sort_by_key(|(protected, _)| !protected);
        judged
    }

    /// The budgets that the pod's going counts against, with what each still allows.
    fn covering(&mut self, pod: &Object, snapshot: &Snapshot) -> Vec<(ObjectKey, i32)> {
        let read = |object: &Arc<Object>| {
            let budget = object.view::<PodDisruptionBudget>().ok()?;
            Some((object.key.clone(), select::of_object(budget.spec.as_ref()?.selector.as_ref()?), budget))
        };
        let namespace = &pod.key.namespace;
        let all = self.known.entry(Arc::clone(namespace));
        let all = all
            .or_insert_with(|| snapshot.list(id::POD_DISRUPTION_BUDGETS, Some(namespace)).filter_map(read).collect());
        let covering = all.iter().filter(|(_, selector, _)| !pod.is_terminating() && select::matches(selector, pod));
        let left = covering.map(|(key, _, budget)| {
            let allowed = budget.status.as_ref().and_then(|status| status.disruptions_allowed).unwrap_or(0);
            (key.clone(), allowed - self.spent.get(key).unwrap_or(&0))
        });
        left.collect()
    }
}

/// By priority; among equals, the older pod is the more important.
fn importance(pod: &PlacedPod) -> (i32, Reverse<Timestamp>) {
    (pod.footprint.priority, Reverse(created(&pod.object)))
}

pub(super) fn created(pod: &Object) -> Timestamp {
    pod.meta.creation_timestamp.as_ref().map(|time| Timestamp::from(time.0)).unwrap_or_default()
}
