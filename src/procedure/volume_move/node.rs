//! The decisions of a node about one volume.

use super::record::{MarkerRole, MoveMarker, MovePhase, MoveProgress, MoveRecord};
use crate::copies::deletion::DeletionCause;

/// The knowledge of a node about one volume, while it runs no task for that volume.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeMoveView {
    pub node: String,
    /// `None` also if the node cannot see the PersistentVolume.
    pub record: Option<MoveRecord>,
    /// The reports about the move of `record`.
    pub source: Option<MoveProgress>,
    pub target: Option<MoveProgress>,
    pub marker: Option<MoveMarker>,
}

/// A task of a node. The view that it comes from must be confirmed by the quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeMoveTask {
    /// Copy the volume, until the move is committed or fails.
    Send,
    /// Report a failure: the transfer has ended before it was complete.
    ReportInterrupted,
    /// Make the staged copy the volume, and remove the marker.
    Install,
    /// Report [`MoveProgress::Installed`] if the volume has the data of this move.
    ReportInstalled,
    /// Delete the volume's data, and remove the marker.
    DeleteSource,
    ReportDeleted,
    /// Remove the source's marker, and keep the data.
    Unfence,
    /// Delete the staged copy, and remove the marker.
    DiscardCopy,
}

/// Whether a pod may mount a volume that the node's store places on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MountVerdict {
    Allow,
    /// Allow, after [`NodeMoveTask::Install`].
    InstallFirst,
    Reject,
}

impl NodeMoveView {
    pub fn next_task(&self) -> Option<NodeMoveTask> {
        let active = self.record.as_ref().filter(|record| record.phase.is_active());
        let record = match (active, &self.marker) {
            (Some(record), marker) if marker.as_ref().is_none_or(|marker| marker.id == record.id) => record,
            (_, Some(marker)) if marker.role == MarkerRole::Incoming => {
                return Some(if self.is_committed(marker) { NodeMoveTask::Install } else { NodeMoveTask::DiscardCopy });
            }
            (_, Some(_)) => return Some(NodeMoveTask::Unfence),
            (_, None) => return None,
        };
        if record.source == self.node {
            self.source_task(record.phase)
        } else if record.target == self.node {
            self.target_task(record.phase)
        } else {
            None
        }
    }

    /// `has_volume`: whether the pod is already in the node's record of the volume's users.
    pub fn mount_verdict(&self, has_volume: bool) -> MountVerdict {
        let Some(marker) = &self.marker else { return MountVerdict::Allow };
        match marker.role {
            MarkerRole::Fenced if has_volume => MountVerdict::Allow,
            MarkerRole::Incoming if self.is_committed(marker) => MountVerdict::InstallFirst,
            _ => MountVerdict::Reject,
        }
    }

    /// A move can be `Done` before its copy is installed, if the target's Node object was deleted meanwhile.
    fn is_committed(&self, marker: &MoveMarker) -> bool {
        let own = self.record.as_ref().filter(|record| record.id == marker.id);
        own.is_some_and(|record| matches!(record.phase, MovePhase::Committed | MovePhase::Done))
    }

    fn source_task(&self, phase: MovePhase) -> Option<NodeMoveTask> {
        let moved = DeletionCause::Moved { is_installed: self.target == Some(MoveProgress::Installed) };
        match (phase, &self.source, &self.marker) {
            (MovePhase::Copying, None, None) => Some(NodeMoveTask::Send),
            (MovePhase::Committed, _, _) if moved.disposal().is_none() => None,
            // A restore can bring back the record of an old move. Only the marker proves that this data was sent.
            (MovePhase::Committed, _, Some(_)) => Some(NodeMoveTask::DeleteSource),
            (MovePhase::Committed, Some(MoveProgress::Deleted), None) => None,
            (MovePhase::Committed, _, None) => Some(NodeMoveTask::ReportDeleted),
            _ => self.unless_finished(self.source.as_ref(), MarkerRole::Sealed),
        }
    }

    fn target_task(&self, phase: MovePhase) -> Option<NodeMoveTask> {
        match (phase, &self.target, &self.marker) {
            (MovePhase::Committed, _, Some(_)) => Some(NodeMoveTask::Install),
            // In `Copying`, the source opens the stream.
            (MovePhase::Committed, Some(MoveProgress::Installed), None) | (MovePhase::Copying, None, None) => None,
            (MovePhase::Committed, _, None) => Some(NodeMoveTask::ReportInstalled),
            _ => self.unless_finished(self.target.as_ref(), MarkerRole::Incoming),
        }
    }

    /// A complete transfer survives a restart, provided that the marker with `role` backs it.
    fn unless_finished(&self, own: Option<&MoveProgress>, role: MarkerRole) -> Option<NodeMoveTask> {
        match own {
            Some(MoveProgress::Failed { .. }) => None,
            Some(MoveProgress::Complete { .. }) if self.marker.as_ref().is_some_and(|one| one.role == role) => None,
            _ => Some(NodeMoveTask::ReportInterrupted),
        }
    }
}
