//! Classification of a PersistentVolumeClaim by how its volume can move between nodes.

use k8s_openapi::api::core::v1::{NodeSelectorTerm, PersistentVolume, PersistentVolumeSpec};
use k8s_openapi::api::storage::v1::StorageClass;

use super::Lookup;
use crate::storage::{ClaimFacts, NO_PROVISIONER, attachment, local, nfs};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

/// How the volume of a claim can move between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimKind {
    /// The volume exists on one node only.
    Local,
    /// A CSI volume that is attached to one node at a time, or a claim that may get such a volume.
    Attached,
    /// Any node can mount the volume without a detach.
    Shared,
}

impl ClaimKind {
    /// Classifies a claim by its volume, or by its StorageClass if it is not bound yet.
    pub fn of(namespace: &str, name: &str, lookup: Lookup<'_>) -> Self {
        let claim = lookup(&ObjectKey::new(id::PERSISTENT_VOLUME_CLAIMS, namespace, name));
        let Some(claim) = claim.and_then(|claim| ClaimFacts::of(&claim).ok()) else { return Self::Attached };
        let volume = claim.volume().and_then(|key| lookup(&key)?.view::<PersistentVolume>().ok());
        if let Some(spec) = volume.as_ref().and_then(|volume| volume.spec.as_ref()) {
            return Self::of_volume(spec, lookup);
        }
        let class = lookup(&ObjectKey::new(id::STORAGE_CLASSES, "", claim.class_name()));
        let class = class.and_then(|class| class.view::<StorageClass>().ok());
        let provisioner = class.as_ref().map_or(NO_PROVISIONER, |class| &class.provisioner);
        if provisioner == nfs::PROVISIONER {
            return Self::Shared;
        }
        Self::of_driver(provisioner, claim.modes(), lookup)
    }

    fn of_volume(spec: &PersistentVolumeSpec, lookup: Lookup<'_>) -> Self {
        let required = spec.node_affinity.as_ref().and_then(|affinity| affinity.required.as_ref());
        let terms = required.map_or(&[][..], |selector| &selector.node_selector_terms);
        if spec.local.is_some() || matches!(terms, [term] if selects_one_node(term)) {
            return Self::Local;
        }
        let modes = spec.access_modes.as_deref().unwrap_or_default();
        spec.csi.as_ref().map_or(Self::Shared, |csi| Self::of_driver(&csi.driver, modes, lookup))
    }

    fn of_driver(driver: &str, modes: &[String], lookup: Lookup<'_>) -> Self {
        if driver == local::PROVISIONER {
            return Self::Local;
        }
        let driver = lookup(&ObjectKey::new(id::CSI_DRIVERS, "", driver));
        let is_attached = attachment::is_exclusive(modes) && attachment::is_required(driver.as_deref());
        if is_attached { Self::Attached } else { Self::Shared }
    }
}

/// Node-local CSI drivers use their own topology keys, such as `topology.topolvm.io/node`.
fn selects_one_node(term: &NodeSelectorTerm) -> bool {
    let mut requirements = term.match_expressions.iter().chain(&term.match_fields).flatten();
    requirements.any(|requirement| {
        let name = requirement.key.rsplit('/').next().unwrap_or_default();
        let names_node = matches!(name, "hostname" | "node" | "nodename" | "metadata.name");
        names_node && requirement.operator == "In" && requirement.values.as_ref().is_some_and(|all| all.len() == 1)
    })
}
