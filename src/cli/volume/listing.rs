//! Joins the nodes' inventories and the index of backups with the cluster's objects.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::Value;

use shoal_actors::cluster::volume_coverage::{claim_of, data_id};
use shoal_kube::json::text;
use shoal_model::{CollectTree as _, SharedSort as _};
use shoal_plan::cluster::restore::mapping;
use shoal_plan::storage::coverage::BackupIndex;
use shoal_plan::storage::moves::ActiveMove;
use shoal_plan::storage::rescue::AutomaticCopy;
use shoal_procedure::copies::{CopyPlace, NodeCopy};

/// All that is known about the data of local volumes.
#[derive(Default)]
pub(super) struct CopySources<'a> {
    /// By node, for the nodes that responded.
    pub inventories: BTreeMap<String, Vec<NodeCopy>>,
    pub index: BackupIndex,
    pub automatic: Vec<AutomaticCopy>,
    /// The PersistentVolumes, by name.
    pub volumes: BTreeMap<&'a str, &'a Value>,
    /// The VolumeSnapshotContents, by their handle `NODE/ID`.
    pub contents: BTreeMap<&'a str, &'a Value>,
    /// The VolumeSnapshots, by UID.
    pub snapshots: BTreeMap<&'a str, &'a Value>,
}

/// One item of the output. A text that is unknown or does not apply is empty.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ListedCopy {
    pub kind: &'static str,
    pub claim: String,
    pub volume: String,
    pub node: String,
    /// A path on the node, or a repository.
    pub location: String,
    /// The name of the VolumeSnapshot, or the ID of the automatic copy, the backup or the trash entry.
    pub name: String,
    pub data_id: String,
    /// The instant whose data the copy has. For a live copy, the instant from which it started.
    pub time: Option<String>,
    /// Whether a restore, an undo or a recovery moved the copy to the trash.
    pub replaced: bool,
    /// Whether no object refers to the copy. The trash and backups need no object.
    pub orphaned: bool,
}

impl CopySources<'_> {
    /// All copies by claim and volume: first the live copy, then the newest.
    pub(super) fn list(&self) -> Vec<ListedCopy> {
        let mut copies = Vec::new();
        for (node, inventory) in &self.inventories {
            copies.extend(inventory.iter().map(|copy| self.describe(node, copy)));
        }
        copies.extend(self.automatic.iter().cloned().map(|copy| ListedCopy {
            kind: "automatic",
            claim: copy.claim,
            volume: copy.volume,
            node: copy.holder,
            location: copy.path,
            name: copy.id,
            data_id: copy.data_id,
            time: Some(copy.time.rfc3339()),
            ..ListedCopy::default()
        }));
        for (location, volumes) in &self.index.repositories {
            for (name, volume) in volumes {
                copies.extend(volume.backups.iter().map(|(time, id, data_id)| ListedCopy {
                    kind: "backup",
                    claim: volume.claim.clone(),
                    volume: name.clone(),
                    location: location.clone(),
                    name: id.clone(),
                    data_id: data_id.clone(),
                    time: Some(time.rfc3339()),
                    ..ListedCopy::default()
                }));
            }
        }
        // After a PersistentVolume is deleted, its copies that record the claim name it for the others.
        let recorded = copies.iter().map(|copy| (copy.volume.clone(), copy.claim.clone()));
        let current = self.volumes.iter().map(|(name, volume)| ((*name).to_owned(), claim_of(volume)));
        let claims: BTreeMap<String, String> =
            recorded.chain(current).filter(|(_, claim)| !claim.is_empty()).collect_tree();
        for copy in copies.iter_mut().filter(|copy| copy.claim.is_empty()) {
            copy.claim = claims.get(&copy.volume).cloned().unwrap_or_default();
        }
        copies.shared_sort_by(|one, other| one.order().cmp(&other.order()));
        copies
    }

    /// Whether the node of a PersistentVolume responded, and lacks its data.
    pub(super) fn is_missing(&self, volume: &Value) -> bool {
        let is_live = |copy: &NodeCopy| copy.place == CopyPlace::Live && copy.volume == text(volume, "/metadata/name");
        let inventory = mapping::node_of(volume).and_then(|node| self.inventories.get(node));
        mapping::has_data(volume) && inventory.is_some_and(|copies| !copies.iter().any(is_live))
    }

    fn describe(&self, node: &str, copy: &NodeCopy) -> ListedCopy {
        let content = self.contents.get(format!("{node}/{}", copy.id).as_str());
        let of_content = |pointer: &str, otherwise: &str| {
            content
                .map(|content| text(content, pointer))
                .filter(|found| !found.is_empty())
                .unwrap_or(otherwise)
                .to_owned()
        };
        let snapshot = content.and_then(|content| self.snapshots.get(text(content, "/spec/volumeSnapshotRef/uid")));
        let source_claim = snapshot.and_then(|snapshot| {
            let name = snapshot.pointer("/spec/source/persistentVolumeClaimName")?.as_str()?;
            Some(format!("{}/{name}", text(snapshot, "/metadata/namespace")))
        });
        let belongs_here = self.volumes.get(copy.volume.as_str()).is_some_and(|volume| {
            mapping::node_of(volume) == Some(node)
                || ActiveMove::of_json(volume).is_some_and(|active| active.source == node || active.target == node)
        });
        let (kind, orphaned) = match copy.place {
            CopyPlace::Live => ("live", !belongs_here),
            CopyPlace::Staged => ("staged", !belongs_here),
            CopyPlace::Snapshot => ("snapshot", content.is_none()),
            CopyPlace::Trash | CopyPlace::Replaced => ("trash", false),
        };
        ListedCopy {
            kind,
            claim: source_claim.unwrap_or_else(|| copy.claim.clone()),
            volume: of_content("/spec/source/volumeHandle", &copy.volume),
            node: node.to_owned(),
            location: copy.path.clone(),
            name: of_content("/spec/volumeSnapshotRef/name", &copy.id),
            data_id: data_id(&copy.data),
            time: (copy.time.0 > 0).then(|| copy.time.rfc3339()),
            replaced: copy.place == CopyPlace::Replaced,
            orphaned,
        }
    }
}

impl ListedCopy {
    fn order(&self) -> (&str, &str, bool, Reverse<Option<&str>>) {
        (&self.claim, &self.volume, self.kind != "live", Reverse(self.time.as_deref()))
    }
}

/// The volumes that have backups, but none of their live data. A backup without an identity may be of any data.
pub(super) fn with_other_data_in_backups(copies: &[ListedCopy]) -> Vec<String> {
    let mut saved: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for copy in copies.iter().filter(|copy| copy.kind == "backup") {
        saved.entry(&copy.volume).or_default().push(&copy.data_id);
    }
    let is_unsaved = |copy: &ListedCopy| {
        saved.get(copy.volume.as_str()).is_some_and(|ids| ids.iter().all(|id| !id.is_empty() && *id != copy.data_id))
    };
    let unsaved = copies.iter().filter(|copy| copy.kind == "live" && !copy.orphaned && is_unsaved(copy));
    unsaved.map(|copy| copy.volume.clone()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use shoal_model::Timestamp;
    use shoal_plan::storage::coverage::IndexedVolume;
    use shoal_plan::storage::local::PROVISIONER;

    #[test]
    fn backups_of_other_data_under_the_same_name_are_reported() {
        let copy = |kind: &'static str, data: &str| ListedCopy { kind, data_id: data.into(), ..ListedCopy::default() };
        for (saved, reported) in [(vec![], 0), (vec!["old"], 1), (vec!["old", "new"], 0), (vec!["old", ""], 0)] {
            let copies: Vec<_> = saved.iter().map(|data| copy("backup", data)).chain([copy("live", "new")]).collect();
            assert_eq!(with_other_data_in_backups(&copies).len(), reported, "{saved:?}");
        }
    }

    #[test]
    fn volume_copies_are_attributed_or_orphaned() {
        let volume = json!({ "spec": {
            "claimRef": { "namespace": "shop", "name": "db" },
            "csi": { "driver": PROVISIONER, "volumeAttributes": { "node": "a" } },
        } });
        let content = json!({ "spec": { "source": { "volumeHandle": "gone" }, "volumeSnapshotRef": { "uid": "u" } } });
        let snapshot = json!({
            "metadata": { "namespace": "shop" }, "spec": { "source": { "persistentVolumeClaimName": "gone" } },
        });
        let mut sources = CopySources {
            volumes: [("bound", &volume)].into(),
            contents: [("a/s1", &content)].into(),
            snapshots: [("u", &snapshot)].into(),
            ..CopySources::default()
        };
        let saved =
            IndexedVolume { claim: "shop/old".into(), backups: vec![(Timestamp(1), "b1".into(), String::new())] };
        sources.index.repositories.insert("/backups".into(), [("deleted".into(), saved)].into());
        for (node, place, name, id, expected) in [
            ("a", CopyPlace::Live, "bound", "", ("live", "shop/db", false)),
            ("b", CopyPlace::Live, "bound", "", ("live", "shop/db", true)),
            ("a", CopyPlace::Staged, "unknown", "", ("staged", "", true)),
            ("a", CopyPlace::Snapshot, "", "s1", ("snapshot", "shop/gone", false)),
            ("a", CopyPlace::Snapshot, "bound", "s2", ("snapshot", "shop/db", true)),
            ("a", CopyPlace::Trash, "deleted", "7", ("trash", "shop/old", false)),
        ] {
            let copy = NodeCopy {
                place,
                volume: name.into(),
                id: id.into(),
                claim: String::new(),
                data: Default::default(),
                time: Timestamp(1),
                bytes: None,
                path: String::new(),
            };
            sources.inventories = [(node.to_owned(), vec![copy])].into();
            let copies = sources.list();
            let found = copies.iter().find(|copy| copy.node == node).unwrap();
            assert_eq!((found.kind, found.claim.as_str(), found.orphaned), expected);
            assert_eq!(copies.len(), 2);
        }
    }
}
