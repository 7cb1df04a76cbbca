//! When an operation may start, and when the feature level may rise without one.

use std::collections::BTreeSet;

use super::node::{NodeActivity, NodeUpgradeReport, ObservedCluster, UpgradeRole};
use super::operation::{UpgradeGoal, UpgradeOperation};
use shoal_model::CollectTree as _;

/// Checks that an operation with `goal` may replace `latest`.
///
/// # Errors
/// A message for the administrator.
pub fn admit(goal: &UpgradeGoal, latest: Option<&UpgradeOperation>, cluster: &ObservedCluster) -> Result<(), String> {
    if let Some(running) = latest.filter(|latest| latest.is_running()) {
        if matches!((goal, &running.goal), (UpgradeGoal::Rollback, UpgradeGoal::Upgrade(_))) {
            return Ok(());
        }
        let (name, user) = (running.goal.name(), &running.user);
        return Err(format!("the {name} that {user} started is still running; see `shoal upgrade --status`"));
    }
    if *goal == UpgradeGoal::Rollback {
        let is_repeated = latest.is_some_and(|latest| latest.goal == UpgradeGoal::Rollback);
        let may_have_switched =
            cluster.absent().is_some() && latest.is_some_and(|one| one.goal != UpgradeGoal::Finalize);
        if is_repeated || may_have_switched || cluster.reports().any(|(_, report)| is_reversible(report)) {
            return Ok(());
        }
        return Err("no node has a previous binary: the last upgrade was finalized, did not change any node, or was \
                    not made with `shoal upgrade`"
            .to_owned());
    }
    if let Some(node) = cluster.absent() {
        let remedy = if node.unsupported { "upgrade it by hand" } else { "start it, or remove it with `shoal leave`" };
        return Err(format!("{}; {remedy}", node.absence()));
    }
    let refusal = match goal {
        UpgradeGoal::Upgrade(offer) => cluster.reports().find_map(|(node, report)| match &report.problem {
            _ if !report.enabled => Some(format!("node {} has `upgrade.enabled = false`", node.name)),
            _ if report.architecture.is_empty() && !offer.other_architectures.is_empty() => {
                Some(format!("node {} runs a release that supports one architecture; upgrade it by hand", node.name))
            }
            problem => problem.as_ref().map(|problem| format!("node {} {problem}", node.name)),
        }),
        _ => mixed_releases(cluster),
    };
    refusal.or_else(|| local_rollback(cluster)).map_or(Ok(()), Err)
}

/// Names a node that is behind the others, which prevents a finalization.
pub fn mixed_releases(cluster: &ObservedCluster) -> Option<String> {
    if let Some(reason) = local_rollback(cluster) {
        return Some(reason);
    }
    let highest = cluster.reports().map(|(_, report)| report.running.feature_level).max()?;
    let replaced: BTreeSet<_> =
        cluster.reports().filter_map(|(_, report)| Some(&report.previous.as_ref()?.sha256)).collect_tree();
    // The same release has another checksum on another architecture.
    let replaced_versions: BTreeSet<_> = cluster
        .reports()
        .filter_map(|(_, report)| report.previous.as_ref().filter(|one| one.version != report.running.version))
        .map(|previous| &previous.version)
        .collect_tree();
    let (node, report) = cluster.reports().find(|(_, report)| {
        let is_replaced =
            replaced.contains(&report.running.sha256) || replaced_versions.contains(&report.running.version);
        report.running.feature_level < highest || (report.previous.is_none() && is_replaced)
    })?;
    Some(format!("node {} still runs {}; complete the upgrade or roll it back", node.name, report.running))
}

/// The reason why the feature level must not rise after the delay for upgrades by hand; `None` if it may.
///
/// An unreachable worker does not hold the level, because it applies no log entries.
pub fn level_hold(latest: Option<&UpgradeOperation>, cluster: &ObservedCluster) -> Option<String> {
    if latest.is_some_and(UpgradeOperation::is_running) || cluster.reports().any(|(_, report)| is_reversible(report)) {
        return Some("the upgrade is not finalized".to_owned());
    }
    let mut absent = cluster.nodes.iter().filter(|node| node.report.is_none());
    if let Some(node) = absent.find(|node| node.unsupported || node.role != UpgradeRole::Worker) {
        return Some(node.absence());
    }
    mixed_releases(cluster)
}

fn local_rollback(cluster: &ObservedCluster) -> Option<String> {
    let (node, binary) =
        cluster.reports().find_map(|(node, report)| Some((&node.name, report.next_start.as_ref()?)))?;
    Some(format!("node {node} will run {binary} from its next start; restart it, then upgrade again or roll back"))
}

fn is_reversible(report: &NodeUpgradeReport) -> bool {
    report.previous.is_some() || matches!(report.activity, NodeActivity::Restarting | NodeActivity::OnTrial)
}
