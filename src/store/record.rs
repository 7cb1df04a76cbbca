//! What the store keeps for a key, and one committed change of it.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::delta::Delta;
use shoal_model::{ObjectKey, Revision};

/// The resource of the ServiceAccount signing keys. The API does not serve it, and no CRD has a name without a dot.
pub const TOKEN_KEYS: &str = "token-keys";
/// The resource of the undo history. The API does not serve it, and [`shoal_model::Scope::ALL`] does not cover it, so
/// it reaches no cache, worker or backup. Only from feature level [`crate::level::PROCEDURES`] on.
pub const UNDO_HISTORY: &str = "undo-history";
/// The undo history of Secrets, which is encrypted as they are.
pub const UNDO_SECRETS: &str = "undo-secrets";

/// The field by which every kubelet selects its pods.
pub const NODE_NAME_FIELD: &str = "spec.nodeName";

/// Whether `resource` holds undo history.
pub fn is_undo(resource: &str) -> bool {
    matches!(resource, UNDO_HISTORY | UNDO_SECRETS)
}

/// One version of one object. `value` is the JSON that clients read, with its own revision already in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// Where it lives.
    pub key: ObjectKey,
    /// Revision that created the object.
    pub created: Revision,
    /// Revision of this version.
    pub modified: Revision,
    /// The object's JSON.
    pub value: Bytes,
    /// Offset in `value` of the first digit of `modified` (see [`crate::txn::Action::Put`]).
    pub splice: u32,
    /// What was found out about the value, once somebody has looked.
    pub decoded: Decoded,
}

impl Record {
    /// A version as workers get it, who never write it again.
    pub fn copied(key: ObjectKey, modified: Revision, value: Bytes) -> Arc<Self> {
        Arc::new(Self { key, created: modified, modified, value, splice: 0, decoded: Decoded::default() })
    }

    /// Whether its deletion has been asked for. A value that cannot be read says nothing of the kind.
    pub fn is_terminating(&self) -> bool {
        let known = &self.decoded.facts().terminating;
        known.get().unwrap_or_else(|| known.set(says_terminating(&self.value)))
    }

    /// The packed form from which this record was unpacked, if any.
    pub fn packed(&self) -> Option<&Arc<PackedRecord>> {
        match &self.decoded.0 {
            FactSource::Own(_) => None,
            FactSource::Packed(packed) => Some(packed),
        }
    }

    /// An equal record with a packed form, if it is a pod that resembles one of the `similar` versions.
    pub(crate) fn pack<'a>(&self, similar: impl Iterator<Item = &'a RecordHandle>) -> Option<Self> {
        // Pods are the only objects that are both resident and numerous copies of few templates.
        if &*self.key.resource != "pods" {
            return None;
        }
        let json = Delta::encode(&self.value, similar.map(RecordHandle::base))?;
        let Self { created, modified, splice, .. } = *self;
        let facts = self.decoded.facts().clone();
        let unpacked =
            Arc::new(PackedRecord { key: self.key.clone(), created, modified, splice, json, facts }).unpack();
        // Checkpoints are written from the packed form, so a wrong delta would lose data.
        debug_assert_eq!(unpacked, *self);
        (unpacked.value == self.value).then_some(unpacked)
    }
}

/// A version whose JSON is stored as a delta.
#[derive(Debug)]
pub struct PackedRecord {
    key: ObjectKey,
    created: Revision,
    modified: Revision,
    splice: u32,
    json: Delta,
    facts: Facts,
}

impl PackedRecord {
    /// See [`Record::value`].
    pub fn json(&self) -> Bytes {
        self.json.decode()
    }

    /// The length of the JSON, in bytes.
    pub fn size(&self) -> usize {
        self.json.size()
    }

    fn unpack(self: Arc<Self>) -> Record {
        Record {
            key: self.key.clone(),
            created: self.created,
            modified: self.modified,
            value: self.json(),
            splice: self.splice,
            decoded: Decoded(FactSource::Packed(self)),
        }
    }
}

/// A version in its most compact form. Hold these instead of records if there can be many.
#[derive(Debug, Clone)]
pub enum RecordHandle {
    Whole(Arc<Record>),
    Packed(Arc<PackedRecord>),
}

impl RecordHandle {
    /// The version, unpacked if necessary. That costs one copy of the JSON.
    pub fn record(&self) -> Arc<Record> {
        match self {
            Self::Whole(record) => record.clone(),
            Self::Packed(packed) => Arc::new(packed.clone().unpack()),
        }
    }

    /// See [`Record::key`].
    pub fn key(&self) -> &ObjectKey {
        match self {
            Self::Whole(record) => &record.key,
            Self::Packed(packed) => &packed.key,
        }
    }

    /// See [`Record::modified`].
    pub fn modified(&self) -> Revision {
        match self {
            Self::Whole(record) => record.modified,
            Self::Packed(packed) => packed.modified,
        }
    }

    /// The length of the JSON, in bytes.
    pub fn size(&self) -> usize {
        match self {
            Self::Whole(record) => record.value.len(),
            Self::Packed(packed) => packed.size(),
        }
    }

    /// Appends the JSON to `out`, without an intermediate copy.
    pub fn append_json(&self, out: &mut Vec<u8>) {
        match self {
            Self::Whole(record) => out.extend_from_slice(&record.value),
            Self::Packed(packed) => packed.json.append_to(out),
        }
    }

    /// See [`Decoded::get`].
    pub fn known_readable(&self) -> Option<bool> {
        self.facts().readable.get()
    }

    /// The text of the field at `path`, if [`Decoded::field`] has remembered it.
    pub fn known_field(&self, path: &str) -> Option<&str> {
        self.facts().field(path)
    }

    fn facts(&self) -> &Facts {
        match self {
            Self::Whole(record) => record.decoded.facts(),
            Self::Packed(packed) => &packed.facts,
        }
    }

    /// [`Record::created`] and [`Record::splice`].
    pub(crate) fn created_and_splice(&self) -> (Revision, u32) {
        match self {
            Self::Whole(record) => (record.created, record.splice),
            Self::Packed(packed) => (packed.created, packed.splice),
        }
    }

    /// The text that a similar version can be packed against.
    fn base(&self) -> &Bytes {
        match self {
            Self::Whole(record) => &record.value,
            Self::Packed(packed) => packed.json.base(),
        }
    }
}

impl From<Arc<Record>> for RecordHandle {
    fn from(record: Arc<Record>) -> Self {
        record.packed().cloned().map_or(Self::Whole(record), Self::Packed)
    }
}

#[derive(Deserialize)]
struct Head {
    metadata: Metadata,
}

#[derive(Deserialize)]
struct Metadata {
    #[serde(default, rename = "deletionTimestamp")]
    deletion: Option<IgnoredAny>,
}

fn says_terminating(value: &[u8]) -> bool {
    serde_json::from_slice(value).is_ok_and(|head: Head| head.metadata.deletion.is_some())
}

/// A yes or no, once it is known.
#[derive(Debug, Default)]
struct Known(AtomicU8);

impl Known {
    fn get(&self) -> Option<bool> {
        match self.0.load(Ordering::Relaxed) {
            0 => None,
            found => Some(found == 1),
        }
    }

    fn set(&self, found: bool) -> bool {
        self.0.store(if found { 1 } else { 2 }, Ordering::Relaxed);
        found
    }
}

impl Clone for Known {
    fn clone(&self) -> Self {
        Self(AtomicU8::new(self.0.load(Ordering::Relaxed)))
    }
}

/// What is to be read in a value, remembered here, because every list, every watch or every create wants to know.
///
/// A record with another value needs [`Decoded::moved`] or the default, never a clone.
#[derive(Debug, Clone)]
pub struct Decoded(FactSource);

#[derive(Debug, Clone)]
enum FactSource {
    Own(Facts),
    /// All unpacked copies of a version share its facts.
    Packed(Arc<PackedRecord>),
}

#[derive(Debug, Default, Clone)]
struct Facts {
    /// Whether it can be decoded as its type; only layers above can tell.
    readable: Known,
    terminating: Known,
    /// The text of [`NODE_NAME_FIELD`].
    node_name: OnceLock<Box<str>>,
    /// Path and text of the other field that was asked for first. Thousands may select on it.
    field: OnceLock<Box<(Box<str>, Box<str>)>>,
    /// Where its labels are in the value.
    labels: OnceLock<Range<u32>>,
}

impl Facts {
    fn field(&self, path: &str) -> Option<&str> {
        if path == NODE_NAME_FIELD {
            return self.node_name.get().map(|name| &**name);
        }
        self.field.get().filter(|known| &*known.0 == path).map(|known| &*known.1)
    }
}

impl Default for Decoded {
    fn default() -> Self {
        Self(FactSource::Own(Facts::default()))
    }
}

impl Decoded {
    fn facts(&self) -> &Facts {
        match &self.0 {
            FactSource::Own(facts) => facts,
            FactSource::Packed(packed) => &packed.facts,
        }
    }

    /// Whether it can be decoded as its type, where somebody has tried.
    pub fn get(&self) -> Option<bool> {
        self.facts().readable.get()
    }

    /// Remembers what was found out.
    pub fn set(&self, readable: bool) {
        self.facts().readable.set(readable);
    }

    /// Remembers the text of a pod's [`NODE_NAME_FIELD`].
    pub fn set_node_name(&self, name: &str) {
        self.facts().node_name.get_or_init(|| name.into());
    }

    /// Where the labels are in the value, by `find` where that is not remembered.
    ///
    /// # Errors
    /// Those of `find`.
    pub fn labels<E>(&self, find: impl FnOnce() -> Result<Range<u32>, E>) -> Result<Range<u32>, E> {
        if let Some(known) = self.facts().labels.get() {
            return Ok(known.clone());
        }
        let found = find()?;
        Ok(self.facts().labels.get_or_init(|| found).clone())
    }

    /// The same of a value whose bytes have moved.
    #[must_use]
    pub fn moved(&self) -> Self {
        Self(FactSource::Own(Facts { labels: OnceLock::new(), ..self.facts().clone() }))
    }

    /// The text of the field at `path`, by `read` where it is not remembered.
    ///
    /// # Errors
    /// Those of `read`.
    pub fn field<E>(&self, path: &str, read: impl FnOnce() -> Result<String, E>) -> Result<Cow<'_, str>, E> {
        let facts = self.facts();
        if let Some(known) = facts.field(path) {
            return Ok(Cow::Borrowed(known));
        }
        let text = read()?;
        if path == NODE_NAME_FIELD {
            facts.node_name.get_or_init(|| text.as_str().into());
        } else {
            facts.field.get_or_init(|| Box::new((path.into(), text.as_str().into())));
        }
        Ok(Cow::Owned(text))
    }
}

/// What is remembered is no part of a record.
impl PartialEq for Decoded {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Decoded {}

/// What happened to a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeKind {
    /// It did not exist before.
    Created,
    /// It has a new version.
    Updated,
    /// It is gone. The record is the last version, with the revision of the deletion in it.
    Deleted,
}

impl ChangeKind {
    /// The kind that is written as this number.
    pub(crate) fn of(number: u8) -> Option<Self> {
        [Self::Created, Self::Updated, Self::Deleted].into_iter().find(|kind| *kind as u8 == number)
    }
}

/// One committed change, as watches deliver it, in revision order (and in transaction order within a revision).
#[derive(Debug, Clone)]
pub struct Change {
    /// What happened.
    pub kind: ChangeKind,
    /// The version after the change.
    pub record: Arc<Record>,
    /// The version before it, where there was one. Selectors need it.
    pub previous: Option<Arc<Record>>,
    /// The causal id of the request that asked for the change (0: none). Carried through the log.
    pub cause: u64,
    /// When it was made. On a worker that may be later than the record says: an old object has come into its scope.
    pub at: Revision,
}

impl Change {
    /// An object that was there before all history.
    pub(crate) fn existing(record: Arc<Record>) -> Self {
        Self { kind: ChangeKind::Created, record, previous: None, cause: 0, at: Revision(0) }
    }

    /// The revision that made the change.
    pub fn revision(&self) -> Revision {
        self.at
    }
}
