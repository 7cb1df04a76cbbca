//! The node of each PersistentVolume after a restore.
//!
//! A backup names the node that had a volume's data then. The volume may have moved since, and in a new cluster the
//! nodes may have other names.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::storage::{local, moves};
use shoal_kube::json::{at, set, text};

/// The keys of a node affinity that name a node.
const NODE_NAME_KEYS: [&str; 2] = ["kubernetes.io/hostname", "metadata.name"];

/// The choices of one restore. The default keeps every volume on its current node, or else on that of the backup.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeMapping {
    /// The nodes of the cluster. A volume that is on one of them stays there.
    pub members: BTreeSet<String>,
    /// New node names by old ones, from `--map-node`.
    pub renamed: BTreeMap<String, String>,
    /// The nodes that receive data, by the name of the PersistentVolume.
    pub placed: BTreeMap<String, String>,
    /// Whether the cluster of the backup is gone, so that its volumes on file servers are not put on hold.
    pub takes_over_shared: bool,
}

impl NodeMapping {
    /// The PersistentVolume `saved` as the restore writes it; `None` if it needs no change.
    pub fn adapt(&self, saved: &Value, current: Option<&Value>) -> Option<Value> {
        let adapted = match node_of(saved) {
            None => self.rename_affinity(saved),
            Some(saved_node) => {
                let current_node = current.and_then(node_of);
                let last_node = current_node.unwrap_or(saved_node);
                let chosen = self.placed.get(text(saved, "/metadata/name")).or(self.renamed.get(last_node));
                let staying = current_node.filter(|node| self.members.contains(*node));
                on_node(saved, current, staying.or(chosen.map(String::as_str)).unwrap_or(last_node))
            }
        };
        (adapted != *saved).then_some(adapted)
    }

    /// Renames the nodes of a volume that another driver or an administrator has tied to a node.
    fn rename_affinity(&self, saved: &Value) -> Value {
        let mut volume = saved.clone();
        for term in items(&mut volume, "/spec/nodeAffinity/required/nodeSelectorTerms") {
            for field in ["/matchExpressions", "/matchFields"] {
                let requirements = items(term, field).filter(|one| NODE_NAME_KEYS.contains(&text(one, "/key")));
                for name in requirements.flat_map(|requirement| items(requirement, "/values")) {
                    if let Some(new) = name.as_str().and_then(|old| self.renamed.get(old)) {
                        *name = new.as_str().into();
                    }
                }
            }
        }
        volume
    }
}

/// The node of a PersistentVolume of the `local` provisioner.
pub fn node_of(volume: &Value) -> Option<&str> {
    let node = at(volume, "/spec/csi/volumeAttributes/node").as_str();
    node.filter(|_| text(volume, "/spec/csi/driver") == local::PROVISIONER)
}

/// Whether the data of a local volume is deleted, or about to be.
pub fn is_reclaimed(volume: &Value) -> bool {
    let is_released = text(volume, "/status/phase") == "Released";
    state(volume) == Some(local::DELETED)
        || (is_released && text(volume, "/spec/persistentVolumeReclaimPolicy") == "Delete")
}

/// Whether a local volume has data that is meant to stay.
pub fn has_data(volume: &Value) -> bool {
    state(volume) == Some(local::PROVISIONED) && !is_reclaimed(volume)
}

/// The local volume `saved` on `node`. The state of a move is that of `current`, never that of the backup.
pub fn on_node(saved: &Value, current: Option<&Value>, node: &str) -> Value {
    let mut volume = saved.clone();
    if node_of(saved) != Some(node) {
        moves::relocate(&mut volume, node);
    }
    let staying = current.filter(|current| node_of(current) == Some(node));
    // A volume that was filled since the backup must not be filled again.
    let is_filled = state(saved) == Some(local::POPULATING) && staying.is_some_and(has_data);
    let before = at(saved, "/metadata/annotations").as_object().cloned().unwrap_or_default();
    let mut annotations = before.clone();
    for name in moves::ANNOTATIONS.into_iter().chain(is_filled.then_some(local::STATE)) {
        match staying.and_then(|current| at(current, "/metadata/annotations").get(name)) {
            Some(value) => annotations.insert(name.to_owned(), value.clone()),
            None => annotations.remove(name),
        };
    }
    if let Some(metadata) = volume.get_mut("metadata").filter(|_| annotations != before) {
        set(metadata, "annotations", annotations);
    }
    volume
}

fn state(volume: &Value) -> Option<&str> {
    at(volume, "/metadata/annotations").get(local::STATE)?.as_str()
}

fn items<'v>(value: &'v mut Value, pointer: &str) -> impl Iterator<Item = &'v mut Value> + use<'v> {
    value.pointer_mut(pointer).and_then(Value::as_array_mut).into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn volume(node: &str, annotations: Value) -> Value {
        let spec = json!({ "csi": { "driver": local::PROVISIONER } });
        let mut volume = json!({ "metadata": { "name": "v", "annotations": annotations }, "spec": spec });
        moves::relocate(&mut volume, node);
        volume
    }

    #[test]
    fn restore_keeps_a_moved_volume_on_its_current_node() {
        let pairs = |text: &str| text.split_once('=').map(|(from, to)| (from.into(), to.into())).into_iter().collect();
        for (current, renamed, placed, expected) in [
            (None, "", "", "old"),
            (Some("member"), "", "", "member"),
            (Some("member"), "old=new", "v=other", "member"),
            (Some("gone"), "", "", "gone"),
            (Some("gone"), "gone=new", "", "new"),
            (None, "old=new", "", "new"),
            (None, "", "v=other", "other"),
        ] {
            let members = ["member".into()].into();
            let mapping =
                NodeMapping { members, renamed: pairs(renamed), placed: pairs(placed), ..NodeMapping::default() };
            let saved = volume("old", json!({}));
            let adapted = mapping.adapt(&saved, current.map(|node| volume(node, json!({}))).as_ref());
            assert_eq!(adapted.unwrap_or(saved), volume(expected, json!({})), "{current:?} {renamed} {placed}");
        }
    }

    #[test]
    fn restore_does_not_rewind_the_state_of_a_move() {
        let saved = volume("a", json!({ moves::RECORD: "old", moves::REQUEST: "b", "mine": "kept" }));
        let current = volume("a", json!({ moves::RECORD: "new" }));
        let adapt = |current| NodeMapping::default().adapt(&saved, current);
        assert_eq!(adapt(None), Some(volume("a", json!({ "mine": "kept" }))));
        assert_eq!(adapt(Some(&current)), Some(volume("a", json!({ moves::RECORD: "new", "mine": "kept" }))));
    }

    #[test]
    fn map_node_renames_the_affinity_of_a_static_volume() {
        let on = |host: &str| {
            let expressions =
                json!([{ "key": NODE_NAME_KEYS[0], "values": [host] }, { "key": "zone", "values": ["a"] }]);
            json!({ "spec": { "nodeAffinity": { "required": { "nodeSelectorTerms": [{ "matchExpressions": expressions }] } } } })
        };
        let mapping = NodeMapping { renamed: [("a".into(), "b".into())].into(), ..NodeMapping::default() };
        assert_eq!(mapping.adapt(&on("a"), None), Some(on("b")));
        assert_eq!(mapping.adapt(&on("c"), None), None);
    }
}
