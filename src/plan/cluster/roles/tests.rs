//! Roles from any beginning to their end.

use std::time::Duration;

use rand::{RngExt as _, SeedableRng as _};

use super::*;

const POLICY: QuorumPolicy = QuorumPolicy { voters_max: 3, replace_after: Duration::from_secs(30) };

/// A word a node: `v`, `s` or `w`, then `+` preferred, `-` barred, `?` silent, `!` lost, `z` in another zone, `f` founder.
fn nodes(words: &str) -> Vec<RoleHolder> {
    let one = |(nth, word): (usize, &str)| {
        let mark = |marks: &str| marks.chars().position(|mark| word.contains(mark));
        RoleHolder {
            node: nth.to_string(),
            role: [NodeRole::Voter, NodeRole::Standby, NodeRole::Worker][mark("vsw").unwrap()],
            health: mark("?!").map_or(NodeHealth::Well, |lost| NodeHealth::Silent(POLICY.replace_after * lost as u32)),
            eligibility: mark("+-")
                .map_or(Eligibility::Eligible, |at| [Eligibility::Preferred, Eligibility::Barred][at]),
            zone: word.matches('z').collect(),
            joined: format!("{nth:02}"),
            is_founder: word.contains('f'),
        }
    };
    words.split_whitespace().enumerate().map(one).collect()
}

/// Takes steps until there is none; gives them.
fn settle(nodes: &mut [RoleHolder]) -> String {
    let mut steps = Vec::new();
    while let Some(step) = next(nodes, &POLICY, 2, POLICY.replace_after) {
        let (sign, node, role) = match step {
            RoleChange::Promote(node) => ('+', node, NodeRole::Standby),
            RoleChange::Demote(node) => ('-', node, NodeRole::Worker),
        };
        nodes[node.parse::<usize>().unwrap()].role = role;
        steps.push(format!("{sign}{node}"));
        assert!(steps.len() <= 2 * nodes.len(), "{steps:?} {nodes:?}");
    }
    steps.join(" ")
}

#[test]
fn replicas_are_replaced_by_the_oldest_worker_that_may() {
    for (before, steps) in [
        ("v v v s s w w", ""),
        ("v v v s s s s", "-6 -5"),
        ("v v v s? s w", ""),
        ("v v v s! s", ""),
        ("v v v s! s w- w? w w", "+7 -3"),
        ("v v v s w w+", "+5"),
        ("v v v! s s w", "+5"),
        ("v v v s- s w", "-3 +5"),
        ("v- s-", ""),
        ("v- w", "+1"),
        ("v v v s s w wz", "+6 -4"),
        ("sf! v v v s w", "+5"),
        ("v v v s s sf", "-4"),
        ("sf- v v v s w", "-0 +5"),
    ] {
        assert_eq!(settle(&mut nodes(before)), steps, "{before}");
    }
    assert!(has_room(&nodes("v v v s"), &POLICY, 2) && !has_room(&nodes("v v v s s"), &POLICY, 2));
}

#[test]
fn an_absent_standby_is_replaced_late_unless_voters_are_missing() {
    let step = |nodes: &[RoleHolder], standbys| next(nodes, &POLICY, standbys, REPLACE_STANDBY_AFTER);
    let promote = |node: &str| Some(RoleChange::Promote(node.to_owned()));
    let mut all = nodes("v v v s! s w");
    assert_eq!(step(&all, 2), None);
    all[3].health = NodeHealth::Silent(REPLACE_STANDBY_AFTER);
    assert_eq!(step(&all, 2), promote("5"));
    assert_eq!(step(&nodes("v v v! s s w"), 2), None, "a standby takes the vote");
    assert_eq!(step(&nodes("v v v! w"), 0), promote("3"));
    assert_eq!(step(&nodes("v v v! s w"), 0), None, "the new standby stays until it votes");
    assert_eq!(step(&nodes("v v v! s! s! w"), 2), promote("5"));
}

#[test]
fn every_cluster_comes_to_rest_with_no_place_free_that_a_worker_could_take() {
    let mut rng = rand_chacha::ChaCha12Rng::seed_from_u64(1);
    for _ in 0..2000 {
        let mut words = "v v v".to_owned();
        for _ in 0..rng.random_range(0..20) {
            for marks in [[" s", " w", " w", " w"], ["", "", "+", "-"], ["", "", "?", "!"], ["", "z", "zz", "zzz"]] {
                words.push_str(marks[rng.random_range(0..4)]);
            }
        }
        let mut all = nodes(&words);
        settle(&mut all);
        let (workers, replicas): (Vec<_>, Vec<_>) = all.iter().partition(|one| one.role == NodeRole::Worker);
        assert!(replicas.len() <= 5 && replicas.iter().all(|one| one.is_eligible()), "{words}");
        let could = workers.iter().any(|one| one.is_eligible() && one.health == NodeHealth::Well);
        assert!(!could || replicas.iter().filter(|one| one.counts(&POLICY)).count() == 5, "{words}");
    }
}

fn node_object(name: &str, year: u16, annotations: &serde_json::Value, labels: &serde_json::Value) -> Object {
    let created = format!("{year}-01-01T00:00:00Z");
    let body = json!({ "metadata": {
        "name": name, "uid": name, "creationTimestamp": created, "annotations": annotations, "labels": labels,
    } });
    Object::new(ObjectKey::new(id::NODES, "", name), shoal_model::Revision(1), body.to_string().into()).unwrap()
}

#[test]
fn recreated_node_of_a_worker_is_barred_until_it_is_labelled() {
    let none = json!({});
    for (case, year, annotations, labels, role, expected) in [
        ("recreated", 2026, &none, &none, NodeRole::Worker, Eligibility::Barred),
        ("labelled", 2026, &none, &json!({ CONTROL: "true" }), NodeRole::Worker, Eligibility::Preferred),
        ("registered", 2026, &json!({ REPLICA: "0" }), &none, NodeRole::Worker, Eligibility::Eligible),
        ("a replica", 2026, &none, &none, NodeRole::Standby, Eligibility::Eligible),
        ("the founder", 2024, &none, &none, NodeRole::Worker, Eligibility::Eligible),
    ] {
        let mut snapshot = Snapshot::default();
        snapshot.put(node_object("a", 2025, &none, &none).into());
        snapshot.put(node_object("b", year, annotations, labels).into());
        assert_eq!(RoleHolder::new(&snapshot, "b", role, NodeHealth::Well).eligibility, expected, "{case}");
    }
}

#[test]
fn gossiped_zone_counts_only_if_the_node_has_it() {
    let labels = json!({ "topology.kubernetes.io/zone": "new" });
    let node = node_object("a", 2026, &json!({ ZONE: "old" }), &labels);
    assert_eq!(["old", "new", "forged", ""].map(|zone| confirmed_zone(&node, zone)), ["old", "new", "old", "old"]);
    let founder = node_object("a", 2026, &json!({}), &labels);
    assert_eq!(["new", "forged", ""].map(|zone| confirmed_zone(&founder, zone)), ["new", "new", ""]);
}

#[test]
fn voter_candidate_holds_an_additional_replica_until_it_votes() {
    for (words, expected) in [
        ("v v v s s w", Some(RoleChange::Promote("5".into()))),
        ("v v v s s w-", None),
        ("v v v s s s", None),
        ("v v v s- s s", Some(RoleChange::Demote("3".into()))),
        ("v v s s s v", Some(RoleChange::Demote("4".into()))),
    ] {
        let all = nodes(words);
        let step = next(&all, &POLICY, 2, REPLACE_STANDBY_AFTER);
        assert_eq!(VoterCandidate(Some("5".into())).amend(step, &all, &POLICY), expected, "{words}");
    }
}
