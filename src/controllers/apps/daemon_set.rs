//! DaemonSets: one pod on each eligible node. Pods name their node by affinity, and the scheduler binds them.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::{DaemonSet, DaemonSetSpec, DaemonSetStatus};
use k8s_openapi::api::core::v1::{Node, PodSpec, Toleration};
use rand::Rng;
use serde_json::json;

use super::history::{Revisions, TemplateRevision};
use super::start_order;
use crate::workload::{self, SeenPod};
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, SharedSort as _, Timestamp};
use shoal_plan::{Command, Controller, Follows, Plan, Snapshot, node_match, readiness, write};
use shoal_plan::{owner, select};

const GENERATION_LABEL: &str = "pod-template-generation";
const GENERATION: &str = "deprecated.daemonset.template.generation";
/// Taints below `node.kubernetes.io/` that every daemon tolerates.
const TOLERATED: [(&str, &str); 6] = [
    ("not-ready", "NoExecute"),
    ("unreachable", "NoExecute"),
    ("disk-pressure", "NoSchedule"),
    ("memory-pressure", "NoSchedule"),
    ("pid-pressure", "NoSchedule"),
    ("unschedulable", "NoSchedule"),
];

/// Keeps the pods of DaemonSets.
#[derive(Debug, Default)]
pub struct DaemonSets;

impl Controller for DaemonSets {
    fn name(&self) -> &'static str {
        "daemonset-controller"
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[id::DAEMON_SETS, id::CONTROLLER_REVISIONS, id::PODS, id::NODES])
    }

    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        if object.key.is(id::NODES) {
            return snapshot.list(id::DAEMON_SETS, None).map(|set| set.key.clone()).collect();
        }
        workload::marks(object, id::DAEMON_SETS, snapshot)
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        now: Timestamp,
        rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let Some(set) = snapshot.get(key).filter(|set| !start_order::holds(set)) else { return Ok(Plan::default()) };
        let view = set.view::<DaemonSet>()?;
        let Some(spec) = Some(&view.spec).filter(|_| !set.is_terminating()) else { return Ok(Plan::default()) };
        let selector = select::of_object(&spec.selector);
        let claim = owner::claim(set, &selector, id::PODS, snapshot)?;
        let mut plan = Plan::of(claim.commands);
        let revisions = Revisions::sync(set, &selector, snapshot, &mut plan.commands)?;
        let Some(revisions) = revisions.filter(|_| plan.commands.is_empty()) else { return Ok(plan) };
        let daemons = Daemons { set, spec, pod_spec: with_tolerations(spec), newest: &revisions.newest, now };
        let slots = daemons.slots(&claim.owned, snapshot, &mut plan)?;
        let seen = view.status.clone().unwrap_or_default();
        let status = DaemonSetStatus { observed_generation: set.meta.generation, ..count(&slots, &seen) };
        if status != seen {
            plan.commands.push(write::status(set, &status, &[])?);
        }
        let changes = Changes::of(&slots, strategy(spec, status.desired_number_scheduled));
        for daemon in changes.delete.into_iter().take(write::BURST) {
            plan.commands.extend(workload::delete_pod(set, &daemon.seen.object));
        }
        daemons.clear_ended(&slots, &mut plan);
        for node in changes.create.into_iter().take(workload::burst_size(&revisions.newest.template)) {
            plan.commands.extend(daemons.create(node, rng)?);
        }
        plan.commands.extend(revisions.trim(spec.revision_history_limit, &claim.owned, ""));
        Ok(plan)
    }
}

/// A set, and the pods that it asks for.
struct Daemons<'a> {
    set: &'a Object,
    spec: &'a DaemonSetSpec,
    pod_spec: PodSpec,
    newest: &'a TemplateRevision,
    now: Timestamp,
}

/// A node with the set's pods on it.
#[derive(Default)]
struct Slot {
    /// A pod should be started here.
    eligible: bool,
    /// A pod that is here may stay.
    may_stay: bool,
    /// Available ones first, then bound ones, then the oldest.
    active: Vec<Daemon>,
    /// Ended or being deleted.
    leaving: Vec<SeenPod>,
}

type Slots = BTreeMap<String, Slot>;

struct Daemon {
    seen: SeenPod,
    updated: bool,
    available: bool,
}

/// How old pods are replaced, and on how many nodes at once.
#[derive(Clone, Copy)]
enum Strategy {
    OnDelete,
    DeleteFirst(usize),
    Surge(usize),
}

#[derive(Default)]
struct Changes<'s> {
    create: Vec<&'s str>,
    delete: Vec<&'s Daemon>,
}

impl Daemons<'_> {
    fn slots(&self, pods: &[Arc<Object>], snapshot: &Snapshot, plan: &mut Plan) -> Result<Slots, DecodeError> {
        let mut slots = Slots::new();
        for node in snapshot.stored_under(id::NODES.plural) {
            slots.insert(node.key.name.to_string(), self.slot(node)?);
        }
        let mut pods: Vec<_> = pods.iter().filter(|pod| pod.is_readable()).collect();
        pods.shared_sort_by_key(|pod| (pod.pod_node().is_none(), workload::created(pod)));
        let generation = select::annotation(self.set, GENERATION);
        for pod in pods {
            let seen = SeenPod::read(pod)?;
            let Some(node) = target(&seen) else { continue };
            let slot = slots.entry(node.to_owned()).or_default();
            if readiness::is_active(&seen.pod) {
                let updated =
                    self.newest.made(pod) || generation.is_some() && select::label(pod, GENERATION_LABEL) == generation;
                let available = seen.is_available(workload::seconds(self.spec.min_ready_seconds), self.now, plan);
                slot.active.push(Daemon { seen, updated, available });
            } else {
                slot.leaving.push(seen);
            }
        }
        slots.values_mut().for_each(|slot| slot.active.shared_sort_by_key(|daemon| !daemon.available));
        Ok(slots)
    }

    fn slot(&self, object: &Object) -> Result<Slot, DecodeError> {
        if !object.is_readable() {
            return Ok(Slot { may_stay: true, ..Slot::default() });
        }
        let (node, spec, name) = (object.view::<Node>()?, &self.pod_spec, &*object.key.name);
        let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default();
        let may_stay = spec.node_name.as_deref().is_none_or(|only| only.is_empty() || only == name)
            && node_match::selects(spec, name, object.meta.labels.as_ref().unwrap_or(&BTreeMap::new()))
            && node_match::untolerated(spec, taints, &["NoExecute"]).is_none();
        let eligible = may_stay && node_match::untolerated(spec, taints, &["NoSchedule"]).is_none();
        Ok(Slot { eligible, may_stay, ..Slot::default() })
    }

    fn clear_ended(&self, slots: &Slots, plan: &mut Plan) {
        let leaving = slots.iter().flat_map(|(node, slot)| slot.leaving.iter().map(move |pod| (node, pod)));
        for (node, pod) in leaving.filter(|(_, pod)| !pod.object.is_terminating()).take(write::BURST) {
            if !plan.waits(pod.until_recreated(self.now)) {
                let ObjectKey { namespace, name, .. } = &pod.object.key;
                let message = format!("Found failed daemon pod {namespace}/{name} on node {node}, will try to kill it");
                plan.commands.extend(workload::delete_pod(self.set, &pod.object));
                plan.commands.push(write::event(self.set, true, "FailedDaemonPod", message));
            }
        }
    }

    fn create(&self, node: &str, rng: &mut dyn Rng) -> Result<[Command; 2], DecodeError> {
        let mut body = self.newest.pod_body(self.set);
        if let Some(generation) = select::annotation(self.set, GENERATION) {
            write::set_at(&mut body, &["metadata", "labels", GENERATION_LABEL], generation);
        }
        write::set_at(&mut body, &["spec", "tolerations"], write::to_value(self.set, &self.pod_spec.tolerations)?);
        let term = json!({ "matchFields": [{ "key": "metadata.name", "operator": "In", "values": [node] }] });
        let required = ["spec", "affinity", "nodeAffinity", "requiredDuringSchedulingIgnoredDuringExecution"];
        write::set_at(&mut body, &required, json!({ "nodeSelectorTerms": [term] }));
        Ok(workload::create_pod(self.set, body, "-", rng))
    }
}

impl<'s> Changes<'s> {
    fn of(slots: &'s Slots, strategy: Strategy) -> Self {
        let mut changes = Self::default();
        // Nodes that use up the budget of an update, and those that wait for it with an available old pod.
        let (mut busy, mut waiting) = (0, Vec::new());
        let surges = matches!(strategy, Strategy::Surge(_));
        for (node, slot) in slots {
            let (old, new) = changes.keep(slot, surges);
            match (old, new) {
                (Some(old), Some(new)) if new.available || !old.available => changes.delete.push(old),
                (Some(_), Some(_)) => busy += 1,
                (Some(old), None) if old.available => waiting.push((node, slot, old)),
                (Some(old), None) => {
                    changes.replace(node, slot, old, strategy);
                    busy += usize::from(!surges);
                }
                (None, Some(new)) => busy += usize::from(!surges && !new.available),
                (None, None) if slot.eligible => {
                    changes.create.extend(slot.leaving.is_empty().then_some(node.as_str()));
                    busy += usize::from(!surges);
                }
                (None, None) => {}
            }
        }
        if let Strategy::DeleteFirst(budget) | Strategy::Surge(budget) = strategy {
            for (node, slot, old) in waiting.into_iter().take(budget.saturating_sub(busy)) {
                changes.replace(node, slot, old, strategy);
            }
        }
        changes
    }

    /// The old and the new pod that a node keeps, both only during a surge. All others are deleted.
    fn keep(&mut self, slot: &'s Slot, surges: bool) -> (Option<&'s Daemon>, Option<&'s Daemon>) {
        let (mut old, mut new) = (None, None);
        for (nth, daemon) in slot.active.iter().enumerate() {
            let place = if daemon.updated { &mut new } else { &mut old };
            if slot.may_stay && place.is_none() && (surges || nth == 0) {
                *place = Some(daemon);
            } else {
                self.delete.push(daemon);
            }
        }
        (old, new)
    }

    fn replace(&mut self, node: &'s str, slot: &Slot, old: &'s Daemon, strategy: Strategy) {
        match strategy {
            Strategy::OnDelete => {}
            Strategy::Surge(_) if slot.eligible => self.create.extend(slot.leaving.is_empty().then_some(node)),
            Strategy::Surge(_) | Strategy::DeleteFirst(_) => self.delete.push(old),
        }
    }
}

fn strategy(spec: &DaemonSetSpec, desired: i32) -> Strategy {
    let strategy = spec.update_strategy.clone().unwrap_or_default();
    let rolling = strategy.rolling_update.unwrap_or_default();
    let nodes = |limit| workload::count(workload::share(Some(&limit), desired, true));
    match rolling.max_surge.map_or(0, nodes) {
        _ if strategy.type_.as_deref() == Some("OnDelete") => Strategy::OnDelete,
        0 => Strategy::DeleteFirst(rolling.max_unavailable.map_or(1, nodes).max(1)),
        surge => Strategy::Surge(surge),
    }
}

/// Counts nodes, each by its first pod.
fn count(slots: &Slots, seen: &DaemonSetStatus) -> DaemonSetStatus {
    let eligible = || slots.values().filter(|slot| slot.eligible);
    let pods = || eligible().filter_map(|slot| slot.active.first());
    let available = pods().filter(|pod| pod.available).count();
    DaemonSetStatus {
        desired_number_scheduled: write::counter(eligible().count()),
        current_number_scheduled: write::counter(pods().count()),
        number_misscheduled: write::counter(
            slots.values().filter(|slot| !slot.eligible && !slot.active.is_empty()).count(),
        ),
        number_ready: write::counter(pods().filter(|pod| readiness::is_ready(&pod.seen.pod)).count()),
        updated_number_scheduled: write::nonzero(pods().filter(|pod| pod.updated).count()),
        number_available: write::nonzero(available),
        number_unavailable: write::nonzero(eligible().count() - available),
        ..seen.clone()
    }
}

fn with_tolerations(spec: &DaemonSetSpec) -> PodSpec {
    let mut pod = spec.template.spec.clone().unwrap_or_default();
    let network = (pod.host_network == Some(true)).then_some(("network-unavailable", "NoSchedule"));
    let all = pod.tolerations.get_or_insert_default();
    for (name, effect) in TOLERATED.into_iter().chain(network) {
        let (key, effect) = (Some(format!("node.kubernetes.io/{name}")), Some(effect.to_owned()));
        all.retain(|own| own.key != key || own.effect != effect);
        all.push(Toleration { key, effect, operator: Some("Exists".into()), ..Toleration::default() });
    }
    pod
}

/// The node that a pod is on, or was made for.
fn target(seen: &SeenPod) -> Option<&str> {
    seen.object.pod_node().or_else(|| {
        let affinity = seen.pod.spec.as_ref()?.affinity.as_ref()?.node_affinity.as_ref()?;
        let terms = &affinity.required_during_scheduling_ignored_during_execution.as_ref()?.node_selector_terms;
        let field =
            terms.iter().flat_map(|term| term.match_fields.iter().flatten()).find(|one| one.operator == "In")?;
        field.values.as_ref()?.first().map(String::as_str)
    })
}

#[cfg(test)]
mod tests;
