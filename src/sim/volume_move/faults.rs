//! The planners of a move, wrapped in the planted faults of the scenario `move`.

use shoal_procedure::volume_move::coordinator::{MoveAction, MoveView, StopClearance};
use shoal_procedure::volume_move::node::{MountVerdict, NodeMoveTask, NodeMoveView};
use shoal_procedure::volume_move::record::{MarkerRole, MovePhase, MoveProgress};

/// The names that `SHOAL_MUTANT` accepts.
pub const ALL: [&str; 5] =
    ["commit-without-target", "delete-before-commit", "mount-sealed-volume", "never-abort-move", "leave-pod-pending"];

pub(super) fn plan(mut view: MoveView, planted: &str) -> Vec<MoveAction> {
    let is_stopping = view.record.phase == MovePhase::Stopping;
    for member in view.members.iter_mut().filter(|_| planted == "commit-without-target" && is_stopping) {
        member.target.clone_from(&member.source);
    }
    let mut actions = view.plan(&|| StopClearance::Granted).actions;
    actions.retain(|action| match action {
        MoveAction::Write { record, .. } => planted != "never-abort-move" || record.phase != MovePhase::Failed,
        MoveAction::ReturnPod { .. } => planted != "leave-pod-pending",
        MoveAction::StopPod { .. } => true,
    });
    actions
}

pub(super) fn next_task(view: &NodeMoveView, planted: &str) -> Option<NodeMoveTask> {
    let is_sent = is_sealed(view) && matches!(view.source, Some(MoveProgress::Complete { .. }));
    if planted == "delete-before-commit" && is_sent { Some(NodeMoveTask::DeleteSource) } else { view.next_task() }
}

pub(super) fn mount_verdict(view: &NodeMoveView, has_volume: bool, planted: &str) -> MountVerdict {
    if planted == "mount-sealed-volume" && is_sealed(view) {
        MountVerdict::Allow
    } else {
        view.mount_verdict(has_volume)
    }
}

fn is_sealed(view: &NodeMoveView) -> bool {
    view.marker.as_ref().is_some_and(|marker| marker.role == MarkerRole::Sealed)
}
