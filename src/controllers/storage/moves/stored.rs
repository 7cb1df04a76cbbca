//! Reads and writes the annotations of a move on one PersistentVolume.

use serde_json::{Value, json};

use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::storage::VolumeFacts;
use shoal_plan::storage::moves::{self, RECORD, REQUEST, SOURCE_REPORT, TARGET_REPORT};
use shoal_plan::{Command, Snapshot, select, write};
use shoal_procedure::volume_move::record::{MovePhase, MoveProgress, MoveRecord, MoveReport, MoveRequest};

pub(super) const CANCELLED: &str = "the move was cancelled";

#[derive(Debug, Default)]
pub(super) struct StoredMove {
    pub request: Option<Result<MoveRequest, String>>,
    pub record: Option<MoveRecord>,
    /// Whether the record has a format that this release cannot read.
    pub is_foreign: bool,
    /// The reports about the move of `record`.
    pub source: Option<MoveProgress>,
    pub target: Option<MoveProgress>,
}

impl StoredMove {
    /// Whether a new move must wait for the current one.
    pub fn is_busy(&self) -> bool {
        self.is_foreign || self.record.as_ref().is_some_and(is_busy)
    }

    pub fn of(volume: &Object) -> Self {
        let text = select::annotation(volume, RECORD);
        let record = text.and_then(MoveRecord::decode);
        let report = |name| MoveReport::progress_of(select::annotation(volume, name)?, &record.as_ref()?.id);
        let request =
            |text| serde_json::from_str(text).map_err(|error| format!("the annotation {REQUEST} is invalid: {error}"));
        Self {
            request: select::annotation(volume, REQUEST).map(request),
            is_foreign: text.is_some() && record.is_none(),
            source: report(SOURCE_REPORT),
            target: report(TARGET_REPORT),
            record,
        }
    }
}

/// Writes `record`, if the volume has not changed, and announces a new phase in an event.
pub(super) fn write(volume: &Object, record: &MoveRecord, snapshot: &Snapshot) -> Result<Vec<Command>, DecodeError> {
    let stored = StoredMove::of(volume);
    let before = stored.record.as_ref().filter(|before| before.id == record.id).map(|before| before.phase);
    let text = write::to_value(volume, record)?.to_string();
    let mut annotations = json!({ RECORD: text });
    if before.is_none() || !record.phase.is_active() {
        write::set(&mut annotations, SOURCE_REPORT, Value::Null);
        write::set(&mut annotations, TARGET_REPORT, Value::Null);
    }
    let is_first = record.volumes.first().is_some_and(|first| first.name == *volume.key.name);
    let is_answered = match &stored.request {
        Some(Ok(MoveRequest::Cancel)) => !record.phase.can_fail(),
        // A volume that joins the move of another keeps a request for a different node.
        Some(Ok(MoveRequest::Move { node: Some(node), .. })) => {
            before.is_none() && (is_first || *node == record.target)
        }
        _ => before.is_none(),
    };
    if is_answered {
        write::set(&mut annotations, REQUEST, Value::Null);
    }
    let mut body = json!({ "metadata": { "annotations": annotations } });
    if record.phase == MovePhase::Committed {
        moves::relocate(&mut body, &record.target);
    }
    let event = event(volume, record, snapshot).filter(|_| before != Some(record.phase));
    Ok([write::patch(volume, body)].into_iter().chain(event).collect())
}

pub(super) fn is_busy(record: &MoveRecord) -> bool {
    record.phase.is_active() || !record.stopped_pods.is_empty()
}

/// The key of the volume's PersistentVolumeClaim.
pub(super) fn claim_key(volume: &Object) -> Option<ObjectKey> {
    Some(VolumeFacts::of(volume).ok()?.claim.clone()?.0)
}

pub(super) fn key(name: &str) -> ObjectKey {
    ObjectKey::new(id::PERSISTENT_VOLUMES, "", name)
}

pub(super) fn size_bytes(volume: &VolumeFacts) -> u64 {
    u64::try_from(volume.size.units()).unwrap_or_default()
}

fn event(volume: &Object, record: &MoveRecord, snapshot: &Snapshot) -> Option<Command> {
    let MoveRecord { source, target, message, .. } = record;
    let name = &volume.key.name;
    let (reason, message) = match record.phase {
        MovePhase::Copying => {
            ("VolumeMoveStarted", format!("Copying volume {name} from node {source} to node {target}"))
        }
        MovePhase::Committed => ("VolumeMoved", format!("Moved volume {name} from node {source} to node {target}")),
        MovePhase::Failed => ("VolumeMoveFailed", format!("Volume {name} was not moved: {message}")),
        MovePhase::Stopping | MovePhase::Done => return None,
    };
    let claim = claim_key(volume).and_then(|key| snapshot.get(&key));
    Some(write::event(claim.map_or(volume, |claim| claim), record.phase == MovePhase::Failed, reason, message))
}
