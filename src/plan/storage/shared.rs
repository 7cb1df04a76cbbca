//! Volumes on a file server, which two clusters can reach at the same time.
//!
//! A restore from another cluster's backup puts them on hold, because that cluster may still run. No node mounts,
//! creates or reclaims a volume on hold.

use serde_json::Value;

use shoal_kube::json::text;
use shoal_kube::object::Object;

/// Puts a PersistentVolume on hold, or the writable `nfs` volumes in the pods of a Namespace. It is a label, because
/// workers receive no annotations of Namespaces.
pub const HOLD: &str = "shoal.dev/shared-volume-hold";
/// The words that identify the CSI driver of a network file system, as in `nfs.csi.k8s.io`.
const NETWORK_DRIVER_WORDS: [&str; 11] =
    ["nfs", "smb", "cifs", "efs", "file", "filestore", "s3", "blob", "gcsfuse", "juicefs", "rclone"];

/// Whether the data of a PersistentVolume is on a file server.
pub fn is_shared(volume: &Value) -> bool {
    let mut driver = text(volume, "/spec/csi/driver").split(['.', '-', '/']);
    volume.pointer("/spec/nfs").is_some_and(Value::is_object) || driver.any(|word| NETWORK_DRIVER_WORDS.contains(&word))
}

/// Whether a PersistentVolume or a Namespace has the label [`HOLD`].
pub fn is_held(object: &Object) -> bool {
    object.meta.labels.as_ref().is_some_and(|labels| labels.contains_key(HOLD))
}

/// Fails with the remedy if `holder`, a PersistentVolume or a Namespace, is on hold.
pub fn check_not_held(holder: &Object) -> Result<(), String> {
    if !is_held(holder) {
        return Ok(());
    }
    Err(format!(
        "the volume was restored from the backup of another cluster, which may still use it; if that cluster is gone, \
         run `kubectl label {} {} {HOLD}-`",
        holder.key.resource, holder.key.name
    ))
}
