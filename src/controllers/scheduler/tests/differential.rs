//! Random clusters with every feature mixed, decided by the engine and by the reference: feasible sets and scores are equal.
//!
//! `SCHEDULER_DECISIONS` says how many decisions are compared (2,000). With `SCHEDULER_PRINT` the first case of each cluster is
//! printed as a line of JSON, for another scheduler to decide.

use std::collections::{BTreeMap, BTreeSet};

use rand::{RngExt as _, SeedableRng};
use rand_chacha::ChaCha12Rng;
use serde_json::{Value, json};

use super::reference::{HOST, PREFERRED, REQUIRED, Reference, ZONE};
use super::with;
use crate::scheduler::plugins::{Inputs, PLUGINS, Reservation};
use crate::scheduler::{SchedulerIndex, explain, profile::Profile, round::Round};
use crate::tests::{TestCluster, node, pod};

/// Decisions in one cluster. Each sees the pods of those before it.
const ROUND: u64 = 20;

struct Dice(ChaCha12Rng);

impl Dice {
    fn of<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.0.random_range(0..choices.len())].clone()
    }

    /// Null otherwise, which a merge patch leaves out.
    fn sometimes<T: Into<Value>>(&mut self, percent: u32, make: impl FnOnce(&mut Self) -> T) -> Value {
        if self.0.random_ratio(percent, 100) { make(self).into() } else { Value::Null }
    }

    /// One or two, sometimes.
    fn some(&mut self, percent: u32, make: impl Fn(&mut Self) -> Value) -> Value {
        self.sometimes(percent, |d| (0..d.of(&[1, 1, 2])).map(|_| with(json!({}), make(d))).collect::<Vec<_>>())
    }

    fn node(&mut self, nth: usize) -> Value {
        let plain =
            node(&format!("n{nth:02}"), self.of(&["2", "8", "31"]), self.of(&["3Gi", "16Gi"]), self.of(&[6, 110, 110]));
        let labels = json!({ ZONE: self.sometimes(85, |d| d.of(&["a", "b", "c"])), "rack": self.sometimes(80, |d| d.of(&["1", "2", "3", "4"])) });
        let taints =
            self.some(30, |d| json!({ "key": d.of(&["s", "t"]), "value": d.of(&["1", "2"]), "effect": d.effect() }));
        let images = self.some(60, |d| {
            let (name, megabytes) = d.of(&[("small:1", 90), ("large:1", 1900_i64)]);
            json!({ "names": [name], "sizeBytes": megabytes << 20 })
        });
        let room = json!({ "example.com/gpu": self.sometimes(40, |_| "2"), "ephemeral-storage": "3Gi" });
        let features = self.sometimes(70, |_| json!(["RestartAllContainersOnContainerExits"]));
        let spec = json!({ "taints": taints, "unschedulable": self.sometimes(5, |_| true) });
        let status = json!({ "images": images, "allocatable": room, "declaredFeatures": features });
        with(plain, json!({ "metadata": { "labels": labels }, "spec": spec, "status": status }))
    }

    fn effect(&mut self) -> &'static str {
        self.of(&["NoSchedule", "NoExecute", "PreferNoSchedule", "PreferNoSchedule"])
    }

    fn container(&mut self) -> Value {
        let requests = json!({
            "cpu": self.sometimes(60, |d| d.of(&["0", "50m", "700m"])), "memory": self.sometimes(60, |d| d.of(&["64Mi", "1Gi"])),
            "example.com/gpu": self.sometimes(4, |_| "1"), "ephemeral-storage": self.sometimes(5, |_| "2Gi"),
        });
        json!({ "name": "c", "image": self.of(&["small:1", "large:1", "other:1"]), "resources": { "requests": requests } })
    }

    fn main_container(&mut self) -> Value {
        let address = ["0.0.0.0", "127.0.0.1", "127.0.0.2"];
        let ports = self.some(10, |d| {
            json!({ "containerPort": 80, "hostPort": d.of(&[80, 81]), "protocol": d.of(&["TCP", "UDP"]), "hostIP": d.of(&address) })
        });
        let rules = self.some(3, |_| json!({ "action": "RestartAllContainers" }));
        with(self.container(), json!({ "ports": ports, "restartPolicyRules": rules }))
    }

    fn expression(&mut self, key: &str, operators: &[&str]) -> Value {
        let operator = self.of(operators);
        json!({ "key": key, "operator": operator, "values": (!operator.contains("Exist")).then(|| [self.of(&["1", "2", "3"])]) })
    }

    fn node_term(&mut self) -> Value {
        let name = |d: &mut Self| json!([{ "key": "metadata.name", "operator": d.of(&["In", "NotIn"]), "values": [d.of(&["n00", "n01"])] }]);
        let operators = ["In", "NotIn", "Exists", "DoesNotExist", "Gt", "Lt"];
        json!({ "matchExpressions": self.some(100, |d| d.expression("rack", &operators)), "matchFields": self.sometimes(20, name) })
    }

    /// What terms of affinity and constraints of spreading have in common.
    fn rule(&mut self) -> Value {
        let selector = json!({
            "matchLabels": self.sometimes(75, |d| json!({ "app": d.of(&["1", "2", "3"]) })),
            "matchExpressions": self.some(25, |d| d.expression("tier", &["In", "NotIn", "Exists", "DoesNotExist"])),
        });
        let keys = self.sometimes(20, |_| json!(["revision"]));
        json!({ "topologyKey": self.of(&[HOST, HOST, ZONE, "rack"]), "labelSelector": self.sometimes(96, |_| selector), "matchLabelKeys": keys })
    }

    fn term(&mut self) -> Value {
        let more = json!({
            "namespaces": self.sometimes(20, |d| json!([d.of(&["default", "other"])])),
            "namespaceSelector": self.sometimes(20, |d| d.of(&[json!({}), json!({ "matchLabels": { "team": "other" } })])),
            "mismatchLabelKeys": self.sometimes(10, |_| json!(["tier"])),
        });
        with(self.rule(), more)
    }

    fn terms(&mut self) -> Value {
        json!({ REQUIRED: self.some(12, Self::term), PREFERRED: self.some(20, |d| json!({ "weight": d.of(&[1, 30, 100]), "podAffinityTerm": d.term() })) })
    }

    fn constraint(&mut self) -> Value {
        let [labels, taints] = [(); 2].map(|()| self.sometimes(50, |d| d.of(&["Honor", "Ignore"])));
        let more = json!({
            "maxSkew": self.of(&[1, 2, 4]), "whenUnsatisfiable": self.of(&["DoNotSchedule", "ScheduleAnyway"]),
            "minDomains": self.sometimes(20, |_| 4), "nodeAffinityPolicy": labels, "nodeTaintsPolicy": taints,
        });
        with(self.rule(), more)
    }

    fn toleration(&mut self) -> Value {
        let kind = self.of(&[
            json!({ "operator": "Exists" }),
            json!({ "key": "s", "operator": "Exists" }),
            json!({ "key": "t", "value": "1" }),
        ]);
        with(kind, json!({ "effect": self.sometimes(50, Self::effect) }))
    }

    fn template(&mut self) -> Value {
        let [app, tier, revision] = [95, 60, 60].map(|percent| self.sometimes(percent, |d| d.of(&["1", "2", "3"])));
        let owner =
            json!([{ "apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "set", "uid": "set", "controller": true }]);
        let metadata = json!({
            "namespace": self.of(&["default", "default", "other"]), "ownerReferences": (app == "1").then_some(owner),
            "labels": { "app": app, "tier": tier, "revision": revision },
        });
        let of_nodes = json!({
            REQUIRED: self.sometimes(20, |d| json!({ "nodeSelectorTerms": d.some(100, Self::node_term) })),
            PREFERRED: self.some(25, |d| json!({ "weight": d.of(&[1, 40]), "preference": d.node_term() })),
        });
        let spec = json!({
            "containers": self.some(100, Self::main_container),
            "initContainers": self.some(20, |d| with(d.container(), json!({ "restartPolicy": d.sometimes(50, |_| "Always") }))),
            "overhead": self.sometimes(10, |_| json!({ "cpu": "120m" })),
            "nodeSelector": self.sometimes(10, |d| json!({ ZONE: d.of(&["a", "b"]) })),
            "tolerations": self.some(40, Self::toleration),
            "topologySpreadConstraints": self.some(35, Self::constraint),
            "affinity": { "nodeAffinity": of_nodes, "podAffinity": self.terms(), "podAntiAffinity": self.terms() },
        });
        with(pod("", json!({})), json!({ "metadata": metadata, "spec": spec }))
    }

    fn cluster(&mut self, templates: &[Value]) -> Reference {
        let count = self.of(&[3, 5, 8, 8, 12, 12, 20, 60]);
        let mut nodes: Vec<_> = (0..count).map(|nth| (self.node(nth), Vec::new())).collect();
        for nth in 0..self.0.random_range(0..=count * 5) {
            let (node, pods) = &mut nodes[self.0.random_range(0..count)];
            let metadata = json!({ "name": format!("old-{nth}"), "deletionTimestamp": self.sometimes(8, |_| "2026-11-20T00:00:00Z") });
            pods.push(with(
                self.of(templates),
                json!({ "metadata": metadata, "spec": { "nodeName": node["metadata"]["name"] } }),
            ));
        }
        let namespace = |name| json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": name, "labels": { "team": name } } });
        let selecting = |version, kind, name, selector| json!({ "apiVersion": version, "kind": kind, "metadata": { "name": name, "namespace": "default" }, "spec": { "selector": selector } });
        let service = selecting("v1", "Service", "web", json!({ "tier": "1" }));
        let set = selecting("apps/v1", "ReplicaSet", "set", json!({ "matchLabels": { "app": "1" } }));
        Reference { nodes, others: vec![namespace("default"), namespace("other"), service, set] }
    }
}

/// Notes in `met` which plugins refused a node, and which told two nodes apart.
fn compare(seed: u64, met: &mut BTreeSet<(&'static str, &'static str)>) {
    let mut dice = Dice(ChaCha12Rng::seed_from_u64(seed));
    let templates: Vec<Value> = (0..10).map(|_| dice.template()).collect();
    let (mut reference, mut cluster) = (dice.cluster(&templates[3..]), TestCluster::new());
    cluster.snapshot.keep::<SchedulerIndex>();
    let objects =
        reference.nodes.iter().flat_map(|(node, pods)| [node].into_iter().chain(pods)).chain(&reference.others);
    let objects: Vec<Value> = objects.cloned().collect();
    objects.iter().for_each(|object| drop(cluster.put(object.clone())));
    let new = (0..ROUND).map(|nth| with(dice.of(&templates), json!({ "metadata": { "name": format!("new-{nth}") } })));
    let new: Vec<_> = new.map(|pod| (cluster.put(pod.clone()), pod)).collect();
    if std::env::var_os("SCHEDULER_PRINT").is_some() {
        println!("{}", json!({ "objects": objects, "pod": new[0].1, "scores": reference.decide(&new[0].1) }));
    }
    let (snapshot, index, profile) =
        (&cluster.snapshot, &*cluster.snapshot.projection::<SchedulerIndex>(), &Profile::default());
    let mut round = Round::new(index, snapshot).unwrap();
    for (key, pod) in new {
        let demand = index.demand(&key).unwrap().unwrap();
        let evaluation = round.evaluate(Inputs { demand, profile, snapshot, index }, None);
        let (scores, expected) = (explain::scores(&evaluation, &round.nodes), reference.decide(&pod));
        let totals: BTreeMap<_, _> = scores.iter().map(|score| (score.node.clone(), score.total)).collect();
        // A node without a rival is not scored in full.
        let agree = totals == expected || expected.len() == 1 && totals.keys().eq(expected.keys());
        assert!(agree, "seed {seed}: {pod}\n{scores:?}\n{expected:?}");
        met.extend(evaluation.diagnosis(&round.nodes).refused.iter().map(|(name, _)| (*name, "filter")));
        let parts = scores.iter().flat_map(|score| &score.parts).filter(|part| !scores[0].parts.contains(part));
        met.extend(parts.map(|(name, _)| (*name, "score")));
        let best = evaluation.best(&round.nodes, &mut dice.0);
        assert_eq!(best.map(|at| &expected[round.nodes.name(at)]), expected.values().max());
        round.keep(evaluation);
        if let Some(at) = best {
            round.reserve(Reservation {
                at,
                pod: &demand.placed(snapshot.get(&key).unwrap()),
                delta: 1,
                nominated: false,
            });
            reference.nodes[at].1.push(pod);
        }
    }
}

#[test]
fn the_engine_decides_as_the_reference_does() {
    let decisions: u64 = std::env::var("SCHEDULER_DECISIONS").map_or(2_000, |count| count.parse().unwrap());
    let mut met = BTreeSet::new();
    (0..decisions / ROUND).for_each(|seed| compare(seed, &mut met));
    // The volume plugins are tested with the volume controller; `DynamicResources` has its own reference.
    for row in PLUGINS.iter().filter(|row| !row.name.contains("Volume") && row.name != "DynamicResources") {
        assert_eq!(
            ["filter", "score"].map(|part| met.contains(&(row.name, part))),
            [row.filters, row.weight > 0],
            "{}",
            row.name
        );
    }
}
