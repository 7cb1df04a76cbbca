//! Planted faults of the scenario `undo`. They wrap the planner, or the code that carries out its plan.

use shoal_procedure::undo::restore::{MemberProgress, RestoreAction, RestorePlanner};

const IGNORE_STAGES: &str = "undo-ignores-stages";
const REBIND_RELEASED_VOLUME: &str = "undo-rebinds-released-volume";
const FORGET_OWNERS: &str = "undo-forgets-owners";
pub(super) const IGNORE_CASCADE: &str = "undo-ignores-cascade";
pub(super) const KEEP_OLD_GROUP: &str = "undo-keeps-old-group";
pub(super) const OVERWRITE_NAME: &str = "undo-overwrites-name";
pub(super) const KEEP_ABSENT_OWNERS: &str = "undo-keeps-absent-owners";
pub(super) const SKIP_PROTECTION: &str = "undo-lets-scale-down-finish";

/// The names of all faults.
pub const ALL: [&str; 8] = [
    IGNORE_STAGES,
    REBIND_RELEASED_VOLUME,
    FORGET_OWNERS,
    IGNORE_CASCADE,
    KEEP_OLD_GROUP,
    OVERWRITE_NAME,
    KEEP_ABSENT_OWNERS,
    SKIP_PROTECTION,
];

/// The planner's result, as the fault `planted` changes it.
pub(super) fn plan(planted: &str, planner: &RestorePlanner<'_>) -> Vec<MemberProgress> {
    let progress = if planted == IGNORE_STAGES { planner.preview() } else { planner.plan() };
    let change = |progress| match (planted, progress) {
        (REBIND_RELEASED_VOLUME, MemberProgress::Waiting(reason)) if reason.ends_with("being released") => {
            MemberProgress::Next(RestoreAction::Create)
        }
        (FORGET_OWNERS, MemberProgress::Next(RestoreAction::AttachOwners)) => MemberProgress::Restored,
        (OVERWRITE_NAME, MemberProgress::NameTaken) => MemberProgress::Next(RestoreAction::Create),
        (_, progress) => progress,
    };
    progress.into_iter().map(change).collect()
}
