//! The state that the tasks of moves share, and the tasks other than the transfer.

use std::sync::Arc;

use serde_json::json;
use tokio::sync::watch;

use super::marker;
use crate::agent::mounter::{self, VolumeServices};
use crate::agent::puller::ImagePuller;
use shoal_kube::resource::id;
use shoal_mesh::handle::Mesh;
use shoal_model::ObjectKey;
use shoal_plan::storage::VolumeFacts;
use shoal_plan::storage::moves::{RECORD, SOURCE_REPORT, TARGET_REPORT};
use shoal_plan::storage::node_volume;
use shoal_plan::{select, write};
use shoal_procedure::volume_move::node::{NodeMoveTask, NodeMoveView};
use shoal_procedure::volume_move::record::{MovePhase, MoveProgress, MoveRecord, MoveReport};
use shoal_runtime::volume::{LocalVolumes, NamedLocks, NodeVolume};
use shoal_runtime::{ContainerRuntime, Error};
use shoal_view::Stored as _;

/// The longest message of a failure in a report.
const MAX_MESSAGE_BYTES: usize = 1024;

pub(super) struct VolumeMover {
    pub parts: VolumeServices,
    pub local: Arc<LocalVolumes>,
    pub runtime: Arc<dyn ContainerRuntime>,
    pub puller: Arc<ImagePuller>,
    pub mesh: Mesh,
    /// By volume name. Held for the whole of a task or a transfer, and taken before the mounter's lock.
    pub locks: NamedLocks,
    /// Signals changes of PersistentVolumes.
    pub changes: watch::Sender<()>,
}

/// A volume, and what this node knows of its move.
pub(super) struct MovingVolume {
    pub volume: NodeVolume,
    pub view: NodeMoveView,
}

impl MovingVolume {
    /// The origin in the label of the copy that this move makes.
    pub fn origin(&self) -> String {
        format!("move:{}", self.view.record.as_ref().map_or("", |record| record.id.as_str()))
    }
}

impl VolumeMover {
    /// `None` if the node has neither the volume's object nor a marker.
    pub async fn read(&self, name: &str) -> Result<Option<MovingVolume>, Error> {
        let (marker, marked) = marker::read(&self.local, name).await?.map(|file| (file.marker, file.volume)).unzip();
        let object = self.parts.objects.get(&key(name)).map(|record| record.object());
        if let Some(fault) = object.as_ref().and_then(shoal_kube::object::Object::fault) {
            return Err(Error::Config(fault.to_string()));
        }
        let view = marker::view(&self.parts.node.name, object.as_ref(), marker)?;
        let volume = match (marked, object) {
            (Some(volume), _) => volume,
            (None, Some(object)) => node_volume::of_persistent(&object).map_err(Error::Config)?,
            (None, None) => return Ok(None),
        };
        Ok(Some(MovingVolume { volume, view }))
    }

    /// The volume's next task, by a store that has everything that was committed before this call.
    pub async fn confirmed_task(&self, name: &str) -> Result<Option<(NodeMoveTask, MovingVolume)>, Error> {
        let plan = |state: Option<MovingVolume>| state.and_then(|state| Some((state.view.next_task()?, state)));
        if plan(self.read(name).await?).is_none() {
            return Ok(None);
        }
        self.confirm().await?;
        self.read(name).await.map(plan)
    }

    pub async fn confirm(&self) -> Result<(), Error> {
        let has_quorum = self.parts.quorum.answers().await;
        has_quorum.then_some(()).ok_or_else(|| Error::Busy("the quorum does not respond".to_owned()))
    }

    /// Runs any task but [`NodeMoveTask::Send`].
    pub async fn perform(&self, task: NodeMoveTask, state: &MovingVolume) -> Result<(), Error> {
        let volume = &state.volume;
        match task {
            NodeMoveTask::Send | NodeMoveTask::ReportInterrupted => {
                self.report_failure(state, "the copy was interrupted, for example by a restart of the node").await
            }
            NodeMoveTask::Install => {
                let _lock = mounter::exclusive(&self.parts, volume).await?;
                marker::install(&self.local, volume).await
            }
            // Other data under the volume's name, such as a restored backup, must not make the source delete its own.
            NodeMoveTask::ReportInstalled if self.local.has_data_from(volume, &state.origin()).await? => {
                self.report(state, MoveProgress::Installed).await
            }
            NodeMoveTask::ReportInstalled => {
                Err(Error::System("the copy is missing on this node; the source node keeps its data".to_owned()))
            }
            NodeMoveTask::DeleteSource => {
                mounter::delete(&self.parts, volume).await?;
                marker::remove(&self.local, &volume.handle).await
            }
            NodeMoveTask::ReportDeleted => self.report(state, MoveProgress::Deleted).await,
            NodeMoveTask::Unfence => marker::remove(&self.local, &volume.handle).await,
            NodeMoveTask::DiscardCopy => {
                self.local.remove(&self.local.staged_path(volume)?).await?;
                marker::remove(&self.local, &volume.handle).await
            }
        }
    }

    pub async fn has_data(&self, volume: &NodeVolume) -> Result<bool, Error> {
        tokio::fs::try_exists(self.local.path(volume)?).await.map_err(|error| Error::System(error.to_string()))
    }

    /// The write has no precondition, so that the two nodes never conflict. The report names its move instead.
    pub async fn report(&self, state: &MovingVolume, progress: MoveProgress) -> Result<(), Error> {
        let Some(record) = &state.view.record else { return Ok(()) };
        let name = if record.source == self.parts.node.name { SOURCE_REPORT } else { TARGET_REPORT };
        let report = json!(MoveReport { id: record.id.clone(), progress }).to_string();
        let command = write::annotations_at(key(&state.volume.handle), None, json!({ name: report }));
        mounter::write(&self.parts, vec![command]).await
    }

    /// Does nothing if the move can no longer fail.
    pub async fn report_failure(&self, state: &MovingVolume, message: &str) -> Result<(), Error> {
        if !self.phase(state).is_some_and(MovePhase::can_fail) {
            return Ok(());
        }
        tracing::warn!(volume = state.volume.handle, error = message, "failed to move a volume");
        let mut message = message.to_owned();
        message.truncate(message.floor_char_boundary(MAX_MESSAGE_BYTES));
        let reported = self.report(state, MoveProgress::Failed { message }).await;
        // Admission rejects the report if the other node's failure has ended the move meanwhile.
        if self.phase(state).is_some_and(MovePhase::can_fail) { reported } else { Ok(()) }
    }

    pub fn record(&self, name: &str) -> Option<MoveRecord> {
        MoveRecord::decode(select::annotation(&self.parts.objects.get(&key(name))?.object(), RECORD)?)
    }

    /// The namespace of the pods that a move replaces.
    pub(super) fn claim_namespace(&self, state: &MovingVolume) -> Option<String> {
        let volume = self.parts.objects.get(&key(&state.volume.handle))?;
        let facts = VolumeFacts::of(&volume.object()).ok()?;
        facts.claim.as_ref().map(|(claim, _)| claim.namespace.to_string())
    }

    /// The current phase of the move of `state`; `None` if the volume has no record of it any more.
    pub fn phase(&self, state: &MovingVolume) -> Option<MovePhase> {
        let record = self.record(&state.volume.handle)?;
        (record.id == state.view.record.as_ref()?.id).then_some(record.phase)
    }

    /// Waits for as long as the move's phase satisfies `stays`. Cancel-safe.
    pub async fn wait_while(&self, state: &MovingVolume, stays: fn(MovePhase) -> bool) {
        let mut changes = self.changes.subscribe();
        while self.phase(state).is_some_and(stays) && changes.changed().await.is_ok() {}
    }
}

fn key(name: &str) -> ObjectKey {
    ObjectKey::new(id::PERSISTENT_VOLUMES, "", name)
}
