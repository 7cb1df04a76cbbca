//! Keeps cluster-autoscaler from removing voters.
//!
//! Only Nodes with a provider ID are annotated, because the autoscaler finds a node's machine by it.

use serde_json::json;

use crate::{Command, select, write};
use shoal_kube::object::Object;

/// The annotation with which cluster-autoscaler never removes a node.
pub const SCALE_DOWN_DISABLED: &str = "cluster-autoscaler.kubernetes.io/scale-down-disabled";
/// Records that the cluster set [`SCALE_DOWN_DISABLED`], so that a user's annotation is never removed.
const ADDED: &str = "shoal.dev/protected-voter";

/// The patch that protects a voter or releases a former voter; `None` if nothing is to change.
pub fn patch(node: &Object, is_voter: bool) -> Option<Command> {
    let value = if is_voter {
        let is_protected = select::annotation(node, SCALE_DOWN_DISABLED) == Some("true");
        if is_protected || !has_provider_id(node) {
            return None;
        }
        Some("true")
    } else {
        select::annotation(node, ADDED)?;
        None
    };
    let body = json!({ "metadata": { "annotations": { SCALE_DOWN_DISABLED: value, ADDED: value } } });
    node.is_readable().then(|| write::patch(node, body))
}

fn has_provider_id(node: &Object) -> bool {
    node.mentions("\"providerID\"")
        && node.value().is_ok_and(|node| !shoal_kube::json::text(&node, "/spec/providerID").is_empty())
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use shoal_kube::resource::id;
    use shoal_model::{ObjectKey, Revision};

    #[test]
    fn scale_down_protection_follows_the_vote() {
        let object = |node: &Value| {
            Object::new(ObjectKey::new(id::NODES, "", "a"), Revision(1), node.to_string().into()).unwrap()
        };
        for (provider_id, own_value, votes, expected) in [
            ("x://1", None, &[true][..], Some("true")),
            ("x://1", None, &[true, false], None),
            ("x://1", None, &[false], None),
            ("", None, &[true], None),
            ("x://1", Some("true"), &[true, false], Some("true")),
            ("x://1", Some("false"), &[true], Some("true")),
        ] {
            let mut node = json!({ "metadata": { "name": "a", "uid": "u" }, "spec": { "providerID": provider_id } });
            json_patch::merge(&mut node, &json!({ "metadata": { "annotations": { SCALE_DOWN_DISABLED: own_value } } }));
            for is_voter in votes {
                if let Some(Command::Patch { body, .. }) = patch(&object(&node), *is_voter) {
                    json_patch::merge(&mut node, &body);
                }
                assert!(patch(&object(&node), *is_voter).is_none(), "a second write");
            }
            let found = node["metadata"]["annotations"][SCALE_DOWN_DISABLED].as_str();
            assert_eq!(found, expected, "{provider_id} {own_value:?} {votes:?}");
        }
    }
}
