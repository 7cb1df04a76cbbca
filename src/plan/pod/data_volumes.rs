//! The one definition of a pod's data: the volumes whose content outlives the pod.
//!
//! Eviction, the start of a pod, the removal and drain of a node, and backups all use it.

use k8s_openapi::api::core::v1::{Container, HostPathVolumeSource, Pod, PodSpec, Volume};

use super::static_pod::{MIRROR, is_static_uid};
use shoal_kube::object::{Metadata, Object};

/// The fields of a volume that [`volumes`] reads. A pod with none of them has no data, and need not be decoded.
pub const SOURCE_FIELDS: [&str; 5] = ["persistentVolumeClaim", "ephemeral", "hostPath", "nfs", "csi"];

/// Where a volume keeps its data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DataSource {
    /// The PersistentVolumeClaim of this name, which may be that of a generic ephemeral volume.
    Claim(String),
    /// This path of the pod's node.
    HostPath(String),
    /// An `nfs` or `csi` volume in the pod's own spec.
    Inline,
}

/// One volume with data.
#[derive(Debug, Clone, PartialEq)]
pub struct DataVolume {
    pub volume: Volume,
    pub source: DataSource,
    /// Only a claim counts as data if the pod cannot write to it.
    pub is_writable: bool,
}

/// The volumes with data of the pod `name`.
///
/// Sockets and character devices hold none. Neither do the inline volumes of DaemonSet pods and static pods, which are
/// part of their node.
pub fn volumes(name: &str, metadata: &Metadata, spec: &PodSpec) -> Vec<DataVolume> {
    let is_part_of_node = is_part_of_node(metadata);
    let classify = |volume: &Volume| {
        let is_writable = is_writable(volume, spec);
        let source = match (claim_name(name, volume), &volume.host_path) {
            (Some(claim), _) => DataSource::Claim(claim),
            _ if is_part_of_node || !is_writable => return None,
            (None, Some(host)) if holds_files(host) => DataSource::HostPath(host.path.trim_end_matches('/').to_owned()),
            _ if volume.nfs.is_some() || volume.csi.is_some() => DataSource::Inline,
            _ => return None,
        };
        Some(DataVolume { volume: volume.clone(), source, is_writable })
    };
    spec.volumes.iter().flatten().filter_map(classify).collect()
}

/// [`volumes`] of a stored pod. A pod that cannot be decoded has none.
pub fn volumes_of(pod: &Object) -> Vec<DataVolume> {
    let decoded = may_have_data(pod).then(|| pod.view::<Pod>().ok()).flatten();
    let spec = decoded.as_ref().and_then(|pod| pod.spec.as_ref());
    spec.map_or_default(|spec| volumes(&pod.key.name, &pod.meta, spec))
}

/// A test of the pod's bytes, which is much cheaper than decoding them.
pub fn may_have_data(pod: &Object) -> bool {
    ["olumeClaim", "\"hostPath\"", "\"nfs\"", "\"csi\""].iter().any(|field| pod.mentions(field))
}

/// The claim behind a volume of the pod `pod`, where it has one.
pub fn claim_name(pod: &str, volume: &Volume) -> Option<String> {
    let named = volume.persistent_volume_claim.as_ref().map(|source| source.claim_name.clone());
    named.or_else(|| volume.ephemeral.as_ref().map(|_| format!("{pod}-{}", volume.name)))
}

fn is_part_of_node(metadata: &Metadata) -> bool {
    let mut owners = metadata.owner_references.iter().flatten();
    owners.any(|owner| owner.controller == Some(true) && owner.kind == "DaemonSet")
        || metadata.uid.as_deref().is_some_and(is_static_uid)
        || metadata.annotations.as_ref().is_some_and(|all| all.contains_key(MIRROR))
}

/// Most manifests give a socket no type, so its name counts too.
fn holds_files(host: &HostPathVolumeSource) -> bool {
    let is_socket = matches!(host.path.rsplit_once('.'), Some((_, "sock" | "socket")));
    !is_socket && !matches!(host.type_.as_deref(), Some("Socket" | "CharDevice"))
}

/// A volume without a mount counts as writable, because an ephemeral container can still mount it.
fn is_writable(volume: &Volume, spec: &PodSpec) -> bool {
    let flags = [
        volume.persistent_volume_claim.as_ref().and_then(|claim| claim.read_only),
        volume.nfs.as_ref().and_then(|nfs| nfs.read_only),
        volume.csi.as_ref().and_then(|csi| csi.read_only),
    ];
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let mounts = containers.flat_map(|container: &Container| container.volume_mounts.iter().flatten());
    let mut mounts = mounts.filter(|mount| mount.name == volume.name).peekable();
    !flags.contains(&Some(true)) && (mounts.peek().is_none() || mounts.any(|mount| mount.read_only != Some(true)))
}
