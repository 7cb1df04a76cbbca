//! From a pod's claim to what its node mounts. A pod can name a node itself, so nothing that the scheduler checks is taken for granted.

use k8s_openapi::api::core::v1::Volume;

use crate::owner;
use crate::storage::node_volume::{self, NodeVolume};
use crate::storage::{ClaimFacts, VolumeFacts, claim_name, local, shared};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

/// The source behind a volume of a pod; `None` where it is neither a claim nor `nfs` nor `csi`.
///
/// # Errors
/// Why it cannot be mounted on the pod's node.
pub fn source(
    pod: &Object,
    volume: &Volume,
    get: &dyn Fn(&ObjectKey) -> Option<Object>,
) -> Result<Option<NodeVolume>, String> {
    if volume.nfs.as_ref().is_some_and(|nfs| nfs.read_only != Some(true)) {
        get(&ObjectKey::new(id::NAMESPACES, "", &pod.key.namespace)).iter().try_for_each(shared::check_not_held)?;
    }
    let Some(name) = claim_name(&pod.key.name, volume) else { return inline(pod, volume) };
    let get = |key: ObjectKey| get(&key).ok_or_else(|| format!("{key} not found"));
    let claim = get(ObjectKey::new(id::PERSISTENT_VOLUME_CLAIMS, &pod.key.namespace, &name))?;
    if volume.ephemeral.is_some() && owner::controller(&claim).is_none_or(|owner| owner.uid != pod.uid()) {
        return Err(format!("PVC {name} was not created for this pod (pod is not owner)"));
    }
    let asked = ClaimFacts::of(&claim).map_err(|error| error.to_string())?;
    let unbound = || format!("PVC {name} is not bound");
    let stored = get(asked.volume().filter(|_| asked.phase == "Bound").ok_or_else(unbound)?)?;
    let facts = VolumeFacts::of(&stored).ok().filter(|facts| facts.is_bound_to(&claim)).ok_or_else(unbound)?;
    if !facts.reaches(&get(ObjectKey::new(id::NODES, "", pod.pod_node().unwrap_or_default()))?) {
        return Err(format!("this node does not match the node affinity of volume {}", stored.key.name));
    }
    shared::check_not_held(&stored)?;
    let volume = node_volume::of_persistent(&stored)?;
    if volume.driver == local::PROVISIONER && facts.home.as_deref() != pod.pod_node() {
        return Err(format!("volume {} is on another node", stored.key.name));
    }
    if local::is_populating(&stored) {
        return Err(format!("the data of volume {} is still being copied", stored.key.name));
    }
    Ok(Some(volume))
}

/// The attributes are the pod author's: a driver of the node's own would take them for paths of the node.
fn inline(pod: &Object, volume: &Volume) -> Result<Option<NodeVolume>, String> {
    match volume.csi.as_ref().filter(|csi| csi.driver.contains('/') || csi.driver == local::PROVISIONER) {
        Some(csi) => {
            Err(format!("driver {} does not support inline volumes; use a generic ephemeral volume", csi.driver))
        }
        None => Ok(node_volume::of_inline(pod.uid(), volume)),
    }
}
