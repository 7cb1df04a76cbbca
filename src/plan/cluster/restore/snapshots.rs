//! VolumeSnapshots in a restore. No backup has their data, so the cluster's snapshots stay as they are.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::storage::volume_snapshot::{GROUP, RESOURCES, SNAPSHOT_CLASSES, SNAPSHOT_CONTENTS, VOLUME_SNAPSHOTS};
use shoal_kube::json::{set, text};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

/// The snapshots of a cluster, and the namespaces that it has after the restore.
#[derive(Debug, Default)]
pub struct KeptSnapshots {
    namespaces: BTreeSet<String>,
    /// Of VolumeSnapshots and VolumeSnapshotContents.
    uids: BTreeMap<ObjectKey, String>,
}

/// An exception to the rule that an object becomes as in the backup.
#[derive(Debug, PartialEq, Eq)]
pub struct SnapshotException {
    /// `None` leaves the cluster's object, or its absence, unchanged.
    pub update: Option<Value>,
    pub note: Option<&'static str>,
}

/// Whether `key` is an object of the snapshot API, or one of its CRDs.
pub fn is_snapshot_api(key: &ObjectKey) -> bool {
    RESOURCES.into_iter().any(|resource| key.is(resource))
        || (key.is(id::CUSTOM_RESOURCE_DEFINITIONS)
            && key.name.split_once('.').is_some_and(|(_, group)| group == GROUP))
}

impl KeptSnapshots {
    pub fn add_saved(&mut self, key: &ObjectKey) {
        self.namespaces.extend(key.is(id::NAMESPACES).then(|| key.name.to_string()));
    }

    pub fn add_current(&mut self, key: &ObjectKey, uid: &str) {
        if key.is(VOLUME_SNAPSHOTS) || key.is(SNAPSHOT_CONTENTS) {
            self.uids.insert(key.clone(), uid.to_owned());
        }
    }

    /// For a key of the snapshot API. `is_deleted` tells whether the restore removes the object with a UID.
    pub fn exception(
        &self,
        key: &ObjectKey,
        saved: Option<&Value>,
        current: Option<&Value>,
        is_deleted: &dyn Fn(&str) -> bool,
    ) -> Option<SnapshotException> {
        let unchanged = SnapshotException { update: None, note: None };
        if key.is(SNAPSHOT_CLASSES) || key.is(id::CUSTOM_RESOURCE_DEFINITIONS) {
            return (saved.is_none() && !self.uids.is_empty()).then_some(unchanged);
        }
        let Some(current) = current else {
            // A newer snapshot has taken the name of this content's snapshot, so nothing would ever delete it.
            let bound = saved?.pointer("/spec/volumeSnapshotRef")?;
            let owner = ObjectKey::new(VOLUME_SNAPSHOTS, text(bound, "/namespace"), text(bound, "/name"));
            return (self.uids.get(&owner)? != text(bound, "/uid")).then_some(unchanged);
        };
        if saved.is_some_and(|saved| text(saved, "/metadata/uid") == text(current, "/metadata/uid")) {
            return Some(unchanged);
        }
        let mut kept = current.clone();
        if let Some(owners) = kept.pointer_mut("/metadata/ownerReferences").and_then(Value::as_array_mut) {
            owners.retain(|owner| !is_deleted(text(owner, "/uid")));
        }
        let note = if key.is(VOLUME_SNAPSHOTS) {
            self.namespaces.get(&*key.namespace)?;
            Some("the snapshot is not in the backup, and is kept with its data")
        } else if self.namespaces.contains(text(current, "/spec/volumeSnapshotRef/namespace")) {
            None
        } else {
            set(kept.get_mut("spec")?, "deletionPolicy", "Retain");
            Some("its namespace is not in the backup; the deletion policy is set to Retain, so the data is kept")
        };
        Some(SnapshotException { update: (kept != *current).then_some(kept), note })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The backup has the namespace `a`, and the cluster has the snapshot `a/s` with the UID `new`.
    fn exception(key: &ObjectKey, saved: Option<&Value>, current: Option<&Value>) -> Option<SnapshotException> {
        let mut kept = KeptSnapshots::default();
        kept.add_saved(&ObjectKey::new(id::NAMESPACES, "", "a"));
        kept.add_current(&ObjectKey::new(VOLUME_SNAPSHOTS, "a", "s"), "new");
        assert!(is_snapshot_api(key));
        kept.exception(key, saved, current, &|uid| uid == "deleted")
    }

    #[test]
    fn newer_snapshot_outlives_its_owner_and_keeps_its_crd() {
        let snapshot = json!({ "metadata": { "uid": "new", "ownerReferences": [{ "uid": "deleted" }] } });
        for saved in [None, Some(json!({ "metadata": { "uid": "old" } }))] {
            let kept = exception(&ObjectKey::new(VOLUME_SNAPSHOTS, "a", "s"), saved.as_ref(), Some(&snapshot));
            assert_eq!(kept.unwrap().update, Some(json!({ "metadata": { "uid": "new", "ownerReferences": [] } })));
        }
        assert_eq!(exception(&ObjectKey::new(VOLUME_SNAPSHOTS, "b", "s"), None, Some(&snapshot)), None);
        let definition = ObjectKey::new(id::CUSTOM_RESOURCE_DEFINITIONS, "", "volumesnapshots.snapshot.storage.k8s.io");
        assert!(exception(&definition, None, Some(&json!({}))).is_some());
        assert_eq!(KeptSnapshots::default().exception(&definition, None, Some(&json!({})), &|_| false), None);
    }

    #[test]
    fn content_is_retained_only_if_its_namespace_is_deleted() {
        let key = ObjectKey::new(SNAPSHOT_CONTENTS, "", "c");
        let content = |namespace: &str, uid: &str| {
            let reference = json!({ "namespace": namespace, "name": "s", "uid": uid });
            json!({ "spec": { "deletionPolicy": "Delete", "volumeSnapshotRef": reference } })
        };
        assert_eq!(exception(&key, None, Some(&content("a", "new"))).unwrap().update, None);
        let retained = exception(&key, None, Some(&content("b", "new"))).unwrap().update.unwrap();
        assert_eq!(retained["spec"]["deletionPolicy"], "Retain");
        assert!(exception(&key, Some(&content("a", "old")), None).is_some());
        assert_eq!(exception(&key, Some(&content("a", "new")), None), None);
    }
}
