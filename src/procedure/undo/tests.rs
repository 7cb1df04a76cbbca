//! Edits, the stored format, retention, and the planners' decisions. The simulator's scenario `undo` covers races.

mod archives;
mod revisions;
mod snapshots;
mod volumes;
mod warnings;

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use super::deletion::{DeletedGroup, MemberRelation};
use super::edit::Edit;
use super::entry::{DeletionCause, EntryHeader, HistoryEntry, RowKind, RowName};
use super::purge::{PurgeStep, plan_purge};
use super::resources::{
    CLAIMS, DEFINITIONS, LOCAL_DRIVER, NAMESPACES, NODES, PODS, SECRETS, SNAPSHOT_CONTENTS, STATEFUL_SETS,
    VOLUME_STATE, VOLUMES,
};
use super::restore::{MemberProgress, RestoreAction, RestoreChoices, RestorePlanner};
use super::retention::{HistoryLimits, MIN_ROW_BYTES, plan_expiry};
use super::rules;
use super::view::{LiveObject, LiveVolume, UndoView};
use shoal_model::{ObjectKey, Revision, Timestamp};

#[derive(Default)]
struct Objects(BTreeMap<ObjectKey, Value>);

impl UndoView for Objects {
    fn object(&self, key: &ObjectKey) -> Option<LiveObject> {
        self.0.get(key).map(LiveObject::of)
    }

    fn volume(&self, name: &str) -> Option<LiveVolume> {
        self.0.get(&key(VOLUMES, name)).map(LiveVolume::of)
    }

    fn is_node_ready(&self, name: &str) -> Option<bool> {
        (name == "n1").then_some(true)
    }

    fn is_served(&self, _: &HistoryEntry) -> bool {
        true
    }
}

fn key(resource: &str, name: &str) -> ObjectKey {
    let namespace = if matches!(resource, NAMESPACES | NODES | VOLUMES | SNAPSHOT_CONTENTS) { "" } else { "shop" };
    ObjectKey { resource: resource.into(), namespace: namespace.into(), name: name.into() }
}

/// The deletion of an object whose UID is its name, in the namespace with the UID `shop`.
fn deleted(revision: u64, resource: &str, name: &str, cause: DeletionCause, object: &Value) -> HistoryEntry {
    let deletion = Some(Box::new(rules::deletion_facts(resource, object, cause)));
    let header = EntryHeader { uid: name.into(), namespace_uid: "shop".into(), deletion, ..EntryHeader::default() };
    let key = key(resource, name);
    HistoryEntry { row: key.clone(), key, revision, kind: RowKind::Delete, time: Timestamp(0), header, has_body: true }
}

fn volume(claim_uid: &str, policy: &str, state: &str) -> Value {
    let source = json!({ "driver": LOCAL_DRIVER, "volumeAttributes": { "node": "n1" } });
    let spec = json!({ "claimRef": { "uid": claim_uid }, "persistentVolumeReclaimPolicy": policy, "csi": source });
    json!({ "metadata": { "annotations": { VOLUME_STATE: state } }, "spec": spec })
}

fn claim(revision: u64, cause: DeletionCause) -> HistoryEntry {
    deleted(revision, CLAIMS, "data-db-0", cause, &json!({ "spec": { "volumeName": "pv" } }))
}

fn plan(deletions: &[HistoryEntry], live: &Objects, choices: RestoreChoices) -> Vec<MemberProgress> {
    let group = DeletedGroup::collect(&deletions[0], deletions);
    RestorePlanner { group: &group, view: live, choices, rejected: &BTreeMap::new() }.plan()
}

#[test]
fn undo_reverts_one_edit_and_keeps_later_ones() {
    let item = |name: &str, value: u8| json!({ "name": name, "value": value });
    let list = |items: &[(&str, u8)]| json!({ "env": items.iter().map(|(name, value)| item(name, *value)).collect::<Vec<_>>() });
    // Old, new, current, reverted, conflicts.
    let cases = [
        (json!({"a": 1, "b": 1}), json!({"a": 2, "b": 1}), json!({"a": 2, "b": 3}), json!({"a": 1, "b": 3}), ""),
        (json!({"a": 1}), json!({"a": 2}), json!({"a": 3}), json!({"a": 1}), "a"),
        (json!({"a": 1}), json!({"a": 2}), json!({"a": 1}), json!({"a": 1}), ""),
        (json!({"a": null}), json!({}), json!({"b": 1}), json!({"a": null, "b": 1}), ""),
        (json!({}), json!({"m": {"a": 1}}), json!({"m": {"a": 1}}), json!({}), ""),
        (json!({}), json!({"m": {"a": 1}}), json!({"m": {"a": 1, "b": 1}}), json!({"m": {"b": 1}}), ""),
        (json!({"m": {"a": 1}}), json!({}), json!({"m": {"b": 1}}), json!({"m": {"a": 1, "b": 1}}), ""),
        (json!({"m": {"a": 1}}), json!({"m": {"a": 2}}), json!({}), json!({"m": {"a": 1}}), "m"),
        (json!({"l": [1]}), json!({"l": [1, 2]}), json!({"l": [1, 2, 3]}), json!({"l": [1]}), "l"),
        (
            list(&[("a", 1), ("b", 1)]),
            list(&[("a", 2), ("b", 1)]),
            list(&[("c", 1), ("a", 2), ("b", 3)]),
            list(&[("c", 1), ("a", 1), ("b", 3)]),
            "",
        ),
        (
            list(&[("a", 1), ("b", 1)]),
            list(&[("b", 1)]),
            list(&[("b", 2), ("c", 1)]),
            list(&[("a", 1), ("b", 2), ("c", 1)]),
            "",
        ),
        (list(&[("a", 1)]), list(&[("a", 1), ("b", 1)]), list(&[("a", 1), ("b", 2)]), list(&[("a", 1)]), "env[b]"),
        (
            list(&[("a", 1), ("b", 1)]),
            list(&[("a", 1), ("b", 1), ("c", 1)]),
            list(&[("b", 1), ("c", 1)]),
            list(&[("b", 1)]),
            "",
        ),
        (
            list(&[("a", 1), ("b", 1)]),
            list(&[("b", 1), ("a", 1)]),
            list(&[("b", 1), ("a", 1)]),
            list(&[("a", 1), ("b", 1)]),
            "",
        ),
    ];
    for (old, new, current, expected, conflicts) in cases {
        let stored = serde_json::to_vec(&Edit::between(&old, &new).unwrap()).unwrap();
        let reverted = serde_json::from_slice::<Edit>(&stored).unwrap().revert(&current);
        assert_eq!(
            (reverted.object, reverted.conflicts.join(" ").as_str()),
            (expected, conflicts),
            "{old} {new} {current}"
        );
    }
}

#[test]
fn undo_edit_omits_gitops_sync_requests() {
    let annotated = |name: &str| json!({ "annotations": { name: "1" } });
    for (group, field, value, is_recorded) in [
        ("argoproj.io", "operation", json!({ "sync": { "prune": true } }), false),
        ("argoproj.io", "status", json!({ "health": {} }), false),
        ("argoproj.io", "metadata", annotated("argocd.argoproj.io/refresh"), false),
        ("argoproj.io", "metadata", annotated("argocd.argoproj.io/skip-reconcile"), true),
        ("argoproj.io", "spec", json!({ "project": "shop" }), true),
        ("example.com", "operation", json!("add"), true),
        ("example.com", "metadata", annotated("reconcile.fluxcd.io/requestedAt"), false),
    ] {
        let old = json!({ "apiVersion": format!("{group}/v1"), "kind": "Application", "metadata": {} });
        let mut new = old.clone();
        new[field] = value;
        assert_eq!(Edit::between(&old, &new).is_some(), is_recorded, "{new}");
        assert_eq!(Edit::between(&new, &old).is_some(), is_recorded, "{new}");
    }
}

#[test]
fn undo_edit_omits_status_and_bookkeeping_and_hides_secrets() {
    let applied = json!({ "kubectl.kubernetes.io/last-applied-configuration": "hunter2" });
    let old = json!({ "metadata": { "resourceVersion": "1" }, "data": { "a": "hunter1" }, "status": 1 });
    let new = json!({ "metadata": { "resourceVersion": "2", "annotations": applied }, "data": { "a": "hunter1" }, "status": 2 });
    assert_eq!(Edit::between(&old, &new), None);
    let metadata = json!({ "labels": { "app": "db" }, "annotations": { "a.io/copy": "hunter2" } });
    let mut fields =
        Edit::between(&old, &json!({ "metadata": metadata, "data": { "a": "hunter2" } })).unwrap().fields(9);
    fields.iter_mut().for_each(super::edit::EditedField::hide_secret);
    let shown: Vec<_> = fields.iter().map(|field| (field.path.as_str(), field.hidden)).collect();
    assert_eq!(shown, [("data.a", true), ("metadata.annotations[a.io/copy]", true), ("metadata.labels.app", false)]);
    assert!(!json!(fields).to_string().contains("hunter"));
}

#[test]
fn undo_reads_and_writes_rows_of_version_1() {
    let name = "persistentvolumeclaims/data/m.f4240.7.c8";
    let value = concat!(
        "12 v1\n",
        r#"{"uid":"u","apiVersion":"v1","kind":"PersistentVolumeClaim","user":"jane","manager":"","namespaceUid":"n","#,
        r#""deletion":{"cause":"namespace","owners":["o"],"isFinished":false,"volumeName":"pv","claimUid":"","#,
        r#""isReclaimed":false,"node":"","claimPrefixes":[]}}"#,
        "\n{}"
    );
    let row = key("undo-history", name);
    let (entry, body) = HistoryEntry::decode(&row, value.as_bytes()).unwrap();
    assert_eq!((&entry.key, entry.revision, entry.kind), (&key(CLAIMS, "data"), 12, RowKind::Cascade));
    assert_eq!((entry.time, entry.facts().cause), (Timestamp(1_000_000), DeletionCause::Namespace));
    assert_eq!(entry.header.encode(body).unwrap(), &value.as_bytes()[2..]);
    assert_eq!(RowName::parse(name).unwrap().encode(), name);
    for other in ["", "12", "12 v2\n{}\n", "12 v1\n{}", " v1\n{}\n"] {
        assert!(HistoryEntry::decode(&row, other.as_bytes()).is_err(), "{other:?}");
    }
}

#[test]
fn undo_retention_protects_deletions_and_quiet_namespaces() {
    let row = |revision: u64, namespace: &str, name: &str, kind| {
        let time = Timestamp(0) + Duration::from_secs(revision);
        let name = RowName { resource: PODS, name, kind, time, replaced: 0, bytes: 10 }.encode();
        (
            ObjectKey { resource: "undo-history".into(), namespace: namespace.into(), name: name.into() },
            Revision(revision),
        )
    };
    let expired = |rows: &[(ObjectKey, Revision)], max_rows: u64, seconds| {
        let limits = HistoryLimits { keep: Duration::from_secs(1000), max_bytes: 2 * max_rows * MIN_ROW_BYTES };
        let plan = plan_expiry(rows, limits, Timestamp(0) + Duration::from_secs(seconds));
        plan.keys.iter().map(|key| rows.iter().find(|(row, _)| row == key).unwrap().1.0).collect::<Vec<_>>()
    };
    let mut rows = vec![
        row(1, "busy", "a", RowKind::Delete),
        row(2, "busy", "b", RowKind::Cascade),
        row(3, "quiet", "c", RowKind::Update),
    ];
    rows.extend((4..8).map(|revision| row(revision, "busy", "d", RowKind::Update)));
    assert_eq!(expired(&rows, 5, 10), [0; 0]);
    assert_eq!(expired(&rows, 3, 10), [4, 5]);
    assert_eq!(expired(&rows[..2], 1, 10), [1]);
    assert_eq!(expired(&rows, 5, 1003), [1, 2, 3]);
    rows.extend((8..105).map(|revision| row(revision, "busy", "d", RowKind::Update)));
    assert_eq!(expired(&rows, 500, 200), [4]);
}

#[test]
fn undo_retention_takes_deletions_from_the_largest_namespace_and_claims_last() {
    let rows = [
        ("quiet", SECRETS, "password", RowKind::Delete),
        ("", DEFINITIONS, "widgets.a.io", RowKind::Delete),
        ("", NAMESPACES, "busy", RowKind::Delete),
        ("busy", CLAIMS, "data", RowKind::Cascade),
        ("busy", "widgets.a.io", "a", RowKind::Cascade),
        ("busy", PODS, "b", RowKind::Cascade),
    ];
    let rows = (1..).zip(rows).map(|(revision, (namespace, resource, name, kind))| {
        let name = RowName { resource, name, kind, time: Timestamp(0), replaced: 0, bytes: 10 }.encode();
        (
            ObjectKey { resource: "undo-history".into(), namespace: namespace.into(), name: name.into() },
            Revision(revision),
        )
    });
    let rows: Vec<_> = rows.collect();
    for (max_rows, expected) in [(5, "busy"), (4, "widgets.a.io busy a"), (3, "widgets.a.io busy a b")] {
        let limits = HistoryLimits { keep: Duration::from_secs(1), max_bytes: 2 * max_rows * MIN_ROW_BYTES };
        let expired = plan_expiry(&rows, limits, Timestamp(0)).keys;
        let names: Vec<_> = expired.iter().map(|key| RowName::parse(&key.name).unwrap().name).collect();
        assert_eq!(names.join(" "), expected);
    }
}

#[test]
fn undo_group_has_only_what_one_deletion_removed() {
    let owned = |owner: &str| json!({ "metadata": { "ownerReferences": [{ "uid": owner }] } });
    let mut other_tenant = deleted(6, SECRETS, "foreign", DeletionCause::Namespace, &json!({}));
    other_tenant.header.namespace_uid = "other".into();
    let deletions = [
        deleted(1, SECRETS, "earlier", DeletionCause::Request, &json!({})),
        deleted(2, NAMESPACES, "shop", DeletionCause::Request, &json!({})),
        deleted(3, "widgets.a.io", "child", DeletionCause::Namespace, &owned("parent")),
        deleted(4, "widgets.a.io", "parent", DeletionCause::Namespace, &json!({})),
        deleted(5, SECRETS, "again", DeletionCause::Namespace, &json!({})),
        other_tenant,
        deleted(7, SECRETS, "again", DeletionCause::Request, &json!({})),
        deleted(8, NAMESPACES, "shop", DeletionCause::Request, &json!({})),
        deleted(9, SECRETS, "later", DeletionCause::Namespace, &json!({})),
    ];
    let group = DeletedGroup::collect(&deletions[1], &deletions);
    let members: Vec<_> = group.members().iter().map(|member| (&*member.entry.key.name, member.relation)).collect();
    let cascade = MemberRelation::Cascade;
    assert_eq!(
        members,
        [
            ("shop", MemberRelation::Root),
            ("parent", cascade),
            ("child", cascade),
            ("again", MemberRelation::DeletedAgain)
        ]
    );
}

#[test]
fn undo_gives_a_claim_only_its_own_volume() {
    let restored = json!({ "metadata": { "uid": "data-db-0" }, "spec": { "volumeName": "pv" } });
    let next = |action| format!("{:?}", MemberProgress::Next(action));
    // The saved volume, the live volume, whether the claim is back, and the start of the decision.
    let cases = [
        (Some(volume("data-db-0", "Delete", "deleted")), None, false, next(RestoreAction::Create)),
        (Some(volume("data-db-0", "Delete", "deleted")), None, true, next(RestoreAction::CreateVolumeFromTrash)),
        (Some(volume("data-db-0", "Retain", "provisioned")), None, true, next(RestoreAction::CreateRetainedVolume)),
        (Some(volume("another", "Delete", "deleted")), None, false, "Failed".to_owned()),
        (Some(volume("another", "Delete", "deleted")), None, true, "Failed".to_owned()),
        (None, Some(volume("another", "Retain", "provisioned")), false, "Failed".to_owned()),
        (None, Some(volume("data-db-0", "Retain", "provisioned")), false, next(RestoreAction::Create)),
        (None, Some(volume("data-db-0", "Delete", "provisioned")), false, "Waiting".to_owned()),
        (None, Some(volume("data-db-0", "Delete", "populating")), true, "Waiting".to_owned()),
        (None, Some(volume("data-db-0", "Delete", "deleted")), true, "Failed".to_owned()),
        (None, Some(volume("data-db-0", "Delete", "provisioned")), true, "Restored".to_owned()),
    ];
    for (saved, live, is_back, expected) in cases {
        let mut deletions = vec![claim(1, DeletionCause::Request)];
        deletions.extend(saved.iter().map(|saved| deleted(2, VOLUMES, "pv", DeletionCause::Owner, saved)));
        let mut objects = Objects::default();
        objects.0.extend(live.clone().map(|live| (key(VOLUMES, "pv"), live)));
        objects.0.extend(is_back.then(|| (key(CLAIMS, "data-db-0"), restored.clone())));
        let decision = format!("{:?}", plan(&deletions, &objects, RestoreChoices::default())[0]);
        assert!(decision.starts_with(&expected), "{saved:?} {live:?} {is_back}: {decision}");
    }
}

#[test]
fn undo_starts_no_stateful_set_without_its_data_unless_allowed() {
    let set = json!({ "metadata": { "name": "db" }, "spec": { "volumeClaimTemplates": [{ "metadata": { "name": "data" } }] } });
    let deletions = [deleted(1, STATEFUL_SETS, "db", DeletionCause::Request, &set), claim(2, DeletionCause::Request)];
    let forced = plan(
        &deletions,
        &Objects::default(),
        RestoreChoices { force: true, allow_empty_volumes: false, accept_data_loss: false },
    );
    assert!(matches!(forced[..], [MemberProgress::Failed(_), MemberProgress::Failed(_)]), "{forced:?}");
    let allowed = plan(
        &deletions,
        &Objects::default(),
        RestoreChoices { force: false, allow_empty_volumes: true, accept_data_loss: false },
    );
    assert!(
        matches!(allowed[..], [MemberProgress::Waiting(_), MemberProgress::Next(RestoreAction::CreateEmptyClaim)]),
        "{allowed:?}"
    );
}

#[test]
fn undo_of_a_stateful_set_includes_the_claim_that_its_pod_had_kept() {
    let set = json!({ "metadata": { "name": "db" }, "spec": { "volumeClaimTemplates": [{ "metadata": { "name": "data" } }] } });
    let at = |seconds, entry| HistoryEntry { time: Timestamp(0) + Duration::from_secs(seconds), ..entry };
    let root = at(100, deleted(3, STATEFUL_SETS, "db", DeletionCause::Request, &set));
    for (removal, members) in [(None, 2), (Some((4, 101)), 2), (Some((2, 1)), 1)] {
        let mut deletions = vec![root.clone(), claim(1, DeletionCause::Request)];
        deletions.extend(removal.map(|(revision, seconds)| {
            at(
                seconds,
                deleted(revision, VOLUMES, "pv", DeletionCause::Owner, &volume("data-db-0", "Delete", "deleted")),
            )
        }));
        assert_eq!(DeletedGroup::collect(&root, &deletions).members().len(), members, "{removal:?}");
    }
}

#[test]
fn undo_writes_nothing_if_the_root_name_is_taken() {
    let deletions = [
        deleted(1, NAMESPACES, "shop", DeletionCause::Request, &json!({})),
        deleted(2, SECRETS, "password", DeletionCause::Namespace, &json!({})),
    ];
    let objects = Objects([(key(NAMESPACES, "shop"), json!({ "metadata": { "uid": "other" } }))].into());
    let planned =
        plan(&deletions, &objects, RestoreChoices { force: true, allow_empty_volumes: true, accept_data_loss: false });
    assert!(matches!(planned[..], [MemberProgress::NameTaken, MemberProgress::Failed(_)]), "{planned:?}");
}

#[test]
fn purge_removes_only_data_that_is_in_the_trash() {
    let saved = deleted(2, VOLUMES, "pv", DeletionCause::Owner, &volume("data-db-0", "Delete", "deleted"));
    let deletions = [claim(1, DeletionCause::Request), saved];
    let group = DeletedGroup::collect(&deletions[0], &deletions);
    let step = |live: Option<(ObjectKey, Value)>| plan_purge(&group.members()[0], &Objects(live.into_iter().collect()));
    assert_eq!(step(None), PurgeStep::RemoveData);
    assert_eq!(
        step(Some((key(CLAIMS, "data-db-0"), json!({ "metadata": { "uid": "data-db-0" } })))),
        PurgeStep::Forget
    );
    assert_eq!(step(Some((key(VOLUMES, "pv"), volume("another", "Delete", "provisioned")))), PurgeStep::Forget);
    assert!(matches!(
        step(Some((key(VOLUMES, "pv"), volume("data-db-0", "Delete", "provisioned")))),
        PurgeStep::Wait(_)
    ));
}
