//! The provisioner `local.shoal.dev`: a volume is a directory or an image on one node's data disk.
//!
//! The volume controller writes the PersistentVolume. Its node makes the directory and says so in [`STATE`]; only then is the claim
//! bound. Once the volume is `Released` under the policy `Delete`, the node removes the directory, says so, and the object goes.

use k8s_openapi::api::core::v1::PersistentVolumeSpec;
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::{Value, json};

use super::{ClaimRef, DEFAULT_CLASS, PROVISIONED_BY, VolumeFacts, nfs, shared};
use crate::select;
use crate::write::annotate;
use crate::{Command, write};
use shoal_kube::object::Object;
use shoal_model::ObjectKey;
pub use shoal_node::volume::{ENFORCE, PROVISIONER};

/// The class that every cluster has.
pub const CLASS: &str = "local";
/// What the node has done about a volume. The only thing that a node may write of one.
pub const STATE: &str = "local.shoal.dev/state";
pub const PROVISIONED: &str = "provisioned";
pub const DELETED: &str = "deleted";
/// The [`STATE`] of a new volume whose content comes from its [`SOURCE`]. No release creates an empty directory for it.
pub const POPULATING: &str = "populating";
/// On a volume: the origin of its content, as `KIND:ID`. The feature that owns `KIND` fills the volume on its node.
pub const SOURCE: &str = "local.shoal.dev/source";

/// What a node has to do about one of its volumes. The directory has the volume's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VolumeTask {
    /// Make the directory.
    Provision,
    /// Remove it.
    Delete,
}

impl VolumeTask {
    /// What `node` has to do about this version of a volume.
    pub fn of(volume: &Object, node: &str) -> Option<Self> {
        Self::pending(volume).filter(|_| is_on(volume, node) || nfs::is_assigned_to(volume, node))
    }

    /// The task that a volume of a built-in provisioner waits for.
    pub fn pending(volume: &Object) -> Option<Self> {
        let facts = VolumeFacts::of(volume).ok()?;
        match state(volume) {
            _ if shared::is_held(volume) => None,
            None | Some(PROVISIONED | POPULATING)
                if facts.phase == "Released" && facts.reclaim == "Delete" && facts.claim.is_some() =>
            {
                Some(Self::Delete)
            }
            None => Some(Self::Provision),
            Some(POPULATING) if nfs::owns(volume) => Some(Self::Provision),
            Some(_) => None,
        }
    }

    /// What the node writes once it has tried.
    pub fn report(self, volume: &Object, outcome: Result<(), String>) -> Command {
        let (done, failed) = match self {
            Self::Provision => (PROVISIONED, "ProvisioningFailed"),
            Self::Delete => (DELETED, "VolumeFailedDelete"),
        };
        outcome.map_or_else(|why| write::event(volume, true, failed, why), |()| annotate(volume, STATE, Some(done)))
    }
}

/// What the claim of a volume hears of its provisioning: whether the size is enforced, or why it has failed.
pub fn claim_events(
    volume: &Object,
    outcome: &Result<bool, String>,
    get: &dyn Fn(&ObjectKey) -> Option<Object>,
) -> Vec<Command> {
    let claim = VolumeFacts::of(volume).ok().and_then(|facts| get(&facts.claim.as_ref()?.0));
    let Some(claim) = claim else { return Vec::new() };
    let made = write::event(
        &claim,
        false,
        "ProvisioningSucceeded",
        format!("Successfully provisioned volume {}", volume.key.name),
    );
    let plain = if nfs::owns(volume) {
        "the volume is a directory of an NFS export; its size is not enforced"
    } else {
        "the volume is a directory on the node's disk without a project quota; its size is not enforced"
    };
    match outcome {
        Ok(true) => vec![made],
        Ok(false) => vec![made, write::event(&claim, false, "SizeNotEnforced", plain)],
        Err(why) => vec![write::event(&claim, true, "ProvisioningFailed", why)],
    }
}

/// The node of a volume of this provisioner. It is part of the source, which cannot be changed.
pub fn home(volume: &PersistentVolumeSpec) -> Option<&str> {
    let source = volume.csi.as_ref().filter(|source| source.driver == PROVISIONER)?;
    source.volume_attributes.as_ref()?.get("node").map(String::as_str)
}

/// Whether a volume is of this provisioner, and on `node`.
pub fn is_on(volume: &Object, node: &str) -> bool {
    VolumeFacts::of(volume).is_ok_and(|facts| facts.home.as_deref() == Some(node))
}

pub fn state(volume: &Object) -> Option<&str> {
    select::annotation(volume, STATE)
}

/// Whether the volume still waits for its content.
pub fn is_populating(volume: &Object) -> bool {
    state(volume) == Some(POPULATING)
}

/// The kind and the ID of the volume's [`SOURCE`].
pub fn source(volume: &Object) -> Option<(&str, &str)> {
    select::annotation(volume, SOURCE)?.split_once(':')
}

pub fn class(is_default: bool) -> Value {
    json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass",
        "metadata": { "name": CLASS, "annotations": { DEFAULT_CLASS: is_default.to_string() } },
        "provisioner": PROVISIONER, "reclaimPolicy": "Delete", "volumeBindingMode": "WaitForFirstConsumer", "allowVolumeExpansion": true,
    })
}

/// A new volume for a claim, or why there can be none. With a [`SOURCE`], the volume waits to be filled.
pub fn volume(
    claim: &ClaimRef<'_>,
    class: &StorageClass,
    node: Option<&str>,
    source: Option<&str>,
) -> Result<Value, String> {
    refusal(claim, class).map_or(Ok(()), Err)?;
    let node = node.ok_or("the StorageClass must have volumeBindingMode: WaitForFirstConsumer")?;
    let name = format!("pvc-{}", claim.object.uid());
    let on_node = json!({ "matchFields": [{ "key": "metadata.name", "operator": "In", "values": [node] }] });
    let size = claim.spec.resources.as_ref().and_then(|all| all.requests.as_ref()?.get("storage"));
    let annotations = match source {
        Some(source) => json!({ PROVISIONED_BY: PROVISIONER, STATE: POPULATING, SOURCE: source }),
        None => json!({ PROVISIONED_BY: PROVISIONER }),
    };
    Ok(json!({
        "apiVersion": "v1", "kind": "PersistentVolume", "metadata": { "name": name, "annotations": annotations },
        "spec": {
            "capacity": { "storage": size }, "accessModes": claim.modes(), "claimRef": claim.reference(),
            "storageClassName": claim.class_name(), "persistentVolumeReclaimPolicy": class.reclaim_policy,
            "csi": { "driver": PROVISIONER, "volumeHandle": name, "volumeAttributes": { "node": node, ENFORCE: enforce(class) } },
            "volumeMode": if claim.is_block() { "Block" } else { "Filesystem" }, "mountOptions": class.mount_options,
            "nodeAffinity": { "required": { "nodeSelectorTerms": [on_node] } },
        },
    }))
}

/// Why this provisioner does not support the claim on any node.
pub fn refusal(claim: &ClaimRef<'_>, class: &StorageClass) -> Option<String> {
    let is_known = |name: &str, value: &str| name == ENFORCE && matches!(value, "auto" | "quota" | "loop" | "none");
    if let Some((name, value)) = class.parameters.iter().flatten().find(|(name, value)| !is_known(name, value)) {
        return Some(format!(
            "parameter {name}: {value:?} is not supported; the only parameter is enforce (auto, quota, loop or none)"
        ));
    }
    let unsupported = [
        (claim.is_block() && matches!(enforce(class), "quota" | "none"), "volumeMode: Block without a loop device"),
        (claim.modes().iter().any(|mode| mode.ends_with("Many")), "multi-node access"),
        (claim.spec.selector.is_some(), "a selector"),
        (claim.spec.volume_attributes_class_name.is_some(), "a VolumeAttributesClass"),
    ];
    unsupported.into_iter().find_map(|(is, what)| is.then(|| format!("{what} is not supported")))
}

fn enforce(class: &StorageClass) -> &str {
    class.parameters.as_ref().and_then(|all| all.get(ENFORCE)).map_or("auto", String::as_str)
}
