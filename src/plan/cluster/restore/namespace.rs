//! The restore of one namespace: adapts the namespace's objects in a backup to a cluster that has moved on.
//!
//! [`NamespaceObjects::adapt`] returns the two sides that the ordinary comparison of a restore then works on. An object
//! that must not change is in neither side. `services` resolves address conflicts; `volumes` protects volume data.

mod services;
#[cfg(test)]
mod tests;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

pub use self::volumes::RECREATED_WITHOUT_DATA;
use super::scope::{RestoreScope, is_allocation};
use super::{is_settings, may_touch, pods::is_terminating};
use shoal_kube::catalog::Catalog;
use shoal_kube::json::{at, set, text};
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey};

/// Maximum number of namespaces that an error lists.
const MAX_LISTED: usize = 20;

type Objects = BTreeMap<ObjectKey, Value>;

/// Why a namespace cannot be restored. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NamespaceError {
    /// The backup has no such Namespace.
    #[error("namespace {name:?} is not in the backup; its namespaces are: {available}")]
    NotInBackup { name: String, available: String },
    /// Restoring it would delete it again.
    #[error("namespace {0:?} was already being deleted when the backup was taken; use an earlier backup")]
    TerminatingInBackup(String),
    /// The namespace controller would delete the restored objects.
    #[error(
        "namespace {0:?} is being deleted; wait with `kubectl wait --for=delete namespace/{0}`, then run the restore again"
    )]
    Terminating(String),
}

/// The objects of one side, a backup or the cluster, that matter to the restore of a namespace.
#[derive(Debug)]
pub struct NamespaceObjects {
    namespace: String,
    /// The objects in the scope.
    inside: Objects,
    /// PersistentVolumes, allocations and ServiceCIDRs outside the scope.
    outside: Objects,
    /// The uids of all cluster-scoped objects outside the scope. They may own objects in it.
    outside_uids: BTreeSet<String>,
    namespaces: BTreeSet<String>,
    definitions: BTreeSet<String>,
}

/// The result of [`NamespaceObjects::adapt`].
#[derive(Debug, Default)]
pub struct AdaptedNamespace {
    /// The objects as they shall be.
    pub wanted: BTreeMap<ObjectKey, Value>,
    /// The objects as they are.
    pub current: BTreeMap<ObjectKey, Value>,
    /// Services that need new addresses. They are written through the Kubernetes API, which allocates them.
    pub reallocated: Vec<ReallocatedService>,
    /// Objects that cannot be restored, each with the reason.
    pub left_out: Vec<String>,
    /// Deviations from the backup that the user should know of.
    pub notes: Vec<String>,
}

/// A Service whose IP address or node port in the backup is no longer available.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReallocatedService {
    pub key: ObjectKey,
    /// Whether the cluster has a Service of this name, which is then updated.
    pub exists: bool,
    /// The request body.
    pub body: Value,
}

impl NamespaceObjects {
    /// An empty side for `namespace`.
    pub fn new(namespace: &str) -> Self {
        Self {
            namespace: namespace.to_owned(),
            inside: Objects::new(),
            outside: Objects::new(),
            outside_uids: BTreeSet::new(),
            namespaces: BTreeSet::new(),
            definitions: BTreeSet::new(),
        }
    }

    /// Adds an object. `parse` is not called for objects of other namespaces.
    pub fn add(&mut self, key: ObjectKey, parse: impl FnOnce() -> Value) {
        // The cluster settings affect all namespaces.
        if is_settings(&key) || (!key.namespace.is_empty() && *key.namespace != *self.namespace) {
            return;
        }
        let object = parse();
        if key.is(id::NAMESPACES) {
            self.namespaces.insert(key.name.to_string());
        } else if key.is(id::CUSTOM_RESOURCE_DEFINITIONS) && !is_terminating(&object) {
            self.definitions.insert(key.name.to_string());
        }
        if RestoreScope::Namespace(self.namespace.clone()).contains(&key, || object.clone()) {
            self.inside.insert(key, object);
            return;
        }
        self.outside_uids.insert(uid(&object).to_owned());
        if key.is(id::PERSISTENT_VOLUMES) || key.is(id::SERVICE_CIDRS) || is_allocation(&key) {
            self.outside.insert(key, object);
        }
    }

    /// Adapts these objects of a backup to `cluster`.
    ///
    /// # Errors
    /// If the namespace is not in the backup, or is terminating on either side.
    pub fn adapt(mut self, mut cluster: Self) -> Result<AdaptedNamespace, NamespaceError> {
        let mut saved_uids: BTreeSet<String> = self.inside.values().map(|object| uid(object).to_owned()).collect_tree();
        saved_uids.append(&mut self.outside_uids);
        self.adapt_namespace(&cluster)?;
        let mut adapted = AdaptedNamespace {
            wanted: std::mem::take(&mut self.inside),
            current: std::mem::take(&mut cluster.inside),
            ..AdaptedNamespace::default()
        };
        adapted.leave_out_undefined(&cluster.definitions);
        volumes::adapt(&mut adapted, &cluster.outside);
        let replaced_services = services::adapt(&mut adapted, &cluster.outside);
        adapted.detach_from_missing_owners(&saved_uids, &cluster.outside_uids, &replaced_services);
        Ok(adapted)
    }

    fn adapt_namespace(&mut self, cluster: &Self) -> Result<(), NamespaceError> {
        let name = self.namespace.clone();
        let key = ObjectKey::new(id::NAMESPACES, "", &name);
        let Some(saved) = self.inside.get_mut(&key) else {
            let mut names: Vec<&str> = self.namespaces.iter().take(MAX_LISTED).map(String::as_str).collect();
            names.extend((self.namespaces.len() > MAX_LISTED).then_some("..."));
            return Err(NamespaceError::NotInBackup { name, available: names.join(", ") });
        };
        if is_terminating(saved) {
            return Err(NamespaceError::TerminatingInBackup(name));
        }
        let Some(current) = cluster.inside.get(&key) else { return Ok(()) };
        if is_terminating(current) {
            return Err(NamespaceError::Terminating(name));
        }
        // Cluster-scoped objects may be owned by the live Namespace. With another uid they would be garbage collected.
        if let Some(metadata) = saved.get_mut("metadata") {
            set(metadata, "uid", uid(current));
            set(metadata, "creationTimestamp", at(current, "/metadata/creationTimestamp").clone());
        }
        Ok(())
    }
}

impl AdaptedNamespace {
    /// Removes `key` from both sides, so that the restore does not change it.
    fn ignore(&mut self, key: &ObjectKey) {
        self.wanted.remove(key);
        self.current.remove(key);
    }

    fn leave_out(&mut self, key: &ObjectKey, reason: &str) {
        self.ignore(key);
        self.left_out.push(format!("{key}: {reason}"));
    }

    /// A CRD is shared by all namespaces, so it is not restored with one of them.
    fn leave_out_undefined(&mut self, definitions: &BTreeSet<String>) {
        let is_undefined = |key: &&ObjectKey| {
            !key.namespace.is_empty()
                && Catalog::built_in().of_key(key).is_none()
                && !definitions.contains(&*key.resource)
        };
        for key in self.wanted.keys().filter(is_undefined).cloned().collect::<Vec<_>>() {
            let reason = format!(
                "the CustomResourceDefinition {} is missing; create it and run the restore again",
                key.resource
            );
            self.leave_out(&key, &reason);
        }
    }

    /// Removes references to owners that the backup has and the cluster will not have. The garbage collector would
    /// otherwise delete their restored dependents, PersistentVolumeClaims included.
    fn detach_from_missing_owners(
        &mut self,
        saved_uids: &BTreeSet<String>,
        outside_uids: &BTreeSet<String>,
        replaced_services: &BTreeSet<String>,
    ) {
        let restored: BTreeSet<String> = self.wanted.values().map(|object| uid(object).to_owned()).collect_tree();
        let is_missing = |owner: &Value| {
            let uid = text(owner, "/uid");
            saved_uids.contains(uid) && !restored.contains(uid) && !outside_uids.contains(uid)
        };
        let mut regenerated = Vec::new();
        for (key, object) in self.wanted.iter_mut().filter(|(key, _)| may_touch(key)) {
            let Some(owners) = object.pointer_mut("/metadata/ownerReferences").and_then(Value::as_array_mut) else {
                continue;
            };
            if key.is(id::ENDPOINT_SLICES) && owners.iter().any(|one| replaced_services.contains(text(one, "/uid"))) {
                regenerated.push(key.clone());
                continue;
            }
            for owner in owners.iter().filter(|owner| is_missing(owner)) {
                let (kind, name) = (text(owner, "/kind"), text(owner, "/name"));
                self.notes
                    .push(format!("{key}: its owner {kind} {name} is not restored; the owner reference is removed"));
            }
            owners.retain(|owner| !is_missing(owner));
        }
        for key in regenerated {
            self.ignore(&key);
        }
    }
}

fn uid(object: &Value) -> &str {
    text(object, "/metadata/uid")
}

/// The keys of `objects` that are of `resource`.
fn keys_of(objects: &Objects, resource: shoal_model::ResourceId) -> Vec<ObjectKey> {
    objects.keys().filter(|key| key.is(resource)).cloned().collect()
}
