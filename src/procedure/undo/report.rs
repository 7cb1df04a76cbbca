//! The requests and responses of `/shoal/v1/undo/`.

use serde::{Deserialize, Serialize};

use super::edit::EditedField;
use super::entry::{DeletionCause, HistoryEntry};
use super::resources::JOBS;
use super::restore::{RestoreAction, RestoreChoices};
use shoal_model::ObjectKey;

/// The start of all paths. Every authenticated user reaches them; the handlers authorize each object.
pub const PREFIX: &str = "/shoal/v1/undo/";

/// The response of `history` and `deletions`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct HistoryList {
    /// 0 if no history is recorded.
    pub keep_seconds: u64,
    pub has_more: bool,
    /// Newest first.
    pub items: Vec<HistoryItem>,
}

/// One write.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct HistoryItem {
    pub revision: u64,
    pub time: String,
    pub verb: String,
    pub resource: String,
    pub api_version: String,
    pub kind: String,
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub user: String,
    pub manager: String,
    pub undo_of: Option<u64>,
    /// Set for a deletion.
    pub cause: Option<DeletionCause>,
    pub undoable: bool,
    pub fields: Vec<EditedField>,
    pub has_more_fields: bool,
}

/// The body of `revert` and `purge`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct UndoRequest {
    /// As `plural` or `plural.group`.
    pub resource: String,
    pub namespace: String,
    pub name: String,
    /// `None` for the newest update or deletion that is not an undo itself.
    pub revision: Option<u64>,
    pub dry_run: bool,
    pub force: bool,
    pub allow_empty_volumes: bool,
    /// Omitted unless it is set, because older releases reject it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub accept_data_loss: bool,
}

/// The response of `revert` and `purge`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UndoReport {
    pub state: UndoState,
    pub dry_run: bool,
    pub revision: Option<u64>,
    pub verb: Option<String>,
    /// The fields that a reverted update changes now.
    pub fields: Vec<EditedField>,
    pub objects: Vec<ObjectReport>,
}

/// How far an undo or a purge has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum UndoState {
    Done,
    /// The client must send the request again.
    Waiting,
    Failed,
}

/// The result for one object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectReport {
    pub resource: String,
    pub namespace: String,
    pub name: String,
    pub outcome: ObjectOutcome,
    pub message: String,
}

/// What happened to one object, or would happen in a dry run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ObjectOutcome {
    Restored,
    Reverted,
    Purged,
    /// It was restored or reverted before this request.
    Unchanged,
    Skipped,
    Waiting,
    Failed,
}

impl HistoryItem {
    /// An item without fields.
    pub fn of(entry: &HistoryEntry) -> Self {
        let header = entry.header.clone();
        Self {
            revision: entry.revision,
            time: entry.time.rfc3339_micro(),
            verb: entry.kind.verb().to_owned(),
            resource: entry.key.resource.to_string(),
            api_version: header.api_version,
            kind: header.kind,
            namespace: entry.key.namespace.to_string(),
            name: entry.key.name.to_string(),
            uid: header.uid,
            user: header.user,
            manager: header.manager,
            undo_of: header.undo_of,
            cause: header.deletion.map(|facts| facts.cause),
            undoable: entry.obstacle().is_none(),
            ..Self::default()
        }
    }
}

impl UndoReport {
    /// The report on `objects`, for the undo of `entry` or for a purge.
    pub fn new(entry: Option<&HistoryEntry>, dry_run: bool, objects: Vec<ObjectReport>) -> Self {
        let has = |outcome| objects.iter().any(|object| object.outcome == outcome);
        let state = match (has(ObjectOutcome::Waiting), has(ObjectOutcome::Failed)) {
            (true, _) => UndoState::Waiting,
            (false, true) => UndoState::Failed,
            (false, false) => UndoState::Done,
        };
        let revision = entry.map(|entry| entry.revision);
        let verb = entry.map(|entry| entry.kind.verb().to_owned());
        Self { state, dry_run, revision, verb, fields: Vec::new(), objects }
    }
}

impl ObjectReport {
    pub fn new(key: &ObjectKey, outcome: ObjectOutcome, message: impl Into<String>) -> Self {
        Self {
            resource: key.resource.to_string(),
            namespace: key.namespace.to_string(),
            name: key.name.to_string(),
            outcome,
            message: message.into(),
        }
    }
}

/// What the user needs to know about the result of `action`, or the empty string.
pub fn note(entry: &HistoryEntry, action: RestoreAction, choices: RestoreChoices) -> &'static str {
    match action {
        RestoreAction::RecoverData if choices.accept_data_loss => {
            "any data that this replaces goes to the trash if it fits"
        }
        RestoreAction::RecoverData => "any data that this replaces goes to the trash; see `shoal volume copies`",
        RestoreAction::RequestArchive => "its archived directory returns unless another one has its name",
        RestoreAction::CreateEmptyClaim | RestoreAction::ProvisionEmptyVolume => {
            "its data was gone, so its volume is empty"
        }
        RestoreAction::Create if entry.facts().is_finished && entry.is(JOBS) => "it had finished, so it is suspended",
        RestoreAction::Create if entry.facts().is_finished => "it had finished, and runs again",
        _ => "",
    }
}
