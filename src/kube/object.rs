//! A stored object: its JSON bytes, its metadata at hand, its typed view decoded once, on demand.
//!
//! A record that cannot be decoded as its type is an object too, in the state "unreadable": it exists, and nobody may
//! conclude from what cannot be read of it that something is absent. `head` decides which it is, in one pass, and what is
//! written passes the same test before it is stored: see [`check`].

mod head;
pub mod managed_span;
mod mentions;
mod metadata;
#[cfg(test)]
mod tests;
mod views;

use std::any::Any;
use std::borrow::Cow;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use serde::de::DeserializeOwned;

use shoal_model::{ObjectKey, Revision, json_text};

use crate::Typed;
use head::Head;
pub use head::{CheckedHead, check};
use mentions::Mentions;
pub use metadata::Metadata;
use views::ViewSlot;
pub use views::free_unused_views;

/// Longest reason that is kept of an unreadable object, in characters.
const MAX_REASON: usize = 300;

/// The types that [`Object::derive`] keeps for one object. The scheduler and a ReplicaSet each summarize a pod.
const DERIVED_TYPES: usize = 2;

/// An object's bytes could not be read as its type.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{key} cannot be decoded: {reason}")]
pub struct DecodeError {
    /// Which object.
    pub key: ObjectKey,
    /// What the decoder said.
    pub reason: String,
}

/// The annotation in which kubectl keeps a copy of the whole object.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Has the JSON of objects that do not hold it.
pub trait JsonSource: Send + Sync {
    /// That of a version, or of a later one where it is forgotten; `None` where the object is gone.
    fn json(&self, key: &ObjectKey, revision: Revision) -> Option<Bytes>;
}

#[derive(Clone)]
enum StoredJson {
    Held(Bytes),
    In(Arc<dyn JsonSource>),
}

/// One version of an object.
#[derive(shoal_model::ThreadSafe)]
pub struct Object {
    /// Where it lives.
    pub key: ObjectKey,
    /// Its version.
    pub revision: Revision,
    json: StoredJson,
    /// Its metadata; of an unreadable object, what could be read of it.
    pub meta: Metadata,
    node: Option<String>,
    ended: bool,
    /// See [`Head::status_tail`].
    status_tail: Option<u32>,
    mentions: Mentions,
    fault: Option<Box<str>>,
    view: ViewSlot,
    derived: [OnceLock<Arc<dyn Any + Send + Sync>>; DERIVED_TYPES],
}

impl Object {
    /// Reads a record, which may turn out to be unreadable: see [`Object::fault`].
    pub fn read(key: ObjectKey, revision: Revision, bytes: Bytes) -> Self {
        let (head, fault) = match Head::read(&key.resource, &managed_span::strip(&bytes)) {
            Ok(head) => (head, None),
            Err(reason) => (Head::rescue(&bytes), Some(reason.chars().take(MAX_REASON).collect())),
        };
        Self::with_head(key, revision, bytes, head, fault)
    }

    /// Like [`Object::read`], for bytes that are known to be readable. Their types are not checked again.
    pub fn read_again(key: ObjectKey, revision: Revision, bytes: Bytes) -> Self {
        let head = Head::skim(&key.resource, &managed_span::strip(&bytes));
        match head {
            Some(head) => Self::with_head(key, revision, bytes, head, None),
            None => Self::read(key, revision, bytes),
        }
    }

    /// Like [`Object::read`], for the encoding of the value that `head` was taken from.
    pub fn checked(key: ObjectKey, revision: Revision, bytes: Bytes, head: CheckedHead) -> Self {
        Self::with_head(key, revision, bytes, head.0, None)
    }

    fn with_head(key: ObjectKey, revision: Revision, bytes: Bytes, head: Head, fault: Option<Box<str>>) -> Self {
        let node = head.node.filter(|node| !node.is_empty());
        let ended = matches!(head.phase.as_deref(), Some("Succeeded" | "Failed"));
        Self {
            key,
            revision,
            json: StoredJson::Held(bytes),
            meta: head.metadata,
            node,
            ended,
            status_tail: head.status_tail,
            mentions: Mentions::default(),
            fault,
            view: ViewSlot::default(),
            derived: Default::default(),
        }
    }

    /// Like [`Object::read`], for whoever has no use for an unreadable one.
    ///
    /// # Errors
    /// Where the bytes cannot be decoded as the type of the key's resource.
    pub fn new(key: ObjectKey, revision: Revision, bytes: Bytes) -> Result<Self, DecodeError> {
        let object = Self::read(key, revision, bytes);
        if let Some(fault) = object.fault() { Err(fault) } else { Ok(object) }
    }

    /// The same version with its metadata alone; the rest is read from `source` when somebody asks.
    #[must_use]
    pub fn left_in(mut self, source: Arc<dyn JsonSource>) -> Self {
        self.meta.annotations.iter_mut().for_each(|all| drop(all.remove(LAST_APPLIED)));
        // The source may return a later version, whose status is elsewhere.
        Self { status_tail: None, ..self.backed_by(source) }
    }

    /// The same version, which gets its JSON from `source` each time instead of holding it.
    #[must_use]
    pub fn backed_by(self, source: Arc<dyn JsonSource>) -> Self {
        Self { json: StoredJson::In(source), ..self }
    }

    fn bytes(&self) -> Option<Cow<'_, Bytes>> {
        match &self.json {
            StoredJson::Held(bytes) => Some(Cow::Borrowed(bytes)),
            StoredJson::In(source) => source.json(&self.key, self.revision).map(Cow::Owned),
        }
    }

    /// Whether its JSON has this text anywhere: cheaper than decoding what mostly is not there.
    pub fn mentions(&self, text: &str) -> bool {
        self.mentions.contains(text, || self.bytes().map(Cow::into_owned))
    }

    /// The same version, which turned out to be unreadable.
    #[must_use]
    pub fn unreadable(&self, reason: &str) -> Self {
        let (key, json, meta) = (self.key.clone(), self.json.clone(), self.meta.clone());
        let fault = Some(reason.chars().take(MAX_REASON).collect());
        Self {
            key,
            revision: self.revision,
            json,
            meta,
            node: None,
            ended: false,
            status_tail: None,
            mentions: Mentions::default(),
            fault,
            view: ViewSlot::default(),
            derived: Default::default(),
        }
    }

    /// Why the object cannot be decoded as its type; `None` where it can.
    pub fn fault(&self) -> Option<DecodeError> {
        let reason = self.fault.as_ref()?;
        Some(DecodeError { key: self.key.clone(), reason: reason.to_string() })
    }

    /// Whether the object can be decoded as its type.
    pub fn is_readable(&self) -> bool {
        self.fault.is_none()
    }

    /// The typed view, which is kept for a while; ask for one type per object.
    ///
    /// # Errors
    /// Where the bytes are not a `T`.
    pub fn view<T: Typed>(&self) -> Result<Arc<T>, DecodeError> {
        if let Some(fault) = self.fault() {
            return Err(fault);
        }
        if let Some(view) = self.view.get() {
            return Ok(view);
        }
        let view: Arc<T> = Arc::new(self.typed()?);
        self.view.put(Arc::clone(&view) as Arc<dyn Any + Send + Sync>);
        Ok(view)
    }

    /// Something small that `read` makes of the object, made once a version and kept as long as it; ask for at most two types per object.
    ///
    /// # Errors
    /// Those of `read`.
    pub fn derive<T: Send + Sync + 'static>(
        &self,
        read: impl FnOnce(&Self) -> Result<T, DecodeError>,
    ) -> Result<Arc<T>, DecodeError> {
        if let Some(known) = self.derived.iter().find_map(|known| Arc::clone(known.get()?).downcast::<T>().ok()) {
            return Ok(known);
        }
        let made = Arc::new(read(self)?);
        // Another thread may have stored this type in the meantime, and must not fill both slots with it.
        let _ = self.derived.iter().find(|slot| slot.get_or_init(|| Arc::<T>::clone(&made)).is::<T>());
        Ok(made)
    }

    /// The typed form without managed fields, decoded anew and kept by nobody. An update that leaves them out keeps them.
    ///
    /// # Errors
    /// Where the bytes are not a `T`.
    pub fn typed<T: Typed>(&self) -> Result<T, DecodeError> {
        self.read_with(T::from_json)
    }

    /// Like [`Object::typed`], for a small type of the caller's own that has some of the fields.
    ///
    /// # Errors
    /// Where the bytes are not a `T`.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T, DecodeError> {
        self.read_with(|json| serde_json::from_slice(json))
    }

    /// Decodes only the status; `None` if there is none. A pod's spec is skipped without parsing.
    ///
    /// # Errors
    /// If the status is not a `T`.
    pub fn typed_status<T: Typed>(&self) -> Result<Option<T>, DecodeError> {
        let read: fn(&[u8]) -> _ =
            |json| json_text::field(json, "status")?.map(|status| T::from_json(status.as_bytes())).transpose();
        let tail = self.status_tail.and_then(|length| {
            let bytes = self.bytes()?;
            Some([b"{", bytes.get(bytes.len().checked_sub(length as usize)?..)?].concat())
        });
        tail.and_then(|tail| read(&tail).ok()).map_or_else(|| self.read_with(read), Ok)
    }

    /// The JSON text of `spec`; `None` if there is none.
    ///
    /// # Errors
    /// If the bytes are not a JSON object.
    pub fn spec_text(&self) -> Result<Option<String>, DecodeError> {
        self.read_with(|json| Ok(json_text::field(json, "spec")?.map(str::to_owned)))
    }

    /// Calls `read` with the JSON without managed fields.
    ///
    /// # Errors
    /// If the object has been deleted, or `read` fails.
    pub fn read_with<T>(&self, read: fn(&[u8]) -> serde_json::Result<T>) -> Result<T, DecodeError> {
        let fault = |reason| DecodeError { key: self.key.clone(), reason };
        let bytes = self.bytes().ok_or_else(|| fault("the object has been deleted".to_owned()))?;
        read(&managed_span::strip(&bytes)).map_err(|error| fault(error.to_string()))
    }

    /// The untyped view, for changing and writing back.
    ///
    /// # Errors
    /// Where the bytes are not JSON.
    pub fn value(&self) -> Result<serde_json::Value, DecodeError> {
        self.decode()
    }

    /// The object's uid; empty where it has none.
    pub fn uid(&self) -> &str {
        self.meta.uid.as_deref().unwrap_or_default()
    }

    /// Uids of its owners.
    pub fn owner_uids(&self) -> impl Iterator<Item = &str> {
        self.meta.owner_references.iter().flatten().map(|owner| owner.uid.as_str())
    }

    /// The node that a pod is bound to; `None` for other kinds and unbound pods.
    pub fn pod_node(&self) -> Option<&str> {
        self.node.as_deref()
    }

    /// Whether this is a pod that has succeeded or failed.
    pub fn is_ended_pod(&self) -> bool {
        self.ended
    }

    /// Whether deletion has been asked for.
    pub fn is_terminating(&self) -> bool {
        self.meta.deletion_timestamp.is_some()
    }
}
