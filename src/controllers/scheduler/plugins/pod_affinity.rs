//! `InterPodAffinity`: the pod's terms about other pods, and theirs about it, as counts by topology domain.

use std::collections::BTreeMap;

use super::nodes::DomainCounts;
use super::{Inputs, MAX_SCORE, Nodes, Plugin, Prepared, Reservation, Unfit};
use crate::scheduler::demand::Demand;
use crate::scheduler::node::NodeState;
use crate::scheduler::selection::{AffinityTerm, LabelBits, TermKind};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_plan::Snapshot;

/// What the required affinity of a placed pod for this one counts as a preference (`hardPodAffinityWeight`).
const REQUIRED_WEIGHT: i64 = 1;

struct PodAffinity<'s> {
    inputs: Inputs<'s>,
    /// The terms of its required affinity.
    required: Vec<&'s AffinityTerm>,
    /// Whether it matches them all itself: then the first pod of its kind may go anywhere.
    matches_itself: bool,
    /// Pods that match them all, and how many are counted there.
    wanted: ByTopology,
    wanted_total: i64,
    /// Pods that it must keep away from.
    avoided: ByTopology,
    /// Pods that must be kept away from it.
    repelling: ByTopology,
    weights: ByTopology,
}

/// Counts for each topology key that has come up.
#[derive(Default)]
struct ByTopology {
    /// A vector, because it is iterated for each node.
    counts: Vec<DomainCounts>,
    positions: BTreeMap<String, usize>,
}

pub(super) fn prepare<'s>(inputs: Inputs<'s>, nodes: &Nodes<'s>, _: &[usize]) -> Prepared<'s> {
    let terms = &inputs.demand.footprint.extras().terms;
    let required: Vec<_> = terms.iter().filter(|term| term.kind == TermKind::With).collect();
    let [mut wanted, avoided, repelling, weights]: [ByTopology; 4] = Default::default();
    for term in &required {
        wanted.add(term, nodes, 0, 0);
    }
    let matches_itself = required.iter().all(|term| inputs.demand.is_among(&term.pods, inputs.snapshot));
    let mut plugin =
        PodAffinity { inputs, required, matches_itself, wanted, wanted_total: 0, avoided, repelling, weights };
    nodes.each_pod(!terms.is_empty(), |placed| plugin.reserve(placed, nodes));
    Some(Box::new(plugin))
}

pub(super) fn requeue(demand: &Demand, changed: &[&Object], snapshot: &Snapshot) -> bool {
    let mut required =
        demand.footprint.extras().terms.iter().filter(|term| !matches!(term.kind, TermKind::Preferred(_)));
    required.any(|term| {
        changed.iter().any(|one| {
            one.key.is(id::NODES) || one.key.is(id::NAMESPACES) || term.pods.covers(one, LabelBits::of(one), snapshot)
        })
    })
}

impl Plugin for PodAffinity<'_> {
    fn filter(&self, at: usize, _: &NodeState) -> Option<Unfit<'_>> {
        let is_first = self.wanted_total == 0 && self.matches_itself;
        if !self.wanted.counts.iter().all(|counts| counts.of(at).is_some_and(|count| count > 0 || is_first)) {
            Some(Unfit::incurable("node(s) didn't match pod affinity rules"))
        } else if self.avoided.sum(at) > 0 {
            Some(Unfit::curable("node(s) didn't match pod anti-affinity rules"))
        } else {
            (self.repelling.sum(at) > 0)
                .then_some(Unfit::curable("node(s) didn't satisfy existing pods anti-affinity rules"))
        }
    }

    fn spans_nodes(&self) -> bool {
        [&self.wanted, &self.avoided, &self.repelling].iter().any(|keys| !keys.counts.is_empty())
    }

    fn rank(&self, feasible: &[usize]) -> Option<Vec<i64>> {
        self.weights.counts.first()?;
        let sums: Vec<i64> = feasible.iter().map(|at| self.weights.sum(*at)).collect();
        let least = *sums.iter().min()?;
        let range = Some(sums.iter().max()? - least).filter(|range| *range > 0)?;
        Some(sums.into_iter().map(|sum| (MAX_SCORE as f64 * ((sum - least) as f64 / range as f64)) as i64).collect())
    }

    fn reserve(&mut self, Reservation { at, pod, delta, nominated }: Reservation<'_>, nodes: &Nodes<'_>) {
        let Inputs { demand, snapshot, .. } = self.inputs;
        if !nominated && self.required.iter().all(|term| pod.is_among(&term.pods, snapshot)) {
            let counted = self.wanted.counts.iter_mut().filter_map(|counts| counts.add(at, delta));
            self.wanted_total += delta * counted.count() as i64;
        }
        for term in demand.footprint.extras().terms.iter().filter(|term| pod.is_among(&term.pods, snapshot)) {
            match term.kind {
                TermKind::With => {}
                TermKind::Without => self.avoided.add(term, nodes, at, delta),
                TermKind::Preferred(weight) => self.weights.add(term, nodes, at, delta * weight),
            }
        }
        for term in pod.footprint.extras().terms.iter().filter(|term| demand.is_among(&term.pods, snapshot)) {
            match term.kind {
                TermKind::With => self.weights.add(term, nodes, at, delta * REQUIRED_WEIGHT),
                TermKind::Without => self.repelling.add(term, nodes, at, delta),
                TermKind::Preferred(weight) => self.weights.add(term, nodes, at, delta * weight),
            }
        }
    }
}

impl ByTopology {
    fn add(&mut self, term: &AffinityTerm, nodes: &Nodes<'_>, at: usize, delta: i64) {
        let position = self.positions.get(&term.topology_key).copied().unwrap_or(self.counts.len());
        if position == self.counts.len() {
            self.positions.insert(term.topology_key.clone(), position);
            self.counts.push(nodes.counts(&term.topology_key));
        }
        if let Some(counts) = self.counts.get_mut(position) {
            counts.add(at, delta);
        }
    }

    fn sum(&self, at: usize) -> i64 {
        self.counts.iter().filter_map(|counts| counts.of(at)).sum()
    }
}
