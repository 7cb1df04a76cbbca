//! What a restore changes: which objects a backup may bring back, and in which order.
//!
//! The *mark* is a ConfigMap that exists from before the first write of a restore until after the last. Controllers,
//! volume deletion and the sweep of pods pause while it exists. `order` sorts the writes; `pods` has the rules for pods.
//! `scope` limits a restore and its pause to one namespace; `namespace` adapts that namespace's objects to the cluster.
//! `mapping` ties volumes to nodes, and `placement` chooses nodes for the volumes whose data is restored.
//! `shared` keeps the restored cluster away from the NFS directories of the original.

pub mod mapping;
pub mod namespace;
pub mod order;
pub mod placement;
pub mod pods;
pub mod scope;
pub mod shared;
pub mod snapshots;

use serde_json::Value;

use crate::snapshot::Input;
use crate::{Selection, Snapshot};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId};

const LEASES: ResourceId = ResourceId::new("coordination.k8s.io", "leases");
const EVENTS: [ResourceId; 2] = [ResourceId::new("", "events"), ResourceId::new("events.k8s.io", "events")];
/// Namespaces of the cluster itself.
const SYSTEM: [&str; 2] = ["kube-system", "kube-node-lease"];
/// What the names of the cluster's own objects begin with.
const OWN: &str = "shoal-";

/// Namespace of the mark.
pub const MARK_NAMESPACE: &str = "kube-system";
/// Name of the mark.
pub const MARK_NAME: &str = "shoal-restore";
/// The mark, for the cache of every node.
pub const MARK: Selection = Selection::of(id::CONFIG_MAPS).within(MARK_NAMESPACE).named(MARK_NAME);

/// The key of the mark.
pub fn mark_key() -> ObjectKey {
    ObjectKey::new(id::CONFIG_MAPS, MARK_NAMESPACE, MARK_NAME)
}

/// Whether `key` is the key of the mark.
pub fn is_mark(key: &ObjectKey) -> bool {
    key.is(id::CONFIG_MAPS) && &*key.namespace == MARK_NAMESPACE && &*key.name == MARK_NAME
}

/// The name of the import that set `mark`; `None` for the restore of a backup.
pub fn import_of(mark: &Value) -> Option<&str> {
    mark.pointer("/data/import")?.as_str()
}

/// Whether a restore of the whole cluster is running or was interrupted, so that `snapshot` may hold only part of a backup.
pub fn in_progress(snapshot: &Snapshot) -> bool {
    scope::RestoreScope::in_progress(snapshot) == Some(scope::RestoreScope::Cluster)
}

/// Whether this node keeps the containers of a lost store for a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestoreHold(pub bool);

impl Input for RestoreHold {}

/// Whether `snapshot` lacks the objects of containers that this node keeps, so that no network table may be built from it.
pub fn is_awaited(snapshot: &Snapshot) -> bool {
    snapshot.input::<RestoreHold>().is_some_and(|hold| hold.0)
}

/// Whether a restore may touch an object. What the cluster is now stays as it is: its nodes and their replicas, who leads
/// which control actor, who was refused and by which authority, which tokens let nodes in. Rolled back, a removed node
/// would be let in again, an old authority believed, a stale epoch taken. Events say what happened, and stay too.
pub fn may_touch(key: &ObjectKey) -> bool {
    let system = SYSTEM.contains(&&*key.namespace);
    let is_reserved = system && key.name.starts_with(OWN) && (key.is(id::SECRETS) || key.is(id::CONFIG_MAPS));
    let own = is_reserved && !is_settings(key);
    let lease = system && key.is(LEASES);
    // These record which disks are attached now. Rolled back, a disk would never be detached from its node.
    let attachment = key.is(id::VOLUME_ATTACHMENTS) || key.is(id::CSI_NODES);
    !(own || lease || attachment || key.is(id::NODES) || EVENTS.iter().any(|events| key.is(*events)))
}

/// Whether `current` must stay because it holds the cluster's Service range, or the API or DNS address in it, and `saved`
/// comes from a cluster with another range. `parse` is called only for those three objects.
pub fn keeps_service_range(key: &ObjectKey, parse: impl FnOnce() -> (Value, Value)) -> bool {
    let field = match (&*key.namespace, &*key.name) {
        ("", "kubernetes") if key.is(id::SERVICE_CIDRS) => "/spec/cidrs",
        _ if is_builtin_service(key) => "/spec/clusterIP",
        _ => return false,
    };
    let (saved, current) = parse();
    saved.pointer(field) != current.pointer(field)
}

/// Whether `key` is the Service of the API or of cluster DNS.
pub fn is_builtin_service(key: &ObjectKey) -> bool {
    key.is(id::SERVICES)
        && matches!((&*key.namespace, &*key.name), ("default", "kubernetes") | ("kube-system", "kube-dns"))
}

/// Whether `key` holds the cluster settings. A restore replaces them, but does not delete them if the backup has none.
pub fn is_settings(key: &ObjectKey) -> bool {
    key.is(id::CONFIG_MAPS) && &*key.namespace == MARK_NAMESPACE && &*key.name == super::settings::NAME
}

/// Whether an IPAddress belongs to the API or to cluster DNS. It follows its Service, which [`keeps_service_range`] may keep.
pub fn is_builtin_address(address: &Value) -> bool {
    let parent = |field: &str| address.pointer("/spec/parentRef").and_then(|parent| parent.get(field)?.as_str());
    matches!(parent("namespace").zip(parent("name")), Some(("default", "kubernetes") | ("kube-system", "kube-dns")))
}

/// Whether two versions of an object say the same; their revisions do not count.
pub fn same(one: &Value, other: &Value) -> bool {
    plain(one) == plain(other)
}

fn plain(object: &Value) -> Value {
    let mut object = object.clone();
    if let Some(metadata) = object.pointer_mut("/metadata").and_then(Value::as_object_mut) {
        metadata.remove("resourceVersion");
    }
    object
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn key(resource: &str, namespace: &str, name: &str) -> ObjectKey {
        ObjectKey { resource: resource.into(), namespace: namespace.into(), name: name.into() }
    }

    #[test]
    fn restore_keeps_the_service_range_of_the_cluster() {
        let service = |ip: &str| json!({ "spec": { "clusterIP": ip } });
        let kept = |namespace, name, saved: &str| {
            keeps_service_range(&ObjectKey::new(id::SERVICES, namespace, name), || {
                (service(saved), service("10.112.0.10"))
            })
        };
        assert!(kept("kube-system", "kube-dns", "10.96.0.10"));
        let address = |name| json!({ "spec": { "parentRef": { "namespace": "default", "name": name } } });
        assert!(is_builtin_address(&address("kubernetes")) && !is_builtin_address(&address("web")));
        assert!(!kept("kube-system", "kube-dns", "10.112.0.10") && !kept("default", "web", "10.96.0.10"));
    }

    #[test]
    fn what_the_cluster_is_now_is_not_rolled_back() {
        for (resource, namespace, name, expect) in [
            ("nodes", "", "n1", false),
            ("events", "default", "x", false),
            ("leases.coordination.k8s.io", "kube-system", "scheduler", false),
            ("leases.coordination.k8s.io", "kube-node-lease", "n1", false),
            ("configmaps", "kube-system", "shoal-revoked", false),
            ("configmaps", "kube-system", "shoal-users-revoked", false),
            ("configmaps", "kube-system", "shoal-backups", false),
            ("configmaps", "kube-system", "shoal-settings", true),
            ("configmaps", MARK_NAMESPACE, MARK_NAME, false),
            ("secrets", "kube-system", "shoal-join-3k9x2f", false),
            ("leases.coordination.k8s.io", "default", "mine", true),
            ("secrets", "kube-system", "mine", true),
            ("configmaps", "default", "shoal-mine", true),
            ("pods", "kube-system", "shoal-pod", true),
            ("namespaces", "", "default", true),
            ("volumeattachments.storage.k8s.io", "", "csi-1", false),
            ("csinodes.storage.k8s.io", "", "n1", false),
        ] {
            assert_eq!(may_touch(&key(resource, namespace, name)), expect, "{resource} {namespace}/{name}");
        }
    }

    #[test]
    fn workers_receive_the_mark() {
        let audience = crate::cluster::worker_scope::audience(&mark_key(), b"{}");
        assert_eq!(audience.shared.as_deref(), Some(&b"{}"[..]));
    }

    #[test]
    fn a_revision_alone_is_no_difference() {
        let at = |revision: &str, data: &str| json!({ "metadata": { "name": "a", "resourceVersion": revision }, "data": data });
        assert!(same(&at("1", "x"), &at("2", "x")) && !same(&at("1", "x"), &at("1", "y")));
    }
}
