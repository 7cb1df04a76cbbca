//! Plans what a purge does about the deleted objects whose entries it is about to remove.

use super::deletion::DeletedMember;
use super::resources::{PURGE, VOLUMES};
use super::view::{LiveVolume, UndoView, VolumeContent};

/// The next step for one deleted object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PurgeStep {
    /// Only its entries are left.
    Forget,
    /// Its node must be asked to remove its data from the trash first. The entries are the only record of that data.
    RemoveData,
    /// Its deletion is not complete, so more entries or more data would appear after the purge.
    Wait(&'static str),
}

pub fn plan_purge(member: &DeletedMember, view: &dyn UndoView) -> PurgeStep {
    let entry = &member.entry;
    let object = view.object(&entry.key).filter(|live| live.uid == entry.header.uid);
    if object.as_ref().is_some_and(|live| live.is_terminating) {
        return PurgeStep::Wait("it is still terminating");
    }
    if member.content_key().and_then(|key| view.object(&key)).is_some_and(|content| content.is_terminating) {
        return PurgeStep::Wait("its content is still being deleted");
    }
    let (name, saved) = if entry.is(VOLUMES) {
        (&*entry.key.name, Some(entry))
    } else {
        (entry.facts().volume_name.as_str(), member.volume.as_ref())
    };
    let was_trashed =
        saved.is_some_and(|saved| saved.facts().is_reclaimed && view.is_node_ready(&saved.facts().node).is_some());
    match view.volume(name).filter(|live| live.claim_uid != PURGE) {
        None if object.is_some() => PurgeStep::Forget,
        Some(live) if live.claim_uid != entry.header.uid => PurgeStep::Forget,
        Some(live) if object.is_none() && live.is_reclaimed => PurgeStep::Wait("its volume is still being released"),
        Some(live) if awaits_data(&live) => PurgeStep::Wait("its data is still being restored"),
        _ if was_trashed => PurgeStep::RemoveData,
        _ => PurgeStep::Forget,
    }
}

/// Whether the volume's data may be on its way back from the trash.
pub fn awaits_data(volume: &LiveVolume) -> bool {
    volume.content == VolumeContent::Pending
        || (!volume.recovery_request.is_empty() && volume.recovery_report.is_empty())
}
