//! Which data an undo returns after a restore from a backup, and after a scale-down.

use serde_json::{Value, json};

use super::{Objects, claim, deleted, key, plan, volume};
use crate::undo::deletion::DeletedGroup;
use crate::undo::edit::Edit;
use crate::undo::entry::{DeletionCause, HistoryEntry};
use crate::undo::purge::{PurgeStep, plan_purge};
use crate::undo::resources::{
    CLAIMS, RECOVERY_REPORT, RECOVERY_REQUEST, STATEFUL_SETS, VOLUME_SOURCE, VOLUME_STATE, VOLUMES,
};
use crate::undo::restore::RestoreChoices;
use crate::undo::scale::{ReturningReplicas, is_protection};

fn reclaimed(revision: u64) -> HistoryEntry {
    deleted(revision, VOLUMES, "pv", DeletionCause::Owner, &volume("data-db-0", "Delete", "deleted"))
}

#[test]
fn undo_names_the_trash_entry_of_its_own_deletion() {
    let request = |revision| claim(revision, DeletionCause::Request);
    let mut deletions = [request(1), reclaimed(4), request(7), reclaimed(9), request(12)];
    deletions[4].time.0 = 40;
    let member = |index: usize| DeletedGroup::collect(&deletions[index], &deletions).members()[0].clone();
    assert_eq!([member(0).trash_source(), member(2).trash_source()], ["trash:pv@1-4-0", "trash:pv@7-9-20"]);
    assert!(member(2).is_named_by("trash:pv@7-9-20") && !member(0).is_named_by("trash:pv@7-9-20"));
    assert_eq!(member(4).volume, None);
}

#[test]
fn undo_trusts_the_report_of_the_node_and_not_an_equal_uid() {
    let own = "trash:pv@1-4";
    // The state, the source, the request, the report, and the start of the decision.
    let cases = [
        ("provisioned", "", "", "", "Next(RecoverData)"),
        ("provisioned", "trash:pv@7-9", "", "", "Next(RecoverData)"),
        ("deleted", "trash:pv@7-9", "", "", "Next(RecoverData)"),
        ("provisioned", own, "trash:pv@7-9", "recovered", "Next(RecoverData)"),
        ("provisioned", "", own, "", "Waiting"),
        ("provisioned", "", own, "it is in use", "Next(WithdrawRecovery)"),
        ("provisioned", "", own, "gone", "Failed"),
        ("provisioned", "", own, "recovered", "Restored"),
        ("provisioned", own, "", "", "Restored"),
        ("provisioned", "trash:pv", "", "", "Restored"),
    ];
    for (state, source, request, report, expected) in cases {
        let mut live = volume("data-db-0", "Delete", state);
        live["metadata"]["annotations"] =
            json!({ VOLUME_STATE: state, VOLUME_SOURCE: source, RECOVERY_REQUEST: request, RECOVERY_REPORT: report });
        let restored = json!({ "metadata": { "uid": "data-db-0" }, "spec": { "volumeName": "pv" } });
        let objects = Objects([(key(VOLUMES, "pv"), live), (key(CLAIMS, "data-db-0"), restored)].into());
        let planned = plan(&[claim(1, DeletionCause::Request), reclaimed(4)], &objects, RestoreChoices::default());
        assert!(format!("{:?}", planned[0]).starts_with(expected), "{state} {source} {request} {report}: {planned:?}");
    }
}

#[test]
fn undo_of_a_scale_down_needs_the_claims_that_it_deleted() {
    let templates = json!([{ "metadata": { "name": "data" } }]);
    let set = |replicas: u8| json!({ "metadata": { "name": "db" }, "spec": { "replicas": replicas, "volumeClaimTemplates": templates } });
    let update = deleted(2, STATEFUL_SETS, "db", DeletionCause::Request, &json!({}));
    let deletions = [
        (1, "data-db-1", DeletionCause::Owner),
        (3, "data-db-0", DeletionCause::Owner),
        (4, "data-db-1", DeletionCause::Owner),
        (5, "data-db-2", DeletionCause::Request),
        (6, "data-db-3", DeletionCause::Owner),
        (7, "data-db-1", DeletionCause::Owner),
    ];
    let deletions = deletions.map(|(revision, name, cause)| deleted(revision, CLAIMS, name, cause, &json!({})));
    let edit = Edit::between(&set(3), &set(1)).unwrap();
    let returning = |current: u8| ReturningReplicas::of(&update, &edit, &set(current)).unwrap();
    for (current, expected) in [(1, vec![4]), (3, vec![4]), (0, vec![3, 4])] {
        let found: Vec<u64> =
            returning(current).deleted_claims(&deletions).iter().map(|entry| entry.revision).collect();
        assert_eq!(found, expected, "{current}");
    }

    let patch = |name: &str, owners: &Value| {
        let claim = json!({ "metadata": { "name": name, "ownerReferences": owners } });
        returning(1).protection_patch(&claim, &Objects::default())
    };
    let pod = json!([{ "kind": "Pod" }]);
    let owners = patch("data-db-1", &pod).unwrap()["metadata"]["ownerReferences"].clone();
    assert!(owners[0] == pod[0] && is_protection(&owners[1]), "{owners}");
    for (name, owners) in [("data-db-1", owners), ("data-db-1", json!([])), ("data-db-3", pod)] {
        assert_eq!(patch(name, &owners), None, "{name} {owners}");
    }
}

#[test]
fn purge_of_a_claim_that_exists_again_spares_only_data_that_is_returning() {
    let deletions = [claim(1, DeletionCause::Request), reclaimed(4)];
    let group = DeletedGroup::collect(&deletions[0], &deletions);
    let step = |state: &str| {
        let restored = (key(CLAIMS, "data-db-0"), json!({ "metadata": { "uid": "data-db-0" } }));
        let objects = Objects([(key(VOLUMES, "pv"), volume("data-db-0", "Delete", state)), restored].into());
        plan_purge(&group.members()[0], &objects)
    };
    assert_eq!(step("provisioned"), PurgeStep::RemoveData);
    assert!(matches!(step("populating"), PurgeStep::Wait(_)));
}
