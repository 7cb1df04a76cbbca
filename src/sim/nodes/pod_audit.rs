//! Audit of harm to workloads: containers that stop without cause, and live nodes that are declared dead or lose their pods.
//!
//! The audit compares committed objects with the true state of the machines and the network. It shares no code with the
//! failure policy that it checks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::Value;

use super::reachability::Reachability;
use crate::cluster::fleet::Fleet;
use crate::cluster::site::Site;
use crate::mesh::net::Slot;
use shoal_kube::json::{at, list, text};
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, Revision, Scope};
use shoal_plan::cluster::restore;
use shoal_runtime::{ContainerId, Phase};
use shoal_store::Store;

/// A node that has been live and reachable for this long must be left alone. It covers a redial after a healed link, the
/// node's status update and the removal of its taints.
const RECOVERS_WITHIN: Duration = Duration::from_secs(12);
/// Reasons of the `DisruptionTarget` condition that blame the pod's node.
const EVICTION_REASONS: [&str; 2] = ["DeletionByTaintManager", "DeletionByPodGC"];
/// Maximum number of violations retained for each invariant.
const MAX_VIOLATIONS: usize = 20;

/// The last committed state of a pod.
#[derive(Debug, Clone, Default)]
pub struct AuditedPod {
    /// `metadata.name`.
    pub name: String,
    /// `spec.nodeName`.
    pub node: String,
    /// Whether the pod opted into fencing.
    pub fenced: bool,
    /// Whether its deletion has started or finished.
    pub deleted: bool,
    /// Whether a client has set or is setting a final phase, so that its containers may stop.
    pub ended_by_client: bool,
    /// `Succeeded` or `Failed`, once that is committed.
    pub final_phase: Option<String>,
    evicted: bool,
}

/// Follows pods, nodes and containers through a run.
#[derive(Default)]
pub struct PodAudit {
    /// Every pod that has existed, by UID.
    pub pods: BTreeMap<String, AuditedPod>,
    /// The running containers of all machines.
    pub running: BTreeSet<(Slot, ContainerId)>,
    /// Nodes whose `Ready` condition is `Unknown`.
    pub declared: BTreeSet<String>,
    /// Nodes whose `Ready` condition is not `True`.
    pub not_ready: BTreeSet<String>,
    /// How many times a node has become `Unknown`.
    pub declarations: usize,
    revision: Revision,
    /// Revision and UID of each existing pod and node.
    versions: BTreeMap<ObjectKey, (Revision, String)>,
    reachability: Reachability,
}

impl PodAudit {
    /// Records the violations since the last call in the run's history.
    pub fn look(&mut self, fleet: &Fleet) {
        let replicas = fleet.sites.iter().filter_map(Site::store).filter(|store| !store.is_worker());
        let newest = replicas.max_by_key(Store::revision).filter(|store| store.revision() > self.revision);
        self.reachability.update(fleet, newest.is_some());
        if let Some(store) = newest {
            self.read_objects(&store, fleet);
        }
        let running = running_containers(fleet);
        for (slot, container) in self.running.difference(&running) {
            if let Some(pod) =
                self.pods.get(&container.pod_uid).filter(|pod| !pod.fenced && !pod.deleted && !pod.ended_by_client)
            {
                let what = format!("container {container} of pod {} stopped on n{slot}", pod.name);
                record(fleet, &mut fleet.shared.history.lock().stopped_containers, &what);
            }
        }
        self.running = running;
    }

    /// Forgets the containers of a machine that has lost power.
    pub fn power_lost(&mut self, slot: Slot) {
        self.running.retain(|(on, _)| *on != slot);
    }

    /// The running containers, each with its machine and its pod.
    pub fn containers(&self) -> impl Iterator<Item = (Slot, &ContainerId, &AuditedPod)> {
        self.running.iter().filter_map(|(slot, id)| Some((*slot, id, self.pods.get(&id.pod_uid)?)))
    }

    fn read_objects(&mut self, store: &Store, fleet: &Fleet) {
        let pages = [id::NODES, id::PODS].map(|kind| store.list(&Scope::resource(kind, None), None, None, 0));
        let [Ok(nodes), Ok(pods)] = pages else { return };
        self.revision = store.revision();
        if store.get(&restore::mark_key()).is_some() {
            // A restore returns pods to their phases in the backup.
            self.pods.values_mut().for_each(|pod| pod.final_phase = None);
        }
        let mut before = std::mem::take(&mut self.versions);
        for stored in nodes.records.iter().chain(&pods.records) {
            if let Some(version) = before.get(&stored.key).filter(|(revision, _)| *revision == stored.modified) {
                self.versions.insert(stored.key.clone(), version.clone());
                before.remove(&stored.key);
                continue;
            }
            let object: Value = serde_json::from_slice(&stored.value).unwrap_or_default();
            let uid = text(&object, "/metadata/uid").to_owned();
            if before.get(&stored.key).is_some_and(|(_, known)| *known == uid) {
                before.remove(&stored.key);
            }
            if stored.key.is(id::PODS) {
                self.read_pod(&uid, &object, fleet);
            } else {
                self.read_node(&stored.key.name, &object, fleet);
            }
            self.versions.insert(stored.key.clone(), (stored.modified, uid));
        }
        for (_, uid) in before.into_values() {
            self.pods.entry(uid).and_modify(|pod| (pod.deleted, pod.final_phase) = (true, None));
        }
    }

    fn read_pod(&mut self, uid: &str, object: &Value, fleet: &Fleet) {
        let pod = self.pods.entry(uid.to_owned()).or_default();
        text(object, "/metadata/name").clone_into(&mut pod.name);
        text(object, "/spec/nodeName").clone_into(&mut pod.node);
        pod.fenced = at(object, "/metadata/annotations").get("shoal.dev/at-most-one").is_some_and(|on| on == "true");
        // A restore can bring back a deleted pod with its UID.
        pod.deleted = !at(object, "/metadata/deletionTimestamp").is_null();
        let phase = text(object, "/status/phase");
        if let Some(before) = pod.final_phase.take().filter(|before| before != phase) {
            let what = format!("pod {} went from {before} to {phase}", pod.name);
            record(fleet, &mut fleet.shared.history.lock().left_final_phases, &what);
        }
        pod.final_phase = ["Succeeded", "Failed"].contains(&phase).then(|| phase.to_owned());
        let reason = text(condition(object, "DisruptionTarget"), "/reason");
        if EVICTION_REASONS.contains(&reason) && !std::mem::replace(&mut pod.evicted, true) {
            let (node, what) = (pod.node.clone(), format!("pod {} is evicted ({reason})", pod.name));
            self.check_node_was_unreachable(&node, &what, fleet);
        }
    }

    fn read_node(&mut self, name: &str, object: &Value, fleet: &Fleet) {
        let ready = text(condition(object, "Ready"), "/status");
        if ready == "True" {
            self.not_ready.remove(name);
        } else {
            self.not_ready.insert(name.to_owned());
        }
        if ready != "Unknown" {
            if self.declared.remove(name) {
                fleet.shared.trace.note(format!("{name} reports its status again"));
            }
        } else if self.declared.insert(name.to_owned()) {
            self.declarations += 1;
            self.check_node_was_unreachable(name, "the node is declared dead", fleet);
        }
    }

    fn check_node_was_unreachable(&self, node: &str, what: &str, fleet: &Fleet) {
        let site = fleet.sites.iter().find(|site| *site.name.0 == *node);
        let reachable = site.map_or(Duration::ZERO, |site| self.reachability.duration(site.slot, fleet.hand.at()));
        if reachable >= RECOVERS_WITHIN {
            let what = format!("{node} has been live and reachable for {reachable:?}, but {what}");
            record(fleet, &mut fleet.shared.history.lock().wrong_evictions, &what);
        } else {
            fleet.shared.trace.note(format!("{node}: {what}"));
        }
    }
}

fn running_containers(fleet: &Fleet) -> BTreeSet<(Slot, ContainerId)> {
    let hosts = fleet.sites.iter().filter_map(|site| Some((site.slot, site.body.as_ref()?)));
    let all = hosts.flat_map(|(slot, host)| host.machine().containers().into_iter().map(move |state| (slot, state)));
    all.filter(|(_, state)| matches!(state.phase, Phase::Running { .. }))
        .map(|(slot, state)| (slot, state.id))
        .collect_tree()
}

fn condition<'a>(object: &'a Value, kind: &str) -> &'a Value {
    list(object, "/status/conditions").iter().find(|one| text(one, "/type") == kind).unwrap_or(&Value::Null)
}

fn record(fleet: &Fleet, violations: &mut Vec<String>, what: &str) {
    if violations.len() < MAX_VIOLATIONS {
        fleet.shared.trace.note(what);
        violations.push(format!("{what} at {:?}", fleet.hand.at()));
    }
}
