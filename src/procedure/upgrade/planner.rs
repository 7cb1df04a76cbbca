//! Decides the next action of a running upgrade, rollback or finalization.

use std::time::Duration;

use super::node::{
    NodeActivity, NodeUpgradeReport, ObservedCluster, ObservedNode, TestPodState, UpgradeCommand, UpgradeRole,
};
use super::operation::{Checksum, UpgradeGoal, UpgradeOffer, UpgradeOperation, UpgradePhase};
use super::rules;

/// How much longer than the health timeout the leader waits, so that a node can return and report its own reason.
pub const RETURN_MARGIN: Duration = Duration::from_secs(45);
/// The reason for a wait during the preflight.
pub const DISTRIBUTING: &str = "nodes are fetching and verifying the binary";
/// The number of concurrent transfers for each node that has the binary.
const TRANSFERS_PER_SOURCE: usize = 2;
/// The longest wait for the test pod before a restart.
const TEST_POD_TIMEOUT: Duration = Duration::from_secs(20);

/// One action of the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UpgradeAction {
    /// Do nothing, for this reason.
    Wait(String),
    /// Send commands to these nodes. A lost command is planned again.
    Send(Vec<(String, UpgradeCommand)>),
    /// Replace the stored record, unless it has changed.
    Record(UpgradeOperation),
    /// Raise the feature level as far as all replicas support.
    RaiseLevel,
}

/// The next action; `None` if the operation has ended. `cluster` must have been observed after `operation` was read.
pub fn next(operation: &UpgradeOperation, cluster: &ObservedCluster) -> Option<UpgradeAction> {
    if !operation.is_running() {
        return None;
    }
    let planner = UpgradePlanner { operation, cluster };
    let is_overdue = cluster.stalled_for > operation.gate.timeout() + RETURN_MARGIN;
    Some(match planner.plan() {
        UpgradeAction::Wait(reason) if is_overdue => planner.stop(&format!("timed out: {reason}")),
        UpgradeAction::Send(commands) if is_overdue => {
            let node = commands.first().map_or("", |(node, _)| node);
            planner.stop(&format!("timed out: node {node} does not execute the leader's command; see its log"))
        }
        UpgradeAction::RaiseLevel if is_overdue => planner.stop("timed out raising the feature level"),
        action => action,
    })
}

/// The next action of the checks that precede the first restart; `None` once every node has passed them.
pub fn preflight(operation: &UpgradeOperation, cluster: &ObservedCluster) -> Option<UpgradeAction> {
    let UpgradeGoal::Upgrade(offer) = &operation.goal else { return None };
    let planner = UpgradePlanner { operation, cluster };
    planner.stop_on_failure().or_else(|| planner.check_preconditions(offer))
}

/// The node on which the leader must create a test pod now. A rollback needs none, so that nothing prevents it.
pub fn test_pod_node<'a>(operation: &'a UpgradeOperation, cluster: &ObservedCluster) -> Option<&'a str> {
    let name = operation.restarting.as_deref().filter(|_| matches!(operation.goal, UpgradeGoal::Upgrade(_)))?;
    let (_, report) = cluster.reports().find(|(node, _)| node.name == name)?;
    let is_due = match operation.ran_test_pod {
        None => report.activity == NodeActivity::Idle && pending_target(&operation.goal, report).is_some(),
        Some(has_run) => has_run && report.activity == NodeActivity::OnTrial,
    };
    is_due.then_some(name)
}

/// The binary that a node has yet to switch to.
pub fn pending_target<'a>(goal: &'a UpgradeGoal, report: &'a NodeUpgradeReport) -> Option<&'a Checksum> {
    match goal {
        UpgradeGoal::Upgrade(offer) => {
            let target = offer.checksum_for(&report.architecture);
            (report.running.sha256 != *target).then_some(target)
        }
        UpgradeGoal::Rollback => report.previous.as_ref().map(|previous| &previous.sha256),
        UpgradeGoal::Finalize => None,
    }
}

/// The number of other voters that must work when one of `voters` restarts. Fewer than three cannot keep a quorum.
pub fn required_others(voters: usize) -> usize {
    (voters / 2 + 1).min(voters.saturating_sub(1))
}

struct UpgradePlanner<'a> {
    operation: &'a UpgradeOperation,
    cluster: &'a ObservedCluster,
}

impl UpgradePlanner<'_> {
    fn plan(&self) -> UpgradeAction {
        if let Some(action) = self.stop_on_failure().or_else(|| self.supervise_trial()) {
            return action;
        }
        match (&self.operation.goal, &self.operation.restarting) {
            (UpgradeGoal::Finalize, _) => self.finalize(),
            (_, Some(node)) => self.restart(node),
            (UpgradeGoal::Upgrade(offer), None) => self.check_preconditions(offer).unwrap_or_else(|| self.choose()),
            (UpgradeGoal::Rollback, None) => self.choose(),
        }
    }

    fn stop_on_failure(&self) -> Option<UpgradeAction> {
        self.cluster.reports().find_map(|(node, report)| {
            let failure = report.failure.as_ref().filter(|failure| failure.operation == self.operation.id)?;
            let cause = match &self.cluster.test_pod {
                TestPodState::Waiting(why) | TestPodState::Failed(why) if self.operation.ran_test_pod == Some(true) => {
                    format!("; the test pod did not succeed: {why}")
                }
                _ => String::new(),
            };
            Some(self.stop(&format!("node {}: {}{cause}", node.name, failure.message)))
        })
    }

    /// The health gate. It also ends a trial that an earlier operation began.
    fn supervise_trial(&self) -> Option<UpgradeAction> {
        let Some((node, report)) = self.cluster.find(NodeActivity::OnTrial) else {
            let (node, _) = self.cluster.find(NodeActivity::Restarting)?;
            return Some(UpgradeAction::Wait(format!("node {} is restarting", node.name)));
        };
        Some(match report.problem.clone().or_else(|| self.test_pod_problem(&node.name)) {
            Some(problem) => UpgradeAction::Wait(format!("node {} {problem}", node.name)),
            None if self.cluster.healthy_for < self.operation.gate.settle() => {
                UpgradeAction::Wait(format!("node {} must stay healthy", node.name))
            }
            None => send(node, UpgradeCommand::Confirm(report.running.sha256.clone())),
        })
    }

    fn test_pod_problem(&self, node: &str) -> Option<String> {
        match &self.cluster.test_pod {
            _ if test_pod_node(self.operation, self.cluster) != Some(node) => None,
            TestPodState::Succeeded => None,
            TestPodState::Absent => Some("has not run a test pod".to_owned()),
            TestPodState::Waiting(why) | TestPodState::Failed(why) => Some(format!("has not run a test pod: {why}")),
        }
    }

    /// Records whether the node can run a pod with its former binary. If it cannot, the upgrade may deliver the fix.
    fn test_before_restart(&self) -> Option<UpgradeAction> {
        let node = test_pod_node(self.operation, self.cluster)?;
        let is_overdue = self.cluster.stalled_for >= TEST_POD_TIMEOUT.min(self.operation.gate.timeout() / 2);
        let has_run = match self.cluster.test_pod {
            TestPodState::Succeeded => true,
            TestPodState::Failed(_) => false,
            _ if is_overdue => false,
            _ => return Some(UpgradeAction::Wait(format!("node {node} is running a test pod"))),
        };
        Some(UpgradeAction::Record(UpgradeOperation { ran_test_pod: Some(has_run), ..self.operation.clone() }))
    }

    /// The reason why `node` must not restart now. A rollback is urgent, and does not wait for transfers.
    fn restart_hold(&self, node: &ObservedNode) -> Option<String> {
        let transfer = self.cluster.transfer().filter(|_| self.operation.goal != UpgradeGoal::Rollback);
        self.quorum_risk(node).or(transfer)
    }

    /// No node is chosen until every node is healthy and has accepted the binary.
    fn check_preconditions(&self, offer: &UpgradeOffer) -> Option<UpgradeAction> {
        if let Some(node) = self.cluster.absent() {
            return Some(UpgradeAction::Wait(node.absence()));
        }
        self.distribute(offer).or_else(|| {
            let mut reports = self.cluster.reports();
            let problem = reports.find_map(|(node, report)| Some((&node.name, report.problem.as_ref()?)));
            problem.map(|(node, problem)| UpgradeAction::Wait(format!("node {node} {problem}")))
        })
    }

    /// `None` once every node has accepted its binary.
    fn distribute(&self, offer: &UpgradeOffer) -> Option<UpgradeAction> {
        if self.cluster.reports().all(|(_, report)| self.has_binary(report)) {
            return None;
        }
        let commands: Vec<_> = offer.checksums().flat_map(|sha256| self.transfers(offer, sha256)).collect();
        if commands.is_empty() {
            return Some(UpgradeAction::Wait(DISTRIBUTING.to_owned()));
        }
        Some(UpgradeAction::Send(commands))
    }

    /// Every node that has a binary serves it to others, so the time grows with the logarithm of the cluster's size.
    fn transfers(&self, offer: &UpgradeOffer, sha256: &Checksum) -> Vec<(String, UpgradeCommand)> {
        let needs = |report: &NodeUpgradeReport| offer.checksum_for(&report.architecture) == sha256;
        let nodes = self.cluster.reports().filter(|(_, report)| needs(report));
        let (sources, lacking): (Vec<_>, Vec<_>) = nodes.partition(|(_, report)| self.has_binary(report));
        let (busy, idle): (Vec<_>, Vec<_>) =
            lacking.into_iter().partition(|(_, report)| report.activity == NodeActivity::Preparing);
        let prepare = |source: Option<&ObservedNode>| UpgradeCommand::Prepare {
            operation: self.operation.id,
            offer: offer.clone(),
            source: source.map(|source| source.name.clone()),
            feature_level: self.cluster.feature_level,
        };
        let Some(&(first, _)) = idle.first() else { return Vec::new() };
        if sources.is_empty() && busy.is_empty() {
            return match self.cluster.reports().find(|(node, _)| node.name == offer.uploaded_to) {
                Some((node, report)) if self.has_binary(report) => vec![(first.name.clone(), prepare(Some(node)))],
                // If it refuses its own binary, it deletes all uploads, and a failed transfer would hide the reason.
                Some((_, report)) if !needs(report) => Vec::new(),
                _ => vec![(offer.uploaded_to.clone(), prepare(None))],
            };
        }
        let slots = (sources.len() * TRANSFERS_PER_SOURCE).saturating_sub(busy.len());
        let pairs = idle.iter().zip(sources.iter().cycle().skip(busy.len())).take(slots);
        pairs.map(|(&(node, _), &(source, _))| (node.name.clone(), prepare(Some(source)))).collect()
    }

    fn has_binary(&self, report: &NodeUpgradeReport) -> bool {
        pending_target(&self.operation.goal, report).is_none() || report.prepared == Some(self.operation.id)
    }

    /// Records the next node to restart. A rollback passes over unreachable nodes, and waits for them at the end.
    fn choose(&self) -> UpgradeAction {
        let pending =
            self.cluster.reports().filter(|(_, report)| pending_target(&self.operation.goal, report).is_some());
        // A voter without a quorum comes first: its restart costs nothing, and the others wait for it.
        let first = pending.min_by_key(|(node, report)| (node.role, report.has_quorum, &node.name));
        match (first, self.cluster.absent()) {
            (Some((node, _)), _) => match self.restart_hold(node) {
                Some(reason) => UpgradeAction::Wait(reason),
                None => self.record_restarting(Some(node.name.clone())),
            },
            (None, Some(absent)) => UpgradeAction::Wait(absent.absence()),
            (None, None) => self.succeed(match &self.operation.goal {
                UpgradeGoal::Upgrade(offer) => {
                    format!("all nodes run {}", offer.checksums().map(Checksum::short).collect::<Vec<_>>().join(" or "))
                }
                _ => "all nodes run their previous binary".to_owned(),
            }),
        }
    }

    fn restart(&self, name: &str) -> UpgradeAction {
        let Some(node) = self.cluster.nodes.iter().find(|node| node.name == name) else {
            return self.record_restarting(None);
        };
        let Some(report) = &node.report else {
            return UpgradeAction::Wait(format!("node {name} has not returned from its restart"));
        };
        let Some(target) = pending_target(&self.operation.goal, report) else {
            return self.record_restarting(None);
        };
        // The node may have crashed since it was chosen, and must then verify the binary again.
        if let UpgradeGoal::Upgrade(offer) = &self.operation.goal
            && let Some(action) = self.check_preconditions(offer)
        {
            return action;
        }
        if let Some(reason) = self.restart_hold(node) {
            return UpgradeAction::Wait(reason);
        }
        if let Some(action) = self.test_before_restart() {
            return action;
        }
        let timeout_seconds = self.operation.gate.timeout_seconds;
        send(node, UpgradeCommand::Switch { operation: self.operation.id, target: target.clone(), timeout_seconds })
    }

    /// The reason why the restart of `node` would cost the quorum.
    fn quorum_risk(&self, node: &ObservedNode) -> Option<String> {
        if node.role != UpgradeRole::Worker && self.cluster.is_changing_voters {
            return Some("the set of voters is changing".to_owned());
        }
        let voters = self.cluster.nodes.iter().filter(|node| node.is_voter()).count();
        let others = self.cluster.reports().filter(|(other, _)| other.is_voter() && other.name != node.name);
        let remaining = others.filter(|(_, report)| report.has_quorum).count();
        (node.is_voter() && remaining < required_others(voters))
            .then(|| format!("restarting node {} would leave {remaining} of {voters} voters", node.name))
    }

    /// Nodes forget their previous binaries first: none may return to a binary that lacks the new level.
    fn finalize(&self) -> UpgradeAction {
        if let Some(node) = self.cluster.absent() {
            return UpgradeAction::Wait(node.absence());
        }
        if let Some(reason) = rules::mixed_releases(self.cluster) {
            return self.stop(&reason);
        }
        let switched = self.cluster.reports().filter(|(_, report)| report.previous.is_some());
        let commands: Vec<_> = switched
            .map(|(node, report)| (node.name.clone(), UpgradeCommand::Finalize(report.running.sha256.clone())))
            .collect();
        if !commands.is_empty() {
            return UpgradeAction::Send(commands);
        }
        if self.cluster.feature_level < self.cluster.supported_level() {
            return UpgradeAction::RaiseLevel;
        }
        self.succeed(format!("the cluster is at feature level {}", self.cluster.feature_level))
    }

    fn record_restarting(&self, restarting: Option<String>) -> UpgradeAction {
        UpgradeAction::Record(UpgradeOperation { restarting, ran_test_pod: None, ..self.operation.clone() })
    }

    fn succeed(&self, message: String) -> UpgradeAction {
        self.end(UpgradePhase::Succeeded, message)
    }

    fn stop(&self, reason: &str) -> UpgradeAction {
        self.end(UpgradePhase::Stopped, reason.to_owned())
    }

    fn end(&self, phase: UpgradePhase, message: String) -> UpgradeAction {
        UpgradeAction::Record(UpgradeOperation {
            phase,
            message,
            restarting: None,
            ran_test_pod: None,
            ..self.operation.clone()
        })
    }
}

fn send(node: &ObservedNode, command: UpgradeCommand) -> UpgradeAction {
    UpgradeAction::Send(vec![(node.name.clone(), command)])
}
