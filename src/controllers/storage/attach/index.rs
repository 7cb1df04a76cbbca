//! The index of the attach/detach controller: the pods of each claim, and the objects that name each CSI volume.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::storage::v1::VolumeAttachment;

use super::super::claims_of;
use super::{VOLUME, volume_key};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::index::{KeySet, Map};
use shoal_plan::projection::Projection;
use shoal_plan::select;
use shoal_plan::storage::VolumeFacts;

/// The reverse of [`named_by`].
#[derive(Clone, Default)]
pub(in super::super) struct AttachIndex(Map<ObjectKey, KeySet<ObjectKey>>);

impl AttachIndex {
    /// The objects that name `key`.
    pub fn naming<'i>(&'i self, key: &ObjectKey) -> impl Iterator<Item = &'i ObjectKey> + use<'i> {
        self.0.get(key).into_iter().flatten()
    }
}

impl Projection for AttachIndex {
    fn put(&mut self, object: &Arc<Object>) {
        for key in named_by(object) {
            self.0.entry(key).or_default().insert(object.key.clone());
        }
    }

    fn remove(&mut self, object: &Arc<Object>) {
        for key in named_by(object) {
            if self.0.get_mut(&key).is_some_and(|all| all.remove(&object.key).is_some() && all.is_empty()) {
                self.0.remove(&key);
            }
        }
    }
}

/// A placed pod's claims; a PersistentVolume's CSI volume and driver; an attachment's volume and node; a node's attached volumes.
pub(super) fn named_by(object: &Object) -> Vec<ObjectKey> {
    let of_volume = || {
        let facts = VolumeFacts::of(object).ok()?;
        let csi = facts.external()?;
        Some(vec![volume_key(&csi.unique_name()), ObjectKey::new(id::CSI_DRIVERS, "", csi.driver)])
    };
    let of_attachment = || {
        let node = ObjectKey::new(id::NODES, "", &object.view::<VolumeAttachment>().ok()?.spec.node_name);
        Some(vec![volume_key(select::annotation(object, VOLUME)?), node])
    };
    let of_node = || {
        let node = object.mentions("volumesAttached").then(|| object.view::<Node>().ok())??;
        Some(node.status.as_ref()?.volumes_attached.iter().flatten().map(|one| volume_key(&one.name)).collect())
    };
    let named = match &object.key {
        key if key.is(id::PODS) => object.pod_node().map(|_| claims_of(object).into_iter().map(|one| one.0).collect()),
        key if key.is(id::PERSISTENT_VOLUMES) => of_volume(),
        key if key.is(id::VOLUME_ATTACHMENTS) => of_attachment(),
        key if key.is(id::NODES) => of_node(),
        _ => None,
    };
    named.unwrap_or_default()
}
