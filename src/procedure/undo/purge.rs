//! Plans what a purge does about the deleted objects whose entries it is about to remove.

use super::deletion::DeletedMember;
use super::resources::{PURGE, VOLUMES};
use super::view::UndoView;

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
    match view.object(&entry.key).filter(|live| live.uid == entry.header.uid) {
        Some(live) if live.is_terminating => return PurgeStep::Wait("it is still terminating"),
        Some(_) => return PurgeStep::Forget,
        None => {}
    }
    let (name, saved) = if entry.is(VOLUMES) {
        (&*entry.key.name, Some(entry))
    } else {
        (entry.facts().volume_name.as_str(), member.volume.as_ref())
    };
    match view.volume(name) {
        Some(live) if live.claim_uid == entry.header.uid && live.is_reclaimed => {
            PurgeStep::Wait("its volume is still being released")
        }
        Some(live) if live.claim_uid == PURGE && saved.is_some_and(|saved| saved.facts().node != live.node) => {
            PurgeStep::Wait("another node is still removing its data")
        }
        None if saved
            .is_some_and(|saved| saved.facts().is_reclaimed && view.is_node_ready(&saved.facts().node).is_some()) =>
        {
            PurgeStep::RemoveData
        }
        _ => PurgeStep::Forget,
    }
}
