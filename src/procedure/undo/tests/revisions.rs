//! The ReplicaSets that return with a Deployment.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{Objects, deleted, key};
use crate::undo::body::{OwnerFate, new_object};
use crate::undo::deletion::DeletedGroup;
use crate::undo::entry::DeletionCause;
use crate::undo::resources::{OWNERS_PENDING, REPLICA_SETS};
use crate::undo::restore::{RestoreChoices, RestorePlanner};
use crate::undo::rules::needs_own_steps;

const DEPLOYMENTS: &str = "deployments.apps";

fn revision() -> Value {
    let owner = json!({ "kind": "Deployment", "uid": "web", "controller": true });
    json!({ "metadata": { "uid": "web-1", "ownerReferences": [owner] }, "spec": { "replicas": 3 } })
}

#[test]
fn undo_restores_revisions_before_their_deployment() {
    let deletions = [
        deleted(1, DEPLOYMENTS, "web", DeletionCause::Request, &json!({})),
        deleted(2, REPLICA_SETS, "web-1", DeletionCause::Owner, &revision()),
    ];
    let group = DeletedGroup::collect(&deletions[0], &deletions);
    let restored = new_object(&deletions[1], revision(), &|_| OwnerFate::Pending);
    assert_eq!(restored["spec"]["replicas"], 0);
    // Whether the Deployment exists, the UID of the ReplicaSet, a rejected write, and the start of both decisions.
    let cases = [
        (false, None, false, ["Waiting", "Next(Create)"]),
        (false, Some("web-1"), false, ["Next(Create)", "Waiting"]),
        (true, Some("web-1"), false, ["Restored", "Next(AttachOwners)"]),
        (false, None, true, ["Next(Create)", "Skipped"]),
        (false, Some("other"), false, ["Next(Create)", "Skipped"]),
        (true, None, false, ["Restored", "Skipped"]),
    ];
    for (exists, uid, is_rejected, expected) in cases {
        let object = |uid: &str, annotations: Value| json!({ "metadata": { "uid": uid, "annotations": annotations } });
        let mut view = Objects::default();
        view.0.extend(exists.then(|| (key(DEPLOYMENTS, "web"), object("web", json!({})))));
        view.0.extend(uid.map(|uid| (key(REPLICA_SETS, "web-1"), object(uid, json!({ OWNERS_PENDING: "true" })))));
        let rejected = BTreeMap::from_iter(is_rejected.then(|| (1, "forbidden".to_owned())));
        let planner =
            RestorePlanner { group: &group, view: &view, choices: RestoreChoices::default(), rejected: &rejected };
        for (decision, expected) in planner.plan().iter().zip(expected) {
            assert!(format!("{decision:?}").starts_with(expected), "{exists} {uid:?} {is_rejected}: {decision:?}");
        }
    }
}

#[test]
fn history_omits_the_revisions_that_a_rollout_deletes() {
    let causes = [DeletionCause::Request, DeletionCause::Owner, DeletionCause::Namespace];
    assert_eq!(causes.map(|cause| needs_own_steps(REPLICA_SETS, &revision(), cause)), [false, true, true]);
}
