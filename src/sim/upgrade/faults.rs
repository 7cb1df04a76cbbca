//! The planted faults of the scenario `upgrade`. Each wraps the planner.

use std::time::Duration;

use shoal_procedure::upgrade::node::{NodeActivity, NodeUpgradeReport, ObservedCluster};
use shoal_procedure::upgrade::operation::{UpgradeGoal, UpgradeOperation, UpgradePhase};
use shoal_procedure::upgrade::planner::{self, UpgradeAction};

/// The names for `SHOAL_MUTANT`.
pub const ALL: [&str; 6] = [
    "assume-voters-are-up",
    "raise-level-without-finalize",
    "finalize-without-absent-nodes",
    "skip-health-gate",
    "skip-settle-time",
    "succeed-without-absent-nodes",
];

/// The planner's action, with the fault `planted`.
pub(super) fn plan(planted: &str, operation: &UpgradeOperation, mut cluster: ObservedCluster) -> Option<UpgradeAction> {
    let is_finalizing = operation.goal == UpgradeGoal::Finalize;
    match planted {
        "assume-voters-are-up" => assume_voters_are_up(operation, &mut cluster),
        "finalize-without-absent-nodes" if is_finalizing => cluster.nodes.retain(|node| node.report.is_some()),
        "succeed-without-absent-nodes" if !is_finalizing && operation.restarting.is_none() => {
            cluster.nodes.retain(|node| node.report.is_some() || node.is_voter());
        }
        "skip-health-gate" => {
            cluster.healthy_for = Duration::MAX;
            cluster.nodes.iter_mut().filter_map(|node| node.report.as_mut()).for_each(|report| report.problem = None);
        }
        "skip-settle-time" => cluster.healthy_for = Duration::MAX,
        _ => {}
    }
    match planner::next(operation, &cluster)? {
        UpgradeAction::Record(next)
            if planted == "raise-level-without-finalize"
                && next.phase == UpgradePhase::Succeeded
                && cluster.feature_level < cluster.supported_level() =>
        {
            Some(UpgradeAction::RaiseLevel)
        }
        action => Some(action),
    }
}

/// Gives every silent voter but the restarting one the report of another node.
fn assume_voters_are_up(operation: &UpgradeOperation, cluster: &mut ObservedCluster) {
    let Some((_, other)) = cluster.reports().last() else { return };
    let assumed = NodeUpgradeReport { activity: NodeActivity::Idle, prepared: Some(operation.id), ..other.clone() };
    for node in &mut cluster.nodes {
        if node.is_voter() && operation.restarting.as_ref() != Some(&node.name) {
            node.report.get_or_insert_with(|| assumed.clone());
        }
    }
}
