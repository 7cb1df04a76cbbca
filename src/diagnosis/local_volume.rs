//! Finds the local volumes whose node or data is lost, and names the command that restores them from a copy.

use serde_json::Value;

use crate::facts::{Facts, condition};
use crate::kinds::reference;
use crate::wire::{Defect, PathLink};
use shoal_kube::json::text;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::storage::{VolumeFacts, rescue};

/// Reports a claim whose volume is on a node that is dead or removed.
pub(crate) fn stranded(facts: &Facts<'_>, claim: &Object, body: &Value) -> Option<Defect> {
    let unavailable = condition(body, "NodeUnavailable", "True")?;
    let object = reference(&claim.key);
    let (cause, cure) = match node_of(facts, body) {
        Some(node) => (
            format!("its volume is on node {node}, which is dead or removed."),
            format!(
                "Start the node again. If its machine is lost, run `{}` to restore its volumes from their copies.",
                rescue::command(&node)
            ),
        ),
        None => (
            text(unavailable, "/message").to_owned(),
            "Start the node again, or restore the volume from a backup.".to_owned(),
        ),
    };
    let message = format!("{object} is unavailable: {cause}");
    Some(Defect::new(PathLink::Claim, "VolumeNodeUnavailable", object, message, &cure))
}

/// Reports the claim whose directory or image does not exist, according to the message of a failed mount.
pub(crate) fn missing_data(facts: &Facts<'_>, namespace: &str, claims: &[String], mount_error: &str) -> Option<Defect> {
    let (path, _) = mount_error.split_once(": No such file or directory")?;
    let (_, file) = path.rsplit_once('/')?;
    claims.iter().find_map(|name| {
        let claim = facts.get(id::PERSISTENT_VOLUME_CLAIMS, namespace, name).found()?;
        let body = claim.value().ok()?;
        let volume = text(&body, "/spec/volumeName");
        let node = node_of(facts, &body).filter(|_| file == volume || file.strip_suffix(".img") == Some(volume))?;
        let object = reference(&claim.key);
        let message = format!("The data of {object} is missing on node {node}.");
        let cure = format!(
            "Check that the node's data disk is mounted. If the data is lost, run \
             `shoal volume restore {name} -n {namespace}`."
        );
        Some(Defect::new(PathLink::Claim, "VolumeDataMissing", object, message, &cure).with_evidence(mount_error))
    })
}

/// The node of a claim's local volume. The caller need not be allowed to read the PersistentVolume, because the claim's
/// condition or its pod names the same node.
fn node_of(facts: &Facts<'_>, claim: &Value) -> Option<String> {
    let key = ObjectKey::new(id::PERSISTENT_VOLUMES, "", text(claim, "/spec/volumeName"));
    VolumeFacts::of(facts.input.snapshot.get(&key)?).ok()?.home.clone()
}
