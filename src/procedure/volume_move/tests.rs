//! The stored formats, and the decisions that the simulator's scenario does not reach.

use std::time::Duration;

use super::coordinator::{
    BUDGET_TIMEOUT, MoveAction, MoveMember, MoveNodeState, MovePod, MoveView, START_TIMEOUT, StopClearance,
};
use super::node::{MountVerdict, NodeMoveTask, NodeMoveView};
use super::record::{MarkerRole, MoveMarker, MovePhase, MoveProgress, MoveRecord, MoveReport, MoveRequest};
use shoal_model::Timestamp;

const RECORD_V1: &str = r#"{"version":1,"id":"m1","phase":"Stopping","since":0,"source":"a","target":"b","volumes":[{"name":"pv","sizeBytes":9}],"ignoreBudgets":false,"images":[{"name":"db","need":"Pull"}],"deadline":60000000,"stoppedPods":["p"]}"#;
const READY: Option<MoveProgress> = Some(MoveProgress::Ready { pass_ms: 1 });

fn record(phase: MovePhase) -> MoveRecord {
    MoveRecord { phase, ..MoveRecord::decode(RECORD_V1).unwrap() }
}

fn view(phase: MovePhase, source: Option<MoveProgress>, target: Option<MoveProgress>) -> MoveView {
    MoveView {
        record: record(phase),
        members: vec![MoveMember { record: Some(record(phase)), source, target, obstacle: None }],
        pods: vec![MovePod { uid: "p".into(), node: Some("a".into()), ..MovePod::default() }],
        source: MoveNodeState::Ready,
        target: MoveNodeState::Ready,
        is_source_cordoned: false,
        now: Timestamp(0),
    }
}

/// Applies the plan's write, and returns the phase.
fn step(view: &mut MoveView, clearance: &StopClearance) -> MovePhase {
    if let [MoveAction::Write { record, .. }] = &view.plan(&|| clearance.clone()).actions[..] {
        view.record = (**record).clone();
        view.members[0].record = Some(view.record.clone());
    }
    view.record.phase
}

#[test]
fn move_formats_of_version_1_stay_readable() {
    assert_eq!(serde_json::to_string(&record(MovePhase::Stopping)).unwrap(), RECORD_V1);
    assert_eq!(MoveRecord::decode(&RECORD_V1.replace(r#""version":1"#, r#""version":2"#)), None);
    let report = r#"{"id":"m1","state":"Copying","sentBytes":1,"totalBytes":2}"#;
    assert_eq!(MoveReport::progress_of(report, "m1"), Some(MoveProgress::Copying { sent_bytes: 1, total_bytes: 2 }));
    assert_eq!(MoveReport::progress_of(report, "m2"), None);
    let marker: MoveMarker = serde_json::from_str(r#"{"version":1,"id":"m1","role":"Sealed"}"#).unwrap();
    assert_eq!(marker, MoveMarker::new("m1", MarkerRole::Sealed));
    let request: MoveRequest = serde_json::from_str(r#"{"action":"move","node":"b","ignoreBudgets":true}"#).unwrap();
    assert_eq!(request, MoveRequest::Move { node: Some("b".into()), ignore_budgets: true });
}

#[test]
fn move_fails_if_the_source_never_reports() {
    let mut view = view(MovePhase::Copying, None, None);
    assert_eq!(step(&mut view, &StopClearance::Granted), MovePhase::Copying);
    view.now = view.now + START_TIMEOUT;
    assert_eq!(step(&mut view, &StopClearance::Granted), MovePhase::Failed);
}

#[test]
fn move_waits_for_a_budget_for_a_limited_time() {
    let wait = StopClearance::Wait("budget".into());
    let mut view = view(MovePhase::Copying, READY, READY);
    view.now = view.now + Duration::from_hours(1);
    assert_eq!([step(&mut view, &wait), step(&mut view, &wait)], [MovePhase::Copying; 2]);
    assert_eq!(step(&mut view.clone(), &StopClearance::Granted), MovePhase::Stopping);
    view.now = view.now + BUDGET_TIMEOUT;
    assert_eq!(step(&mut view, &wait), MovePhase::Failed);
}

#[test]
fn move_commits_only_equal_digests_and_aborts_at_its_deadline() {
    let complete = |digest: &str| Some(MoveProgress::Complete { digest: digest.into() });
    let mut equal = view(MovePhase::Stopping, complete("1"), complete("1"));
    assert_eq!(step(&mut equal, &StopClearance::Granted), MovePhase::Committed);
    let mut unequal = view(MovePhase::Stopping, complete("1"), complete("2"));
    assert_eq!(step(&mut unequal, &StopClearance::Granted), MovePhase::Stopping);
    unequal.now = unequal.record.deadline.unwrap();
    assert_eq!(step(&mut unequal, &StopClearance::Granted), MovePhase::Failed);
}

#[test]
fn move_keeps_the_source_if_the_target_is_removed() {
    let mut view = view(MovePhase::Committed, None, None);
    view.pods.clear();
    view.source = MoveNodeState::Removed;
    assert_eq!(step(&mut view, &StopClearance::Granted), MovePhase::Committed);
    view.source = MoveNodeState::NotReady;
    view.target = MoveNodeState::Removed;
    view.members[0].target = Some(MoveProgress::Installed);
    assert_eq!(step(&mut view, &StopClearance::Granted), MovePhase::Done);
    let marker = Some(MoveMarker::new("m1", MarkerRole::Sealed));
    let source = NodeMoveView { node: "a".into(), record: Some(view.record), marker, ..NodeMoveView::default() };
    assert_eq!(source.next_task(), Some(NodeMoveTask::Unfence));
    let marker = Some(MoveMarker::new("m1", MarkerRole::Incoming));
    assert_eq!(NodeMoveView { node: "b".into(), marker, ..source }.next_task(), Some(NodeMoveTask::Install));
}

#[test]
fn move_record_from_a_backup_deletes_no_data() {
    let source = NodeMoveView {
        node: "a".into(),
        record: Some(record(MovePhase::Committed)),
        target: Some(MoveProgress::Installed),
        ..NodeMoveView::default()
    };
    assert_eq!(source.next_task(), Some(NodeMoveTask::ReportDeleted));
    let target = NodeMoveView { node: "b".into(), record: Some(record(MovePhase::Failed)), ..NodeMoveView::default() };
    assert_eq!(target.next_task(), None);
}

#[test]
fn move_markers_decide_mounts() {
    let table = [
        (MarkerRole::Fenced, MovePhase::Stopping, true, MountVerdict::Allow),
        (MarkerRole::Fenced, MovePhase::Copying, false, MountVerdict::Reject),
        (MarkerRole::Sealed, MovePhase::Stopping, true, MountVerdict::Reject),
        (MarkerRole::Incoming, MovePhase::Stopping, false, MountVerdict::Reject),
        (MarkerRole::Incoming, MovePhase::Committed, false, MountVerdict::InstallFirst),
    ];
    for (role, phase, has_volume, verdict) in table {
        let marker = Some(MoveMarker::new("m1", role));
        let view = NodeMoveView { record: Some(record(phase)), marker, ..NodeMoveView::default() };
        assert_eq!(view.mount_verdict(has_volume), verdict, "{role:?} in {phase:?}");
    }
}
