//! The provisioner `nfs.shoal.dev`: an ordinary `nfs` volume for each claim, in its own directory of an existing export.
//!
//! The volume controller names a node in [`ASSIGNED_NODE`]. That node creates or reclaims the directory, and reports as
//! for a local volume.

use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::{Value, json};

use super::{ClaimRef, PROVISIONED_BY};
use crate::select;
use shoal_kube::json::at;
use shoal_kube::object::Object;
pub use shoal_node::volume::ARCHIVE_ON_DELETE;

pub const PROVISIONER: &str = "nfs.shoal.dev";
/// On a volume: the node that must create or reclaim its directory now.
pub const ASSIGNED_NODE: &str = "nfs.shoal.dev/node";
/// Leaves room for the volume's name and for `archived-` in a file name of 255 bytes.
const MAX_PREFIX_BYTES: usize = 180;

/// Whether this provisioner created the volume.
pub fn owns(volume: &Object) -> bool {
    select::annotation(volume, PROVISIONED_BY) == Some(PROVISIONER)
}

/// The [`ASSIGNED_NODE`] of a volume.
pub fn assigned_node(volume: &Value) -> Option<&str> {
    volume.pointer("/spec/nfs").and(at(volume, "/metadata/annotations").get(ASSIGNED_NODE))?.as_str()
}

/// Whether `node` must create or reclaim the directory of the volume.
pub fn is_assigned_to(volume: &Object, node: &str) -> bool {
    owns(volume) && volume.value().is_ok_and(|volume| assigned_node(&volume) == Some(node))
}

/// A new volume for a claim, or why there can be none.
pub fn volume(claim: &ClaimRef<'_>, class: &StorageClass) -> Result<Value, String> {
    let (server, export, archives) = parameters(class)?;
    let unsupported = [
        (claim.is_block(), "volumeMode: Block"),
        (claim.spec.selector.is_some(), "a selector"),
        (claim.spec.data_source.is_some() || claim.spec.data_source_ref.is_some(), "a data source"),
        (claim.spec.volume_attributes_class_name.is_some(), "a VolumeAttributesClass"),
        (class.allowed_topologies.iter().flatten().next().is_some(), "allowedTopologies"),
    ];
    if let Some((_, what)) = unsupported.into_iter().find(|(is_used, _)| *is_used) {
        return Err(format!("{what} is not supported"));
    }
    let name = format!("pvc-{}", claim.object.uid());
    let prefix = format!("{}-{}", claim.object.key.namespace, claim.object.key.name);
    let path = format!("{}/{prefix:.MAX_PREFIX_BYTES$}-{name}", export.trim_end_matches('/'));
    let size = claim.spec.resources.as_ref().and_then(|all| all.requests.as_ref()?.get("storage"));
    Ok(json!({
        "apiVersion": "v1", "kind": "PersistentVolume",
        "metadata": { "name": name, "annotations": { PROVISIONED_BY: PROVISIONER, ARCHIVE_ON_DELETE: archives } },
        "spec": {
            "capacity": { "storage": size }, "accessModes": claim.modes(), "claimRef": claim.reference(),
            "storageClassName": claim.class_name(), "persistentVolumeReclaimPolicy": class.reclaim_policy,
            "nfs": { "server": server, "path": path }, "mountOptions": class.mount_options,
        },
    }))
}

/// The values of `server`, `path` and `archiveOnDelete`.
fn parameters(class: &StorageClass) -> Result<(&str, &str, &str), String> {
    let (mut server, mut path, mut archives) = ("", "", "true");
    for (name, value) in class.parameters.iter().flatten() {
        match (name.as_str(), value.as_str()) {
            ("server", value) => server = value,
            ("path", value) => path = value,
            ("archiveOnDelete", value @ ("true" | "false")) => archives = value,
            _ => {
                let known = "server, path and archiveOnDelete (true or false)";
                return Err(format!("parameter {name}: {value:?} is not supported; the parameters are {known}"));
            }
        }
    }
    if server.is_empty() || !path.starts_with('/') {
        return Err("the StorageClass needs the parameters server and path, and the path must be absolute".to_owned());
    }
    Ok((server, path, archives))
}
