//! Whether a live volume has the data of a deletion.
//!
//! A restore from a backup brings back a claim and its volume with their UIDs, but with other data or none. Only the
//! node's report on that deletion's trash entry counts.

use super::deletion::DeletedMember;
use super::resources::{FROM_TRASH, RECOVERED, RECOVERY_GONE};
use super::view::{LiveVolume, UndoView};

/// Where the data of a deleted claim is, given a live volume of the same name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeletedData<'a> {
    /// The data never left the volume, or the volume's state is about this data.
    InVolume,
    /// The node has not been asked for it.
    NotRequested,
    Requested,
    /// The node has left the volume as it was, for this reason.
    Refused(&'a str),
    /// The trash no longer has it.
    Gone,
}

impl<'a> DeletedData<'a> {
    pub fn of(member: &DeletedMember, live: &'a LiveVolume) -> Self {
        let trashed = member.volume.as_ref().filter(|saved| {
            saved.facts().is_archived || (saved.facts().is_reclaimed && !saved.facts().node.is_empty())
        });
        let Some(saved) = trashed else { return Self::InVolume };
        // An undo of an older release names no entry. Unlike a restore, it gives the volume a new UID.
        let is_from_older_undo = live.source == format!("{FROM_TRASH}:{}", saved.key.name)
            && live.uid != saved.header.uid
            && member.deleted_again.is_none();
        let is_filled = member.is_named_by(&live.source) || is_from_older_undo;
        match (member.is_named_by(&live.recovery_request), live.recovery_report.as_str()) {
            (true, "") => Self::Requested,
            (true, RECOVERED) => Self::InVolume,
            (true, RECOVERY_GONE) => Self::Gone,
            (true, reason) => Self::Refused(reason),
            (false, report) if is_filled && report != RECOVERED => Self::InVolume,
            (false, _) => Self::NotRequested,
        }
    }
}

/// Whether the volume of `member` exists again, while the trash may still have the data of its deletion.
pub fn is_left_in_trash(member: &DeletedMember, view: &dyn UndoView) -> bool {
    let live = view.volume(&member.entry.facts().volume_name).filter(|live| live.claim_uid == member.entry.header.uid);
    live.is_some_and(|live| !matches!(DeletedData::of(member, &live), DeletedData::InVolume | DeletedData::Gone))
}
