//! `PodTopologySpread`: hard and soft constraints, and the default ones for pods of a service or a controller.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::TopologySpreadConstraint;

use super::nodes::DomainCounts;
use super::{Inputs, MAX_SCORE, Nodes, Plugin, Prepared, Reservation, Unfit};
use crate::scheduler::demand::Demand;
use crate::scheduler::node::NodeState;
use crate::scheduler::selection::{LabelBits, PodSelection, with_label_keys};
use crate::scheduler::spec;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::selector::LabelSelector;
use shoal_plan::Snapshot;
use shoal_plan::{owner, select};

const HOSTNAME: &str = "kubernetes.io/hostname";
/// Topology keys and skews of the soft constraints of a pod that has none, as in kube-scheduler.
const DEFAULTS: [(&str, i32); 2] = [(HOSTNAME, 3), ("topology.kubernetes.io/zone", 5)];

struct Spread<'s> {
    snapshot: &'s Snapshot,
    hard: Vec<Constraint>,
    soft: Vec<Constraint>,
    /// The soft ones are the defaults: nodes that lack one of their labels are scored by the other.
    defaulted: bool,
}

struct Constraint {
    pods: PodSelection,
    max_skew: i64,
    by_hostname: bool,
    /// 1 where the pod itself is among those that are counted.
    itself: i64,
    /// By node: whether its pods count.
    included: Vec<bool>,
    counts: DomainCounts,
    /// How many domains have each count; the first key is the global minimum.
    histogram: BTreeMap<i64, usize>,
    minimum: i64,
    /// With fewer domains than `minDomains` the minimum is zero.
    enough_domains: bool,
}

pub(super) fn prepare<'s>(inputs: Inputs<'s>, nodes: &Nodes<'s>, asked: &[usize]) -> Prepared<'s> {
    let stated = inputs.demand.spec.topology_spread_constraints.as_deref().unwrap_or_default();
    let constraints = |hard: bool| {
        let chosen = || stated.iter().filter(|one| is_hard(one) == hard);
        let needed: Vec<_> = chosen().map(|one| nodes.counts(&one.topology_key)).collect();
        chosen().map(|one| Constraint::new(inputs, nodes, one, selection(inputs.demand, one), &needed)).collect()
    };
    let defaulted = stated.is_empty();
    let soft = if defaulted { defaults(inputs, nodes, asked)? } else { constraints(false) };
    let mut plugin = Spread { snapshot: inputs.snapshot, hard: constraints(true), soft, defaulted };
    nodes.each_pod(true, |placed| plugin.reserve(placed, nodes));
    Some(Box::new(plugin))
}

pub(super) fn requeue(demand: &Demand, changed: &[&Object], snapshot: &Snapshot) -> bool {
    demand.spec.topology_spread_constraints.iter().flatten().filter(|one| is_hard(one)).any(|constraint| {
        let pods = selection(demand, constraint);
        changed.iter().any(|one| one.key.is(id::NODES) || pods.covers(one, LabelBits::of(one), snapshot))
    })
}

impl Plugin for Spread<'_> {
    fn filter(&self, at: usize, _: &NodeState) -> Option<Unfit<'_>> {
        self.hard.iter().find_map(|constraint| match constraint.counts.of(at) {
            None => {
                Some(Unfit::incurable("node(s) didn't match pod topology spread constraints (missing required label)"))
            }
            Some(count) => (count + constraint.itself - constraint.minimum > constraint.max_skew)
                .then_some(Unfit::curable("node(s) didn't match pod topology spread constraints")),
        })
    }

    fn spans_nodes(&self) -> bool {
        !self.hard.is_empty()
    }

    /// A pod in the same domain costs the more, the more domains there are to choose from.
    fn rank(&self, feasible: &[usize]) -> Option<Vec<i64>> {
        self.soft.first()?;
        let is_scored = |at: &usize| self.defaulted || self.soft.iter().all(|one| one.counts.of(*at).is_some());
        let scored: Vec<usize> = feasible.iter().copied().filter(is_scored).collect();
        let mut costs = vec![0.0; scored.len()];
        for one in &self.soft {
            let domains = if one.by_hostname { scored.len() } else { one.counts.domains(scored.iter().copied()) };
            let (each, allowance) = (((domains + 2) as f64).ln(), (one.max_skew - 1) as f64);
            for (cost, at) in costs.iter_mut().zip(&scored) {
                *cost += one.counts.of(*at).map_or(0.0, |count| count as f64 * each + allowance);
            }
        }
        let costs: Vec<i64> = costs.into_iter().map(|cost| (cost + 0.5) as i64).collect();
        let (least, most) = (*costs.iter().min()?, *costs.iter().max()?);
        let score = |cost: i64| (MAX_SCORE * (most + least - cost)).checked_div(most).unwrap_or(MAX_SCORE);
        let mut costs = scored.iter().zip(costs).peekable();
        Some(
            feasible
                .iter()
                .map(|at| costs.next_if(|(next, _)| *next == at).map_or(0, |(_, cost)| score(cost)))
                .collect(),
        )
    }

    fn reserve(&mut self, Reservation { at, pod, delta, .. }: Reservation<'_>, _: &Nodes<'_>) {
        for one in self.hard.iter_mut().chain(&mut self.soft) {
            // An empty selector counts no pod here, unlike everywhere else in Kubernetes.
            if pod.is_among(&one.pods, self.snapshot) && !one.pods.is_unrestricted() && !pod.object.is_terminating() {
                one.count(at, delta);
            }
        }
    }
}

impl Constraint {
    /// Only nodes that are in a domain of each `needed` topology count.
    fn new(
        inputs: Inputs<'_>,
        nodes: &Nodes<'_>,
        stated: &TopologySpreadConstraint,
        pods: PodSelection,
        needed: &[DomainCounts],
    ) -> Self {
        let any_labels = stated.node_affinity_policy.as_deref() == Some("Ignore");
        let any_taints = stated.node_taints_policy.as_deref() != Some("Honor");
        let includes = |(at, node): (usize, &NodeState)| {
            needed.iter().all(|topology| topology.of(at).is_some())
                && (any_labels || inputs.demand.selects(&node.info))
                && (any_taints || inputs.demand.tolerates(&node.info))
        };
        let included: Vec<bool> = nodes.iter().map(includes).collect();
        let counts = nodes.counts(&stated.topology_key);
        let domains = counts.domains(included.iter().enumerate().filter_map(|(at, is)| is.then_some(at)));
        Self {
            max_skew: stated.max_skew.into(),
            by_hostname: stated.topology_key == HOSTNAME,
            itself: inputs.demand.is_among(&pods, inputs.snapshot).into(),
            histogram: [(0, domains)].into(),
            minimum: 0,
            enough_domains: domains as i64 >= stated.min_domains.unwrap_or(1).into(),
            pods,
            included,
            counts,
        }
    }

    fn count(&mut self, at: usize, delta: i64) {
        if self.included.get(at) != Some(&true) {
            return;
        }
        let Some(count) = self.counts.add(at, delta).filter(|_| self.enough_domains) else { return };
        *self.histogram.entry(count).or_default() += 1;
        if let Some(others @ 2..) = self.histogram.remove(&(count - delta)) {
            self.histogram.insert(count - delta, others - 1);
        }
        self.minimum = self.histogram.keys().next().copied().unwrap_or(0);
    }
}

fn defaults(inputs: Inputs<'_>, nodes: &Nodes<'_>, asked: &[usize]) -> Option<Vec<Constraint>> {
    let siblings = (asked.len() > 1).then(|| siblings(inputs)).filter(|selector| !selector.is_empty())?;
    let pods = PodSelection::beside(&inputs.demand.pod, Some(siblings));
    let constraint = |(key, max_skew): (&str, i32)| {
        let stated = TopologySpreadConstraint { topology_key: key.into(), max_skew, ..Default::default() };
        Constraint::new(inputs, nodes, &stated, pods.clone(), &[])
    };
    Some(DEFAULTS.map(constraint).into())
}

/// Pods of the same services and the same controller.
fn siblings(Inputs { demand, snapshot, index, .. }: Inputs<'_>) -> LabelSelector {
    let pod = &*demand.pod;
    let selects =
        |labels: &&BTreeMap<String, String>| labels.iter().all(|(key, value)| select::label(pod, key) == Some(value));
    let of_services =
        index.service_selectors(&pod.key.namespace).filter(selects).map(|labels| select::of_map(Some(labels)));
    let controller = |resource| snapshot.get(&owner::controller_key(pod, resource)?);
    let of_controller = match controller(id::REPLICATION_CONTROLLERS) {
        Some(controller) => Some(select::of_map(spec::selector(controller).as_ref())),
        None => controller(id::REPLICA_SETS)
            .or_else(|| controller(id::STATEFUL_SETS))
            .and_then(|set| Some(select::of_object(&spec::selector(set)?))),
    };
    LabelSelector { requirements: of_services.chain(of_controller).flat_map(|one| one.requirements).collect() }
}

fn selection(demand: &Demand, stated: &TopologySpreadConstraint) -> PodSelection {
    let labels = with_label_keys(&demand.pod, stated.label_selector.as_ref(), stated.match_label_keys.as_deref(), None);
    PodSelection::beside(&demand.pod, labels)
}

fn is_hard(constraint: &TopologySpreadConstraint) -> bool {
    constraint.when_unsatisfiable == "DoNotSchedule"
}
