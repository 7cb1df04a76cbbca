//! Each workload check accepts a harmless run and detects a planted breach.

use super::verdicts;
use crate::history::InjectedFault;
use crate::history::workloads::{DatabaseRecord, JobRecord, PodRecord, ProbeRecord, WebPlacement, WorkloadHistory};
use crate::scenario::Act;

const SECOND: u64 = 1_000_000;
const CONTAINERS: &str = "no container is stopped or restarted";
const JOB: &str = "the Job completes without a failed pod";
const DNS: &str = "no DNS lookup fails";
const INGRESS: &str = "no Ingress request fails, except across a cut link";
const ROWS: &str = "no acknowledged row is lost";
const INSERTS: &str = "no insert fails, except across a cut link";
const FAILOVER: &str = "the Deployment's pods of a dead machine run elsewhere in time";

fn pod(app: &str, node: &str) -> PodRecord {
    let name = format!("{app}-{node}");
    let (uid, container_id) = (name.clone(), name.clone());
    PodRecord { name, app: app.into(), uid, node: node.into(), container_id, restarts: 0, running: true, ready: true }
}

fn failed(node: &str, second: u64) -> ProbeRecord {
    let began = second * SECOND;
    ProbeRecord { node: node.into(), began, ended: began + SECOND, failure: Some("refused".into()) }
}

fn placement(second: u64, nodes: &[&str]) -> WebPlacement {
    WebPlacement { at: second * SECOND, nodes: nodes.iter().map(|node| (*node).into()).collect() }
}

/// A fault from second 10 to second 40.
fn fault(act: Act, nodes: &[&str]) -> InjectedFault {
    let nodes = nodes.iter().map(|node| (*node).into()).collect();
    InjectedFault { act, nodes, began: 10 * SECOND, ended: Some(40 * SECOND), said: Ok(String::new()) }
}

/// The database runs on n1. The web pod of n3 is replaced at second 19.
fn harmless() -> WorkloadHistory {
    let pods = vec![pod("database", "n1"), pod("web", "n2"), pod("web", "n3"), pod("job", "n3")];
    let succeeded = vec![ProbeRecord { failure: None, ..failed("n1", 1) }];
    WorkloadHistory {
        withdrawal_limit: 3 * SECOND,
        failover_limit: 10 * SECOND,
        pods_before: pods.clone(),
        pods_after: pods,
        job: Some(JobRecord { complete: true, failed_pods: 0 }),
        ingress: succeeded.clone(),
        lookups: succeeded.clone(),
        inserts: succeeded,
        database: Some(DatabaseRecord { node: "n1".into(), acknowledged: [1, 2].into(), stored: Ok([1, 2, 3].into()) }),
        placements: vec![placement(0, &["n2", "n3"]), placement(18, &["n2"]), placement(19, &["n1", "n2"])],
    }
}

#[track_caller]
fn check(fault: &InjectedFault, plant: impl FnOnce(&mut WorkloadHistory), expect: &[&str]) {
    let mut seen = harmless();
    plant(&mut seen);
    let verdicts = verdicts(&seen, std::slice::from_ref(fault));
    let broken: Vec<&str> = verdicts.iter().filter(|verdict| !verdict.holds()).map(|verdict| verdict.name).collect();
    assert_eq!(broken, expect);
}

#[test]
fn a_fault_of_shoal_excuses_nothing() {
    for act in [Act::KillNodeProcess, Act::TerminateNodeProcess, Act::StopNodeProcess, Act::SlowDisk] {
        let fault = fault(act, &["n1", "n2", "n3"]);
        check(&fault, |_| {}, &[]);
        check(&fault, |seen| seen.pods_after[0].restarts = 1, &[CONTAINERS]);
        check(&fault, |seen| seen.pods_after[0].container_id = "other".into(), &[CONTAINERS]);
        check(&fault, |seen| seen.pods_after[1].uid = "other".into(), &[CONTAINERS]);
        check(&fault, |seen| seen.pods_after[3].running = false, &[CONTAINERS]);
        check(&fault, |seen| seen.job = Some(JobRecord { complete: true, failed_pods: 1 }), &[JOB]);
        check(&fault, |seen| seen.job = Some(JobRecord { complete: false, failed_pods: 0 }), &[JOB]);
        check(&fault, |seen| seen.lookups.push(failed("n2", 20)), &[DNS]);
        check(&fault, |seen| seen.ingress.push(failed("n2", 20)), &[INGRESS]);
        check(&fault, |seen| seen.inserts.push(failed("n2", 20)), &[INSERTS]);
        check(&fault, |seen| seen.database.as_mut().unwrap().stored = Ok([1].into()), &[ROWS]);
        check(&fault, |seen| seen.database.as_mut().unwrap().stored = Err("refused".into()), &[ROWS]);
    }
}

#[test]
fn a_check_without_observations_fails() {
    let plant = |seen: &mut WorkloadHistory| {
        let database = DatabaseRecord { node: "n1".into(), acknowledged: [].into(), stored: Ok([].into()) };
        *seen = WorkloadHistory { database: Some(database), ..WorkloadHistory::default() };
    };
    check(&fault(Act::PowerOff, &["n3"]), plant, &[CONTAINERS, JOB, DNS, INGRESS, ROWS, INSERTS, FAILOVER]);
}

#[test]
fn a_cut_excuses_only_requests_that_may_cross_it() {
    let cut = fault(Act::Cut, &["n1", "n2"]);
    check(&cut, |seen| seen.ingress.extend([failed("n1", 9), failed("n2", 40)]), &[]);
    for probe in [failed("n3", 20), failed("n2", 8), failed("n2", 41)] {
        check(&cut, |seen| seen.ingress.push(probe), &[INGRESS]);
    }
    check(&cut, |seen| seen.inserts.extend([failed("n2", 20), failed("n2", 50)]), &[]);
    for probe in [failed("n1", 20), failed("n3", 20), failed("n2", 51)] {
        check(&cut, |seen| seen.inserts.push(probe), &[INSERTS]);
    }
    check(&cut, |seen| seen.lookups.push(failed("n2", 20)), &[DNS]);
    check(&cut, |seen| seen.pods_after[1].running = false, &[CONTAINERS]);
}

#[test]
fn a_dead_machine_excuses_only_its_own_pods_and_traffic() {
    let death = fault(Act::PowerOff, &["n3"]);
    check(&death, |seen| seen.pods_after.truncate(2), &[]);
    check(&death, |seen| seen.pods_after.truncate(1), &[CONTAINERS]);
    check(&death, |seen| seen.job = Some(JobRecord { complete: true, failed_pods: 1 }), &[]);
    check(&death, |seen| seen.job = Some(JobRecord { complete: true, failed_pods: 2 }), &[JOB]);
    check(&death, |seen| seen.ingress.extend([failed("n1", 13), failed("n3", 60)]), &[]);
    check(&death, |seen| seen.ingress.push(failed("n1", 14)), &[INGRESS]);
    check(&death, |seen| seen.ingress.push(failed("n3", 61)), &[INGRESS]);
    check(&death, |seen| seen.lookups.push(failed("n1", 11)), &[DNS]);
    check(&death, |seen| seen.inserts.push(failed("n2", 11)), &[INSERTS]);
}

#[test]
fn failover_must_happen_and_meet_the_limit() {
    let death = fault(Act::PowerOff, &["n3"]);
    check(&death, |seen| seen.placements[2].at = 20 * SECOND, &[]);
    check(&death, |seen| seen.placements[2].at = 20 * SECOND + 1, &[FAILOVER]);
    check(&death, |seen| seen.placements[2] = placement(19, &["n2", "n3"]), &[FAILOVER]);
    check(&death, |seen| seen.placements[0] = placement(0, &["n1", "n2"]), &[FAILOVER]);
}
