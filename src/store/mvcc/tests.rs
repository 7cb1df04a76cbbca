//! Tests of the map against a naive model.

use bytes::Bytes;
use rand::{RngExt as _, SeedableRng};

use super::*;
use crate::handle::Page;
use crate::persisted::StateFiles;
use crate::tests::table::home;
use crate::{Fence, Reservation};
use shoal_model::{ResourceId, Scope};
use shoal_world::disk::sim::{Faults, SimDisk};
use shoal_world::entropy::Rng;

fn key(name: &str) -> ObjectKey {
    ObjectKey::new(ResourceId::new("", "pods"), "default", name)
}

fn put(name: &str, expect: Expect) -> Op {
    let value = Bytes::from_static(br#"{"v":"","x":1}"#);
    Op { key: key(name), expect, action: OpAction::Put { value, splice: 6 } }
}

fn delete(name: &str, expect: Expect) -> Op {
    Op { key: key(name), expect, action: OpAction::Delete }
}

fn txn(ops: Vec<Op>) -> Txn {
    Txn { ops, ..Txn::default() }
}

#[test]
fn a_compare_that_fails_names_its_key_and_changes_nothing() {
    let conflict =
        |name: &str, actual: Option<u64>| Err(Refusal::Conflict { key: key(name), actual: actual.map(Revision) });
    let mut state = Mvcc::default();
    let mut at = 8;
    let mut check = |ops: Vec<Op>, expect: Result<(), Refusal>| {
        at += 1;
        assert_eq!(state.apply(&txn(ops), Revision(at)), expect);
        state.objects()
    };
    assert_eq!(check(vec![put("a", Expect::Absent)], Ok(())), 1);
    assert_eq!(check(vec![put("b", Expect::Any), put("a", Expect::Absent)], conflict("a", Some(9))), 1);
    assert_eq!(check(vec![put("a", Expect::Revision(Revision(8)))], conflict("a", Some(9))), 1);
    assert_eq!(check(vec![delete("z", Expect::Revision(Revision(9)))], conflict("z", None)), 1);
    assert_eq!(check(vec![put("a", Expect::Revision(Revision(9))), put("b", Expect::Absent)], Ok(())), 2);
    assert_eq!(check(vec![put("c", Expect::Any), put("c", Expect::Any)], Err(Refusal::Invalid)), 2);
    assert_eq!(check(vec![delete("a", Expect::Any), delete("z", Expect::Any)], Ok(())), 1);
    let values: Vec<_> =
        state.history.recent().iter().map(|change| (change.kind, change.record.value.clone())).collect();
    let value = |at: u64| Bytes::from(format!(r#"{{"v":"{at}","x":1}}"#));
    assert_eq!(
        values,
        [
            (ChangeKind::Created, value(9)),
            (ChangeKind::Updated, value(13)),
            (ChangeKind::Created, value(13)),
            (ChangeKind::Deleted, value(15)),
        ]
    );
}

#[test]
fn what_is_there_to_stay_may_change_and_what_is_terminating_may_not_be_counted_on() {
    let mut state = Mvcc::default();
    let home = |metadata: &str| {
        let value = Bytes::from(format!(r#"{{"metadata":{{"resourceVersion":""{metadata}}}}}"#));
        Op { key: key("home"), expect: Expect::Any, action: OpAction::Put { value, splice: 32 } }
    };
    let mut at = 0;
    let mut check = |op: Op, holds: bool| {
        let written = state.apply(&txn(vec![op]), Revision(at + 1));
        assert_eq!(written, Ok(()));
        let guard = Op { key: key("home"), expect: Expect::NotTerminating, action: OpAction::Check };
        let outcome = state.apply(&txn(vec![guard, put("a", Expect::Any)]), Revision(at + 2));
        let refused =
            Refusal::Conflict { key: key("home"), actual: state.get(&key("home")).map(|record| record.modified) };
        assert_eq!(outcome, if holds { Ok(()) } else { Err(refused) });
        at += 2;
    };
    check(put("other", Expect::Any), false);
    check(home(""), true);
    check(home(r#","labels":{"a":"b"}"#), true);
    check(home(r#","deletionTimestamp":null"#), true);
    check(home(r#","deletionTimestamp":"2026-01-01T00:00:00Z""#), false);
    check(delete("home", Expect::Any), false);
}

#[test]
fn a_stale_epoch_is_refused_once_a_newer_one_has_written() {
    let mut state = Mvcc::default();
    let mut write = |at: u64, epoch: u64| {
        let fence = Some(Fence { actor: "scheduler".into(), epoch: Epoch(epoch) });
        state.apply(&Txn { fence, ..txn(vec![put("a", Expect::Any)]) }, Revision(at))
    };
    assert_eq!([write(1, 1), write(2, 3), write(3, 2), write(4, 3)], [Ok(()), Ok(()), Err(Refusal::Fenced), Ok(())]);
}

/// Every revision's objects and every change, kept forever.
#[derive(Default)]
struct Model {
    states: Vec<BTreeMap<ObjectKey, Revision>>,
    changes: Vec<(Revision, ObjectKey, ChangeKind, Option<Revision>)>,
}

impl Model {
    fn step(&mut self, state: &Mvcc) {
        let known = self.changes.last().map_or(Revision(0), |change| change.0);
        let mut now = self.states.last().cloned().unwrap_or_default();
        for change in state.history.after(known).map(|(_, unpack)| unpack()) {
            let key = change.record.key.clone();
            match change.kind {
                ChangeKind::Deleted => drop(now.remove(&key)),
                _ => drop(now.insert(key.clone(), change.revision())),
            }
            let previous = change.previous.as_ref().map(|record| record.modified);
            self.changes.push((change.revision(), key, change.kind, previous));
        }
        self.states.push(now);
    }

    fn agrees(&self, state: &Mvcc) {
        let all = Scope::ALL;
        for (at, expect) in (0u64..).zip(&self.states) {
            let at = Revision(at);
            let listed = state.select(&all, Some(at), None, 0).and_then(SelectedPage::read);
            if at < state.compacted() {
                assert_eq!(listed.unwrap_err(), Error::Compacted { oldest: state.compacted() });
                assert_eq!(state.changes(&all, at, 9).unwrap_err(), Error::Compacted { oldest: state.compacted() });
                continue;
            }
            let listed: BTreeMap<_, _> = listed.unwrap().records.iter().map(|r| (r.key.clone(), r.modified)).collect();
            assert_eq!(listed, *expect, "objects at {at}");
            assert_eq!(collect(state, at), self.changes.iter().filter(|c| c.0 > at).cloned().collect::<Vec<_>>());
        }
        assert_eq!(state.objects(), self.states.last().map_or(0, BTreeMap::len));
    }
}

/// All changes after `from`, in small batches.
fn collect(state: &Mvcc, mut from: Revision) -> Vec<(Revision, ObjectKey, ChangeKind, Option<Revision>)> {
    let mut found = Vec::new();
    while from < state.applied() {
        let (changes, reached) = state.changes(&Scope::ALL, from, 2).unwrap();
        assert!(reached > from);
        let row = |change: &Arc<Change>| {
            let previous = change.previous.as_ref().map(|record| record.modified);
            (change.revision(), change.record.key.clone(), change.kind, previous)
        };
        found.extend(changes.iter().map(row));
        from = reached;
    }
    found
}

#[test]
fn reads_and_watches_from_every_retained_revision_are_exact_through_compaction_and_restart() {
    for seed in 0..60 {
        let mut rng = Rng::seed_from_u64(seed);
        let (mut state, mut model) = (Mvcc::default(), Model::default());
        let disk = SimDisk::new(seed);
        let open = || StateFiles::open(home(disk.boot(), seed % 3 * 500), None).unwrap();
        let mut files = open();
        model.step(&state);
        for at in 1..80 {
            let at = Revision(at);
            let ops = (0..4).filter_map(|n| match rng.random_range(0..4) {
                0 => Some(put(&n.to_string(), Expect::Any)),
                1 => Some(delete(&n.to_string(), Expect::Any)),
                _ => None,
            });
            assert_eq!(state.apply(&txn(ops.collect()), at), Ok(()));
            model.step(&state);
            if rng.random_bool(0.1) {
                state.compact(Revision(rng.random_range(state.compacted().0..=at.0)));
            }
            if rng.random_bool(0.2) {
                let checkpoint = state.checkpoint();
                // Some fail, and the table may have them all the same.
                disk.set_faults(Faults {
                    sync_fails: if rng.random_bool(0.3) { 0.3 } else { 0.0 },
                    ..Faults::default()
                });
                let written = files.write(&checkpoint);
                disk.set_faults(Faults::default());
                let Ok(table) = written else { continue };
                state.wrote(&checkpoint, table);
                state.release(&checkpoint.written);
                model.agrees(&state);
                if rng.random_bool(0.5) {
                    disk.crash(&mut rng);
                    files = open();
                    let history_size = state.history_size();
                    state = files.load().unwrap().0;
                    assert_eq!(state.history_size(), history_size);
                }
            }
            model.agrees(&state);
        }
    }
}

#[test]
fn a_list_is_cut_at_its_limit_and_goes_on_after_the_last_key() {
    let mut state = Mvcc::default();
    let pods = ResourceId::new("", "pods");
    for (at, (namespace, name)) in (1..).zip([("a", "x"), ("b", "x"), ("b", "y"), ("b", "z"), ("c", "x")]) {
        let mut op = put(name, Expect::Any);
        op.key = ObjectKey::new(pods, namespace, name);
        state.apply(&txn(vec![op]), Revision(at)).unwrap();
    }
    let names = |page: Page| {
        let names: Vec<_> = page.records.iter().map(|r| format!("{}/{}", r.key.namespace, r.key.name)).collect();
        (names.join(" "), page.remaining)
    };
    let list = |namespace, after: Option<&ObjectKey>, limit| {
        names(state.select(&Scope::resource(pods, namespace), None, after, limit).unwrap().read().unwrap())
    };
    let after = ObjectKey::new(pods, "b", "x");
    assert_eq!(list(None, None, 0), ("a/x b/x b/y b/z c/x".into(), 0));
    assert_eq!(list(Some("b"), None, 2), ("b/x b/y".into(), 1));
    assert_eq!(list(Some("b"), Some(&after), 1), ("b/y".into(), 1));
    assert_eq!(list(None, Some(&after), 2), ("b/y b/z".into(), 1));
    assert_eq!(
        state.select(&Scope::resource(ResourceId::new("apps", "pods"), None), None, None, 0).unwrap().versions.len(),
        0
    );
}

#[test]
fn any_number_may_add_to_what_an_object_counts_up_to_its_limit() {
    let text =
        r#"{"metadata":{"resourceVersion":""},"status":{"hard":{"memory":"2Gi","pods":"2"},"used":{"pods":"1"}}}"#;
    let splice = u32::try_from(text.find(r#""},"status"#).unwrap()).unwrap();
    let quota = OpAction::Put { value: Bytes::from_static(text.as_bytes()), splice };
    let mut state = Mvcc::default();
    state.apply(&txn(vec![Op { key: key("quota"), expect: Expect::Absent, action: quota }]), Revision(9)).unwrap();
    let mut at = 9;
    let mut reserve = |amounts: &[(&str, &str)]| {
        at += 1;
        let one = |(name, amount): &(&str, &str)| Reservation { name: (*name).into(), amount: (*amount).into() };
        let action = OpAction::Reserve(amounts.iter().map(one).collect());
        let outcome = state.apply(&txn(vec![Op { key: key("quota"), expect: Expect::Any, action }]), Revision(at));
        let now = state.get(&key("quota")).unwrap();
        let value: serde_json::Value = serde_json::from_slice(&now.value).unwrap();
        assert_eq!(value["metadata"]["resourceVersion"], now.modified.to_string());
        (outcome.is_ok(), value["status"]["used"].to_string())
    };
    let used = |text: &str| text.to_owned();
    // Of what has no limit, nothing is counted.
    assert_eq!(reserve(&[("memory", "512Mi"), ("secrets", "1")]), (true, used(r#"{"memory":"512Mi","pods":"1"}"#)));
    assert_eq!(reserve(&[("pods", "1"), ("memory", "1Gi")]), (true, used(r#"{"memory":"1536Mi","pods":"2"}"#)));
    assert_eq!(reserve(&[("pods", "1")]), (false, used(r#"{"memory":"1536Mi","pods":"2"}"#)));
    assert_eq!(reserve(&[("pods", "-5")]), (true, used(r#"{"memory":"1536Mi","pods":"0"}"#)));
    let absent = Op { key: key("none"), expect: Expect::Any, action: OpAction::Reserve(Vec::new()) };
    assert_eq!(state.apply(&txn(vec![absent]), Revision(99)), Ok(()));
    assert_eq!(state.objects(), 1);
}

#[test]
fn a_budget_is_charged_while_its_status_is_current_and_allows_it() {
    let charged = |generation: u8, pods: &[&str]| {
        let status = r#""status":{"disruptionsAllowed":2,"observedGeneration":1}"#;
        let text = format!(r#"{{"metadata":{{"generation":{generation},"resourceVersion":""}},{status}}}"#);
        let splice = u32::try_from(text.find(r#""},"status"#).unwrap()).unwrap();
        let one = |action| txn(vec![Op { key: key("budget"), expect: Expect::Any, action }]);
        let disrupt = |pod: &str| one(OpAction::Disrupt(crate::Disruption { pod: pod.into(), time: "t".into() }));
        let mut state = Mvcc::default();
        assert!(state.apply(&disrupt("none"), Revision(8)).is_err());
        state.apply(&one(OpAction::Put { value: text.into(), splice }), Revision(9)).unwrap();
        let granted =
            pods.iter().zip(10..).filter(|(pod, at)| state.apply(&disrupt(pod), Revision(*at)).is_ok()).count();
        (granted, serde_json::from_slice::<serde_json::Value>(&state.get(&key("budget")).unwrap().value).unwrap())
    };
    let (granted, budget) = charged(1, &["a", "b", "c"]);
    assert_eq!((granted, &budget["metadata"]["resourceVersion"]), (2, &"11".into()));
    let status = serde_json::json!({ "disruptionsAllowed": 0, "observedGeneration": 1, "disruptedPods": { "a": "t", "b": "t" } });
    assert_eq!(budget["status"], status);
    assert_eq!(charged(2, &["a"]).0, 0);
}
