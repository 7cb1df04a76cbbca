//! Stored records as objects.

use std::sync::Arc;

use bytes::Bytes;
use shoal_kube::object::{JsonSource, Object};
use shoal_model::{ObjectKey, Revision};
use shoal_store::{Record, VersionReader};

/// A record as the object that it holds.
pub trait Stored {
    /// The version as an object, which may turn out to be unreadable.
    fn object(&self) -> Object;

    /// Whether the version can be decoded as its type. Decoded at most once, by whoever asks first.
    fn is_readable(&self) -> bool;
}

impl Stored for Record {
    fn object(&self) -> Object {
        let object = Object::read(self.key.clone(), self.modified, self.value.clone());
        self.decoded.set(object.is_readable());
        object
    }

    fn is_readable(&self) -> bool {
        self.decoded.get().unwrap_or_else(|| self.object().is_readable())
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
