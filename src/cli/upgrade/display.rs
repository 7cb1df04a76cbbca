//! The status of an upgrade as text.

use crate::get::table::ObjectTable;
use shoal_procedure::upgrade::node::{NodeActivity, ObservedNode, UpgradeStatus};
use shoal_procedure::upgrade::operation::{UpgradeGoal, UpgradeOperation, UpgradePhase};
use shoal_procedure::upgrade::planner::pending_target;

/// The output of `--status`.
pub(super) fn status(status: &UpgradeStatus) -> String {
    let mut text = String::new();
    if let Some(operation) = &status.operation {
        let UpgradeOperation { user, started, message, .. } = operation;
        text += &format!("Operation  {}, started by {user} at {started}\n", operation.goal.name());
        text += &match operation.phase {
            UpgradePhase::Running => format!("State      running: {}\n", progress(status, operation)),
            UpgradePhase::Succeeded => format!("State      succeeded: {message}\n"),
            UpgradePhase::Stopped => format!("State      stopped: {message}\n"),
        };
    }
    text += &format!("Features   level {}{}\n\n", status.feature_level, level_outlook(status));
    let rows = status.nodes.iter().map(row).collect();
    text + &ObjectTable::plain(&["NODE", "ROLE", "BINARY", "PREVIOUS", "STATE"], rows).render(false)
}

/// One line about a running operation.
pub(super) fn progress(status: &UpgradeStatus, operation: &UpgradeOperation) -> String {
    let reports = || status.nodes.iter().filter_map(|node| node.report.as_ref());
    let total = status.nodes.len();
    let done = reports()
        .filter(|report| report.activity == NodeActivity::Idle && pending_target(&operation.goal, report).is_none())
        .count();
    let verified = done + reports().filter(|report| report.prepared == Some(operation.id)).count();
    let is_preparing = reports().any(|report| report.activity == NodeActivity::Preparing);
    let count = match operation.goal {
        UpgradeGoal::Upgrade(_) if is_preparing => return format!("preflight: {verified} of {total} nodes passed"),
        UpgradeGoal::Upgrade(_) => format!("{done} of {total} nodes upgraded"),
        UpgradeGoal::Rollback => format!("{done} of {total} nodes rolled back"),
        UpgradeGoal::Finalize => "finalizing".to_owned(),
    };
    match &status.waiting_for {
        Some(reason) => format!("{count}; {reason}"),
        None => count,
    }
}

/// The command to run next, if there is one.
pub(super) fn advice(status: &UpgradeStatus, operation: &UpgradeOperation) -> Option<&'static str> {
    let may_have_switched = |node: &ObservedNode| node.report.as_ref().is_none_or(|report| report.previous.is_some());
    let is_reversible = status.nodes.iter().any(may_have_switched);
    match (&operation.goal, operation.phase) {
        (UpgradeGoal::Upgrade(_), UpgradePhase::Succeeded) if is_reversible => Some(
            "Check your workloads. Then run `shoal upgrade --finalize`, or return with `shoal upgrade --rollback`.",
        ),
        (UpgradeGoal::Upgrade(_), UpgradePhase::Stopped) if is_reversible => {
            Some("Run the command again to continue, or return all nodes with `shoal upgrade --rollback`.")
        }
        (UpgradeGoal::Upgrade(_), UpgradePhase::Stopped) => Some("All nodes run the binary that they ran before."),
        (_, UpgradePhase::Stopped) => Some("Run the command again to continue."),
        _ => None,
    }
}

fn level_outlook(status: &UpgradeStatus) -> String {
    let remaining = status.nodes.iter().find_map(|node| node.report.as_ref()?.finalizes_in_seconds);
    match (&status.level_held_by, remaining) {
        (Some(reason), _) => format!("; it does not rise: {reason}"),
        (None, Some(seconds)) => {
            format!("; it rises in {} min, or with `shoal upgrade --finalize`", seconds.div_ceil(60))
        }
        (None, None) => String::new(),
    }
}

fn row(node: &ObservedNode) -> Vec<String> {
    let role = format!("{:?}", node.role).to_lowercase();
    let Some(report) = &node.report else {
        let state = if node.unsupported { "starting, or an older release" } else { "unreachable" };
        return vec![node.name.clone(), role, "<unknown>".to_owned(), "<unknown>".to_owned(), state.to_owned()];
    };
    let state = match report.activity {
        NodeActivity::Preparing => "verifying",
        NodeActivity::Restarting => "restarting",
        NodeActivity::OnTrial => "on trial",
        NodeActivity::Idle if report.next_start.is_some() => "rolled back; needs a restart",
        NodeActivity::Idle if !report.enabled => "upgrades disabled",
        NodeActivity::Idle => report.problem.as_deref().unwrap_or("healthy"),
    };
    let failure = report.failure.as_ref().map(|failure| format!("; last failure: {}", failure.message));
    let previous = report.previous.as_ref().map_or_else(|| "<none>".to_owned(), ToString::to_string);
    let binary = format!("{} {}", report.running, report.architecture).trim_end().to_owned();
    vec![node.name.clone(), role, binary, previous, state.to_owned() + &failure.unwrap_or_default()]
}
