//! Preemption, profiles, and what wakes a waiting pod.

use super::reference::{HOST, REQUIRED};
use super::*;
use crate::scheduler::SchedulerIndex;

/// Name, priority, cores, node.
type Row = (&'static str, i32, &'static str, &'static str);

fn ranked((name, priority, cpu, node): Row) -> Value {
    let spec = with(
        requests(cpu, "1Mi"),
        json!({ "priority": priority, "nodeName": Some(node).filter(|node| !node.is_empty()) }),
    );
    with(asking(name, spec), json!({ "metadata": { "labels": { "name": name } } }))
}

/// Nodes `a` and `b` of four cores, with these pods and objects, once the scheduler is done.
fn settled(pods: &[Row], more: &[Value]) -> TestCluster {
    let mut cluster = TestCluster::new();
    let objects = ["a", "b"].map(|name| node(name, "4", "4Gi", 10)).into_iter().chain(pods.iter().copied().map(ranked));
    objects.chain(more.iter().cloned()).for_each(|object| drop(cluster.put(object)));
    cluster.settle(&[&Scheduler]);
    cluster
}

fn victims(cluster: &TestCluster) -> Vec<&str> {
    cluster.writes.iter().filter_map(|write| write.strip_prefix("delete pods/default/")).collect()
}

fn key(name: &str) -> ObjectKey {
    ObjectKey::new(id::PODS, "default", name)
}

fn near(kind: &str, selector: Value) -> Value {
    json!({ "spec": { "affinity": { kind: { REQUIRED: [{ "topologyKey": HOST, "labelSelector": selector }] } } } })
}

fn profiles(text: &str) -> Value {
    let metadata = json!({ "name": "scheduler-profiles", "namespace": "kube-system" });
    json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": { "own": text } })
}

#[test]
fn the_fewest_and_least_important_pods_make_room() {
    let check =
        |pods: &[Row], more: &[Value], expect: &[&str]| assert_eq!(victims(&settled(pods, more)), expect, "{pods:?}");
    let (new, full) = (("new", 9, "2", ""), [("x", 1, "4", "a"), ("y", 2, "4", "b")]);
    check(&full, &[ranked(new)], &["x"]);
    check(&[("x", 1, "2", "a"), ("y", 2, "2", "a"), ("z", 3, "4", "b"), new], &[], &["x"]);
    check(&[("x", 1, "2", "a"), ("y", 1, "2", "a"), ("z", 1, "4", "b"), ("new", 9, "4", "")], &[], &["z"]);
    check(&[("x", 1, "1", "a"), ("y", 9, "3", "a"), ("z", 9, "4", "b"), new], &[], &[]);
    check(&full, &[with(ranked(new), json!({ "spec": { "preemptionPolicy": "Never" } }))], &[]);
    check(&full, &[ranked(("one", 9, "4", "")), ranked(("two", 9, "4", ""))], &["x", "y"]);
    check(&[("x", 2, "1", "a"), ("y", 1, "1", "b")], &[with(ranked(new), near("podAntiAffinity", json!({})))], &["y"]);
    for (selector, allowed, expect) in
        [(json!({ "name": "x" }), 0, "y"), (json!({ "name": "x" }), 1, "x"), (json!({ "app": "web" }), 0, "x")]
    {
        let budget = json!({
            "apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": { "name": "b", "namespace": "default" },
            "spec": { "selector": { "matchLabels": selector } }, "status": { "disruptionsAllowed": allowed },
        });
        check(&full, &[ranked(new), budget], &[expect]);
    }
}

#[test]
fn room_is_held_for_a_nominated_pod_until_its_victims_are_gone() {
    let mut cluster = settled(&[("x", 1, "2", "a"), ("y", 2, "4", "b"), ("new", 9, "4", "")], &[]);
    assert_eq!(cluster.value(&key("new"))["status"]["nominatedNodeName"], "a");
    assert_eq!(cluster.value(&key("x"))["status"]["conditions"][0]["reason"], "PreemptionByScheduler");
    cluster.put(ranked(("small", 0, "1", "")));
    cluster.pass(600);
    cluster.settle(&[&Scheduler]);
    assert_eq!((victims(&cluster), &*placed(&cluster)["small"]), (vec!["x"], "-"));
    cluster.remove(&key("x"));
    cluster.settle(&[&Scheduler]);
    assert_eq!((&*placed(&cluster)["new"], &*placed(&cluster)["small"]), ("a", "-"));
}

#[test]
fn a_profile_chooses_how_nodes_are_scored_and_a_wrong_one_is_reported() {
    let shaped = |low, high| {
        format!(
            "{{scoringStrategy: RequestedToCapacityRatio, shape: [{{utilization: 0, score: {low}}}, {{utilization: 100, score: {high}}}]}}"
        )
    };
    for (text, node, is_wrong) in [
        ("{}", "b", false),
        ("scoringStrategy: MostAllocated", "a", false),
        (&shaped(1, 10), "a", false),
        (&shaped(10, 1), "b", false),
        (&shaped(1, 11), "b", true),
        ("weights: {Nothing: 1}", "b", true),
        ("strategy: MostAllocated", "b", true),
    ] {
        let new = with(ranked(("new", 0, "1", "")), json!({ "spec": { "schedulerName": "own" } }));
        let cluster = settled(&[("x", 0, "2", "a")], &[new, profiles(text)]);
        let complained = cluster.events.iter().any(|event| event.starts_with("InvalidProfile"));
        assert_eq!((&*placed(&cluster)["new"], complained), (node, is_wrong), "{text}");
    }
}

#[test]
fn a_profile_may_put_the_nearest_deadline_first() {
    let due = |name, seconds| {
        with(
            ranked((name, 0, "4", "")),
            json!({ "spec": { "schedulerName": "own", "activeDeadlineSeconds": seconds } }),
        )
    };
    for (text, first) in [("{}", "late"), ("queueOrder: Deadline", "soon")] {
        let cluster = settled(&[("x", 0, "4", "a")], &[due("late", 900), due("soon", 60), profiles(text)]);
        assert_eq!(placed(&cluster)[first], "b");
    }
}

#[test]
fn a_change_wakes_only_the_pods_that_it_may_help() {
    let follower =
        with(ranked(("follower", 0, "0", "")), near("podAffinity", json!({ "matchLabels": { "name": "db" } })));
    let picky = with(ranked(("picky", 0, "1", "")), json!({ "spec": { "nodeSelector": { HOST: "b" } } }));
    let mut cluster = settled(&[("x", 0, "4", "b"), ("huge", 0, "9", "")], &[follower, picky]);
    let mut check = |object: Value, expect: &[&str]| {
        let changed = cluster.put(object);
        let woken = Scheduler.wakes(&[&**cluster.snapshot.get(&changed).unwrap()], &cluster.snapshot);
        assert_eq!(woken.iter().map(|key| &*key.name).collect::<Vec<_>>(), expect, "{changed}");
    };
    check(ranked(("other", 0, "1", "a")), &[]);
    check(ranked(("db", 0, "1", "a")), &["follower"]);
    check(with(ranked(("x", 0, "4", "b")), json!({ "status": { "phase": "Failed" } })), &["follower", "picky"]);
    check(node("c", "16", "4Gi", 10), &["follower", "huge"]);
    check(with(node("c", "16", "4Gi", 10), json!({ "status": { "images": [{ "names": ["a"] }] } })), &[]);
    cluster.doubt(vec!["c".into()]);
    cluster.settle(&[&Scheduler]);
    assert_eq!(["follower", "picky", "huge"].map(|name| placed(&cluster)[name].clone()), ["a", "b", "-"]);
    cluster.doubt(Vec::new());
    cluster.settle(&[&Scheduler]);
    assert_eq!(placed(&cluster)["huge"], "c");
}

#[test]
fn the_index_kept_by_changes_is_that_of_all_objects() {
    crate::tests::history::holds(|index: &SchedulerIndex, snapshot| {
        let nodes: Vec<_> = index.nodes(snapshot).flatten().map(|node| (node.pods.len(), node.requested)).collect();
        assert_eq!(nodes.len(), 3);
        (nodes, index.waiting(|_| true))
    });
}
