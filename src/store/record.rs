//! What the store keeps for a key, and one committed change of it.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use serde::Deserialize;
use serde::de::IgnoredAny;

use shoal_model::{ObjectKey, Revision};

/// The resource of the ServiceAccount signing keys. The API does not serve it, and no CRD has a name without a dot.
pub const TOKEN_KEYS: &str = "token-keys";
/// The resource of the undo history. The API does not serve it, and [`shoal_model::Scope::ALL`] does not cover it, so
/// it reaches no cache, worker or backup. Only from feature level [`crate::level::PROCEDURES`] on.
pub const UNDO_HISTORY: &str = "undo-history";
/// The undo history of Secrets, which is encrypted as they are.
pub const UNDO_SECRETS: &str = "undo-secrets";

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
        let known = self.decoded.terminating.get();
        known.unwrap_or_else(|| self.decoded.terminating.set(says_terminating(&self.value)))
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
#[derive(Debug, Default, Clone)]
pub struct Decoded {
    /// Whether it can be decoded as its type; only layers above can tell.
    readable: Known,
    terminating: Known,
    /// Path and text of the field that was asked for first. Thousands may select on it.
    field: OnceLock<Box<(Box<str>, Box<str>)>>,
    /// Where its labels are in the value.
    labels: OnceLock<Range<u32>>,
}

impl Decoded {
    /// Whether it can be decoded as its type, where somebody has tried.
    pub fn get(&self) -> Option<bool> {
        self.readable.get()
    }

    /// Remembers what was found out.
    pub fn set(&self, readable: bool) {
        self.readable.set(readable);
    }

    /// Where the labels are in the value, by `find` where that is not remembered.
    ///
    /// # Errors
    /// Those of `find`.
    pub fn labels<E>(&self, find: impl FnOnce() -> Result<Range<u32>, E>) -> Result<Range<u32>, E> {
        if let Some(known) = self.labels.get() {
            return Ok(known.clone());
        }
        let found = find()?;
        Ok(self.labels.get_or_init(|| found).clone())
    }

    /// The same of a value whose bytes have moved.
    #[must_use]
    pub fn moved(&self) -> Self {
        Self { labels: OnceLock::new(), ..self.clone() }
    }

    /// The text of the field at `path`, by `read` where it is not remembered.
    ///
    /// # Errors
    /// Those of `read`.
    pub fn field<E>(&self, path: &str, read: impl FnOnce() -> Result<String, E>) -> Result<Cow<'_, str>, E> {
        let known = self.field.get().filter(|known| &*known.0 == path);
        if let Some(known) = known {
            return Ok(Cow::Borrowed(&known.1));
        }
        let text = read()?;
        if self.field.get().is_none() {
            let _ = self.field.set(Box::new((path.into(), text.as_str().into())));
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
