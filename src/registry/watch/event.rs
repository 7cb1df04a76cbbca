//! The events of a watch.

use std::sync::Arc;

use bytes::Bytes;

use shoal_model::Revision;
use shoal_store::Record;

/// What kind of event a client hears of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventKind {
    /// It came into the selection.
    Added,
    /// It changed within the selection.
    Modified,
    /// It left the selection.
    Deleted,
    /// Nothing up to this revision is missing.
    Bookmark,
}

/// One event.
#[derive(Debug, Clone)]
pub struct WatchEvent {
    /// What happened.
    pub kind: EventKind,
    /// What it is about.
    pub(super) object: EventObject,
    /// The revision that it reaches to.
    pub revision: Revision,
    /// Whether this bookmark ends what existed at the start.
    pub initial_end: bool,
}

#[derive(Debug, Clone)]
pub(super) enum EventObject {
    /// JSON that is made for this watch; of a bookmark its revision is all there is.
    Json(Bytes),
    /// A version that was there when the watch began.
    Existing(Arc<Record>),
    /// One that a change has made, of which many watches tell alike.
    Changed(Arc<Record>),
}

impl WatchEvent {
    /// The object's JSON, in the version of the watch.
    pub fn object(&self) -> &Bytes {
        match &self.object {
            EventObject::Json(json) => json,
            EventObject::Existing(record) | EventObject::Changed(record) => &record.value,
        }
    }

    /// The record that it is about; `None` if its JSON was generated for this watch.
    pub fn record(&self) -> Option<&Arc<Record>> {
        match &self.object {
            EventObject::Json(_) => None,
            EventObject::Existing(record) | EventObject::Changed(record) => Some(record),
        }
    }

    /// The version, where other watches have the same event.
    pub fn shared(&self) -> Option<&Arc<Record>> {
        if let EventObject::Changed(record) = &self.object { Some(record) } else { None }
    }
}

impl EventKind {
    /// As the wire spells it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Added => "ADDED",
            Self::Modified => "MODIFIED",
            Self::Deleted => "DELETED",
            Self::Bookmark => "BOOKMARK",
        }
    }
}
