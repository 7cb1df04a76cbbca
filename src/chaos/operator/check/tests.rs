//! Each check fails on its violation, and each exception has its limits.

use super::*;
use crate::operator::history::{Exemption, PodRequest, RowAudit, StatusSample, StepRecord};

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn write(line: &str, seen: u64) -> PodWrite {
    PodWrite::parse(line, at(seen)).unwrap()
}

fn exemption(node: &str, from: u64, until: u64, is_given_up: bool) -> Exemption {
    Exemption { node: node.into(), from: at(from), until: at(until), is_given_up }
}

fn correct() -> OperatorHistory {
    let view =
        |node: &str| CensusView { node: node.into(), wrote: node.into(), listed: ["n1".into(), "n2".into()].into() };
    let row = |name: &str, node: &str, revision| ApiRow {
        name: name.into(),
        node: node.into(),
        sent: at(10),
        acknowledged: at(11),
        revision,
    };
    OperatorHistory {
        steps: vec![StepRecord { step: "Join".into(), error: None }],
        rows: vec![row("a", "n1", 1), row("b", "n2", 7)],
        writes: vec![write("database n1 x 1", 1), write("ledger n1 y 1", 1), write("ledger n2 z 1", 2)],
        audits: vec![RowAudit { at: at(50), stored: ["a".into(), "b".into(), "database n1 x 1".into()].into() }],
        censuses: vec![vec![view("n1"), view("n2")]],
        requests: vec![PodRequest { pod: "web".into(), node: "n1".into(), error: None }],
        statuses: vec![StatusSample { node: "n1".into(), at: at(5), is_healthy: false, known_from: at(9) }],
        ..OperatorHistory::default()
    }
}

/// Asserts that the change breaks only the check with this text in its name, or none.
#[track_caller]
fn expect(broken: Option<&str>, change: impl FnOnce(&mut OperatorHistory)) {
    let mut history = correct();
    change(&mut history);
    for verdict in all(&history, at(5)) {
        assert_eq!(!verdict.holds(), broken.is_some_and(|text| verdict.name.contains(text)), "{verdict:?}");
    }
}

#[test]
fn a_correct_history_passes_and_an_empty_one_fails_every_check() {
    expect(None, |_| {});
    assert!(!all(&OperatorHistory::default(), at(5)).iter().any(Verdict::holds));
}

#[test]
fn a_second_cluster_a_lost_row_an_unreachable_pod_and_a_failed_step_are_found() {
    expect(Some("one cluster"), |history| history.censuses[0][0].listed.retain(|name| name == "n1"));
    expect(Some("local volume"), |history| history.writes.push(write("database n1 x 2", 49)));
    expect(None, |history| history.writes.push(write("database n1 x 2", 51)));
    expect(Some("reachable"), |history| history.requests[0].error = Some("refused".into()));
    expect(Some("every step"), |history| history.steps[0].error = Some("refused".into()));
}

#[test]
fn a_second_writer_is_allowed_only_while_its_machine_cannot_know() {
    for (period, broken) in [
        (None, Some("two writers")),
        (Some(exemption("n1", 10, 16, true)), None),
        (Some(exemption("n1", 10, 14, true)), Some("two writers")),
        (Some(exemption("n3", 10, 30, true)), Some("two writers")),
    ] {
        expect(broken, |history| {
            history.writes.extend([write("ledger n1 booted 1", 20), write("ledger n2 z 2", 20)]);
            history.exemptions.extend(period);
        });
    }
}

#[test]
fn an_object_may_be_lost_only_as_a_command_said() {
    let lost = Some("acknowledged object");
    for (loss, period, broken) in [
        (None, None, lost),
        (Some(NamedLoss::Deletion("b".into())), None, None),
        (Some(NamedLoss::Deletion("c".into())), None, lost),
        (Some(NamedLoss::Recovery { at: at(20), revision: 6 }), None, None),
        (Some(NamedLoss::Recovery { at: at(20), revision: 7 }), None, lost),
        (Some(NamedLoss::Recovery { at: at(9), revision: 6 }), None, lost),
        (None, Some(exemption("n2", 5, 20, true)), None),
        (None, Some(exemption("n2", 5, 9, true)), lost),
        (None, Some(exemption("n2", 5, 20, false)), lost),
    ] {
        expect(broken, |history| {
            history.audits[0].stored.remove("b");
            history.losses.extend(loss);
            history.exemptions.extend(period);
        });
    }
}

#[test]
fn a_rescue_may_lose_only_the_last_rows_after_its_copy() {
    let lost = Some("local volume");
    for (node, from, until, stored, broken) in [
        ("n1", 10, 30, None, None),
        ("n1", 10, 30, Some("database n1 x 2"), None),
        ("n1", 10, 30, Some("database n1 x 3"), lost),
        ("n1", 11, 30, None, lost),
        ("n1", 10, 20, None, lost),
        ("n2", 10, 30, None, lost),
    ] {
        expect(broken, |history| {
            history.writes.extend([write("database n1 x 2", 10), write("database n1 x 3", 20)]);
            history.audits[0].stored.extend(stored.map(str::to_owned));
            history.rescues.push(RescueLoss { node: node.into(), from: at(from), until: at(until) });
        });
    }
}

#[test]
fn healthy_is_false_once_the_node_must_know_of_the_fault() {
    let healthy = |time| StatusSample { node: "n2".into(), at: at(time), is_healthy: true, known_from: at(9) };
    expect(None, |history| history.statuses.push(healthy(8)));
    expect(Some("healthy"), |history| history.statuses.push(healthy(9)));
}
