//! Every check lets a right history pass and finds a planted breach, and no other check minds.

use std::collections::BTreeMap;

use super::all;
use crate::history::{
    ChaosHistory, ClientRequest, Converged, FinalObservations, InjectedFault, Led, ObjectState, Repair, Replaced,
    RequestKind, RequestOutcome, ServiceRequest, Sight, Watched,
};
use crate::scenario::Act;

/// Every request takes this long, and the next begins as long after it.
const STEP: u64 = 10;

fn done(revision: u64) -> RequestOutcome {
    RequestOutcome::Done { revision: Some(revision), value: None, stale: false }
}

fn found(revision: u64, value: &str) -> RequestOutcome {
    RequestOutcome::Done { revision: Some(revision), value: Some(value.into()), stale: false }
}

fn unknown() -> RequestOutcome {
    RequestOutcome::Unknown { code: 0, why: "no answer".into() }
}

fn refused(code: u16) -> RequestOutcome {
    RequestOutcome::Refused { code, why: "planted".into() }
}

fn add(
    history: &mut ChaosHistory,
    kind: RequestKind,
    key: &str,
    value: &str,
    base: Option<u64>,
    outcome: RequestOutcome,
) {
    let began = history.requests.len() as u64 * 2 * STEP;
    history.requests.push(ClientRequest {
        client: 0,
        node: 0,
        kind,
        key: key.into(),
        value: kind.writes().then(|| value.into()),
        base,
        attempt: 1,
        began,
        ended: began + STEP,
        outcome,
    });
}

fn change(watcher: u16, revision: u64, deleted: bool, key: &str, value: &str) -> Watched {
    Watched { watcher, at: 0, sight: Sight::Change { revision, deleted, key: key.into(), value: value.into() } }
}

fn item(revision: u64, value: &str) -> ObjectState {
    ObjectState { revision, value: value.into() }
}

/// Two objects: one made, replaced and read; one made, replaced without an answer, read and deleted.
fn right() -> ChaosHistory {
    let mut history = ChaosHistory::default();
    add(&mut history, RequestKind::Create, "a", "a1", None, done(2));
    add(&mut history, RequestKind::Create, "b", "b1", None, done(3));
    add(&mut history, RequestKind::Update, "a", "a2", Some(2), done(5));
    add(&mut history, RequestKind::Read, "a", "", None, found(5, "a2"));
    add(&mut history, RequestKind::Update, "b", "b2", Some(3), unknown());
    add(&mut history, RequestKind::Read, "b", "", None, found(6, "b2"));
    add(
        &mut history,
        RequestKind::Delete,
        "b",
        "b2",
        Some(6),
        RequestOutcome::Done { revision: None, value: None, stale: false },
    );
    add(&mut history, RequestKind::Rollout, "deployment/d", "d1", None, done(9));
    add(&mut history, RequestKind::Read, "a", "", None, found(5, "a2"));
    for watcher in 0..2 {
        let listed = Sight::Listed { revision: 1, items: BTreeMap::new() };
        history.watched.push(Watched { watcher, at: 0, sight: listed });
        history.watched.extend([
            change(watcher, 2, false, "a", "a1"),
            change(watcher, 3, false, "b", "b1"),
            change(watcher, 5, false, "a", "a2"),
            change(watcher, 6, false, "b", "b2"),
            change(watcher, 7, true, "b", "b2"),
        ]);
    }
    let listing: BTreeMap<String, ObjectState> = [("a".into(), item(5, "a2"))].into();
    history.led = vec![led(1, Some("n1")), led(2, None), led(2, Some("n2")), led(2, Some("n2"))];
    history.faults.push(InjectedFault {
        act: Act::Kill,
        nodes: vec!["n1".into()],
        began: 5,
        ended: Some(9),
        said: Ok(String::new()),
    });
    history.service_requests.push(ServiceRequest { node: "n2".into(), ended: 7, failure: None });
    history.ending = FinalObservations {
        listings: vec![("n1".into(), Ok(listing.clone())), ("n2".into(), Ok(listing))],
        deployments: vec![Converged { key: "deployment/d".into(), value: "d1".into(), outcome: Ok(5) }],
        healed: Some(Ok(5)),
        repairs: vec![Repair { node: "n3".into(), before: 7, after: Some(9), said: Some("rebuilt".into()) }],
        deaths: Vec::new(),
        last_revision: Some(7),
    };
    history
}

fn led(term: u64, leader: Option<&str>) -> Led {
    Led { at: 0, node: 0, term, leader: leader.map(Into::into) }
}

/// Names of the checks that a history breaks.
fn broken(history: &ChaosHistory) -> Vec<&'static str> {
    all(history, true).into_iter().filter(|verdict| !verdict.holds()).map(|verdict| verdict.name).collect()
}

/// Changes a right history and compares what is found.
fn check(plant: impl FnOnce(&mut ChaosHistory), expect: &[&str]) {
    let mut history = right();
    plant(&mut history);
    assert_eq!(broken(&history), expect);
}

fn outcome(history: &mut ChaosHistory, nth: usize, outcome: RequestOutcome) {
    history.requests[nth].outcome = outcome;
}

fn end_with(history: &mut ChaosHistory, key: &str, value: Option<ObjectState>) {
    for (_, listing) in &mut history.ending.listings {
        let listing = listing.as_mut().unwrap();
        match value.clone() {
            Some(value) => drop(listing.insert(key.into(), value)),
            None => drop(listing.remove(key)),
        }
    }
}

#[test]
fn a_right_history_breaks_nothing_and_every_check_looks_at_something() {
    let verdicts = all(&right(), true);
    for verdict in &verdicts {
        let nothing_refused = verdict.name == "no write is refused for a reason that is not so";
        let never_calm = verdict.name == "reads are called stale only while something is wrong";
        assert!(verdict.holds() && (verdict.examined > 0 || nothing_refused || never_calm), "{verdict:?}");
    }
}

const LOST: &str = "no acknowledged write is lost";
const ENDS: &str = "watches come to the end, where lists are";
const READS: &str = "a read is never older than what was acknowledged before it";
const REFUSED: &str = "no write is refused for a reason that is not so";
const TELL_ALL: &str = "watches tell every change";

#[test]
fn a_stale_read_is_found_where_nothing_is_wrong() {
    let stale = RequestOutcome::Done { revision: Some(5), value: Some("a2".into()), stale: true };
    check(|history| outcome(history, 3, stale.clone()), &[]);
    check(
        |history| {
            outcome(history, 3, stale.clone());
            history.faults.clear();
        },
        &["reads are called stale only while something is wrong", "every fault is carried out and undone"],
    );
}

#[test]
fn a_lost_write_is_found() {
    check(|history| end_with(history, "a", None), &[LOST, ENDS]);
    check(|history| end_with(history, "a", Some(item(2, "a1"))), &[LOST, ENDS]);
    check(|history| end_with(history, "a", Some(item(8, "a2"))), &[LOST]);
    check(|history| end_with(history, "b", Some(item(6, "b2"))), &[LOST, ENDS]);
    check(|history| history.ending.deployments[0].value = "d0".into(), &[LOST]);
}

#[test]
fn a_write_without_an_answer_may_be_there_or_not() {
    let late = |history: &mut ChaosHistory, base| add(history, RequestKind::Update, "a", "a3", Some(base), unknown());
    check(|history| late(history, 5), &[]);
    let landed = |history: &mut ChaosHistory| {
        end_with(history, "a", Some(item(8, "a3")));
        (0..2).for_each(|watcher| history.watched.push(change(watcher, 8, false, "a", "a3")));
    };
    check(
        |history| {
            late(history, 5);
            landed(history);
        },
        &[],
    );
    // Once it was seen, it must not be gone again.
    check(
        |history| {
            late(history, 5);
            add(history, RequestKind::Read, "a", "", None, found(8, "a3"));
        },
        &[LOST],
    );
    // An answer that was lost is not forgiven where another was given since.
    check(
        |history| {
            late(history, 5);
            add(history, RequestKind::Update, "a", "a4", Some(5), done(10));
            landed(history);
        },
        &[LOST],
    );
}

#[test]
fn an_old_read_is_found_unless_the_server_calls_it_stale() {
    check(|history| outcome(history, 3, found(2, "a1")), &[READS]);
    check(
        |history| {
            let value = Some("a1".into());
            outcome(history, 3, RequestOutcome::Done { revision: Some(2), value, stale: true });
        },
        &[],
    );
}

#[test]
fn a_doubled_revision_and_one_out_of_order_are_found() {
    check(
        |history| outcome(history, 7, done(5)),
        &["no two writes have the same revision", "revisions follow the order of acknowledgements"],
    );
    check(|history| outcome(history, 7, done(4)), &["revisions follow the order of acknowledgements"]);
}

#[test]
fn a_base_that_is_replaced_twice_is_found() {
    check(
        |history| add(history, RequestKind::Update, "a", "a2", Some(2), done(12)),
        &[LOST, "a revision is replaced by one write only"],
    );
    let replaced = |client| Replaced { key: "shared".into(), base: 4, client, node: 0 };
    check(|history| history.replaced.push(replaced(1)), &[]);
    check(|history| history.replaced.extend([replaced(1), replaced(2)]), &["a revision is replaced by one write only"]);
}

#[test]
fn a_refusal_that_is_not_so_is_found() {
    check(|history| add(history, RequestKind::Update, "a", "a3", Some(5), refused(409)), &[REFUSED]);
    check(|history| add(history, RequestKind::Delete, "a", "a2", Some(5), refused(404)), &[REFUSED]);
    check(|history| add(history, RequestKind::Create, "c", "c1", None, refused(409)), &[REFUSED]);
    check(|history| add(history, RequestKind::Update, "a", "a3", Some(2), refused(409)), &[]);
    check(|history| add(history, RequestKind::Update, "a", "a3", Some(5), refused(429)), &[]);
}

#[test]
fn a_reordered_a_doubled_a_missing_and_an_invented_change_are_found() {
    const ORDER: &str = "watches tell changes in order, and none twice";
    // Of the first watcher: 1 and 2 are changes of both objects, 5 is the last.
    check(|history| history.watched.swap(1, 2), &[ORDER]);
    check(|history| history.watched.insert(2, history.watched[1].clone()), &[ORDER]);
    check(|history| drop(history.watched.remove(2)), &[TELL_ALL]);
    check(|history| drop(history.watched.remove(5)), &[ENDS]);
    check(
        |history| history.watched[2] = change(0, 3, false, "b", "b9"),
        &[TELL_ALL, "watches tell only what was written"],
    );
}

#[test]
fn a_leader_that_leads_its_term_again_is_found() {
    check(|history| history.led.push(led(2, Some("n1"))), &[]);
    check(
        |history| history.led.extend([led(2, Some("n1")), led(2, Some("n2"))]),
        &["who led a term does not lead it again"],
    );
}

#[test]
fn damage_that_nobody_found_or_told_of_is_found() {
    const MENDED: &str = "a damaged replica begins anew, and says so";
    check(|history| history.ending.repairs[0].after = Some(7), &[MENDED]);
    check(|history| history.ending.repairs[0].after = None, &[MENDED]);
    check(|history| history.ending.repairs[0].said = None, &[MENDED]);
}

#[test]
fn a_run_that_does_not_end_well_is_found() {
    check(|history| history.ending.deployments[0].outcome = Err("1 of 3".into()), &["deployments converge"]);
    check(|history| history.ending.healed = Some(Err("n2 is not Ready".into())), &["all nodes come back"]);
    check(|history| history.ending.deaths.push("n2".into()), &["no node's process ends by itself"]);
    check(|history| history.faults[0].ended = None, &["every fault is carried out and undone"]);
    check(|history| history.faults[0].said = Err("no".into()), &["every fault is carried out and undone"]);
    check(|history| history.ending.listings[1].1 = Err("503".into()), &["all nodes end with the same objects"]);
}

#[test]
fn a_failed_request_to_a_service_is_excused_only_through_a_node_with_a_fault() {
    let fails = &["no request to a service fails"][..];
    for (node, ended, expect) in [("n1", 7, &[][..]), ("n1", 4, fails), ("n1", 60_000_000, fails), ("n2", 7, fails)] {
        let request = ServiceRequest { node: node.into(), ended, failure: Some("reset".into()) };
        check(|history| history.service_requests.push(request), expect);
    }
}
