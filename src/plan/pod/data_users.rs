//! Which workload and which node a pod's [data](super::data_volumes) belongs to.

use super::claims;
use super::data_volumes::{DataSource, DataVolume, volumes_of};
use crate::storage::local::PROVISIONER;
use crate::storage::node_volume::{HOST_PATH, NodeVolume, STATIC_LOCAL};
use crate::{owner, select};
use shoal_kube::object::Object;
use shoal_model::ObjectKey;

/// Reads an object from the store or from a snapshot.
pub type Get<'a> = &'a dyn Fn(&ObjectKey) -> Option<Object>;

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

/// Whether only one node is meant to write to the volume.
pub fn is_for_one_node(volume: &NodeVolume) -> bool {
    is_on_node(volume) || !volume.access_modes.iter().any(|mode| mode == "ReadWriteMany")
}

/// Whether `new` belongs to the workload of `old`, and both write to data that is meant for one node.
///
/// `ReadWriteOnce` admits all pods of a node, and a ReplicaSet replaces a terminating pod at once. Without this rule, a
/// database would start on the files that its predecessor is still writing.
pub fn succeeds(new: &Object, old: &Object, get: Get<'_>) -> bool {
    if new.key.namespace != old.key.namespace || workload(new) != workload(old) {
        return false;
    }
    let is_exclusive = |data: &DataVolume| match claims::source(new, &data.volume, get) {
        Ok(Some(source)) => is_for_one_node(&source),
        Ok(None) | Err(_) => true,
    };
    let written =
        |pod| volumes_of(pod).into_iter().filter(|data| data.is_writable && data.source != DataSource::Inline);
    let old: Vec<DataSource> = written(old).map(|data| data.source).collect();
    written(new).any(|data| old.contains(&data.source) && is_exclusive(&data))
}

/// The kind and name of the pod's workload. It needs no owner object, which a worker lacks and a restore may delete.
fn workload(pod: &Object) -> (&str, &str) {
    let Some(owner) = owner::controller(pod) else { return ("Pod", &pod.key.name) };
    let hash = select::label(pod, "pod-template-hash").filter(|_| owner.kind == "ReplicaSet");
    let deployment = hash.and_then(|hash| owner.name.strip_suffix(hash)?.strip_suffix('-'));
    deployment.map_or((&owner.kind, &owner.name), |name| ("Deployment", name))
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
