//! The identity of volume data, and the copies of it that a node stores.

pub mod deletion;

use std::fmt;

use serde::{Deserialize, Serialize};

use shoal_model::Timestamp;

/// Which data a copy holds. Moves, snapshots, clones and restores preserve it, and a new empty volume gets a new one.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DataIdentity {
    /// The volume that the data was created for.
    pub volume: String,
    /// Zero if the file system has no birth times.
    pub created: Timestamp,
}

/// What a node records about one copy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyLabel {
    pub data: DataIdentity,
    /// The instant whose data was copied. Pods may have written to a live copy since.
    pub time: Timestamp,
    /// What produced the copy, as `KIND:ID`. Empty if that was not recorded, as by older releases.
    pub origin: String,
}

/// Where on a node a copy is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum CopyPlace {
    Live,
    /// Not installed yet, and possibly incomplete.
    Staged,
    Snapshot,
    /// In the trash, because its volume was deleted.
    Trash,
    /// In the trash, because a restore or an undo replaced it.
    Replaced,
}

/// One entry of a node's inventory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeCopy {
    pub place: CopyPlace,
    /// Empty for a snapshot of an older release.
    pub volume: String,
    /// The ID of a snapshot or of a trash entry; otherwise empty.
    pub id: String,
    /// `NAMESPACE/NAME` for a trash entry that recorded its claim; otherwise empty.
    pub claim: String,
    pub data: DataIdentity,
    /// The instant whose data the copy has. For a live copy, the instant from which it started.
    pub time: Timestamp,
    /// Only trash entries are measured.
    pub bytes: Option<u64>,
    pub path: String,
}

/// Selects one of a volume's trash entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TrashSelector {
    /// The volume's last deletion. Older releases request only this.
    Last,
    /// The deletion between two revisions, inclusive: those of the deletions of the claim and of its PersistentVolume.
    Between(u64, u64),
    /// The same if the claim was deleted again, with an instant between the deletions. Older releases record only times.
    Earlier(u64, u64, Timestamp),
    /// The entry with this [`NodeCopy::id`], which is the time at which it entered the trash.
    Entry(i64),
}

impl TrashSelector {
    /// Reads a volume's name that is followed by a displayed selector.
    pub fn parse(source: &str) -> Option<Self> {
        let Some((_, selector)) = source.split_once('@') else { return Some(Self::Last) };
        let Some((first, rest)) = selector.split_once('-') else { return selector.parse().ok().map(Self::Entry) };
        Some(match rest.split_once('-') {
            Some((last, time)) => Self::Earlier(first.parse().ok()?, last.parse().ok()?, Timestamp(time.parse().ok()?)),
            None => Self::Between(first.parse().ok()?, rest.parse().ok()?),
        })
    }

    /// The first and the last revision of the selected deletion, if the selector has them.
    pub fn revisions(self) -> Option<(u64, u64)> {
        match self {
            Self::Between(first, last) | Self::Earlier(first, last, _) => Some((first, last)),
            Self::Last | Self::Entry(_) => None,
        }
    }
}

impl fmt::Display for TrashSelector {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Last => Ok(()),
            Self::Between(first, last) => write!(formatter, "@{first}-{last}"),
            Self::Earlier(first, last, time) => write!(formatter, "@{first}-{last}-{}", time.0),
            Self::Entry(id) => write!(formatter, "@{id}"),
        }
    }
}
