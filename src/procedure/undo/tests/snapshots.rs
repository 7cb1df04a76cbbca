//! The undo and the purge of a VolumeSnapshot.

use serde_json::{Value, json};

use super::{Objects, deleted, key, plan};
use crate::undo::deletion::DeletedGroup;
use crate::undo::entry::{DeletionCause, HistoryEntry};
use crate::undo::purge::{PurgeStep, plan_purge};
use crate::undo::resources::{DEFINITIONS, SNAPSHOT_CONTENTS, SNAPSHOT_NODE, SNAPSHOTS};
use crate::undo::restore::{MemberProgress, RestoreChoices};

pub(super) fn snapshot() -> Value {
    let annotations = json!({ "local.shoal.dev/bound-uid": "daily", SNAPSHOT_NODE: "n1" });
    json!({
        "metadata": { "name": "daily", "uid": "daily", "annotations": annotations },
        "spec": { "source": { "persistentVolumeClaimName": "db" } },
        "status": { "boundVolumeSnapshotContentName": "content", "readyToUse": true },
    })
}

pub(super) fn content(node: &str) -> Value {
    let spec = json!({ "deletionPolicy": "Delete", "volumeSnapshotRef": { "uid": "daily" } });
    json!({ "metadata": { "annotations": { SNAPSHOT_NODE: node } }, "spec": spec })
}

fn deletions(node: &str) -> [HistoryEntry; 2] {
    [
        deleted(1, SNAPSHOTS, "daily", DeletionCause::Request, &snapshot()),
        deleted(2, SNAPSHOT_CONTENTS, "content", DeletionCause::Owner, &content(node)),
    ]
}

fn terminating() -> Value {
    json!({ "metadata": { "deletionTimestamp": "now" } })
}

#[test]
fn undo_creates_no_snapshot_without_its_content() {
    // The node of the data, the live content, whether the snapshot is back, and the start of the decision.
    let cases = [
        ("n1", None, false, "Next(CreateSnapshotContent)"),
        ("left", None, false, "Failed"),
        ("n1", Some(terminating()), false, "Waiting"),
        ("n1", Some(json!({})), false, "Next(Create)"),
        ("n1", Some(json!({})), true, "Waiting"),
        ("n1", Some(json!({ "status": { "readyToUse": true } })), true, "Restored"),
        ("n1", Some(json!({ "status": { "error": { "message": "expired" } } })), true, "Failed(\"expired"),
    ];
    for (node, live, is_back, expected) in cases {
        let mut objects = Objects::default();
        objects.0.extend(live.clone().map(|live| (key(SNAPSHOT_CONTENTS, "content"), live)));
        objects.0.extend(is_back.then(|| (key(SNAPSHOTS, "daily"), snapshot())));
        let decision = format!("{:?}", plan(&deletions(node), &objects, RestoreChoices::default())[0]);
        assert!(decision.starts_with(expected), "{node} {live:?} {is_back}: {decision}");
    }
}

#[test]
fn undo_creates_no_content_that_would_copy_its_volume_again() {
    let deletions = [
        deleted(1, DEFINITIONS, SNAPSHOT_CONTENTS, DeletionCause::Request, &json!({})),
        deleted(2, SNAPSHOT_CONTENTS, "content", DeletionCause::Definition, &content("n1")),
    ];
    assert!(deletions[1].obstacle().is_some());
    let planned = plan(&deletions, &Objects::default(), RestoreChoices::default());
    assert!(matches!(planned[1], MemberProgress::Skipped(_)), "{planned:?}");
}

#[test]
fn purge_of_a_snapshot_waits_until_its_data_is_in_the_trash() {
    let deletions = deletions("n1");
    let group = DeletedGroup::collect(&deletions[0], &deletions);
    assert_eq!(plan_purge(&group.members()[0], &Objects::default()), PurgeStep::RemoveData);
    let objects = Objects([(key(SNAPSHOT_CONTENTS, "content"), terminating())].into());
    assert!(matches!(plan_purge(&group.members()[0], &objects), PurgeStep::Wait(_)));
}
