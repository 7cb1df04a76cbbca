//! Plugins that look at one node alone: cordons, taints, node affinity, host ports, declared features.

use k8s_openapi::api::core::v1::Taint;

use super::{Inputs, MAX_SCORE, Nodes, Plugin, Prepared, Unfit};
use crate::scheduler::footprint::{HostPort, containers};
use crate::scheduler::node::{NodeInfo, NodeState};
use shoal_plan::node_match::{self, UNSCHEDULABLE};
use shoal_plan::pod::restart_rules;

/// A test of nodes, and perhaps a preference among them.
pub(super) struct NodeRule<F> {
    passes: F,
    otherwise: Unfit<'static>,
    /// By node; empty where it is zero for all.
    points: Vec<i64>,
    fewer_is_better: bool,
}

pub(super) fn unschedulable<'s>(Inputs { demand, .. }: Inputs<'s>, _: &Nodes<'s>, _: &[usize]) -> Prepared<'s> {
    let cordon = [Taint { key: UNSCHEDULABLE.into(), effect: "NoSchedule".into(), ..Taint::default() }];
    node_match::untolerated(&demand.spec, &cordon, &["NoSchedule"])?;
    Some(Box::new(rule(Unfit::incurable("node(s) were unschedulable"), |node| !node.info.unschedulable)))
}

pub(super) fn taints<'s>(Inputs { demand, .. }: Inputs<'s>, nodes: &Nodes<'s>, asked: &[usize]) -> Prepared<'s> {
    let avoided = |taint: &&[Taint]| node_match::untolerated(&demand.spec, taint, &["PreferNoSchedule"]).is_some();
    let points = points(nodes, asked, |node| node.taints.chunks(1).filter(avoided).count() as i64);
    let rule = rule(Unfit::incurable("node(s) had untolerated taint(s)"), |node| demand.tolerates(&node.info));
    Some(Box::new(NodeRule { points, fewer_is_better: true, ..rule }))
}

pub(super) fn affinity<'s>(Inputs { demand, .. }: Inputs<'s>, nodes: &Nodes<'s>, asked: &[usize]) -> Prepared<'s> {
    if demand.node_affinity().is_none() && demand.spec.node_selector.is_none() {
        return None;
    }
    let preferred =
        demand.node_affinity().and_then(|all| all.preferred_during_scheduling_ignored_during_execution.as_ref());
    let points = points(nodes, asked, |node| {
        let met = preferred
            .into_iter()
            .flatten()
            .filter(|term| node_match::fits(&term.preference, node.name(), node.labels()));
        met.map(|term| i64::from(term.weight)).sum()
    });
    let otherwise = Unfit::incurable("node(s) didn't match Pod's node affinity/selector");
    Some(Box::new(NodeRule { points, ..rule(otherwise, |node| demand.selects(&node.info)) }))
}

pub(super) fn ports<'s>(Inputs { demand, .. }: Inputs<'s>, _: &Nodes<'s>, _: &[usize]) -> Prepared<'s> {
    let wanted = Some(&demand.footprint.extras().ports).filter(|ports| !ports.is_empty())?;
    let otherwise = Unfit::curable("node(s) didn't have free ports for the requested pod ports");
    Some(Box::new(rule(otherwise, move |node| !is_any_taken(wanted, node))))
}

pub(super) fn features<'s>(Inputs { demand, .. }: Inputs<'s>, _: &Nodes<'s>, _: &[usize]) -> Prepared<'s> {
    let spec = &demand.spec;
    let mut rules = containers(spec).flat_map(|container| container.restart_policy_rules.iter().flatten());
    let needs = [
        rules.any(|rule| rule.action == restart_rules::RESTART_ALL).then_some(restart_rules::NODE_FEATURE),
        (spec.host_network == Some(true) && spec.host_users == Some(false))
            .then_some("UserNamespacesHostNetworkSupport"),
    ];
    needs.iter().flatten().next()?;
    Some(Box::new(rule(Unfit::incurable("node(s) didn't match Pod's required features"), move |node| {
        needs.iter().flatten().all(|need| node.info.features.iter().any(|feature| feature == need))
    })))
}

impl<F: Fn(&NodeState) -> bool> Plugin for NodeRule<F> {
    fn filter(&self, _: usize, node: &NodeState) -> Option<Unfit<'_>> {
        (!(self.passes)(node)).then_some(self.otherwise)
    }

    fn score(&self, _: &NodeState) -> i64 {
        if self.fewer_is_better { MAX_SCORE } else { 0 }
    }

    fn rank(&self, feasible: &[usize]) -> Option<Vec<i64>> {
        self.points.first()?;
        let points = || feasible.iter().map(|at| self.points.get(*at).copied().unwrap_or(0));
        let most = points().max().filter(|most| *most > 0)?;
        let scale = if self.fewer_is_better { -MAX_SCORE } else { MAX_SCORE };
        Some(points().map(|points| scale * points / most).collect())
    }
}

pub(super) fn rule<F: Fn(&NodeState) -> bool>(otherwise: Unfit<'static>, passes: F) -> NodeRule<F> {
    NodeRule { passes, otherwise, points: Vec::new(), fewer_is_better: false }
}

fn points(nodes: &Nodes<'_>, asked: &[usize], of: impl Fn(&NodeInfo) -> i64) -> Vec<i64> {
    let matter = asked.len() > 1 && nodes.among(asked).any(|(_, node)| of(&node.info) > 0);
    if matter { nodes.iter().map(|(_, node)| of(&node.info)).collect() } else { Vec::new() }
}

/// Whether the node or one of its pods uses one of the sorted ports.
pub fn is_any_taken(wanted: &[HostPort], node: &NodeState) -> bool {
    let mut lists = node.pods.iter().map(|pod| pod.footprint.extras().ports.as_slice());
    node.info.own_port.is_some_and(|own| wanted.binary_search_by_key(&own, |port| port.0).is_ok())
        || lists.any(|taken| {
            let (few, many) = if taken.len() < wanted.len() { (taken, wanted) } else { (wanted, taken) };
            few.iter().any(|port| conflicts(port, many))
        })
}

fn conflicts(port: &HostPort, sorted: &[HostPort]) -> bool {
    let (number, protocol, address) = port;
    // The empty address sorts first among the ports with this number and protocol.
    let first = sorted.get(sorted.partition_point(|other| (&other.0, &other.1) < (number, protocol)));
    let first = first.filter(|other| (&other.0, &other.1) == (number, protocol));
    first.is_some_and(|other| address.is_empty() || other.2.is_empty() || sorted.binary_search(port).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_ports_conflict_on_the_same_or_a_wildcard_address() {
        let port = |number: i32, protocol: &str, address: &str| (number, protocol.to_owned(), address.to_owned());
        let taken = [port(53, "UDP", ""), port(80, "TCP", "10.0.0.1"), port(80, "TCP", "10.0.0.3")];
        for (wanted, expected) in [
            (port(53, "UDP", "10.0.0.9"), true),
            (port(53, "TCP", ""), false),
            (port(80, "TCP", ""), true),
            (port(80, "TCP", "10.0.0.2"), false),
            (port(80, "TCP", "10.0.0.3"), true),
            (port(81, "TCP", ""), false),
        ] {
            assert_eq!(conflicts(&wanted, &taken), expected, "{wanted:?}");
        }
    }
}
