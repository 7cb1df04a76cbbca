//! Stored records as objects.

use std::sync::Arc;

use bytes::Bytes;
use shoal_kube::object::{JsonSource, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Revision};
use shoal_store::record::PackedRecord;
use shoal_store::{Record, RecordHandle, VersionReader};

use crate::checked::CheckedVersion;

/// A record as the object that it holds.
pub trait Stored {
    /// The version as an object, which may turn out to be unreadable.
    fn object(&self) -> Object;

    /// Whether the version can be decoded as its type. Decoded at most once, by whoever asks first.
    fn is_readable(&self) -> bool;
}

impl Stored for Record {
    fn object(&self) -> Object {
        let (key, json) = (self.key.clone(), self.value.clone());
        let object = match CheckedVersion::take(self) {
            Some(head) => Object::checked(key, self.modified, json, head),
            None if self.decoded.get() == Some(true) => Object::read_again(key, self.modified, json),
            None => Object::read(key, self.modified, json),
        };
        self.decoded.set(object.is_readable());
        if self.key.is(id::PODS) && object.is_readable() {
            self.decoded.set_node_name(object.pod_node().unwrap_or_default());
        }
        object
    }

    fn is_readable(&self) -> bool {
        self.decoded.get().unwrap_or_else(|| CheckedVersion::is_announced(self) || self.object().is_readable())
    }
}

impl Stored for RecordHandle {
    fn object(&self) -> Object {
        self.record().object()
    }

    fn is_readable(&self) -> bool {
        self.known_readable().unwrap_or_else(|| self.record().is_readable())
    }
}

/// The packed form of one version, as the source of its JSON.
pub(crate) struct PackedSource(pub Arc<PackedRecord>);

impl JsonSource for PackedSource {
    fn json(&self, _: &ObjectKey, _: Revision) -> Option<Bytes> {
        Some(self.0.json())
    }
}

/// The store, as where the JSON of objects stays that it keeps on the disk.
pub(crate) struct StoreSource(pub VersionReader);

impl StoreSource {
    /// `object` as the read model keeps it.
    pub fn lighten(self: &Arc<Self>, object: Object) -> Object {
        let is_held = self.0.is_resident(&object.key.resource) || !object.is_readable();
        if is_held { object } else { object.left_in(self.clone()) }
    }
}

impl JsonSource for StoreSource {
    fn json(&self, key: &ObjectKey, revision: Revision) -> Option<Bytes> {
        self.0.get(key, revision).map(|record| record.value.clone())
    }
}
