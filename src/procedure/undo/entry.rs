//! The stored form of one write: a row of the store, committed in the write's own transaction.
//!
//! ```text
//! name    RESOURCE/NAME/KIND.TIME.REPLACED_REVISION.BYTES        numbers in hexadecimal
//! value   REVISION v1\nHEADER\nBODY                              the store fills in the revision
//! ```
//!
//! The name has all that retention needs, so that no value is read to expire it. The body of an update is an
//! [`Edit`](super::edit::Edit), and that of a deletion is the object. A creation has none.

use serde::{Deserialize, Serialize};

use shoal_model::{ObjectKey, Timestamp};

/// Follows the revision in a value.
const VERSION: &[u8] = b" v1\n";

/// Why a row cannot be used. It stays until it expires.
#[derive(Debug, thiserror::Error)]
pub enum EntryError {
    #[error("the history entry has an unknown format")]
    Format,
    #[error("the history entry cannot be decoded: {0}")]
    Json(#[from] serde_json::Error),
}

/// The kind of write that a row records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowKind {
    Create,
    Update,
    /// A deletion that was not a consequence of another one.
    Delete,
    /// A deletion that followed from another one.
    Cascade,
}

/// The name of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RowName<'a> {
    pub resource: &'a str,
    pub name: &'a str,
    pub kind: RowKind,
    /// By the clock of the node that served the write.
    pub time: Timestamp,
    /// The revision of the version that the write replaced, or 0. It makes the name unique.
    pub replaced: u64,
    /// The size of the value.
    pub bytes: u64,
}

/// Why an object was deleted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum DeletionCause {
    /// A client or a controller chose this object.
    #[default]
    Request,
    /// Its namespace was terminating.
    Namespace,
    /// Its CustomResourceDefinition was terminating.
    Definition,
    /// Its last owner was deleted, or the claim of a PersistentVolume.
    Owner,
}

/// The facts about a write that planners need without its body.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct EntryHeader {
    pub uid: String,
    /// The version of the body.
    pub api_version: String,
    pub kind: String,
    /// The acting user, after impersonation.
    pub user: String,
    pub manager: String,
    /// The UID of the object's namespace, or of the Namespace itself. Empty for other cluster-scoped objects.
    pub namespace_uid: String,
    /// The revision of the entry that this write undid.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub undo_of: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deletion: Option<Box<DeletionFacts>>,
}

/// The facts about a deleted object.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DeletionFacts {
    pub cause: DeletionCause,
    /// The UIDs of its owners.
    pub owners: Vec<String>,
    /// Whether it is a Job or a Pod that had completed or failed.
    pub is_finished: bool,
    /// Of a PersistentVolumeClaim: the name of its volume, or empty. Of a VolumeSnapshot: that of its content.
    pub volume_name: String,
    /// Of a PersistentVolume: the UID of its claim, or empty. Of a VolumeSnapshotContent: that of its snapshot.
    pub claim_uid: String,
    /// Of a PersistentVolume or a VolumeSnapshotContent: whether its policy was `Delete`.
    pub is_reclaimed: bool,
    /// Of a local PersistentVolume or VolumeSnapshotContent: its node.
    pub node: String,
    /// Of a StatefulSet: the names of its claims, without their ordinals.
    pub claim_prefixes: Vec<String>,
    /// Of a PersistentVolume: whether it is reclaimed by renaming its NFS directory.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_archived: bool,
    /// Whether it is a ReplicaSet of a Deployment.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_revision: bool,
}

/// A row without its body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryEntry {
    /// The key of the row.
    pub row: ObjectKey,
    /// The key of the object.
    pub key: ObjectKey,
    pub revision: u64,
    pub kind: RowKind,
    pub time: Timestamp,
    pub header: EntryHeader,
    pub has_body: bool,
}

impl RowKind {
    pub fn is_deletion(self) -> bool {
        matches!(self, Self::Delete | Self::Cascade)
    }

    /// The verb that the API shows.
    pub fn verb(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Update => "update",
            Self::Delete | Self::Cascade => "delete",
        }
    }

    fn letter(self) -> &'static str {
        match self {
            Self::Create => "c",
            Self::Update => "u",
            Self::Delete => "d",
            Self::Cascade => "m",
        }
    }
}

impl<'a> RowName<'a> {
    /// The start of the names of all rows of one object.
    pub fn prefix(resource: &str, name: &str) -> String {
        format!("{resource}/{name}/")
    }

    pub fn parse(text: &'a str) -> Option<Self> {
        let (resource, rest) = text.split_once('/')?;
        let (name, stamp) = rest.rsplit_once('/')?;
        let (letter, numbers) = stamp.split_once('.')?;
        let kinds = [RowKind::Create, RowKind::Update, RowKind::Delete, RowKind::Cascade];
        let kind = kinds.into_iter().find(|kind| kind.letter() == letter)?;
        let mut numbers = numbers.split('.').map(|number| u64::from_str_radix(number, 16).ok());
        let time = Timestamp(numbers.next()??.cast_signed());
        let replaced = numbers.next()??;
        let bytes = numbers.next()??;
        Some(Self { resource, name, kind, time, replaced, bytes })
    }

    pub fn encode(&self) -> String {
        let Self { resource, name, kind, time, replaced, bytes } = self;
        format!("{resource}/{name}/{}.{:x}.{replaced:x}.{bytes:x}", kind.letter(), time.0)
    }
}

impl EntryHeader {
    /// The value of a row, for a splice at offset 0.
    pub fn encode(&self, body: &[u8]) -> Result<Vec<u8>, EntryError> {
        let mut value = Vec::with_capacity(320 + body.len());
        value.extend_from_slice(VERSION);
        serde_json::to_writer(&mut value, self)?;
        value.push(b'\n');
        value.extend_from_slice(body);
        Ok(value)
    }
}

impl HistoryEntry {
    /// Decodes a row, and returns its body too.
    pub fn decode<'v>(row: &ObjectKey, value: &'v [u8]) -> Result<(Self, &'v [u8]), EntryError> {
        let name = RowName::parse(&row.name).ok_or(EntryError::Format)?;
        let digits = value.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let (revision, rest) = value.split_at(digits);
        let mut lines = rest.strip_prefix(VERSION).ok_or(EntryError::Format)?.splitn(2, |byte| *byte == b'\n');
        let header = serde_json::from_slice(lines.next().unwrap_or_default())?;
        let body = lines.next().ok_or(EntryError::Format)?;
        let entry = Self {
            row: row.clone(),
            key: ObjectKey { resource: name.resource.into(), namespace: row.namespace.clone(), name: name.name.into() },
            revision: serde_json::from_slice(revision)?,
            kind: name.kind,
            time: name.time,
            header,
            has_body: !body.is_empty(),
        };
        Ok((entry, body))
    }

    pub fn is(&self, resource: &str) -> bool {
        &*self.key.resource == resource
    }

    /// The facts about a deleted object. They are empty for other writes.
    pub fn facts(&self) -> &DeletionFacts {
        static NONE: DeletionFacts = DeletionFacts {
            cause: DeletionCause::Request,
            owners: Vec::new(),
            is_finished: false,
            volume_name: String::new(),
            claim_uid: String::new(),
            is_reclaimed: false,
            node: String::new(),
            claim_prefixes: Vec::new(),
            is_archived: false,
            is_revision: false,
        };
        self.header.deletion.as_deref().unwrap_or(&NONE)
    }

    /// Why this write cannot be undone, if so.
    pub fn obstacle(&self) -> Option<&'static str> {
        match self.kind {
            RowKind::Create => Some("it is a creation; delete the object instead"),
            RowKind::Update if !self.has_body => Some("the change was too large to be saved"),
            _ if !self.has_body => Some("the object was not saved, because a controller or a node manages it"),
            _ if self.is(super::resources::SNAPSHOT_CONTENTS) && self.kind.is_deletion() => {
                Some("a VolumeSnapshotContent returns with its snapshot; undo the deletion of the VolumeSnapshot")
            }
            _ if self.facts().is_reclaimed => {
                Some("a PersistentVolume returns with its claim; undo the deletion of the claim")
            }
            _ => None,
        }
    }

    /// The UID of the restored object. It is the old one, so that references to it are valid again. Only a Pod gets
    /// another, because a node may still be stopping the old Pod's containers.
    pub fn restored_uid(&self) -> String {
        let uid = &self.header.uid;
        match uid.rsplit_once('-').filter(|_| self.is(super::resources::PODS)) {
            Some((start, end)) => {
                let end = u64::from_str_radix(end, 16).unwrap_or_default() ^ self.revision;
                format!("{start}-{:012x}", end & 0xffff_ffff_ffff)
            }
            None => uid.clone(),
        }
    }
}
