//! Attachments of CSI volumes: their names, and what the attach/detach controller and nodes agree on.
//!
//! A node first lists a volume in `status.volumesInUse`, and stages it only if it then finds it in `status.volumesAttached`. The
//! controller takes it out of the second list, conditionally, only from a version of the Node that does not have it in the first.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::storage::v1::{CSIDriver, VolumeAttachment};

use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
pub use shoal_node::volume::sha256;

/// A volume as its driver knows it. Several PersistentVolumes may name the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CsiVolumeId<'a> {
    pub driver: &'a str,
    pub handle: &'a str,
}

const PREFIX: &str = "kubernetes.io/csi/";

impl<'a> CsiVolumeId<'a> {
    /// From its [`unique_name`](Self::unique_name).
    pub fn parse(unique_name: &'a str) -> Option<Self> {
        let (driver, handle) = unique_name.strip_prefix(PREFIX)?.split_once('^')?;
        Some(Self { driver, handle })
    }

    /// Its name in the status of nodes.
    pub fn unique_name(self) -> String {
        format!("{PREFIX}{}^{}", self.driver, self.handle)
    }

    /// Its VolumeAttachment for a node. Drivers compute this name too.
    pub fn attachment(self, node: &str) -> ObjectKey {
        ObjectKey::new(id::VOLUME_ATTACHMENTS, "", &format!("csi-{}", sha256(&[self.handle, self.driver, node])))
    }

    /// Whether a node's status has it as attached.
    pub fn is_attached_to(self, node: &Node) -> bool {
        let mut all = node.status.iter().flat_map(|status| status.volumes_attached.iter().flatten());
        all.any(|one| CsiVolumeId::parse(&one.name) == Some(self))
    }

    /// Whether a node's status has it as in use.
    pub fn is_used_by(self, node: &Node) -> bool {
        let mut all = node.status.iter().flat_map(|status| status.volumes_in_use.iter().flatten());
        all.any(|name| CsiVolumeId::parse(name) == Some(self))
    }

    /// What the attacher has left for the node's calls.
    ///
    /// # Errors
    /// Why the node may not stage the volume yet.
    pub fn publish_context(
        self,
        node: &str,
        get: &dyn Fn(&ObjectKey) -> Option<Object>,
    ) -> Result<BTreeMap<String, String>, String> {
        let key = self.attachment(node);
        let attachment = get(&key).filter(|one| !one.is_terminating());
        let status = attachment.and_then(|one| one.typed::<VolumeAttachment>().ok()?.status).unwrap_or_default();
        let node = get(&ObjectKey::new(id::NODES, "", node)).and_then(|node| node.view::<Node>().ok());
        if status.attached && node.is_some_and(|node| self.is_used_by(&node) && self.is_attached_to(&node)) {
            return Ok(status.attachment_metadata.unwrap_or_default());
        }
        let why = status.attach_error.and_then(|error| error.message);
        let why = why.unwrap_or_else(|| format!("waiting for VolumeAttachment {}", key.name));
        Err(format!("the volume is not attached to this node: {why}"))
    }
}

/// Whether a driver's volumes are attached before they are staged: unless its CSIDriver says otherwise.
pub fn is_required(driver: Option<&Object>) -> bool {
    driver.and_then(|driver| driver.view::<CSIDriver>().ok()?.spec.attach_required) != Some(false)
}

/// Whether a volume with these access modes is attached to one node at a time.
pub fn is_exclusive(modes: &[String]) -> bool {
    !modes.iter().any(|mode| mode.ends_with("Many"))
}
