//! From a pod's claim to what its node mounts. A pod can name a node itself, so nothing that the scheduler checks is taken for granted.

use k8s_openapi::api::core::v1::{PersistentVolume, Volume};

use crate::controllers::owner;
use crate::storage::{ClaimFacts, VolumeFacts, claim_name, local};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

/// Where the data of a persistent volume is on its node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClaimedSource {
    /// The directory that the `local` provisioner made, by the volume's name.
    Provisioned(String),
    /// The directory of a `local` volume that was made by hand.
    Directory(String),
    /// A `hostPath`, with its type.
    Host(String, String),
}

/// The source behind a volume of a pod; `None` where it is no claim.
///
/// # Errors
/// Why it cannot be mounted on the pod's node.
pub fn source(
    pod: &Object,
    volume: &Volume,
    get: &dyn Fn(&ObjectKey) -> Option<Object>,
) -> Result<Option<ClaimedSource>, String> {
    let Some(name) = claim_name(&pod.key.name, volume) else { return Ok(None) };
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
    let spec = stored.decode::<PersistentVolume>().map_err(|error| error.to_string())?.spec.unwrap_or_default();
    match (local::home(&spec), &spec.local, &spec.host_path) {
        _ if asked.is_block() || spec.mount_options.is_some() => {
            Err("block volumes and mountOptions are not supported yet".into())
        }
        (Some(_), ..) => Ok(Some(ClaimedSource::Provisioned(stored.key.name.to_string()))),
        (_, Some(local), _) => Ok(Some(ClaimedSource::Directory(local.path.clone()))),
        (.., Some(host)) => Ok(Some(ClaimedSource::Host(host.path.clone(), host.type_.clone().unwrap_or_default()))),
        _ => Err("only local and hostPath volumes can be mounted so far".into()),
    }
}
