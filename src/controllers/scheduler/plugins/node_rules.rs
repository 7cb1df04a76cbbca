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
    Some(Box::new(rule(otherwise, |node| !wanted.iter().any(|port| is_taken(port, node)))))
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

pub fn is_taken((protocol, address, number): &HostPort, node: &NodeState) -> bool {
    let everywhere = |address: &str| matches!(address, "" | "0.0.0.0" | "::");
    let overlaps = |other: &str| other == address || everywhere(other) || everywhere(address);
    let mut taken = node.pods.iter().flat_map(|pod| &pod.footprint.extras().ports);
    node.info.own_port == Some(*number)
        || taken.any(|other| (&other.0, &other.2) == (protocol, number) && overlaps(&other.1))
}
