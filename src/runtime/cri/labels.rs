//! The labels by which a node finds its own sandboxes and containers. Other clients may use the same runtime.

use std::collections::BTreeMap;

use shoal_model::CollectTree as _;

/// The node that created the object: the name of its parent cgroup, which is unique on a host.
const OWNER: &str = "shoal.dev/owner";
pub const POD_UID: &str = "shoal.dev/pod-uid";
/// Runtimes report the image of a container in different forms.
pub const IMAGE_ID: &str = "shoal.dev/image-id";

/// The value of a node's owner label.
#[derive(Debug, Clone)]
pub struct OwnerLabel(pub String);

impl OwnerLabel {
    /// The labels of all objects of this node, or of one of its pods.
    pub fn labels(&self, pod_uid: Option<&str>) -> BTreeMap<String, String> {
        let labels = [(OWNER, self.0.as_str())].into_iter().chain(pod_uid.map(|uid| (POD_UID, uid)));
        labels.map(|(key, value)| (key.to_owned(), value.to_owned())).collect_tree()
    }

    /// Callers check each listed object again: a runtime that ignored the selector would expose foreign pods to removal.
    pub fn matches(&self, labels: &BTreeMap<String, String>, pod_uid: Option<&str>) -> bool {
        self.labels(pod_uid).iter().all(|(key, value)| labels.get(key) == Some(value))
    }
}

/// The labels that a container's spec had.
pub fn without_own(mut labels: BTreeMap<String, String>) -> BTreeMap<String, String> {
    labels.retain(|key, _| ![OWNER, POD_UID, IMAGE_ID].contains(&key.as_str()));
    labels
}
