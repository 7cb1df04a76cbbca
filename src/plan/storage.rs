//! Claims and persistent volumes as the binder, the scheduler and nodes read them, and which volume suits which claim.
//!
//! `local` is the provisioner in the box; `node_volume` is what drivers are told; `expansion` a node's part in growth.

pub mod attachment;
pub mod copies;
pub mod coverage;
pub mod csi_driver;
pub mod csi_node;
pub mod data_source;
pub mod disk_size;
pub mod expansion;
pub mod local;
pub mod moves;
mod names;
pub mod nfs;
pub mod node_volume;
pub mod rescue;
pub mod shared;
pub mod volume_snapshot;

use std::sync::Arc;

use k8s_openapi::api::core::v1::{
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimSpec, VolumeNodeAffinity,
};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::{Value, json};

pub use crate::pod::data_volumes::claim_name;
use crate::select;
use crate::{Command, Snapshot, node_match, write::patch};
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Quantity, SharedSort as _};

pub use names::{
    BETA_CLASS, BOUND_BY_CONTROLLER, CLAIM_PROTECTION, DEFAULT_CLASS, NO_PROVISIONER, PROVISIONED_BY, SELECTED_NODE,
    VOLUME_PROTECTION,
};

/// An object with what is read of it once a version.
pub struct Read<'s, T> {
    pub object: &'s Arc<Object>,
    facts: Arc<T>,
}

pub type ClaimRef<'s> = Read<'s, ClaimFacts>;
pub type VolumeRef<'s> = Read<'s, VolumeFacts>;

pub struct ClaimFacts {
    pub spec: PersistentVolumeClaimSpec,
    pub size: Quantity,
    pub phase: String,
}

pub struct VolumeFacts {
    pub size: Quantity,
    pub phase: String,
    pub reclaim: String,
    /// The claim that has it or that it is kept for; and that claim's uid, empty where any of the name will do.
    pub claim: Option<(ObjectKey, String)>,
    /// Its CSI driver.
    pub driver: Option<String>,
    /// Its node, where it is of the [`local`] provisioner.
    pub home: Option<String>,
    handle: Option<String>,
    class: String,
    attributes_class: Option<String>,
    is_block: bool,
    modes: Vec<String>,
    affinity: Option<VolumeNodeAffinity>,
}

/// Every readable volume.
pub fn volumes(snapshot: &Snapshot) -> impl Iterator<Item = VolumeRef<'_>> {
    snapshot.list(id::PERSISTENT_VOLUMES, None).filter_map(|volume| VolumeRef::of(volume).ok())
}

/// Whether claims of a class get their volumes only once a pod has a node.
pub fn waits_for_consumer(class: &StorageClass) -> bool {
    class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer")
}

impl<T> std::ops::Deref for Read<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.facts
    }
}

impl<'s> ClaimRef<'s> {
    pub fn of(object: &'s Arc<Object>) -> Result<Self, DecodeError> {
        Ok(Self { object, facts: ClaimFacts::of(object)? })
    }

    /// What a volume's `claimRef` says of it.
    pub fn reference(&self) -> Value {
        let ObjectKey { namespace, name, .. } = &self.object.key;
        json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": namespace, "name": name, "uid": self.object.uid() })
    }

    /// The volume that is kept for it, or else the free ones that suit it: those with the fewest access modes first, then the smallest.
    pub fn candidates(&self, snapshot: &'s Snapshot) -> Vec<VolumeRef<'s>> {
        let is_kept = |volume: &VolumeRef<'_>| {
            volume.is_kept_for(self.object) && volume.size >= self.size && volume.is_block == self.is_block()
        };
        if let Some(kept) = volumes(snapshot).find(is_kept) {
            return vec![kept];
        }
        let selector = self.spec.selector.as_ref().map(select::of_object).unwrap_or_default();
        let free = volumes(snapshot).filter(|volume| volume.claim.is_none() && volume.mismatch(self).is_none());
        let mut free: Vec<_> = free.filter(|volume| select::matches(&selector, volume.object)).collect();
        free.shared_sort_by_key(|volume| (volume.modes.len(), volume.size));
        free
    }
}

impl ClaimFacts {
    pub fn of(claim: &Object) -> Result<Arc<Self>, DecodeError> {
        claim.derive(|claim| {
            let PersistentVolumeClaim { spec, status, .. } = claim.typed()?;
            let mut spec = spec.unwrap_or_default();
            spec.storage_class_name = beta_class(claim).or(spec.storage_class_name);
            spec.volume_attributes_class_name.take_if(|name| name.is_empty());
            let size =
                spec.resources.as_ref().and_then(|all| Quantity::parse(&all.requests.as_ref()?.get("storage")?.0));
            Ok(Self {
                size: size.unwrap_or_default(),
                spec,
                phase: status.and_then(|status| status.phase).unwrap_or_default(),
            })
        })
    }

    /// The volume that it has, or asks for by name.
    pub fn volume(&self) -> Option<ObjectKey> {
        let name = self.spec.volume_name.as_deref().filter(|name| !name.is_empty())?;
        Some(ObjectKey::new(id::PERSISTENT_VOLUMES, "", name))
    }

    pub fn class_name(&self) -> &str {
        self.spec.storage_class_name.as_deref().unwrap_or_default()
    }

    pub fn class(&self, snapshot: &Snapshot) -> Option<Arc<StorageClass>> {
        snapshot.get(&ObjectKey::new(id::STORAGE_CLASSES, "", self.class_name()))?.view().ok()
    }

    pub fn modes(&self) -> &[String] {
        self.spec.access_modes.as_deref().unwrap_or_default()
    }

    pub fn is_block(&self) -> bool {
        self.spec.volume_mode.as_deref() == Some("Block")
    }
}

impl<'s> VolumeRef<'s> {
    pub fn of(object: &'s Arc<Object>) -> Result<Self, DecodeError> {
        Ok(Self { object, facts: VolumeFacts::of(object)? })
    }

    /// Why it cannot be the claim's, in Kubernetes' words.
    pub fn mismatch(&self, claim: &ClaimFacts) -> Option<&'static str> {
        let faults = [
            (self.object.is_terminating(), "the volume is marked for deletion"),
            (self.size < claim.size, "requested PV is too small"),
            (self.class != claim.class_name(), "storageClassName does not match"),
            (
                self.attributes_class != claim.spec.volume_attributes_class_name,
                "volumeAttributesClassName does not match",
            ),
            (self.is_block != claim.is_block(), "incompatible volumeMode"),
            (!claim.modes().iter().all(|mode| self.modes.contains(mode)), "incompatible accessMode"),
        ];
        faults.into_iter().find_map(|(is, why)| is.then_some(why))
    }

    /// Gives it to a claim. Of two that try with the same version, one gets a conflict.
    pub fn reserve(&self, claim: &ClaimRef<'_>) -> Command {
        let annotations = json!({ BOUND_BY_CONTROLLER: self.claim.is_none().then_some("yes") });
        patch(
            self.object,
            json!({ "metadata": { "annotations": annotations }, "spec": { "claimRef": claim.reference() } }),
        )
    }
}

impl VolumeFacts {
    pub fn of(volume: &Object) -> Result<Arc<Self>, DecodeError> {
        volume.derive(|volume| {
            let PersistentVolume { spec, status, .. } = volume.typed()?;
            let spec = spec.unwrap_or_default();
            Ok(Self {
                home: local::home(&spec).map(str::to_owned),
                size: spec.capacity.and_then(|all| Quantity::parse(&all.get("storage")?.0)).unwrap_or_default(),
                phase: status.and_then(|status| status.phase).unwrap_or_default(),
                reclaim: spec.persistent_volume_reclaim_policy.unwrap_or_default(),
                claim: spec.claim_ref.map(|claim| {
                    let [namespace, name, uid] =
                        [claim.namespace, claim.name, claim.uid].map(Option::unwrap_or_default);
                    (ObjectKey::new(id::PERSISTENT_VOLUME_CLAIMS, &namespace, &name), uid)
                }),
                handle: spec.csi.as_ref().map(|csi| csi.volume_handle.clone()),
                driver: spec.csi.map(|csi| csi.driver),
                class: beta_class(volume).or(spec.storage_class_name).unwrap_or_default(),
                attributes_class: spec.volume_attributes_class_name,
                is_block: spec.volume_mode.as_deref() == Some("Block"),
                modes: spec.access_modes.unwrap_or_default(),
                affinity: spec.node_affinity,
            })
        })
    }

    /// What its CSI driver calls it, where that is not the one in the box.
    pub fn external(&self) -> Option<attachment::CsiVolumeId<'_>> {
        let driver = self.driver.as_deref().filter(|driver| *driver != local::PROVISIONER)?;
        Some(attachment::CsiVolumeId { driver, handle: self.handle.as_deref()? })
    }

    pub fn is_exclusive(&self) -> bool {
        attachment::is_exclusive(&self.modes)
    }

    /// Whether it names the claim, with its uid or with none.
    pub fn is_kept_for(&self, claim: &Object) -> bool {
        self.claim.as_ref().is_some_and(|(key, uid)| *key == claim.key && (uid.is_empty() || uid == claim.uid()))
    }

    /// Whether it names the claim with its uid.
    pub fn is_bound_to(&self, claim: &Object) -> bool {
        self.claim.as_ref().is_some_and(|(key, uid)| *key == claim.key && uid == claim.uid())
    }

    /// Whether a node satisfies its affinity.
    pub fn reaches(&self, node: &Object) -> bool {
        let none = Default::default();
        let labels = node.meta.labels.as_ref().unwrap_or(&none);
        let required = self.affinity.as_ref().and_then(|affinity| affinity.required.as_ref());
        required.is_none_or(|required| {
            required.node_selector_terms.iter().any(|term| node_match::fits(term, &node.key.name, labels))
        })
    }
}

fn beta_class(object: &Object) -> Option<String> {
    select::annotation(object, BETA_CLASS).map(str::to_owned)
}
