//! Orders the actions of a pod around the freezes of its volume snapshots.

use shoal_plan::pod::{ActionOutcome, PodAction, ProbeResult};
use shoal_runtime::volume::FreezeGate;

/// A container that really hangs must fail its probe even if snapshots follow each other.
const MAX_PROBE_REPEATS: u32 = 10;

/// Performs an action of a pod with `act`. A start or a hook excludes a freeze, and a probe that fails during one is repeated.
pub async fn between_freezes<F: Future<Output = ActionOutcome>>(
    gate: Option<&FreezeGate>,
    pod_uid: &str,
    action: &PodAction,
    act: impl Fn() -> F,
) -> ActionOutcome {
    let excludes_freeze = matches!(
        action,
        PodAction::CreateSandbox
            | PodAction::CreateContainer { .. }
            | PodAction::StartContainer { .. }
            | PodAction::Resize { .. }
            | PodAction::RunHook { .. }
    );
    let _held = match gate {
        Some(gate) if excludes_freeze => Some(gate.hold(pod_uid).await),
        _ => None,
    };
    let Some(gate) = gate.filter(|_| matches!(action, PodAction::Probe { .. })) else { return act().await };
    let mut repeats = 0;
    loop {
        let began = gate.wait_for_thaw(pod_uid).await;
        let outcome = act().await;
        let has_passed = matches!(outcome, ActionOutcome::Probed(ProbeResult::Passed));
        if has_passed || !gate.was_frozen_since(pod_uid, began) || repeats == MAX_PROBE_REPEATS {
            return outcome;
        }
        repeats += 1;
    }
}
