//! Scales idle workloads to zero, and wakes them when a node holds a connection.
//!
//! The Services of such a workload carry a [`ServiceHold`] all the time. Falling asleep has three steps, so that no
//! connection reaches a pod that is about to stop:
//!
//! 1. When every node reports the Services as idle, the planner closes them. Nodes then hold new connections.
//! 2. When every node has applied that and still reports them as idle, the planner scales to zero.
//! 3. When the endpoints are gone, it opens the Services again. Waking is then a single write.
//!
//! Traffic or a missing report after the first step reopens the Services. A closure also expires on each node, so pods
//! may be stopped only until a `deadline`. `workload` reads the objects, and `restart` checks that the pods could return.

pub mod deadline;
mod restart;
#[cfg(test)]
mod tests;
mod workload;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};

use self::deadline::SLEEP_DEADLINE;
use self::workload::{AUTOSCALERS, ROUTES, Sleeper, ZeroAutoscaler};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, Revision, Timestamp};
use shoal_plan::net::hold::{CLOSED_FOR, HOLD_ANNOTATION, NodeActivity, ServiceHold};
use shoal_plan::{Command, Follows, Snapshot, select, write};
pub use workload::{ASLEEP, SLEEP_AFTER};

/// The objects that the planner reads, besides Pods and Nodes, which every node has.
pub const FOLLOWS: Follows = Follows::Resources(&[
    id::DEPLOYMENTS,
    id::REPLICA_SETS,
    id::STATEFUL_SETS,
    AUTOSCALERS,
    id::SERVICES,
    id::ENDPOINT_SLICES,
    id::INGRESSES,
    id::INGRESS_CLASSES,
]);
/// Further objects that it reads once the nodes have reported a workload as idle.
pub const FOLLOWS_WHILE_POLLING: [Follows; 3] = [
    Follows::Resources(crate::scheduler::SOURCES),
    Follows::Resources(ROUTES),
    Follows::Resources(&[
        id::SECRETS,
        id::SERVICE_ACCOUNTS,
        id::RESOURCE_QUOTAS,
        id::PRIORITY_CLASSES,
        id::RUNTIME_CLASSES,
    ]),
];
/// Nodes repeat a demand twice a second while they hold a connection.
const DEMAND_VALID_FOR: Duration = Duration::from_millis(1500);
/// The limits of the interval between two polls of the nodes. The upper one must stay below the gap that nodes tolerate.
const POLL_EVERY: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(4));
/// The age at which a closure is abandoned if the workload is still awake.
const CONFIRM_WITHIN: Duration = Duration::from_secs(5);
/// From a closure to its deadline. The rest of the closure is for the removal of the endpoints, and for clock skew.
const STOP_WITHIN: Duration = CLOSED_FOR.saturating_sub(Duration::from_secs(2));
/// The age at which a closure is renewed while pods stop one after another.
const RENEW_AFTER: Duration = Duration::from_secs(3);
/// How long a reason to stay awake is reused.
const RECHECK_AFTER: Duration = Duration::from_secs(5);
/// How long connections wait before the workload gets a warning.
const WAKE_EXPECTED_WITHIN: Duration = Duration::from_secs(30);
/// How long a changed workload gets no new warning. `kubectl apply` often creates its Service after it.
const WARN_AFTER: Duration = Duration::from_secs(3);
/// How long reports may be missing without a warning. A node skips one while it updates its rules or restarts.
const REPORT_EXPECTED_WITHIN: Duration = Duration::from_secs(15);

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
    /// Since when every poll has been incomplete.
    missing_since: Option<Timestamp>,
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
    /// That of the last decision.
    closure: Option<Timestamp>,
    /// Why the idle workload could not wake, and the time of that check.
    obstacle: Option<(String, Timestamp)>,
    /// The warnings that apply and were recorded.
    warnings: BTreeSet<(&'static str, String)>,
}

/// The decision for one workload.
#[derive(Default)]
struct Decision {
    /// Set if the Services must be closed: the time at which that was decided or renewed.
    closure: Option<Timestamp>,
    /// Whether something is postponed, so that the decision must be repeated.
    is_waiting: bool,
    commands: Vec<Command>,
    warnings: BTreeSet<(&'static str, String)>,
}

impl SleepPlanner {
    /// Whether a change of this object can change the plan.
    pub fn is_affected_by(&self, object: &Object) -> bool {
        [SLEEP_AFTER, ASLEEP, SLEEP_DEADLINE, HOLD_ANNOTATION]
            .iter()
            .any(|name| select::annotation(object, name).is_some())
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
        self.missing_since = self.missing.is_some().then(|| self.missing_since.unwrap_or(now));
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
            let Decision { closure, is_waiting, mut commands, warnings } = decision;
            let is_closed = closure.is_some();
            progress.closure = closure;
            let new = warnings.difference(&progress.warnings);
            commands.extend(new.map(|(reason, message)| write::event(object, true, *reason, message)));
            progress.warnings = warnings;
            for (service, hold) in &sleeper.services {
                holds.entry(service.key.clone()).or_insert_with(|| ServiceHold {
                    closed: is_closed,
                    closed_at: closure,
                    ..hold.clone()
                });
            }
            if let Some(after) = sleeper.sleep_after.filter(|_| sleeper.replicas > 0 || is_closed) {
                let is_unconfirmed = is_closed && !self.is_current(&sleeper);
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
        let is_late = deadline::is_missed(sleeper.object, now);
        let remove = |annotation| vec![write::annotate(sleeper.object, annotation, None)];
        let mut waking = None;
        match (sleeper.replicas, sleeper.asleep_replicas) {
            (0, Some(_)) if sleeper.sleep_after.is_none() => waking = Some(format!("{SLEEP_AFTER} no longer applies")),
            (0, Some(_)) if sleeper.deadline.is_none() => waking = cause,
            (0, Some(_)) => {
                let pods = sleeper.owned_pods(snapshot);
                let is_running = pods.iter().any(|pod| !pod.is_terminating());
                if !is_late && (is_running || sleeper.has_endpoints(snapshot)) {
                    // Waking now could send the held connections to a pod that is about to be deleted.
                    decision.closure = progress.closure.or(sleeper.closure());
                    decision.is_waiting = true;
                    if cause.is_none() && is_running && pods.iter().any(|pod| pod.is_terminating()) {
                        self.renew(sleeper, now, &mut decision);
                    }
                } else if is_running {
                    waking = cause.or(Some("its pods were not stopped in time".to_owned()));
                } else {
                    decision.commands = remove(SLEEP_DEADLINE);
                    waking = cause;
                }
            }
            // Another writer has scaled the workload up.
            (_, Some(_)) => decision.commands = remove(ASLEEP),
            (_, None) if sleeper.deadline.is_some() && deadline::is_observed(sleeper.object) => {
                decision.commands = remove(SLEEP_DEADLINE);
            }
            (0, None) => waking = cause.filter(|_| sleeper.is_scaled_to_zero),
            (_, None) if cause.is_some() => progress.since = now,
            (_, None) => self.decide_awake(sleeper, progress, snapshot, now, &mut decision),
        }
        match waking {
            Some(_) if sleeper.blocking_pod(snapshot, is_late).is_some() => decision.is_waiting = true,
            Some(cause) => decision.commands = wake(sleeper, &cause),
            None => {}
        }
        decision
    }

    fn decide_awake(
        &self,
        sleeper: &Sleeper<'_>,
        progress: &mut Progress,
        snapshot: &Snapshot,
        now: Timestamp,
        decision: &mut Decision,
    ) {
        let closure = progress.closure.unwrap_or(now);
        if now.since(closure) >= CONFIRM_WITHIN {
            progress.since = now;
        }
        let Some(after) = sleeper.sleep_after.filter(|after| now.since(progress.since) >= *after) else { return };
        if let Some(missing) = &self.missing
            && self.missing_since.is_some_and(|since| now.since(since) >= REPORT_EXPECTED_WITHIN)
        {
            decision.warnings.insert(("SleepBlocked", format!("Staying awake: {missing}")));
        }
        if !self.is_idle(sleeper) {
            return;
        }
        let is_confirmed = self.is_confirmed(sleeper, closure);
        progress.obstacle.take_if(|(_, at)| now.since(*at) >= RECHECK_AFTER);
        if progress.obstacle.is_none() && (progress.closure.is_none() || is_confirmed) {
            let can_restart = |()| restart::check(sleeper.object, &sleeper.owned_pods(snapshot), snapshot);
            progress.obstacle = sleeper.check_routes(snapshot).and_then(can_restart).err().map(|reason| (reason, now));
        }
        if let Some((reason, _)) = &progress.obstacle {
            decision.warnings.insert(("SleepBlocked", format!("Staying awake: {reason}")));
            return;
        }
        decision.closure = Some(closure);
        if is_confirmed {
            let message = format!("Scaled from {} to 0 after {} s without traffic", sleeper.replicas, after.as_secs());
            let event = write::event(sleeper.object, false, "Sleeping", message);
            let deadline = deadline_of(closure).rfc3339_micro();
            let annotations = json!({ ASLEEP: sleeper.replicas.to_string(), SLEEP_DEADLINE: deadline });
            decision.commands = vec![scale(sleeper, 0, &annotations), event];
        }
    }

    /// Extends the closure and then the deadline, because a StatefulSet stops its pods one after another.
    fn renew(&self, sleeper: &Sleeper<'_>, now: Timestamp, decision: &mut Decision) {
        let Some(closure) = decision.closure.filter(|closure| self.is_confirmed(sleeper, *closure)) else { return };
        let deadline = deadline_of(closure);
        if sleeper.deadline < Some(deadline) {
            decision.commands = vec![scale(sleeper, 0, &json!({ SLEEP_DEADLINE: deadline.rfc3339_micro() }))];
        } else if now.since(closure) >= RENEW_AFTER {
            decision.closure = Some(now);
        }
    }

    fn is_idle(&self, sleeper: &Sleeper<'_>) -> bool {
        let is_idle = |key| self.idle.get(key).zip(sleeper.sleep_after).is_some_and(|(idle, after)| *idle >= after);
        sleeper.services.iter().all(|(service, _)| is_idle(&service.key))
    }

    /// Whether every node has reported the Services as idle after it applied `closure`.
    fn is_confirmed(&self, sleeper: &Sleeper<'_>, closure: Timestamp) -> bool {
        sleeper.closure() == Some(closure) && self.is_current(sleeper) && self.is_idle(sleeper)
    }

    /// Whether the nodes had the current version of the Services when they last reported.
    fn is_current(&self, sleeper: &Sleeper<'_>) -> bool {
        sleeper.services.iter().all(|(service, _)| service.revision <= self.idle_revision)
    }
}

fn deadline_of(closure: Timestamp) -> Timestamp {
    Timestamp(closure.0.saturating_add(STOP_WITHIN.as_micros() as i64))
}

fn wake(sleeper: &Sleeper<'_>, cause: &str) -> Vec<Command> {
    let replicas = sleeper.asleep_replicas.unwrap_or(1);
    let event = write::event(sleeper.object, false, "Waking", format!("Scaled from 0 to {replicas}: {cause}"));
    vec![scale(sleeper, replicas, &json!({ ASLEEP: null })), event]
}

/// One write sets both fields, so a zero of the planner is never mistaken for a user's.
fn scale(sleeper: &Sleeper<'_>, replicas: i32, annotations: &Value) -> Command {
    write::patch(
        sleeper.object,
        json!({ "metadata": { "annotations": annotations }, "spec": { "replicas": replicas } }),
    )
}
