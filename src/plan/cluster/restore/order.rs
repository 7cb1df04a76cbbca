//! The order of a restore's writes: owners before dependents, and claims before their volumes.
//!
//! Controllers pause during a restore, so the order matters only to those that do not: controllers of older releases,
//! controllers that run in pods, and all controllers after a restore was abandoned.

use std::collections::BTreeMap;

use serde_json::Value;

use shoal_kube::json::{list, text};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

/// Maximum length of an owner chain that is ordered. The limit also ends cycles of owner references.
pub const MAX_DEPTH: u8 = 32;

/// A stage of a restore. Stages run in ascending order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// PersistentVolumes that are not in the backup go before their claims, so that no controller reclaims their data.
    DeleteVolumes,
    /// Objects with this many levels of dependencies.
    Write(u8),
    /// Pods are deleted once their controllers are as in the backup.
    DeletePods,
    /// All other deletions.
    Delete,
    /// Namespaces and CRDs go after their objects.
    DeleteContainers,
}

impl Stage {
    /// The stage that deletes `key`.
    pub fn of_deletion(key: &ObjectKey) -> Self {
        if key.is(id::PERSISTENT_VOLUMES) {
            Self::DeleteVolumes
        } else if key.is(id::PODS) {
            Self::DeletePods
        } else if is_container(key) {
            Self::DeleteContainers
        } else {
            Self::Delete
        }
    }
}

/// The dependencies between the objects of a backup.
#[derive(Debug, Default)]
pub struct Dependencies {
    by_uid: BTreeMap<String, Vertex>,
}

#[derive(Debug)]
struct Vertex {
    depth: u8,
    /// The uids of the owners, and of a volume's claim.
    needs: Vec<String>,
}

impl Dependencies {
    /// Adds an object of the backup.
    pub fn add(&mut self, key: &ObjectKey, object: &Value) {
        let owners = list(object, "/metadata/ownerReferences").iter().map(|owner| text(owner, "/uid"));
        let claim = key.is(id::PERSISTENT_VOLUMES).then(|| text(object, "/spec/claimRef/uid"));
        let needs = owners.chain(claim).map(str::to_owned).collect();
        let uid = text(object, "/metadata/uid");
        if !uid.is_empty() {
            self.by_uid.insert(uid.to_owned(), Vertex { depth: u8::from(!is_container(key)), needs });
        }
    }

    /// Computes the depths. Call it after the last [`Dependencies::add`].
    pub fn resolve(&mut self) {
        for _ in 0..MAX_DEPTH {
            let deeper = |(uid, vertex): (&String, &Vertex)| {
                let needed = vertex.needs.iter().filter_map(|uid| self.by_uid.get(uid));
                let depth = needed.map(|needed| needed.depth + 1).max()?;
                (depth > vertex.depth).then(|| (uid.clone(), depth))
            };
            let moved: Vec<(String, u8)> = self.by_uid.iter().filter_map(deeper).collect();
            if moved.is_empty() {
                return;
            }
            for (uid, depth) in moved {
                self.by_uid.entry(uid).and_modify(|vertex| vertex.depth = depth);
            }
        }
    }

    /// Whether the backup has an object with this uid.
    pub fn contains(&self, uid: &str) -> bool {
        self.by_uid.contains_key(uid)
    }

    /// The stage that writes the object with this uid.
    pub fn stage(&self, uid: &str) -> Stage {
        Stage::Write(self.by_uid.get(uid).map_or(1, |vertex| vertex.depth))
    }
}

fn is_container(key: &ObjectKey) -> bool {
    key.is(id::NAMESPACES) || key.is(id::CUSTOM_RESOURCE_DEFINITIONS)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use shoal_model::ResourceId;

    /// Each object is a resource, its uid, and the uid of its owner or claim.
    fn stages(objects: &[(ResourceId, &str, &str)]) -> Vec<Stage> {
        let mut dependencies = Dependencies::default();
        for (resource, uid, needs) in objects {
            let object = if *resource == id::PERSISTENT_VOLUMES {
                json!({ "metadata": { "uid": uid }, "spec": { "claimRef": { "uid": needs } } })
            } else {
                json!({ "metadata": { "uid": uid, "ownerReferences": [{ "uid": needs }] } })
            };
            dependencies.add(&ObjectKey::new(*resource, "", uid), &object);
        }
        dependencies.resolve();
        objects.iter().map(|(_, uid, _)| dependencies.stage(uid)).collect()
    }

    #[test]
    fn owners_precede_dependents_at_any_depth_and_claims_precede_volumes() {
        let found = stages(&[
            (id::PERSISTENT_VOLUMES, "volume", "claim"),
            (id::PERSISTENT_VOLUME_CLAIMS, "claim", "set"),
            (id::STATEFUL_SETS, "set", "app"),
            (id::NAMESPACES, "owned", "app"),
            (id::CONFIG_MAPS, "app", "absent"),
            (id::NAMESPACES, "default", ""),
        ]);
        assert_eq!(found, [4, 3, 2, 2, 1, 0].map(Stage::Write));
    }

    #[test]
    fn a_cycle_of_owners_ends_at_the_maximum_depth() {
        let found = stages(&[(id::SECRETS, "a", "b"), (id::SECRETS, "b", "a")]);
        assert_eq!(found, [Stage::Write(MAX_DEPTH + 1); 2]);
    }

    #[test]
    fn a_volume_is_deleted_before_its_claim_is_replaced_or_deleted() {
        let stage = |resource| Stage::of_deletion(&ObjectKey::new(resource, "", "a"));
        assert!(stage(id::PERSISTENT_VOLUMES) < Stage::Write(0));
        assert!(stage(id::PODS) < stage(id::PERSISTENT_VOLUME_CLAIMS));
        assert!(stage(id::PERSISTENT_VOLUME_CLAIMS) < stage(id::NAMESPACES));
    }
}
