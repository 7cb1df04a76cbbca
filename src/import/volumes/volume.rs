//! A volume whose data is copied, and accessors for the objects that refer to volumes.

use serde_json::{Value, json};

use shoal_kube::json::{at, list, nested_mut, set, text};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Quantity};

/// A volume of the source that becomes a local volume. An earlier import may have copied it already.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeImport {
    /// The name of the PersistentVolume.
    pub name: String,
    pub claim: ObjectKey,
    /// The translated PersistentVolume.
    pub object: Value,
    /// The node of the target that receives the data.
    pub node: String,
    /// The node of the source that has or mounts the data, if it is known.
    pub source_node: Option<String>,
    /// The data's directory on `source_node`; `None` if only a storage driver can mount the volume.
    pub directory: Option<String>,
    /// Whether `directory` is the same directory on both nodes, provided that `node` has it.
    pub is_same_machine: bool,
    /// Whether the target has this PersistentVolume.
    pub is_imported: bool,
}

impl VolumeImport {
    pub fn key(&self) -> ObjectKey {
        ObjectKey::new(id::PERSISTENT_VOLUMES, "", &self.name)
    }

    /// The declared size. The data in a directory can exceed it.
    pub fn capacity_bytes(&self) -> u64 {
        let size = Quantity::parse(text(&self.object, "/spec/capacity/storage")).unwrap_or_default();
        u64::try_from(size.units()).unwrap_or_default()
    }

    pub fn has_access_mode(&self, mode: &str) -> bool {
        list(&self.object, "/spec/accessModes").iter().any(|one| one == mode)
    }
}

/// The volumes of a pod, or of a workload's pod template.
pub(super) fn pod_volumes(object: &Value) -> &[Value] {
    let pointer = match text(object, "/kind") {
        "Pod" => "/spec/volumes",
        "CronJob" => "/spec/jobTemplate/spec/template/spec/volumes",
        _ => "/spec/template/spec/volumes",
    };
    list(object, pointer)
}

pub(super) fn annotation<'a>(object: &'a Value, name: &str) -> &'a str {
    at(object, "/metadata/annotations").get(name).and_then(Value::as_str).unwrap_or_default()
}

pub(super) fn annotate(object: &mut Value, name: &str, value: &str) {
    if let Some(Value::Object(metadata)) = object.get_mut("metadata") {
        set(metadata.entry("annotations").or_insert_with(|| json!({})), name, value);
    }
}

pub(super) fn remove_annotations(object: &mut Value, names: &[&str]) {
    if let Some(Value::Object(annotations)) = nested_mut(object, &["metadata", "annotations"]) {
        annotations.retain(|name, _| !names.contains(&name.as_str()));
    }
}
