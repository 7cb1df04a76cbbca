//! The state of local volumes as clients show it, and the requests that empty a node.

use serde_json::json;

use super::start;
use super::stored::{self, StoredMove};
use shoal_kube::json::text;
use shoal_kube::object::Object;
use shoal_model::ObjectKey;
use shoal_plan::storage::VolumeFacts;
use shoal_plan::storage::moves::{EvacuationStep, LocalVolumeStatus, MoveState, REQUEST};
use shoal_plan::{Command, write};
use shoal_procedure::volume_move::record::{MovePhase, MoveProgress, MoveRecord, MoveRequest};

/// `None` unless `volume` is a local PersistentVolume.
pub fn status(volume: &Object) -> Option<LocalVolumeStatus> {
    let node = VolumeFacts::of(volume).ok()?.home.clone()?;
    let stored = StoredMove::of(volume);
    let (state, detail) = match (&stored.request, &stored.record) {
        (_, Some(record)) if record.phase.can_fail() => (MoveState::Moving, progress(&stored, record)),
        (Some(_), _) => (MoveState::Moving, "waiting to start".to_owned()),
        (None, Some(record)) => outcome(&stored, record),
        (None, None) => (MoveState::Idle, String::new()),
    };
    Some(LocalVolumeStatus {
        volume: volume.key.name.to_string(),
        claim: stored::claim_key(volume).map_or_default(|key| format!("{}/{}", key.namespace, key.name)),
        capacity: text(&volume.value().ok()?, "/spec/capacity/storage").to_owned(),
        node,
        state,
        detail,
    })
}

/// One step of emptying `node`, for one PersistentVolume: its status before the step, and the write that is due.
///
/// `None` if the volume is not, and is not being moved from, there, or if its data ends with its pod or claim anyway.
pub fn evacuate(
    volume: &Object,
    node: &str,
    step: EvacuationStep,
    get: &dyn Fn(&ObjectKey) -> Option<Object>,
) -> Option<(LocalVolumeStatus, Option<Command>)> {
    let facts = VolumeFacts::of(volume).ok().filter(|facts| facts.home.is_some())?;
    let stored = StoredMove::of(volume);
    let is_here = facts.home.as_deref() == Some(node);
    let is_leaving = stored.record.as_ref().is_some_and(|record| record.phase.is_active() && record.source == node);
    let is_worth_moving =
        || start::is_worth_moving(&facts, stored::claim_key(volume).and_then(|key| get(&key)).as_ref());
    let status = (is_leaving || is_here && is_worth_moving()).then(|| status(volume)).flatten()?;
    let ignore_budgets = step == EvacuationStep::StartIgnoringBudgets;
    let request = match (step, is_here, status.state == MoveState::Moving) {
        (EvacuationStep::Cancel, true, true) => Some(MoveRequest::Cancel),
        (EvacuationStep::Start | EvacuationStep::StartIgnoringBudgets, true, false) => {
            Some(MoveRequest::Move { node: None, ignore_budgets })
        }
        _ => None,
    };
    Some((status, request.map(|request| write::annotate(volume, REQUEST, Some(&json!(request).to_string())))))
}

fn progress(stored: &StoredMove, record: &MoveRecord) -> String {
    let target = &record.target;
    match (record.phase, &stored.source, &stored.target) {
        (MovePhase::Stopping, ..) => format!("stopping its pods and copying the last changes to node {target}"),
        _ if !record.message.is_empty() => format!("waiting: {}", record.message),
        (_, Some(MoveProgress::Copying { sent_bytes, total_bytes }), _) if *total_bytes > 0 => {
            format!("copying to node {target}: {} of {} MiB", sent_bytes.min(total_bytes) >> 20, total_bytes >> 20)
        }
        (_, Some(MoveProgress::Verifying), _) => format!("verifying the copy on node {target}"),
        (_, Some(MoveProgress::Ready { .. }), None) => format!("waiting for node {target} to pull images"),
        (_, Some(MoveProgress::Ready { .. }), _) => format!("the copy on node {target} is verified"),
        _ => format!("copying to node {target}"),
    }
}

fn outcome(stored: &StoredMove, record: &MoveRecord) -> (MoveState, String) {
    let MoveRecord { source, target, message, .. } = record;
    match record.phase {
        MovePhase::Committed if stored.target == Some(MoveProgress::Installed) => {
            (MoveState::Committed, format!("committed; deleting the old copy on node {source}"))
        }
        MovePhase::Committed => (MoveState::Committed, format!("committed; waiting for node {target}")),
        MovePhase::Done if message.is_empty() => (MoveState::Moved, format!("moved from node {source}")),
        MovePhase::Done => (MoveState::Moved, message.clone()),
        _ => (MoveState::Failed, message.clone()),
    }
}
