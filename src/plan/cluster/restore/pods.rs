//! The rules of a restore for pods.
//!
//! A Pod object stands for processes on a node. A restore therefore never overwrites its uid, node or status, and never
//! removes it without its node's confirmation: either would let a controller's pod run twice.

use serde_json::{Map, Value};

use super::same;
use shoal_kube::json::{at, is_true, list, set, text};
use shoal_model::CollectTree as _;

/// Prefix of the annotations that record the state of a pod on its node.
const NODE_STATE_PREFIX: &str = "shoal.dev/";

/// What a restore does at the key of one pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PodChange {
    /// Nothing.
    Keep,
    /// Creates the pod of the backup.
    Create,
    /// Updates the cluster's pod in place to this version.
    Update(Value),
    /// Deletes the cluster's pod with its grace period.
    Delete,
    /// Deletes the cluster's pod with its grace period, and creates the pod of the backup when the name is free.
    Replace,
}

/// Decides about the pod `saved` of the backup, given the cluster's pod of the same name.
pub fn change(saved: &Value, current: Option<&Value>) -> PodChange {
    // A pod that was shutting down at the time of the backup must not start again.
    let is_wanted = is_finished(saved) || !is_terminating(saved);
    let Some(current) = current else { return if is_wanted { PodChange::Create } else { PodChange::Keep } };
    if text(saved, "/metadata/uid") == text(current, "/metadata/uid") && !is_terminating(current) {
        let updated = updated(saved, current);
        return if same(&updated, current) { PodChange::Keep } else { PodChange::Update(updated) };
    }
    if is_wanted && controller(saved).is_none() {
        PodChange::Replace
    } else if is_terminating(current) {
        PodChange::Keep
    } else {
        PodChange::Delete
    }
}

/// Whether a missing pod is left to its controller instead of being created from the backup.
///
/// `is_adoptable` means that the pod's node is in the cluster and its controller is not, as after the loss of the store.
/// The pod may then still be running, and no replacement exists. A Job's pod is never restored as running: if its
/// container is gone, that would count as a failure of the Job.
pub fn is_left_to_controller(saved: &Value, is_adoptable: bool) -> bool {
    let restarts = matches!(text(saved, "/spec/restartPolicy"), "" | "Always");
    controller(saved).is_some() && !is_finished(saved) && !(is_adoptable && restarts)
}

/// The uid of a pod's controller.
pub fn controller(pod: &Value) -> Option<&str> {
    let mut owners = list(pod, "/metadata/ownerReferences").iter();
    owners.find(|owner| is_true(owner, "/controller")).map(|owner| text(owner, "/uid"))
}

/// Whether a pod is being deleted.
pub fn is_terminating(pod: &Value) -> bool {
    !at(pod, "/metadata/deletionTimestamp").is_null()
}

fn is_finished(pod: &Value) -> bool {
    matches!(text(pod, "/status/phase"), "Succeeded" | "Failed")
}

/// `current` with the mutable fields of `saved`. The finalizers make a restored Job count a pod that has finished since.
fn updated(saved: &Value, current: &Value) -> Value {
    let mut pod = current.clone();
    if let Some(metadata) = pod.get_mut("metadata").and_then(Value::as_object_mut) {
        for field in ["labels", "ownerReferences", "finalizers"] {
            match at(saved, "/metadata").get(field) {
                Some(value) => metadata.insert(field.to_owned(), value.clone()),
                None => metadata.remove(field),
            };
        }
        let annotations: Map<String, Value> =
            annotations(saved, false).chain(annotations(current, true)).collect_tree();
        if annotations.is_empty() {
            metadata.remove("annotations");
        } else {
            metadata.insert("annotations".to_owned(), annotations.into());
        }
    }
    for pointer in ["/spec/containers", "/spec/initContainers"] {
        let containers = pod.pointer_mut(pointer).and_then(Value::as_array_mut).into_iter().flatten();
        for (container, saved) in containers.zip(list(saved, pointer)) {
            if let Some(image) = saved.get("image") {
                set(container, "image", image.clone());
            }
        }
    }
    pod
}

fn annotations(pod: &Value, of_node: bool) -> impl Iterator<Item = (String, Value)> {
    let all = at(pod, "/metadata/annotations").as_object().into_iter().flatten();
    let selected = all.filter(move |(name, _)| name.starts_with(NODE_STATE_PREFIX) == of_node);
    selected.map(|(name, value)| (name.clone(), value.clone()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(uid: &str, traits: &str) -> Value {
        let mut pod = json!({
            "metadata": { "uid": uid },
            "spec": { "nodeName": "n1", "containers": [{ "image": "v1" }] }, "status": { "phase": "Running" },
        });
        for name in traits.split_whitespace() {
            match name {
                "controlled" => pod["metadata"]["ownerReferences"] = json!([{ "uid": "set", "controller": true }]),
                "terminating" => pod["metadata"]["deletionTimestamp"] = json!("2027-01-01T00:00:00Z"),
                "tracked" => pod["metadata"]["finalizers"] = json!(["batch.kubernetes.io/job-tracking"]),
                "annotated" => pod["metadata"]["annotations"] = json!({ "shoal.dev/state": "x" }),
                "finished" => pod["status"]["phase"] = json!("Succeeded"),
                "moved" => pod["spec"]["nodeName"] = json!("n2"),
                "job" => pod["spec"]["restartPolicy"] = json!("Never"),
                "upgraded" => pod["spec"]["containers"][0]["image"] = json!("v2"),
                other => unreachable!("{other}"),
            }
        }
        pod
    }

    #[test]
    fn a_pod_is_never_overwritten_with_another_uid_node_or_status() {
        use PodChange::{Create, Delete, Keep, Replace, Update};
        for (saved, current, expected) in [
            ("", None, Create),
            ("terminating", None, Keep),
            ("controlled finished terminating", None, Create),
            ("controlled", Some(pod("b", "controlled moved")), Delete),
            ("controlled", Some(pod("b", "controlled terminating")), Keep),
            ("controlled", Some(pod("a", "controlled terminating")), Keep),
            ("controlled", Some(pod("a", "controlled moved annotated")), Keep),
            (
                "controlled tracked",
                Some(pod("a", "controlled finished")),
                Update(pod("a", "controlled tracked finished")),
            ),
            ("", Some(pod("a", "upgraded moved")), Update(pod("a", "moved"))),
            ("", Some(pod("b", "")), Replace),
            ("", Some(pod("a", "terminating")), Replace),
            ("terminating", Some(pod("b", "")), Delete),
        ] {
            assert_eq!(change(&pod("a", saved), current.as_ref()), expected, "{saved}: {current:?}");
        }
    }

    #[test]
    fn a_missing_pod_is_left_to_its_controller_unless_it_is_finished_or_adoptable() {
        for (saved, is_adoptable, expected) in [
            ("", false, false),
            ("controlled", false, true),
            ("controlled", true, false),
            ("controlled job", true, true),
            ("controlled job finished", false, false),
        ] {
            assert_eq!(is_left_to_controller(&pod("a", saved), is_adoptable), expected, "{saved} {is_adoptable}");
        }
    }
}
