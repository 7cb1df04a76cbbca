//! Single decisions of the upgrade planner. The simulator's scenario `upgrade` runs whole operations.

use std::time::Duration;

use super::elf::{ExecutableError, architecture};
use super::node::{
    BinaryInfo, NodeActivity, NodeUpgradeReport, ObservedCluster, ObservedNode, TestPodState, UpgradeCommand,
    UpgradeRole,
};
use super::operation::{
    Checksum, HealthGate, OfferedBinary, UpgradeGoal, UpgradeOffer, UpgradeOperation, UpgradePhase,
};
use super::planner::{UpgradeAction, next};
use super::rules::{admit, level_hold};

fn binary(level: u8) -> BinaryInfo {
    BinaryInfo {
        sha256: Checksum::from_digest(&[level; 32]),
        version: format!("0.{level}.0"),
        feature_level: level.into(),
    }
}

fn upgrade() -> UpgradeGoal {
    UpgradeGoal::Upgrade(UpgradeOffer {
        sha256: binary(2).sha256,
        size_bytes: 9,
        signature: None,
        uploaded_to: "a".into(),
        other_architectures: [].into(),
    })
}

/// An upgrade that has the binary 3 for the nodes `d` and `e`, which run another build of the binary 1.
fn two_architectures() -> (UpgradeGoal, ObservedCluster) {
    let UpgradeGoal::Upgrade(mut offer) = upgrade() else { panic!("not an upgrade") };
    let other = OfferedBinary { sha256: binary(3).sha256, size_bytes: 8, signature: None };
    offer.other_architectures.insert("arm64".into(), other);
    let mut cluster = cluster();
    for index in 3..5 {
        report(&mut cluster, index).architecture = "arm64".into();
        report(&mut cluster, index).running.sha256 = binary(9).sha256;
    }
    (UpgradeGoal::Upgrade(offer), cluster)
}

fn planned_transfers(goal: UpgradeGoal, cluster: &ObservedCluster) -> String {
    let Some(UpgradeAction::Send(commands)) = next(&operation(goal), cluster) else { return String::new() };
    let describe = |(node, command)| match command {
        UpgradeCommand::Prepare { source, .. } => format!("{}>{node} ", source.unwrap_or_default()),
        other => panic!("{other:?}"),
    };
    commands.into_iter().map(describe).collect()
}

fn operation(goal: UpgradeGoal) -> UpgradeOperation {
    UpgradeOperation::new(7, goal, HealthGate::default(), "admin".into(), "2026-01-02T03:04:05Z".into())
}

/// The leader `a`, the voters `b` and `c`, the standby `d` and the worker `e`, all prepared.
fn cluster() -> ObservedCluster {
    use UpgradeRole::{Leader, Standby, Voter, Worker};
    let report = NodeUpgradeReport {
        running: binary(1),
        previous: None,
        enabled: true,
        activity: NodeActivity::Idle,
        prepared: Some(7),
        failure: None,
        has_quorum: true,
        problem: None,
        finalizes_in_seconds: None,
        next_start: None,
        has_volume_job: false,
        architecture: "amd64".into(),
    };
    let nodes = [("a", Leader), ("b", Voter), ("c", Voter), ("d", Standby), ("e", Worker)]
        .map(|(name, role)| ObservedNode { name: name.into(), role, report: Some(report.clone()), unsupported: false });
    ObservedCluster { nodes: nodes.into(), feature_level: 1, ..ObservedCluster::default() }
}

fn report(cluster: &mut ObservedCluster, index: usize) -> &mut NodeUpgradeReport {
    cluster.nodes[index].report.as_mut().unwrap()
}

fn switch(cluster: &mut ObservedCluster, index: usize) {
    report(cluster, index).running = binary(2);
    report(cluster, index).previous = Some(binary(1));
}

fn recorded(goal: UpgradeGoal, cluster: &ObservedCluster) -> UpgradeOperation {
    match next(&operation(goal), cluster) {
        Some(UpgradeAction::Record(record)) => record,
        other => panic!("{other:?}"),
    }
}

#[test]
fn upgrade_takes_workers_first_and_the_leader_last() {
    let mut cluster = cluster();
    for (index, name) in [(4, "e"), (3, "d"), (1, "b"), (2, "c"), (0, "a")] {
        assert_eq!(recorded(upgrade(), &cluster).restarting.as_deref(), Some(name));
        switch(&mut cluster, index);
    }
    assert_eq!(recorded(upgrade(), &cluster).phase, UpgradePhase::Succeeded);
}

#[test]
fn upgrade_spreads_the_binary_from_every_node_that_has_it() {
    let mut cluster = cluster();
    let transfers = |cluster: &ObservedCluster| planned_transfers(upgrade(), cluster);
    (0..5).for_each(|index| report(&mut cluster, index).prepared = Some(6));
    assert_eq!(transfers(&cluster), ">a ");
    report(&mut cluster, 0).prepared = Some(7);
    assert_eq!(transfers(&cluster), "a>b a>c ");
    (1..3).for_each(|index| report(&mut cluster, index).activity = NodeActivity::Preparing);
    assert_eq!(transfers(&cluster), "");
    report(&mut cluster, 1).prepared = Some(7);
    assert_eq!(transfers(&cluster), "b>d a>e ");
}

#[test]
fn upgrade_spreads_each_binary_within_its_architecture() {
    for (prepared, expected) in [("", ">a "), ("a", "a>b a>c a>d "), ("abcd", "d>e "), ("e", ">a e>d "), ("abcde", "")]
    {
        let (goal, mut cluster) = two_architectures();
        for node in &mut cluster.nodes {
            node.report.as_mut().unwrap().prepared = prepared.contains(&node.name).then_some(7);
        }
        assert_eq!(planned_transfers(goal, &cluster), expected, "{prepared}");
    }
}

#[test]
fn upgrade_of_two_architectures_is_refused_for_an_older_node() {
    let (goal, mut cluster) = two_architectures();
    assert!(!goal.is_same(&upgrade()));
    assert_eq!(admit(&goal, None, &cluster), Ok(()));
    report(&mut cluster, 4).architecture.clear();
    assert!(admit(&goal, None, &cluster).unwrap_err().starts_with("node e runs a release that supports one"));
    assert_eq!(admit(&upgrade(), None, &cluster), Ok(()));
}

#[test]
fn finalization_is_refused_while_an_architecture_is_behind() {
    let (_, mut cluster) = two_architectures();
    (0..3).for_each(|index| switch(&mut cluster, index));
    (0..3).for_each(|index| report(&mut cluster, index).running.feature_level = 1);
    assert!(admit(&UpgradeGoal::Finalize, None, &cluster).unwrap_err().starts_with("node d still runs 0.1.0"));
}

#[test]
fn upgrade_stops_after_waiting_for_a_node_that_is_down() {
    let mut cluster = cluster();
    cluster.nodes[4].report = None;
    assert_eq!(next(&operation(upgrade()), &cluster), Some(UpgradeAction::Wait("node e is unreachable".into())));
    assert!(admit(&upgrade(), None, &cluster).unwrap_err().starts_with("node e is unreachable; start it"));
    cluster.stalled_for = Duration::from_secs(166);
    let stopped = recorded(upgrade(), &cluster);
    assert_eq!((stopped.phase, &*stopped.message), (UpgradePhase::Stopped, "timed out: node e is unreachable"));
}

#[test]
fn rollback_passes_over_a_node_that_is_down_but_keeps_the_quorum() {
    let mut cluster = cluster();
    (0..4).for_each(|index| switch(&mut cluster, index));
    cluster.nodes[2].report = None;
    assert_eq!(recorded(UpgradeGoal::Rollback, &cluster).restarting.as_deref(), Some("d"));
    report(&mut cluster, 3).previous = None;
    let wait = UpgradeAction::Wait("restarting node b would leave 1 of 3 voters".into());
    assert_eq!(next(&operation(UpgradeGoal::Rollback), &cluster), Some(wait));
}

#[test]
fn only_a_rollback_interrupts_an_upgrade() {
    let running = operation(upgrade());
    assert_eq!(admit(&UpgradeGoal::Rollback, Some(&running), &cluster()), Ok(()));
    assert!(admit(&UpgradeGoal::Finalize, Some(&running), &cluster()).is_err());
    assert!(admit(&UpgradeGoal::Rollback, Some(&operation(UpgradeGoal::Finalize)), &cluster()).is_err());
    assert!(admit(&UpgradeGoal::Rollback, None, &cluster()).unwrap_err().starts_with("no node has a previous binary"));
}

#[test]
fn finalization_is_refused_while_a_node_is_behind() {
    let mut cluster = cluster();
    (0..4).for_each(|index| switch(&mut cluster, index));
    (0..4).for_each(|index| report(&mut cluster, index).running.feature_level = 1);
    assert!(admit(&UpgradeGoal::Finalize, None, &cluster).unwrap_err().starts_with("node e still runs 0.1.0"));
}

#[test]
fn feature_level_is_held_by_older_nodes_and_by_a_possible_rollback() {
    let mut cluster = cluster();
    (0..4).for_each(|index| report(&mut cluster, index).running = binary(2));
    assert!(level_hold(None, &cluster).unwrap().starts_with("node e still runs"));
    cluster.nodes[4].report = None;
    assert_eq!(level_hold(None, &cluster), None);
    cluster.nodes[4].unsupported = true;
    assert!(level_hold(None, &cluster).unwrap().contains("a release without `shoal upgrade`"));
    switch(&mut cluster, 0);
    assert_eq!(level_hold(None, &cluster).unwrap(), "the upgrade is not finalized");
}

#[test]
fn upgrade_record_of_format_1_is_read() {
    let stored = r#"{"format":1,"id":7,"goal":{"upgrade":{"sha256":"SHA","sizeBytes":9,"signature":null,"uploadedTo":"a"}},
        "gate":{"settleSeconds":10,"timeoutSeconds":120},"user":"admin","started":"2026-01-02T03:04:05Z",
        "phase":"Running","restarting":null,"message":"","addedLater":true}"#;
    let read = |sha256: &str| serde_json::from_str::<UpgradeOperation>(&stored.replace("SHA", sha256)).ok();
    assert_eq!(read(&"02".repeat(32)), Some(operation(upgrade())));
    assert_eq!(read("../../bin"), None);
}

#[test]
fn elf_check_rejects_every_truncation() {
    let mut file = vec![0; 300];
    file[..6].copy_from_slice(b"\x7fELF\x02\x01");
    // One segment at 64 that covers the bytes 100 to 200, and one section header at 236.
    for (offset, value) in [(18, 183), (32, 64), (54, 56), (56, 1), (72, 100), (96, 100), (40, 236), (58, 64), (60, 1)]
    {
        file[offset] = value;
    }
    assert_eq!(architecture(&file, 300), Ok("aarch64"));
    assert!((0..300).all(|length| architecture(&file[..length], length as u64).is_err()));
    file[60] = 0;
    file[40] = 0;
    assert_eq!(architecture(&file, 199), Err(ExecutableError::Truncated { expected: 200, found: 199 }));
    assert_eq!(architecture(b"#!/bin/sh\n", 10), Err(ExecutableError::NotExecutable));
}

#[test]
fn health_gate_requires_a_test_pod_only_if_the_node_ran_one_before() {
    let chosen = recorded(upgrade(), &cluster());
    assert!(matches!(next(&chosen, &cluster()), Some(UpgradeAction::Wait(_))));
    for (before, stalled_seconds, is_required) in [
        (TestPodState::Succeeded, 0, true),
        (TestPodState::Failed("OutOfpods".into()), 0, false),
        (TestPodState::Waiting("ContainerCreating".into()), 20, false),
    ] {
        let stalled_for = Duration::from_secs(stalled_seconds);
        let mut cluster = ObservedCluster { test_pod: before, stalled_for, ..cluster() };
        let Some(UpgradeAction::Record(tested)) = next(&chosen, &cluster) else { panic!("{cluster:?}") };
        switch(&mut cluster, 4);
        report(&mut cluster, 4).activity = NodeActivity::OnTrial;
        cluster.healthy_for = tested.gate.settle();
        let confirm = Some(UpgradeAction::Send(vec![("e".into(), UpgradeCommand::Confirm(binary(2).sha256))]));
        cluster.test_pod = TestPodState::Failed("StartError".into());
        assert_eq!(next(&tested, &cluster) != confirm, is_required);
        cluster.test_pod = TestPodState::Succeeded;
        assert_eq!(next(&tested, &cluster), confirm);
    }
}

#[test]
fn upgrade_waits_for_transfers_but_a_rollback_does_not() {
    let chosen = UpgradeOperation { ran_test_pod: Some(true), ..recorded(upgrade(), &cluster()) };
    let moving = ObservedCluster { moving_volume: Some("pv".into()), ..cluster() };
    let mut saving = cluster();
    report(&mut saving, 1).has_volume_job = true;
    for mut cluster in [moving, saving] {
        let wait = Some(UpgradeAction::Wait(cluster.transfer().unwrap()));
        assert_eq!(next(&operation(upgrade()), &cluster), wait);
        assert_eq!(next(&chosen, &cluster), wait);
        switch(&mut cluster, 4);
        assert_eq!(recorded(UpgradeGoal::Rollback, &cluster).restarting.as_deref(), Some("e"));
    }
}

#[test]
fn local_rollback_prevents_the_finalization_before_its_restart() {
    let mut cluster = cluster();
    report(&mut cluster, 1).next_start = Some(binary(0));
    assert!(admit(&UpgradeGoal::Finalize, None, &cluster).unwrap_err().contains("node b will run 0.0.0"));
    assert_eq!(recorded(UpgradeGoal::Finalize, &cluster).phase, UpgradePhase::Stopped);
    assert!(level_hold(None, &cluster).is_some());
}
