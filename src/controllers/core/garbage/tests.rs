//! What is collected and what is told: a table of references, circles of owners, and random graphs beside a naive model.

use std::collections::{BTreeMap, BTreeSet};

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha12Rng;
use serde_json::{Value, json};

use super::{FOREGROUND, GarbageCollector};
use crate::core::namespace::Namespaces;
use crate::tests::{TestCluster, pod};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::Controller;
use shoal_plan::command::Propagation;

const COLLECTOR: &[&dyn Controller] = &[&GarbageCollector];

/// A config map `namespace/name`, or a node `/name`, with its name as uid.
fn object(place: &str, owners: Vec<Value>) -> Value {
    let (namespace, name) = place.split_once('/').unwrap();
    let kind = if namespace.is_empty() { "Node" } else { "ConfigMap" };
    let mut body = json!({ "apiVersion": "v1", "kind": kind, "metadata": { "name": name, "uid": name } });
    if !namespace.is_empty() {
        body["metadata"]["namespace"] = namespace.into();
    }
    if !owners.is_empty() {
        body["metadata"]["ownerReferences"] = owners.into();
    }
    body
}

/// A reference, written `KIND NAME UID`; the kind with its version.
fn reference(text: &str) -> Value {
    let words: Vec<&str> = text.split(' ').collect();
    let (version, kind) = words[0].rsplit_once('/').unwrap();
    json!({ "apiVersion": version, "kind": kind, "name": words[1], "uid": words[2], "blockOwnerDeletion": true })
}

/// Puts `place` beside `a/one`, `a/two`, `b/far` and the node `host`, with these owners; gives how many references are left of
/// it (`None`: it was collected), and the reasons of events.
fn judged(place: &str, owners: &[&str]) -> (Option<usize>, Vec<String>) {
    let mut cluster = TestCluster::new();
    ["a/one", "a/two", "b/far", "/host"].into_iter().for_each(|other| drop(cluster.put(object(other, vec![]))));
    let key = cluster.put(object(place, owners.iter().map(|text| reference(text)).collect()));
    cluster.settle(COLLECTOR);
    let left = cluster.value(&key)["metadata"]["ownerReferences"].as_array().map(Vec::len);
    let reasons = cluster.events.iter().map(|event| event.split(':').next().unwrap().to_owned()).collect();
    (cluster.snapshot.get(&key).map(|_| left.unwrap_or(0)), reasons)
}

#[test]
fn an_object_stays_while_an_owner_does_and_whoever_names_one_wrongly_is_told() {
    let check = |place: &str, owners: &[&str], left: Option<usize>, told: &[&str]| {
        assert_eq!(
            judged(place, owners),
            (left, told.iter().map(|&one| one.to_owned()).collect()),
            "{place} {owners:?}"
        );
    };
    check("a/x", &["v1/ConfigMap one one"], Some(1), &[]);
    check("a/x", &["v1/Node host host"], Some(1), &[]);
    check("a/x", &["v1/ConfigMap gone gone"], None, &[]);
    check("a/x", &["v1/ConfigMap one former-uid"], None, &[]);
    check("a/x", &["v1/ConfigMap one one", "v1/ConfigMap gone gone"], Some(1), &[]);
    check("a/x", &["v1/ConfigMap far far"], None, &["OwnerRefInvalidNamespace"]);
    check("a/x", &["v1/ConfigMap one one", "v1/ConfigMap far far"], Some(1), &["OwnerRefInvalidNamespace"]);
    check("a/x", &["v1/ConfigMap other one"], None, &["OwnerRefInvalid"]);
    check("a/x", &["v1/Secret one one"], None, &["OwnerRefInvalid"]);
    check("a/x", &["v1/ConfigMap one one", "v1/ConfigMap other one"], Some(1), &["OwnerRefInvalid"]);
    check("a/x", &["example.com/v1/Widget w w"], Some(1), &[]);
    check("a/x", &["apps/v9/Deployment w w"], Some(1), &[]);
    check("/x", &["v1/Node host host"], Some(1), &[]);
    check("/x", &["v1/Node gone gone"], None, &[]);
    check("/x", &["v1/ConfigMap one one"], Some(1), &["OwnerRefInvalidNamespace"]);
    check("/x", &["v1/ConfigMap gone gone"], Some(1), &["OwnerRefInvalidNamespace"]);
    check("a/x", &["v1/ConfigMap x x"], Some(1), &[]);
}

#[test]
fn a_namespace_that_names_an_owner_in_a_namespace_keeps_its_contents() {
    let mut cluster = TestCluster::new();
    cluster.put(object("a/one", vec![]));
    let mut home = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "home" } });
    home["metadata"]["ownerReferences"] = json!([reference("v1/ConfigMap one one")]);
    cluster.put(home);
    cluster.put(object("home/data", vec![]));
    cluster.settle(&[&GarbageCollector, &Namespaces]);
    assert_eq!(cluster.names(id::CONFIG_MAPS), ["one", "data"]);
}

#[test]
fn whoever_gets_another_owner_in_time_is_kept() {
    let mut cluster = TestCluster::new();
    let key = cluster.put(object("a/x", vec![reference("v1/ConfigMap gone gone")]));
    let plan = GarbageCollector.reconcile(&key, &cluster.snapshot, cluster.now, &mut cluster.rng).unwrap();
    cluster.edit(&key, |body| body["metadata"]["ownerReferences"] = json!([]));
    let carried: Vec<bool> = plan.commands.into_iter().map(|command| cluster.apply(command)).collect();
    assert_eq!((carried, cluster.names(id::CONFIG_MAPS)), (vec![false], vec!["x".to_owned()]));
}

#[test]
fn an_event_is_nobodys_dependent() {
    let mut cluster = TestCluster::new();
    let mut event = json!({ "apiVersion": "v1", "kind": "Event", "involvedObject": {}, "metadata": { "name": "e", "namespace": "a" } });
    event["metadata"]["ownerReferences"] = json!([reference("v1/ConfigMap one one")]);
    cluster.put(event);
    let owner = cluster.put(object("a/one", vec![]));
    cluster.delete(&owner, Some(Propagation::Foreground), None);
    cluster.settle(COLLECTOR);
    assert_eq!((cluster.names(id::EVENTS).len(), cluster.names(id::CONFIG_MAPS).len()), (1, 0));
}

/// Three bound pods of the namespace `ring`, each owned by the one before it.
fn ring() -> (TestCluster, Vec<ObjectKey>) {
    let mut cluster = TestCluster::new();
    let home = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "ring" }, "spec": { "finalizers": ["kubernetes"] } });
    cluster.put(home);
    let pods = ["p0", "p1", "p2"].iter().enumerate().map(|(nth, name)| {
        let before = format!("p{}", (nth + 2) % 3);
        let mut body = pod(name, json!({}));
        body["metadata"] = json!({ "name": name, "namespace": "ring", "uid": name });
        body["metadata"]["ownerReferences"] = json!([reference(&format!("v1/Pod {before} {before}"))]);
        body["spec"]["nodeName"] = "n1".into();
        cluster.put(body)
    });
    let pods = pods.collect();
    cluster.settle(&[&GarbageCollector, &Namespaces]);
    (cluster, pods)
}

#[test]
fn pods_that_own_each_other_end_with_their_namespace() {
    for deleted in 1..=3 {
        let (mut cluster, pods) = ring();
        assert_eq!(cluster.names(id::PODS).len(), 3, "nobody deleted them");
        for pod in pods.iter().take(deleted) {
            cluster.delete(pod, Some(Propagation::Foreground), None);
        }
        cluster.settle(&[&GarbageCollector, &Namespaces]);
        // What their node does: it ends them and says so.
        pods.iter().for_each(|pod| cluster.delete(pod, None, Some(0)));
        cluster.settle(&[&GarbageCollector, &Namespaces]);
        assert_eq!(cluster.names(id::PODS), Vec::<String>::new(), "{deleted} were deleted");
        let home = ObjectKey::new(id::NAMESPACES, "", "ring");
        cluster.delete(&home, None, None);
        cluster.settle(&[&GarbageCollector, &Namespaces]);
        assert!(cluster.snapshot.get(&home).is_none());
    }
}

#[test]
fn a_circle_waits_for_those_outside_of_it() {
    let mut cluster = TestCluster::new();
    let one = cluster.put(object("a/one", vec![reference("v1/ConfigMap two two")]));
    cluster.put(object("a/two", vec![reference("v1/ConfigMap one one")]));
    let mut held = object("a/held", vec![reference("v1/ConfigMap two two")]);
    held["metadata"]["finalizers"] = json!(["example.com/mine"]);
    let held = cluster.put(held);
    cluster.delete(&one, Some(Propagation::Foreground), None);
    cluster.settle(COLLECTOR);
    assert!(cluster.value(&held)["metadata"]["deletionTimestamp"].is_string());
    assert_eq!(cluster.names(id::CONFIG_MAPS).len(), 3, "the finalizer of one holds all");
    cluster.remove(&held);
    cluster.settle(COLLECTOR);
    assert_eq!(cluster.names(id::CONFIG_MAPS), Vec::<String>::new());
}

#[test]
fn a_dependent_that_blocks_nobody_goes_although_its_owner_is_held() {
    let mut cluster = TestCluster::new();
    let mut owner = object("a/one", vec![]);
    owner["metadata"]["finalizers"] = json!(["example.com/mine"]);
    let owner = cluster.put(owner);
    let mut free = object("a/x", vec![reference("v1/ConfigMap one one")]);
    free["metadata"]["ownerReferences"][0]["blockOwnerDeletion"] = false.into();
    cluster.put(free);
    cluster.delete(&owner, Some(Propagation::Foreground), None);
    cluster.settle(COLLECTOR);
    assert_eq!(cluster.names(id::CONFIG_MAPS), ["one"]);
}

/// What is known of an object without running anything: its place, and the owners that its references lead to.
#[derive(Clone, Debug)]
struct Known {
    place: &'static str,
    /// By name: whether the reference can be followed, is a mistake, or can never be judged.
    owners: BTreeMap<String, Leads>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Leads {
    There,
    Nowhere,
    Unknown,
}

type Graph = BTreeMap<String, Known>;

const PLACES: [&str; 3] = ["a", "b", ""];

/// Objects that name each other at random: rightly, by a wrong name, across namespaces, in circles, themselves.
fn graph(rng: &mut ChaCha12Rng) -> (Graph, Vec<Value>) {
    let names: Vec<String> = (0..rng.random_range(1..8)).map(|nth| format!("o{nth}")).collect();
    let places: BTreeMap<&String, &'static str> =
        names.iter().map(|name| (name, *PLACES.choose_weighted(rng, |place| 4 - place.len()).unwrap())).collect();
    let (mut graph, mut bodies) = (Graph::new(), Vec::new());
    for (name, &place) in &places {
        let mut owners = BTreeMap::new();
        let mut references = Vec::new();
        let chosen: Vec<_> = places.iter().filter(|_| rng.random_bool(0.3)).collect();
        for (owner, &home) in chosen {
            let misnamed = rng.random_bool(0.1);
            let leads = match (place, home) {
                ("", "a" | "b") => Leads::Unknown,
                _ if misnamed || !(home.is_empty() || home == place) => Leads::Nowhere,
                _ => Leads::There,
            };
            owners.insert((*owner).clone(), leads);
            let kind = if home.is_empty() { "Node" } else { "ConfigMap" };
            let mut one = reference(&format!("v1/{kind} {owner}{} {owner}", if misnamed { "-not" } else { "" }));
            one["blockOwnerDeletion"] = rng.random_bool(0.8).into();
            references.push(one);
        }
        bodies.push(object(&format!("{place}/{name}"), references));
        graph.insert((*name).clone(), Known { place, owners });
    }
    (graph, bodies)
}

/// Takes away, one by one, whoever names owners and has none; then references that lead nowhere.
fn collect(graph: &mut Graph) {
    loop {
        let stays = |(owner, leads): (&String, &Leads)| match leads {
            Leads::There => graph.contains_key(owner),
            Leads::Nowhere => false,
            Leads::Unknown => true,
        };
        let lost = graph.iter().find(|(_, one)| !one.owners.is_empty() && !one.owners.iter().any(stays));
        let Some(lost) = lost.map(|(name, _)| name.clone()) else { break };
        graph.remove(&lost);
    }
    let there: BTreeSet<String> = graph.keys().cloned().collect();
    for one in graph.values_mut() {
        one.owners.retain(|owner, leads| *leads == Leads::Unknown || (*leads == Leads::There && there.contains(owner)));
    }
}

fn key(name: &str, place: &str) -> ObjectKey {
    ObjectKey::new(if place.is_empty() { id::NODES } else { id::CONFIG_MAPS }, place, name)
}

/// Names and owners of what is there. Nothing may be on its way.
fn found(cluster: &TestCluster, seed: u64) -> BTreeMap<String, BTreeSet<String>> {
    let owners = |object: &shoal_kube::object::Object| {
        assert!(!object.is_terminating(), "seed {seed}: {} never ends", object.key);
        (object.key.name.to_string(), object.owner_uids().map(str::to_owned).collect())
    };
    cluster.snapshot.all().map(|object| owners(object)).collect()
}

#[test]
fn random_owners_leave_what_a_naive_model_leaves() {
    for seed in 0..600 {
        let rng = &mut ChaCha12Rng::seed_from_u64(seed);
        let (mut graph, bodies) = graph(rng);
        let mut cluster = TestCluster::new();
        bodies.into_iter().for_each(|body| drop(cluster.put(body)));
        loop {
            cluster.settle(COLLECTOR);
            collect(&mut graph);
            let want = graph.iter().map(|(name, one)| (name.clone(), one.owners.keys().cloned().collect())).collect();
            assert_eq!(found(&cluster, seed), want, "seed {seed}");
            let names: Vec<String> = graph.keys().cloned().collect();
            let Some(name) = names.choose(rng) else { break };
            let policies = [Propagation::Background, Propagation::Foreground, Propagation::Orphan];
            let policy = *policies.choose(rng).unwrap();
            let place = graph.remove(name).unwrap().place;
            if policy == Propagation::Orphan {
                graph.values_mut().for_each(|one| one.owners.retain(|owner, _| owner != name));
            }
            cluster.delete(&key(name, place), Some(policy), None);
        }
    }
}

#[test]
fn deletions_all_at_once_end_and_owners_in_no_circle_go_after_those_that_block_them() {
    for seed in 0..600 {
        let rng = &mut ChaCha12Rng::seed_from_u64(seed);
        let (graph, bodies) = graph(rng);
        let in_order = graph.iter().all(|(name, one)| one.owners.keys().all(|owner| owner < name));
        let mut cluster = TestCluster::new();
        bodies.into_iter().for_each(|body| drop(cluster.put(body)));
        for (name, one) in graph.iter().filter(|_| rng.random_bool(0.5)) {
            cluster.delete(&key(name, one.place), Some(Propagation::Foreground), None);
        }
        let mut waited = BTreeSet::new();
        cluster.settle_with(COLLECTOR, |cluster| {
            let all = || cluster.snapshot.all();
            waited
                .extend(all().filter(|one| super::has_finalizer(one, FOREGROUND)).map(|one| one.key.name.to_string()));
            for (object, reference) in
                all().flat_map(|one| one.meta.owner_references.iter().flatten().map(move |at| (one, at)))
            {
                let leads = graph[&*object.key.name].owners[&reference.uid] == Leads::There;
                let blocks = leads && reference.block_owner_deletion == Some(true) && waited.contains(&reference.uid);
                let gone = cluster.snapshot.by_uid(&reference.uid).is_none();
                assert!(!(in_order && blocks && gone), "seed {seed}: {} went before {}", reference.uid, object.key);
            }
        });
        found(&cluster, seed);
    }
}
