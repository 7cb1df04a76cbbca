//! The one definition of a pod's data: the volumes whose content outlives the pod.
//!
//! Eviction, the start of a pod, the removal and drain of a node, and backups all use it.

use k8s_openapi::api::core::v1::{Container, HostPathVolumeSource, Pod, PodSpec, Volume};

use super::claims;
use super::static_pod::{MIRROR, is_static_uid};
use crate::storage::claim_name;
use crate::storage::local::PROVISIONER;
use crate::storage::node_volume::{HOST_PATH, NodeVolume, STATIC_LOCAL};
use crate::{owner, select};
use shoal_kube::object::{Metadata, Object};
use shoal_model::ObjectKey;

/// The fields of a volume that [`volumes`] reads. A pod with none of them has no data, and need not be decoded.
pub const SOURCE_FIELDS: [&str; 5] = ["persistentVolumeClaim", "ephemeral", "hostPath", "nfs", "csi"];

/// Reads an object from the store or from a snapshot.
pub type Get<'a> = &'a dyn Fn(&ObjectKey) -> Option<Object>;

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

/// Describes each volume with data that is not a claim, and its workload. No backup saves these.
pub fn inline_volumes(pod: &Object) -> Vec<(String, String)> {
    let describe = |data: DataVolume| {
        let volume = match (data.source, data.volume.nfs, data.volume.csi) {
            (DataSource::HostPath(path), ..) => format!("hostPath {path}"),
            (DataSource::Inline, Some(nfs), _) => format!("nfs {}:{}", nfs.server, nfs.path),
            (DataSource::Inline, _, Some(csi)) => format!("csi {}", csi.driver),
            _ => return None,
        };
        let (kind, name) = workload(pod);
        Some((volume, format!("{kind} {}/{name}", pod.key.namespace)))
    };
    volumes_of(pod).into_iter().filter_map(describe).collect()
}

/// A test of the pod's bytes, which is much cheaper than decoding them.
pub fn may_have_data(pod: &Object) -> bool {
    ["olumeClaim", "\"hostPath\"", "\"nfs\"", "\"csi\""].iter().any(|field| pod.mentions(field))
}

/// Whether the claim of a local volume keeps the pod's replacement from starting on another node.
pub fn is_pinned(pod: &Object, get: Get<'_>) -> bool {
    volumes_of(pod).iter().filter(|data| data.volume.persistent_volume_claim.is_some()).any(|data| {
        let source = claims::source(pod, &data.volume, get).ok().flatten();
        source.is_some_and(|source| [PROVISIONER, STATIC_LOCAL].contains(&source.driver.as_str()))
    })
}

/// Whether the volume's data is on a disk of the pod's node.
pub fn is_on_node(volume: &NodeVolume) -> bool {
    [PROVISIONER, STATIC_LOCAL, HOST_PATH].contains(&volume.driver.as_str())
}

/// Whether `new` belongs to the workload of `old`, and both write to data that is meant for one node.
///
/// `ReadWriteOnce` admits all pods of a node, and a ReplicaSet replaces a terminating pod at once. Without this rule, a
/// database would start on the files that its predecessor is still writing.
pub fn succeeds(new: &Object, old: &Object, get: Get<'_>) -> bool {
    if new.key.namespace != old.key.namespace || workload(new) != workload(old) {
        return false;
    }
    let is_for_one_node = |data: &DataVolume| match claims::source(new, &data.volume, get) {
        Ok(Some(source)) => is_on_node(&source) || !source.access_modes.iter().any(|mode| mode == "ReadWriteMany"),
        Ok(None) | Err(_) => true,
    };
    let written =
        |pod| volumes_of(pod).into_iter().filter(|data| data.is_writable && data.source != DataSource::Inline);
    let old: Vec<DataSource> = written(old).map(|data| data.source).collect();
    written(new).any(|data| old.contains(&data.source) && is_for_one_node(&data))
}

/// The kind and name of the pod's workload. It needs no owner object, which a worker lacks and a restore may delete.
fn workload(pod: &Object) -> (&str, &str) {
    let Some(owner) = owner::controller(pod) else { return ("Pod", &pod.key.name) };
    let hash = select::label(pod, "pod-template-hash").filter(|_| owner.kind == "ReplicaSet");
    let deployment = hash.and_then(|hash| owner.name.strip_suffix(hash)?.strip_suffix('-'));
    deployment.map_or((&owner.kind, &owner.name), |name| ("Deployment", name))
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

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use shoal_kube::resource::id;
    use shoal_model::Revision;

    /// `owner` is `Kind/name`, or empty. A ReplicaSet's name ends with its template's hash.
    fn pod(name: &str, owner: &str, mut volume: Value, is_read_only: bool) -> Object {
        let mut metadata = json!({ "name": name, "namespace": "default" });
        if let Some((kind, name)) = owner.split_once('/') {
            metadata["ownerReferences"] =
                json!([{ "apiVersion": "apps/v1", "kind": kind, "name": name, "uid": name, "controller": true }]);
            metadata["labels"] = json!({ "pod-template-hash": name.rsplit('-').next() });
        }
        volume["name"] = "data".into();
        let mounts = json!([{ "name": "data", "mountPath": "/data", "readOnly": is_read_only }]);
        let spec = json!({ "containers": [{ "name": "main", "volumeMounts": mounts }], "volumes": [volume] });
        let body = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec });
        Object::read(ObjectKey::new(id::PODS, "default", name), Revision(1), body.to_string().into())
    }

    fn host(path: &str) -> Value {
        json!({ "hostPath": { "path": path } })
    }

    fn claim(name: &str) -> Value {
        json!({ "persistentVolumeClaim": { "claimName": name } })
    }

    #[test]
    fn claims_and_writable_inline_volumes_are_data() {
        let nfs = json!({ "nfs": { "server": "nas", "path": "/" } });
        for (owner, volume, is_read_only, source) in [
            ("ReplicaSet/web-1", host("/srv/"), false, Some(DataSource::HostPath("/srv".into()))),
            ("ReplicaSet/web-1", host("/srv"), true, None),
            ("ReplicaSet/web-1", host("/run/docker.sock"), false, None),
            ("ReplicaSet/web-1", json!({ "hostPath": { "path": "/dev/fuse", "type": "CharDevice" } }), false, None),
            ("ReplicaSet/web-1", nfs.clone(), false, Some(DataSource::Inline)),
            ("ReplicaSet/web-1", json!({ "csi": { "driver": "d" } }), false, Some(DataSource::Inline)),
            ("ReplicaSet/web-1", json!({ "csi": { "driver": "d", "readOnly": true } }), false, None),
            ("ReplicaSet/web-1", json!({ "emptyDir": {} }), false, None),
            ("ReplicaSet/web-1", claim("c"), true, Some(DataSource::Claim("c".into()))),
            ("DaemonSet/logs", host("/srv"), false, None),
            ("DaemonSet/logs", nfs, false, None),
            ("DaemonSet/logs", claim("c"), false, Some(DataSource::Claim("c".into()))),
        ] {
            let found = volumes_of(&pod("p", owner, volume.clone(), is_read_only)).pop();
            assert_eq!(found.map(|data| data.source), source, "{owner} {volume} {is_read_only}");
        }
    }

    #[test]
    fn a_successor_has_the_workload_and_the_written_data_of_its_predecessor() {
        for (old, new, is_successor) in [
            (("a", "ReplicaSet/db-1", claim("c"), false), ("b", "ReplicaSet/db-1", claim("c"), false), true),
            (("a", "ReplicaSet/db-1", claim("c"), false), ("b", "ReplicaSet/db-2", claim("c"), false), true),
            (("a", "ReplicaSet/db-1", host("/d"), false), ("b", "ReplicaSet/db-2", host("/d/"), false), true),
            (("a", "", claim("c"), false), ("a", "", claim("c"), false), true),
            (("a", "", claim("c"), false), ("b", "", claim("c"), false), false),
            (("a", "ReplicaSet/db-1", claim("c"), false), ("b", "ReplicaSet/web-1", claim("c"), false), false),
            (("a", "ReplicaSet/db-1", claim("c"), true), ("b", "ReplicaSet/db-1", claim("c"), true), false),
            (("a", "StatefulSet/db", claim("c-0"), false), ("b", "StatefulSet/db", claim("c-1"), false), false),
        ] {
            let case = format!("{old:?} {new:?}");
            let [old, new] =
                [old, new].map(|(name, owner, volume, is_read_only)| pod(name, owner, volume, is_read_only));
            assert_eq!(succeeds(&new, &old, &|_| None), is_successor, "{case}");
        }
    }
}
