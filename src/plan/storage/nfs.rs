//! The provisioner `nfs.shoal.dev`: an ordinary `nfs` volume for each claim, in its own directory of an existing export.
//!
//! The volume controller names a node in [`ASSIGNED_NODE`]. That node creates or reclaims the directory, and reports as
//! for a local volume.

use serde_json::Value;

use super::names::PROVISIONED_BY;
use crate::select;
use shoal_kube::json::at;
use shoal_kube::object::Object;
pub use shoal_node::volume::{ARCHIVE_ON_DELETE, FROM_ARCHIVE};

pub const PROVISIONER: &str = "nfs.shoal.dev";
/// On a volume: the node that must create or reclaim its directory now.
pub const ASSIGNED_NODE: &str = "nfs.shoal.dev/node";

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
