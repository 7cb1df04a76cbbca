//! The leader's record of the nodes that serve Ingresses and Gateways while an administrator has chosen none.
//!
//! The record is a label, because every release forbids a node to change its `shoal.dev` labels. It entitles a worker
//! to TLS Secrets, so it is given only to a voter, which can read them anyway.

use serde_json::json;

use crate::{Command, Snapshot, select, write};
use shoal_kube::object::Object;
use shoal_kube::resource::id;

/// The administrator's label. `true`: only such nodes serve. `false`: the node serves at most while it votes.
pub const NODE_LABEL: &str = "shoal.dev/ingress";
/// The leader's label of a node that has served as a voter, and keeps serving in any role.
pub const RECORD_LABEL: &str = "shoal.dev/default-ingress";
/// The record's value while a replica may run a release that sends a recorded worker no routes.
pub const PROVISIONAL: &str = "provisional";
/// Limits the spread of TLS Secrets in a large cluster whose voters change often.
const MAX_RECORDED: usize = 16;

/// Whether an administrator has chosen the node.
pub fn is_labelled(node: &Object) -> bool {
    select::label(node, NODE_LABEL) == Some("true")
}

/// Whether an administrator has released the node from serving after the loss of its vote.
pub fn is_released(node: &Object) -> bool {
    select::label(node, NODE_LABEL) == Some("false")
}

/// Whether the node serves in any role, unless other nodes are labelled.
pub fn is_recorded(node: &Object) -> bool {
    has_record(|name| select::label(node, name))
}

/// Like [`is_recorded`], with a function that looks up the node's labels.
pub fn has_record<'a>(label: impl Fn(&'static str) -> Option<&'a str>) -> bool {
    matches!(label(RECORD_LABEL), Some("true" | PROVISIONAL)) && label(NODE_LABEL) != Some("false")
}

/// The patches that record serving voters, and remove the records that an administrator's label overrides.
pub fn record_patches(
    snapshot: &Snapshot,
    is_serving_voter: &dyn Fn(&Object) -> bool,
    is_finalized: bool,
) -> Vec<Command> {
    let nodes = || snapshot.list(id::NODES, None).map(|node| &**node);
    let has_labels = nodes().any(is_labelled);
    let mut recorded = nodes().filter(|node| is_recorded(node)).count();
    let mut patches = Vec::new();
    for node in nodes().filter(|node| node.is_readable()) {
        let is_new = !is_recorded(node) && !is_released(node) && recorded < MAX_RECORDED && is_serving_voter(node);
        recorded += usize::from(is_new);
        let serves = !has_labels && (is_new || is_recorded(node));
        let wanted = serves.then_some(if is_finalized { "true" } else { PROVISIONAL });
        if select::label(node, RECORD_LABEL) != wanted {
            patches.push(write::patch(node, json!({ "metadata": { "labels": { RECORD_LABEL: wanted } } })));
        }
    }
    patches
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use shoal_model::{ObjectKey, Revision};

    /// The record that each patch writes.
    fn written(labels: &[Value], is_serving_voter: bool, is_finalized: bool) -> Value {
        let mut snapshot = Snapshot::default();
        for (index, labels) in labels.iter().enumerate() {
            let name = index.to_string();
            let body = json!({ "metadata": { "name": name, "uid": name, "labels": labels } }).to_string();
            snapshot.put(Object::new(ObjectKey::new(id::NODES, "", &name), Revision(1), body.into()).unwrap().into());
        }
        let record = |patch| match patch {
            Command::Patch { body, .. } => body["metadata"]["labels"][RECORD_LABEL].clone(),
            _ => panic!("not a patch"),
        };
        record_patches(&snapshot, &|_| is_serving_voter, is_finalized).into_iter().map(record).collect()
    }

    #[test]
    fn ingress_record_ends_only_by_a_label() {
        assert_eq!(written(&[json!({})], false, true), json!([]));
        assert_eq!(written(&[json!({})], true, false), json!([PROVISIONAL]));
        assert_eq!(written(&[json!({ RECORD_LABEL: PROVISIONAL })], false, true), json!(["true"]));
        assert_eq!(written(&[json!({ RECORD_LABEL: "true" })], false, true), json!([]));
        assert_eq!(written(&[json!({ RECORD_LABEL: "true", NODE_LABEL: "false" })], true, true), json!([null]));
        let overridden = [json!({ RECORD_LABEL: "true" }), json!({ NODE_LABEL: "true" })];
        assert_eq!(written(&overridden, true, true), json!([null]));
    }

    #[test]
    fn ingress_records_are_limited() {
        let mut labels = vec![json!({ RECORD_LABEL: "true" }); MAX_RECORDED - 1];
        labels.extend([json!({}), json!({})]);
        assert_eq!(written(&labels, true, true), json!(["true"]));
    }
}
