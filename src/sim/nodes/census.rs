//! What runs on all machines, at any moment and at the end.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;

use super::pod_host::PodHost;
use super::users::{NAMESPACE, SOLOS, STATEFUL_PODS};
use crate::cluster::fleet::Fleet;
use crate::cluster::site::Site;
use crate::history::Replicas;
use crate::judge::{self, is_ready};
use crate::mesh::net::Slot;
use crate::mesh::time::SimTime;
use crate::reached;
use shoal_kube::json::list;
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, Scope};
use shoal_plan::cluster::fencing::UNREACHABLE;
use shoal_runtime::{ContainerId, Phase};
use shoal_store::{Record, Store};

/// Breaches that are kept; more say nothing new.
const KEPT: usize = 20;

/// A container that runs.
struct Running {
    slot: Slot,
    pod: String,
    uid: String,
    container: String,
}

/// How often the leader is asked who was declared dead.
const ASK_EVERY: SimTime = SimTime::from_secs(1);

/// What was seen at the last look.
#[derive(Default)]
pub struct Census {
    /// Where each pod that must not run twice was last, and whether its node's process ran there.
    last: BTreeMap<String, (Slot, String, bool)>,
    asked: SimTime,
    /// The running containers of the machines that are awake, and the copies of each at-most-one pod among them.
    containers: Vec<(Slot, ContainerId)>,
    places: BTreeMap<String, BTreeSet<(Slot, String)>>,
}

impl Census {
    /// Looks at all machines: writes down what runs twice and must not, and what pods have met.
    pub fn look(&mut self, fleet: &Fleet) {
        let mut places = std::mem::take(&mut self.places);
        let is_awake = |slot: Slot| fleet.sites.get(slot).is_some_and(|site| !site.asleep);
        let containers = fleet.pod_audit.running.iter().filter(|(slot, _)| is_awake(*slot));
        // Listing the containers with their labels is expensive, and few time slices change them.
        if !containers.clone().eq(&self.containers) {
            self.containers = containers.cloned().collect();
            places.clear();
            for one in running(fleet) {
                if let Some(identity) = identity(&one.pod) {
                    places.entry(identity).or_default().insert((one.slot, format!("{}/{}", one.uid, one.container)));
                }
            }
        }
        for (identity, places) in places.iter().filter(|(_, places)| places.len() > 1) {
            double(fleet, format!("{identity} runs as {places:?} at {:?}", fleet.hand.at()));
        }
        self.compare(fleet, &places);
        self.places = places;
        if fleet.hand.at() >= self.asked + ASK_EVERY {
            self.asked = fleet.hand.at();
            declared(fleet);
        }
    }

    fn compare(&mut self, fleet: &Fleet, places: &BTreeMap<String, BTreeSet<(Slot, String)>>) {
        let mut history = fleet.shared.history.lock();
        let works = |slot: Slot| fleet.sites.get(slot).is_some_and(|site| site.is_up() && !site.frozen);
        for identity in SOLOS {
            let now = places.get(identity).and_then(BTreeSet::first);
            match (self.last.get(identity), now) {
                (Some((_, id, false)), None) => history.reached.note(reached::ENDED, id),
                (Some((before, ..)), Some((slot, id))) if before != slot => history.reached.note(reached::MOVED, id),
                _ => {}
            }
            match now {
                Some((slot, id)) => {
                    let works = works(*slot);
                    if !works {
                        history.reached.note(reached::ALONE, id);
                    }
                    self.last.insert(identity.to_owned(), (*slot, id.clone(), works));
                }
                // Where it was is kept, for where it comes to.
                None => {
                    self.last.entry(identity.to_owned()).and_modify(|(_, _, works)| *works = true);
                }
            }
        }
    }
}

fn double(fleet: &Fleet, what: String) {
    let mut history = fleet.shared.history.lock();
    if history.doubles.is_empty() {
        fleet.shared.trace.note(&what);
    }
    if history.doubles.len() < KEPT {
        history.doubles.push(what);
    }
}

/// Writes down who was declared dead, by the taint.
fn declared(fleet: &Fleet) {
    let Some(store) = fleet.leader() else { return };
    let scope = Scope::resource(id::NODES, None);
    let nodes = store.list(&scope, None, None, 0).map(|page| page.records).unwrap_or_default();
    for record in nodes {
        let node: Value = serde_json::from_slice(&record.value).unwrap_or_default();
        let taints = node.pointer("/spec/taints").and_then(Value::as_array).cloned().unwrap_or_default();
        for taint in taints.iter().filter(|taint| taint["key"] == UNREACHABLE && taint["effect"] == "NoExecute") {
            let which = format!("{} {}", record.key.name, taint["timeAdded"]);
            fleet.shared.history.lock().reached.note(reached::DECLARED, which);
        }
    }
}

fn running(fleet: &Fleet) -> Vec<Running> {
    let mut found = Vec::new();
    for (slot, body) in
        fleet.sites.iter().filter(|site| !site.asleep).filter_map(|site| Some((site.slot, site.body.as_ref()?)))
    {
        let containers = body.machine().containers().into_iter();
        for mut one in containers.filter(|one| matches!(one.phase, Phase::Running { .. })) {
            let mut label = |name: &str| one.labels.remove(name).unwrap_or_default();
            if label("io.kubernetes.pod.namespace") == NAMESPACE {
                found.push(Running {
                    slot,
                    pod: label("io.kubernetes.pod.name"),
                    uid: one.id.pod_uid,
                    container: one.id.container,
                });
            }
        }
    }
    found
}

/// What a pod is that must not run twice.
fn identity(pod: &str) -> Option<String> {
    if STATEFUL_PODS.contains(&pod) {
        return Some(pod.to_owned());
    }
    let (set, _) = pod.split_once('-')?;
    SOLOS.contains(&set).then(|| set.to_owned())
}

/// What is not as it should be once all is quiet: sets without their pods, and containers without theirs.
pub fn unsettled(fleet: &Fleet) -> Vec<String> {
    let Some(store) = fleet.leader() else { return vec!["there is no leader".into()] };
    let objects = objects(&store);
    let wrong = |one: &Replicas| one.ready != one.wanted || one.pods != one.wanted;
    let sets = objects.iter().filter(|(resource, _)| resource == "replicasets");
    let sets = sets.map(|(_, set)| judge::replicas(text(set, "/metadata/name").to_owned(), set, &objects));
    let sets = sets.filter(wrong).map(|one| format!("{one:?}"));
    let pods: BTreeMap<&str, &str> = objects
        .iter()
        .filter(|(resource, _)| resource == "pods")
        .map(|(_, pod)| (text(pod, "/metadata/uid"), text(pod, "/spec/nodeName")))
        .collect_tree();
    let runs = running(fleet);
    let strays =
        runs.iter().filter(|one| pods.get(one.uid.as_str()).copied() != Some(format!("n{}", one.slot).as_str()));
    let strays = strays.map(|one| format!("{} of {} runs on n{}", one.uid, one.pod, one.slot));
    let lacking = pods.iter().filter(|(uid, _)| !runs.iter().any(|one| one.uid == **uid));
    let lacking = lacking.map(|(uid, node)| format!("{uid} does not run on {node}"));
    let odd =
        objects.iter().filter(|(resource, _)| resource == "pods").map(|(_, pod)| pod).filter(|pod| !is_ready(pod));
    let odd = odd.map(|pod| format!("{}: {}, {}", text(pod, "/metadata/name"), pod["metadata"], pod["status"]));
    let missing = SOLOS.iter().chain(&STATEFUL_PODS).filter(|name| !runs.iter().any(|one| one.pod.starts_with(**name)));
    let missing = missing.map(|name| format!("nothing of {name} runs"));
    sets.chain(strays).chain(lacking).chain(missing).chain(odd).collect()
}

/// What machines have of pods that do not exist or are bound to another. Nobody can say that while a pod cannot be read:
/// whatever is there may be its.
pub fn leftovers(fleet: &Fleet) -> Vec<String> {
    let Some(store) = fleet.leader() else { return vec!["there is no leader".into()] };
    let pods = store.list(&Scope::resource(id::PODS, None), None, None, 0).map(|page| page.records).unwrap_or_default();
    let read = |record: &Arc<Record>| {
        let pod: Value = serde_json::from_slice(&record.value).ok()?;
        Some((text(&pod, "/metadata/uid").to_owned(), text(&pod, "/spec/nodeName").to_owned()))
    };
    let Some(pods) = pods.iter().map(read).collect::<Option<BTreeMap<_, _>>>() else { return Vec::new() };
    let of_machine = |site: &Site| {
        let held = site.body.iter().flat_map(PodHost::holdings);
        let strays = held.filter(|one| pods.get(&one.pod).is_none_or(|node| *node != *site.name.0));
        strays.map(|one| format!("{} has {} of {}", site.name, one.what, one.pod)).collect::<Vec<_>>()
    };
    fleet.sites.iter().flat_map(of_machine).collect()
}

/// The writes that a full pass of every controller plans, on the node that runs it.
pub fn pending_writes(fleet: &Fleet) -> Vec<String> {
    let of_node = |site: &Site| {
        let node = site.node()?;
        let now = site.clock.shows(fleet.hand.at());
        Some(node.controllers.pending_writes(Some(&*site.name.0), &node.cache.snapshot(), now))
    };
    fleet.sites.iter().filter_map(of_node).flatten().collect()
}

/// Whether the ready endpoints of the Service `name` are exactly the running pods of the workload with that name.
pub fn has_exact_endpoints(fleet: &Fleet, name: &str) -> bool {
    let objects = fleet.leader().map(|store| objects(&store)).unwrap_or_default();
    let slices = objects.iter().filter(|(resource, slice)| {
        resource == "endpointslices" && text(slice, "/metadata/labels/kubernetes.io~1service-name") == name
    });
    let endpoints = slices.flat_map(|(_, slice)| list(slice, "/endpoints"));
    let ready = endpoints.filter(|endpoint| endpoint.pointer("/conditions/ready") == Some(&Value::Bool(true)));
    let ready: BTreeSet<String> = ready.map(|endpoint| text(endpoint, "/targetRef/uid").to_owned()).collect_tree();
    let pods = running(fleet).into_iter().filter(|container| container.pod.starts_with(name));
    ready == pods.map(|container| container.uid).collect_tree::<BTreeSet<_>>()
}

/// Every object of the users, with its resource.
fn objects(store: &Store) -> Vec<(String, Value)> {
    let records = store.list(&Scope::ALL, None, None, 0).map(|page| page.records).unwrap_or_default();
    let ours = records.iter().filter(|record| *record.key.namespace == *NAMESPACE);
    let read = |record: &Arc<Record>| {
        let resource = record.key.resource.split('.').next().unwrap_or_default();
        Some((resource.to_owned(), serde_json::from_slice(&record.value).ok()?))
    };
    ours.filter_map(read).collect()
}

fn text<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}
