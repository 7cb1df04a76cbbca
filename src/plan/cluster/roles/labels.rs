//! The `node-role.kubernetes.io/*` labels that the cluster maintains, which `kubectl get nodes` shows as ROLES.
//!
//! An annotation records which label the cluster added, so that a role label set by a user is never removed.

use serde_json::{Value, json};

use super::{REPLICA, is_worker};
use crate::select;
use crate::{Command, Snapshot, write};
use shoal_kube::json::{list, text};
use shoal_kube::object::Object;

/// The label of a node that holds a replica.
pub const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";
/// The label of a node that holds no replica.
pub const WORKER: &str = "node-role.kubernetes.io/worker";
/// Annotation of a Node: the role label that the cluster added.
const ADDED: &str = "shoal.dev/role-label";
/// The value that k3s uses. A user's other value is kept.
const VALUE: &str = "true";
const REQUIRED_TERMS: &str =
    "/spec/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution/nodeSelectorTerms";

/// The role label for a Node. `None` while a join is in progress, and for a Node that no Shoal node runs.
pub fn label_for(node: &Object, holds_replica: bool, is_member: bool) -> Option<&'static str> {
    if holds_replica {
        return Some(CONTROL_PLANE);
    }
    // A worker that recreated its deleted Node has no annotation.
    (is_worker(node) || (is_member && select::annotation(node, REPLICA).is_none())).then_some(WORKER)
}

/// Adds `label` to the body of a Node, as a label of the cluster.
pub fn add(node: &mut Value, label: &str) {
    write::set_at(node, &["metadata", "labels", label], VALUE);
    write::set_at(node, &["metadata", "annotations", ADDED], label);
}

/// The patch that gives a Node `label` and removes the cluster's previous role label; `None` if nothing is to change.
pub fn patch(node: &Object, label: &str, snapshot: &Snapshot) -> Option<Command> {
    let added = select::annotation(node, ADDED);
    let stale = added.filter(|added| *added != label && [CONTROL_PLANE, WORKER].contains(added));
    let is_missing = select::label(node, label).is_none();
    // The DaemonSet controller would delete such a pod, and other controllers could not replace it.
    let should_add = is_missing && !snapshot.pods_on(&node.key.name).any(|pod| avoids(pod, label));
    if !node.is_readable() || (stale.is_none() && !should_add) {
        return None;
    }
    let mut body = json!({});
    if let Some(stale) = stale {
        body = json!({ "metadata": { "labels": { stale: null }, "annotations": { ADDED: null } } });
    }
    if should_add {
        add(&mut body, label);
    }
    Some(write::patch(node, body))
}

/// Whether a pod's required node affinity excludes nodes with `label`.
fn avoids(pod: &Object, label: &str) -> bool {
    if !pod.mentions(label) {
        return false;
    }
    let Ok(pod) = pod.value() else { return false };
    let mut expressions = list(&pod, REQUIRED_TERMS).iter().flat_map(|term| list(term, "/matchExpressions"));
    expressions.any(|rule| text(rule, "/key") == label && matches!(text(rule, "/operator"), "DoesNotExist" | "NotIn"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use shoal_kube::resource::id;
    use shoal_model::{ObjectKey, Revision};

    fn node(metadata: &Value) -> Object {
        let mut body = json!({ "metadata": { "name": "a", "uid": "u" } });
        json_patch::merge(&mut body["metadata"], metadata);
        Object::new(ObjectKey::new(id::NODES, "", "a"), Revision(1), body.to_string().into()).unwrap()
    }

    /// The labels after the node has had each of `roles` in turn.
    fn labels_after(labels: &Value, roles: &[&str], snapshot: &Snapshot) -> Value {
        let mut metadata = json!({ "labels": labels });
        for role in roles {
            if let Some(Command::Patch { body, .. }) = patch(&node(&metadata), role, snapshot) {
                json_patch::merge(&mut metadata, &body["metadata"]);
            }
            assert!(patch(&node(&metadata), role, snapshot).is_none(), "a second write");
        }
        metadata["labels"].take()
    }

    #[test]
    fn role_label_follows_the_role() {
        let labels = |roles| labels_after(&json!({}), roles, &Snapshot::default());
        assert_eq!(labels(&[WORKER]), json!({ WORKER: "true" }));
        assert_eq!(labels(&[WORKER, CONTROL_PLANE]), json!({ CONTROL_PLANE: "true" }));
    }

    #[test]
    fn role_label_of_a_user_is_kept() {
        let own = json!({ WORKER: "", "node-role.kubernetes.io/edge": "" });
        assert_eq!(labels_after(&own, &[WORKER, CONTROL_PLANE, WORKER], &Snapshot::default()), own);
    }

    #[test]
    fn role_label_is_withheld_while_it_would_displace_a_pod() {
        let mut pod = json!({ "metadata": { "name": "p", "uid": "p" }, "spec": { "nodeName": "a", "containers": [] } });
        let terms = json!([{ "matchExpressions": [{ "key": CONTROL_PLANE, "operator": "DoesNotExist" }] }]);
        write::set_at(&mut pod, &REQUIRED_TERMS.split('/').skip(1).collect::<Vec<_>>(), terms);
        let mut snapshot = Snapshot::default();
        let key = ObjectKey::new(id::PODS, "default", "p");
        snapshot.put(Arc::new(Object::new(key, Revision(1), pod.to_string().into()).unwrap()));
        assert_eq!(labels_after(&json!({}), &[CONTROL_PLANE], &snapshot), json!({}));
        assert_eq!(labels_after(&json!({}), &[WORKER], &snapshot), json!({ WORKER: "true" }));
    }

    #[test]
    fn role_label_needs_evidence_from_the_cluster() {
        let registered = |replica: &str| node(&json!({ "annotations": { REPLICA: replica } }));
        assert_eq!(label_for(&node(&json!({})), true, true), Some(CONTROL_PLANE));
        assert_eq!(label_for(&registered("0"), false, false), Some(WORKER));
        assert_eq!(label_for(&node(&json!({})), false, true), Some(WORKER));
        assert_eq!(label_for(&node(&json!({})), false, false), None);
        assert_eq!(label_for(&registered("77"), false, true), None);
    }
}
