//! `shoal.dev/after: kind/name[,…]`: a new workload starts when others of its namespace are available.
//!
//! This controller writes the condition `WaitingForDependencies`; the workloads' own controllers ask [`holds`].

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::Rng;
use serde_json::{Value, json};

use crate::workload;
use shoal_kube::json::{list, number, text};
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId, Timestamp};
use shoal_plan::select;
use shoal_plan::{Controller, Follows, Plan, Snapshot, owner, write};

const AFTER: &str = "shoal.dev/after";
/// The suffix of an entry that waits only until a pod of the workload runs, ready or not.
const STARTED: &str = ":started";
const CONDITION: &str = "WaitingForDependencies";
/// How long after its creation a workload waits for one that does not exist: manifests are applied in any order.
const ABSENT_GRACE: Duration = Duration::from_mins(1);
const KINDS: [(ResourceId, &str); 4] =
    [(id::DEPLOYMENTS, "deploy"), (id::STATEFUL_SETS, "sts"), (id::DAEMON_SETS, "ds"), (id::JOBS, "job")];

/// Decides when workloads may start. Its keys are workloads.
#[derive(Debug, Default)]
pub struct StartOrder;

impl Controller for StartOrder {
    fn name(&self) -> &'static str {
        "start-order-controller"
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[id::DEPLOYMENTS, id::STATEFUL_SETS, id::DAEMON_SETS, id::JOBS, id::REPLICA_SETS, id::PODS])
    }

    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        if object.key.is(id::PODS) || object.key.is(id::REPLICA_SETS) {
            return Vec::new();
        }
        let all = KINDS.iter().flat_map(|(kind, _)| snapshot.list(*kind, Some(&object.key.namespace)));
        all.filter(|one| select::annotation(one, AFTER).is_some()).map(|one| one.key.clone()).collect()
    }

    /// No workload's status shows that an unready pod runs. Each namespace is searched once for all its changed pods.
    fn wakes(&self, changed: &[&Object], snapshot: &Snapshot) -> Vec<ObjectKey> {
        let (mut searched, mut keys) = (BTreeSet::new(), Vec::new());
        for pod in changed.iter().filter(|object| object.key.is(id::PODS) && owner::controller(object).is_some()) {
            if searched.insert(&pod.key.namespace) {
                let all = KINDS.iter().flat_map(|(kind, _)| snapshot.list(*kind, Some(&pod.key.namespace)));
                let waiting = all.filter(|one| select::annotation(one, AFTER).is_some_and(|all| all.contains(STARTED)));
                keys.extend(waiting.map(|one| one.key.clone()));
            }
        }
        keys
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let mut plan = Plan::default();
        let Some(object) = snapshot.get(key).filter(|object| holds(object)) else { return Ok(plan) };
        let (waits, reason, message) = judge(object, snapshot, now, &mut plan);
        let seen = object.value()?;
        let known = list(&seen, "/status/conditions");
        let condition = write::condition(&(CONDITION, waits, reason, message.clone()), known, now);
        if !known.contains(&condition) {
            let warning = matches!(reason, "DependencyCycle" | "DependencyNotFound");
            let status = write::status_fields(object, json!({ "conditions": [condition] }));
            plan.commands = vec![status, write::event(object, warning, reason, message)];
        }
        Ok(plan)
    }
}

/// Whether the workload has not started and may not yet.
pub(crate) fn holds(object: &Object) -> bool {
    let may_run = |body: Value| {
        number(&body, "/status/observedGeneration") > 0
            || !text(&body, "/status/startTime").is_empty()
            || says(&body, CONDITION, "False")
    };
    select::annotation(object, AFTER).is_some() && !object.value().is_ok_and(may_run)
}

/// Whether it waits, with reason and message.
fn judge(object: &Object, snapshot: &Snapshot, now: Timestamp, plan: &mut Plan) -> (bool, &'static str, String) {
    let (mut pending, mut absent, mut circular) = (Vec::new(), Vec::new(), Vec::new());
    let waiting = waiting_for(object, snapshot);
    let started = LazyCell::new(|| started_workloads(&object.key.namespace, snapshot));
    for (name, found) in dependencies(object, snapshot) {
        match found {
            None => absent.push(name),
            Some(other) if is_available(other) || (name.ends_with(STARTED) && started.contains(other.uid())) => {}
            Some(other) if waiting.contains(&other.key) => circular.push(name),
            Some(_) => pending.push(name),
        }
    }
    if !pending.is_empty() {
        (true, "DependencyNotAvailable", format!("Waiting for {}", pending.join(", ")))
    } else if !absent.is_empty() {
        let waits = plan.waits((workload::created(object) + ABSENT_GRACE).since(now));
        let what = if waits { "Waiting for" } else { "Started without" };
        (waits, "DependencyNotFound", format!("{what} {}: no such workload", absent.join(", ")))
    } else if circular.is_empty() {
        (false, "DependenciesAvailable", "All dependencies are available".into())
    } else {
        (false, "DependencyCycle", format!("Started without {}, which depends on this workload", circular.join(", ")))
    }
}

fn dependencies<'a>(object: &'a Object, snapshot: &'a Snapshot) -> Vec<(&'a str, Option<&'a Object>)> {
    let find = |written: &str| {
        let (kind, name) = written.strip_suffix(STARTED).unwrap_or(written).split_once('/')?;
        let kind = kind.split('.').next()?.to_lowercase();
        let (resource, _) = KINDS
            .iter()
            .find(|(id, short)| [*short, id.plural, id.plural.trim_end_matches('s')].contains(&kind.as_str()))?;
        snapshot.get(&ObjectKey::new(*resource, &object.key.namespace, name)).map(|found| &**found)
    };
    let names = select::annotation(object, AFTER).unwrap_or_default().split(',').map(str::trim);
    let entries = names.filter(|name| !name.is_empty()).map(|name| (name, find(name)));
    // One workload has many spellings, and each use of it decodes it.
    let mut seen = BTreeSet::new();
    entries
        .filter(|(name, found)| seen.insert(found.map(|found| (&found.key, name.ends_with(STARTED))).ok_or(*name)))
        .collect()
}

/// `object` and those of its direct and indirect dependencies that wait for it. Each workload is read once.
fn waiting_for<'a>(object: &'a Object, snapshot: &'a Snapshot) -> BTreeSet<&'a ObjectKey> {
    let mut dependents: BTreeMap<&ObjectKey, Vec<&ObjectKey>> = BTreeMap::new();
    let mut seen = BTreeSet::new();
    let mut open = vec![object];
    while let Some(next) = open.pop() {
        if seen.insert(&next.key) && holds(next) {
            for dependency in dependencies(next, snapshot).into_iter().filter_map(|(_, found)| found) {
                dependents.entry(&dependency.key).or_default().push(&next.key);
                open.push(dependency);
            }
        }
    }
    let mut waiting = BTreeSet::new();
    let mut open = vec![&object.key];
    while let Some(next) = open.pop() {
        waiting.insert(next);
        open.extend(dependents.remove(next).unwrap_or_default());
    }
    waiting
}

/// The UIDs of the controllers of the pods that run or have run, and of their own controllers.
fn started_workloads(namespace: &str, snapshot: &Snapshot) -> BTreeSet<String> {
    let is_running = |pod: &Object| pod.value().is_ok_and(|pod| text(&pod, "/status/phase") == "Running");
    let mut started = BTreeSet::new();
    for pod in snapshot.list(id::PODS, Some(namespace)) {
        let Some(parent) = owner::controller(pod) else { continue };
        if !started.contains(&parent.uid) && (pod.is_ended_pod() || is_running(pod)) {
            started.insert(parent.uid.clone());
            let grandparent = snapshot.by_uid(&parent.uid).and_then(|parent| owner::controller(parent));
            started.extend(grandparent.map(|grandparent| grandparent.uid.clone()));
        }
    }
    started
}

/// A Deployment by its condition, a set when all its pods are available, a Job when it is complete.
fn is_available(object: &Object) -> bool {
    let body = object.value().unwrap_or_default();
    let has =
        |have, want| number(&body, "/status/observedGeneration") > 0 && number(&body, have) >= number(&body, want);
    if object.key.is(id::STATEFUL_SETS) {
        has("/status/availableReplicas", "/spec/replicas")
    } else if object.key.is(id::DAEMON_SETS) {
        has("/status/numberAvailable", "/status/desiredNumberScheduled")
    } else {
        says(&body, "Available", "True") || says(&body, "Complete", "True")
    }
}

fn says(body: &Value, condition: &str, status: &str) -> bool {
    list(body, "/status/conditions").iter().any(|one| text(one, "/type") == condition && text(one, "/status") == status)
}
