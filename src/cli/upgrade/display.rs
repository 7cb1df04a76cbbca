//! The status of an upgrade as text.

use std::collections::BTreeSet;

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
            UpgradePhase::Running => {
                format!("State      running: {}\n", progress(status, operation, &mut BTreeSet::new()))
            }
            UpgradePhase::Succeeded => format!("State      succeeded: {message}\n"),
            UpgradePhase::Stopped => format!("State      stopped: {message}\n"),
        };
    }
    text += &format!("Features   level {}{}\n\n", status.feature_level, level_outlook(status));
    let rows = status.nodes.iter().map(row).collect();
    text + &ObjectTable::plain(&["NODE", "ROLE", "BINARY", "PREVIOUS", "STATE"], rows).render(false)
}

/// One line about a running operation. `finished` keeps the nodes that were done at their last report, because a
/// leader that has just restarted has no report from the others.
pub(super) fn progress(
    status: &UpgradeStatus,
    operation: &UpgradeOperation,
    finished: &mut BTreeSet<String>,
) -> String {
    let is_done = |node: &&ObservedNode| match &node.report {
        Some(report) => report.activity == NodeActivity::Idle && pending_target(&operation.goal, report).is_none(),
        None => finished.contains(&node.name),
    };
    *finished = status.nodes.iter().filter(is_done).map(|node| node.name.clone()).collect();
    let reports = || status.nodes.iter().filter_map(|node| node.report.as_ref());
    let total = status.nodes.len();
    let done = finished.len();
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

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn node_without_a_report_keeps_its_last_state() {
        let operation = json!({
            "format": 1, "id": 1, "goal": "rollback", "gate": { "settleSeconds": 1, "timeoutSeconds": 9 },
            "user": "admin", "started": "", "phase": "Running", "message": "",
        });
        let operation = from_value(operation).unwrap();
        let binary = json!({ "sha256": "a".repeat(64), "version": "0.3.0", "featureLevel": 1 });
        let report = |activity| json!({ "running": binary, "enabled": true, "activity": activity, "hasQuorum": true });
        let mut finished = BTreeSet::new();
        for (a, b, done) in [
            (report("idle"), report("restarting"), 1),
            (Value::Null, Value::Null, 1),
            (Value::Null, report("idle"), 2),
            (report("onTrial"), Value::Null, 1),
        ] {
            let nodes = [("a", a), ("b", b)]
                .map(|(name, report)| json!({ "name": name, "role": "voter", "report": report, "unsupported": false }));
            let status = from_value(json!({ "featureLevel": 1, "nodes": nodes })).unwrap();
            assert_eq!(progress(&status, &operation, &mut finished), format!("{done} of 2 nodes rolled back"));
        }
    }
}
