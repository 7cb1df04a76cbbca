//! Scales idle workloads to zero, and wakes them when a node holds a connection.
//!
//! The Services of such a workload carry a [`ServiceHold`] all the time. Falling asleep has three steps, so that no
//! connection reaches a pod that is about to stop:
//!
//! 1. When every node reports the Services as idle, the planner closes them. Nodes then hold new connections.
//! 2. When every node has applied that and still reports them as idle, the planner scales to zero.
//! 3. When the endpoints are gone, it opens the Services again. Waking is then a single write.
//!
//! Traffic or a missing report after the first step reopens the Services. `workload` reads the objects.

#[cfg(test)]
mod tests;
mod workload;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::json;

use self::workload::{AUTOSCALERS, Sleeper, ZeroAutoscaler};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, Revision, Timestamp};
use shoal_plan::net::hold::{HOLD_ANNOTATION, NodeActivity, ServiceHold};
use shoal_plan::{Command, Follows, Snapshot, select, write};
pub use workload::{ASLEEP, SLEEP_AFTER};

/// The objects that the planner reads, besides Pods and Nodes, which every node has.
pub const FOLLOWS: Follows = Follows::Resources(&[
    id::DEPLOYMENTS,
    id::STATEFUL_SETS,
    AUTOSCALERS,
    id::SERVICES,
    id::ENDPOINT_SLICES,
    id::INGRESSES,
    id::INGRESS_CLASSES,
]);
/// Nodes repeat a demand twice a second while they hold a connection.
const DEMAND_VALID_FOR: Duration = Duration::from_millis(1500);
/// The limits of the interval between two polls of the nodes. The upper one must stay below the gap that nodes tolerate.
const POLL_EVERY: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(4));
/// The longest wait for the endpoints of a workload that has fallen asleep to terminate.
const ENDPOINTS_LEAVE_WITHIN: Duration = Duration::from_secs(5);
/// How long connections wait before the workload gets a warning.
const WAKE_EXPECTED_WITHIN: Duration = Duration::from_secs(30);
/// How long a changed workload gets no new warning. `kubectl apply` often creates its Service after it.
const WARN_AFTER: Duration = Duration::from_secs(3);

/// The answers of all nodes to one poll.
#[derive(Debug, Clone, Default)]
pub struct ClusterActivity {
    /// Every node had applied this revision when it answered.
    pub revision: Revision,
    /// By node: its report, or the reason why it is missing.
    pub nodes: BTreeMap<String, Result<NodeActivity, String>>,
}

/// The result of one round.
#[derive(Debug, Default)]
pub struct SleepPlan {
    /// By workload or Service. Each list is executed in order, until a command fails.
    pub commands: BTreeMap<ObjectKey, Vec<Command>>,
    /// The interval at which the nodes must be polled. `None` if no workload can fall asleep.
    pub poll_every: Option<Duration>,
    /// Whether time alone can change the plan.
    pub is_waiting: bool,
}

/// The planner's memory. A new planner starts all idle times at zero, so losing it only delays sleep.
#[derive(Debug, Default)]
pub struct SleepPlanner {
    workloads: BTreeMap<ObjectKey, Progress>,
    /// The Services with held connections, and the time of the last report.
    demands: BTreeMap<ObjectKey, Timestamp>,
    /// The idle time of the Services that every node reported.
    idle: BTreeMap<ObjectKey, Duration>,
    idle_revision: Revision,
    /// Why the last poll is incomplete.
    missing: Option<String>,
}

#[derive(Debug, Default)]
struct Progress {
    /// The workload's uid and generation.
    version: (String, Option<i64>),
    /// The last change of the version.
    changed_at: Timestamp,
    /// The last change of the version, demand or rejected write.
    since: Timestamp,
    demanded_since: Option<Timestamp>,
    /// The warnings that apply and were recorded.
    warnings: BTreeSet<(&'static str, String)>,
}

/// The decision for one workload.
#[derive(Default)]
struct Decision {
    is_closed: bool,
    /// Whether something is postponed, so that the decision must be repeated.
    is_waiting: bool,
    commands: Vec<Command>,
    warnings: BTreeSet<(&'static str, String)>,
}

impl SleepPlanner {
    /// Whether a change of this object can change the plan.
    pub fn is_affected_by(&self, object: &Object) -> bool {
        [SLEEP_AFTER, ASLEEP, HOLD_ANNOTATION].iter().any(|name| select::annotation(object, name).is_some())
            || ZeroAutoscaler::read(object).is_some()
            || self.workloads.keys().any(|key| key.namespace == object.key.namespace)
    }

    /// Records that a node holds connections for a Service.
    pub fn demand(&mut self, service: ObjectKey, now: Timestamp) {
        self.demands.insert(service, now);
    }

    /// Replaces the idle times. A Service has one only if every node reported it.
    pub fn observe(&mut self, activity: &ClusterActivity) {
        let mut reports: BTreeMap<&ObjectKey, (usize, Duration)> = BTreeMap::new();
        for (service, idle) in activity.nodes.values().flatten().flat_map(|report| &report.idle) {
            let (count, least) = reports.entry(service).or_insert((0, *idle));
            (*count, *least) = (*count + 1, (*least).min(*idle));
        }
        let complete = reports.into_iter().filter(|(_, (count, _))| *count == activity.nodes.len());
        self.idle = complete.map(|(service, (_, idle))| (service.clone(), idle)).collect_tree();
        self.idle_revision = activity.revision;
        self.missing = activity.nodes.iter().find_map(|(node, report)| {
            Some(format!("node {node} does not report its traffic: {}", report.as_ref().err()?))
        });
    }

    /// Restarts a workload's idle time after the API rejected a write, which reopens its Services.
    pub fn rejected(&mut self, key: &ObjectKey, now: Timestamp) {
        if let Some(progress) = self.workloads.get_mut(key) {
            progress.since = now;
        }
    }

    pub fn plan(&mut self, snapshot: &Snapshot, now: Timestamp) -> SleepPlan {
        self.demands.retain(|_, at| now.since(*at) < DEMAND_VALID_FOR);
        let mut plan = SleepPlan { is_waiting: !self.demands.is_empty(), ..SleepPlan::default() };
        let mut previous = std::mem::take(&mut self.workloads);
        let mut holds = BTreeMap::new();
        for sleeper in workload::find(snapshot) {
            let object = sleeper.object;
            let version = (object.uid().to_owned(), object.meta.generation);
            let mut progress = previous.remove(&object.key).unwrap_or_default();
            if progress.version != version {
                progress = Progress { version, changed_at: now, since: now, ..progress };
            }
            let decision = self.decide(&sleeper, &mut progress, snapshot, now);
            let Decision { is_closed, is_waiting, mut commands, warnings } = decision;
            let new = warnings.difference(&progress.warnings);
            commands.extend(new.map(|(reason, message)| write::event(object, true, *reason, message)));
            progress.warnings = warnings;
            for (service, hold) in &sleeper.services {
                holds.entry(service.key.clone()).or_insert_with(|| ServiceHold { closed: is_closed, ..hold.clone() });
            }
            if let Some(after) = sleeper.sleep_after.filter(|_| sleeper.replicas > 0) {
                let is_unconfirmed = is_closed && !self.is_confirmed(&sleeper);
                let every = if is_unconfirmed { Duration::ZERO } else { (after / 8).clamp(POLL_EVERY.0, POLL_EVERY.1) };
                plan.poll_every = Some(plan.poll_every.map_or(every, |other| other.min(every)));
            }
            plan.is_waiting |= is_closed || is_waiting;
            plan.commands.extend((!commands.is_empty()).then(|| (object.key.clone(), commands)));
            self.workloads.insert(object.key.clone(), progress);
        }
        for service in snapshot.list(id::SERVICES, None) {
            let wanted = holds.get(&service.key).and_then(|hold| serde_json::to_string(hold).ok());
            if wanted.as_deref() != select::annotation(service, HOLD_ANNOTATION) {
                let command = write::annotate(service, HOLD_ANNOTATION, wanted.as_deref());
                plan.commands.insert(service.key.clone(), vec![command]);
            }
        }
        plan
    }

    fn decide(&self, sleeper: &Sleeper<'_>, progress: &mut Progress, snapshot: &Snapshot, now: Timestamp) -> Decision {
        let mut decision = Decision { warnings: sleeper.warnings.clone(), ..Decision::default() };
        if now.since(progress.changed_at) < WARN_AFTER {
            decision.warnings.retain(|warning| progress.warnings.contains(warning));
            decision.is_waiting = decision.warnings.len() < sleeper.warnings.len();
        }
        let demanded = sleeper.services.iter().find(|(service, _)| self.demands.contains_key(&service.key));
        let demanded = demanded.map(|(service, _)| &service.key.name);
        progress.demanded_since = demanded.and(progress.demanded_since.or(Some(now)));
        if progress.demanded_since.is_some_and(|since| now.since(since) >= WAKE_EXPECTED_WITHIN) {
            let message = format!("Connections are waiting for a ready pod: {}", sleeper.unready_reason(snapshot));
            decision.warnings.insert(("WakeFailed", message));
        }
        let cause = demanded.map(|service| format!("a client connected to Service {service}"));
        match (sleeper.replicas, sleeper.asleep_replicas) {
            (0, Some(replicas)) if sleeper.sleep_after.is_none() => {
                decision.commands = wake(sleeper, replicas, &format!("{SLEEP_AFTER} no longer applies"));
            }
            (0, Some(replicas)) => {
                // Waking earlier could send the held connections to a pod that is about to be deleted.
                decision.is_closed = sleeper.is_closed()
                    && sleeper.has_endpoints(snapshot)
                    && now.since(progress.since) < ENDPOINTS_LEAVE_WITHIN;
                if let Some(cause) = cause.filter(|_| !decision.is_closed) {
                    decision.commands = wake(sleeper, replicas, &cause);
                }
            }
            (0, None) => {
                if let Some(cause) = cause.filter(|_| sleeper.is_scaled_to_zero) {
                    decision.commands = wake(sleeper, 1, &cause);
                }
            }
            // Another writer has scaled the workload up.
            (_, Some(_)) => decision.commands.push(write::annotate(sleeper.object, ASLEEP, None)),
            (_, None) if cause.is_some() => progress.since = now,
            (_, None) => self.decide_awake(sleeper, now.since(progress.since), &mut decision),
        }
        if !decision.commands.is_empty() && sleeper.blocking_pod(snapshot).is_some() {
            decision.commands.clear();
            decision.is_waiting = true;
        }
        decision
    }

    fn decide_awake(&self, sleeper: &Sleeper<'_>, unchanged_for: Duration, decision: &mut Decision) {
        let Some(after) = sleeper.sleep_after.filter(|after| unchanged_for >= *after) else { return };
        if let Some(missing) = &self.missing {
            decision.warnings.insert(("SleepBlocked", format!("Staying awake: {missing}")));
        }
        let is_idle = |key| self.idle.get(key).is_some_and(|idle| *idle >= after);
        decision.is_closed = sleeper.services.iter().all(|(service, _)| is_idle(&service.key));
        if decision.is_closed && sleeper.is_closed() && self.is_confirmed(sleeper) {
            let message = format!("Scaled from {} to 0 after {} s without traffic", sleeper.replicas, after.as_secs());
            let event = write::event(sleeper.object, false, "Sleeping", message);
            decision.commands = vec![scale(sleeper, 0, Some(sleeper.replicas)), event];
        }
    }

    /// Whether the nodes had the current version of the Services when they last reported.
    fn is_confirmed(&self, sleeper: &Sleeper<'_>) -> bool {
        sleeper.services.iter().all(|(service, _)| service.revision <= self.idle_revision)
    }
}

fn wake(sleeper: &Sleeper<'_>, replicas: i32, cause: &str) -> Vec<Command> {
    let event = write::event(sleeper.object, false, "Waking", format!("Scaled from 0 to {replicas}: {cause}"));
    vec![scale(sleeper, replicas, None), event]
}

/// One write sets both fields, so a zero of the planner is never mistaken for a user's.
fn scale(sleeper: &Sleeper<'_>, replicas: i32, asleep_replicas: Option<i32>) -> Command {
    let annotations = json!({ ASLEEP: asleep_replicas.map(|replicas| replicas.to_string()) });
    write::patch(
        sleeper.object,
        json!({ "metadata": { "annotations": annotations }, "spec": { "replicas": replicas } }),
    )
}
