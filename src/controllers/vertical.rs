//! Decides how `shoal.dev/resize: auto` changes the requests of a workload's running pods.
//!
//! The pod template is never changed, so no rollout starts. No decision restarts a container, changes a QoS class or
//! lowers a limit. A request is lowered only on complete and current history.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;

use shoal_kube::auto_resize::{AutoResize, RESIZE_CPU, RESIZE_MEMORY, RequestBounds};
use shoal_kube::json::{at, list, text};
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::quantity::Family;
use shoal_model::{ObjectKey, Quantity, ResourceId, Timestamp};
use shoal_plan::history::recommend::{ContainerDemand, MEBIBYTE, RecommendedRequests};
use shoal_plan::{Command, Follows, Snapshot, select, write};

pub const NAME: &str = "vertical-pod-autoscaler";
/// The resources whose objects can have the annotation.
pub const WORKLOADS: [ResourceId; 3] = [id::DEPLOYMENTS, id::STATEFUL_SETS, id::DAEMON_SETS];
/// The objects that plans are made from, apart from pods, which every node follows.
pub const FOLLOWS: Follows =
    Follows::Resources(&[id::DEPLOYMENTS, id::STATEFUL_SETS, id::DAEMON_SETS, id::REPLICA_SETS, AUTOSCALERS]);

const AUTOSCALERS: ResourceId = ResourceId::new("autoscaling", "horizontalpodautoscalers");
/// A request is left alone while the target is within these percentages of it.
const TOLERATED_PERCENT: std::ops::RangeInclusive<i64> = 80..=110;
/// The time after a resize, accepted or not, before the next one of the same pod.
const GROW_INTERVAL: Duration = Duration::from_secs(120);
/// The same before a request is lowered, unless the workload sets a shorter `shrink_after`.
const SHRINK_INTERVAL: Duration = Duration::from_secs(3600);
/// Without stated bounds, a request stays within this factor of the template's.
const DEFAULT_FACTOR: i64 = 4;
const MAX_RESIZES_PER_PLAN: usize = 20;

/// The history of one workload.
#[derive(Debug, Clone, Default)]
pub struct WorkloadDemand {
    pub containers: BTreeMap<String, ContainerDemand>,
    /// The nodes that did not answer. Any of them may hold the workload's peak.
    pub silent_nodes: Vec<String>,
}

/// The state of a workload between plans. Losing it only delays the next decrease.
#[derive(Debug, Clone, Default)]
pub struct ResizeMemory {
    /// The time of the first plan. Another leader may have resized any pod just before.
    since: Option<Timestamp>,
    /// The time of the last resize, by pod uid.
    resized: BTreeMap<String, Timestamp>,
    /// The notices of the last plan, which are not repeated.
    notices: BTreeSet<(&'static str, String)>,
}

/// The writes for one workload.
#[derive(Debug, Default)]
pub struct ResizePlan {
    /// Each update of `pods/resize`, with its description.
    pub resizes: Vec<(Command, String)>,
    pub events: Vec<Command>,
}

#[derive(Clone, Copy)]
enum Compute {
    Cpu,
    Memory,
}

/// The inputs and notices of one plan.
struct Planner<'a> {
    settings: AutoResize,
    template: &'a Value,
    demand: &'a WorkloadDemand,
    /// The names of the resources that a HorizontalPodAutoscaler uses.
    horizontal: BTreeSet<String>,
    notices: BTreeSet<(&'static str, String)>,
}

/// The facts about a pod that apply to all its containers.
struct PodFacts<'a> {
    node: &'a str,
    is_guaranteed: bool,
    may_shrink: bool,
    statuses: &'a [Value],
}

/// Whether the workload requests resizing, validly or not.
pub fn is_requested(workload: &Object) -> bool {
    !workload.is_terminating() && settings(workload) != Ok(None)
}

/// The name of a workload in the history.
pub fn history_name(workload: &ObjectKey) -> String {
    let (_, plural) = workload.group_plural();
    format!("{}.{}", plural.trim_end_matches('s'), workload.name)
}

/// Plans the resizes of a workload's pods.
pub fn plan(
    workload: &Object,
    snapshot: &Snapshot,
    demand: &WorkloadDemand,
    memory: &mut ResizeMemory,
    now: Timestamp,
) -> Result<ResizePlan, DecodeError> {
    let value = workload.value()?;
    let mut plan = ResizePlan::default();
    let notices = match settings(workload) {
        Ok(None) => BTreeSet::new(),
        Err(message) => BTreeSet::from([("InvalidResizeAnnotation", message)]),
        Ok(Some(settings)) => {
            let template = at(&value, "/spec/template/spec");
            let horizontal = horizontal_resources(workload, text(&value, "/kind"), snapshot)?;
            let mut planner = Planner { settings, template, demand, horizontal, notices: BTreeSet::new() };
            plan.resizes = planner.resize_pods(&pods_of(workload, snapshot), memory, now)?;
            planner.notices
        }
    };
    for (reason, message) in notices.difference(&memory.notices) {
        plan.events.push(write::event(workload, *reason != "ResizeWaiting", *reason, message.clone()));
    }
    memory.notices = notices;
    Ok(plan)
}

impl Planner<'_> {
    fn resize_pods(
        &mut self,
        pods: &[&Arc<Object>],
        memory: &mut ResizeMemory,
        now: Timestamp,
    ) -> Result<Vec<(Command, String)>, DecodeError> {
        // After the clock has jumped back, the intervals start again.
        let since = memory.since.map_or(now, |since| since.min(now));
        memory.since = Some(since);
        let earlier = std::mem::take(&mut memory.resized);
        let mut resizes = Vec::new();
        for pod in pods {
            let mut last = earlier.get(pod.uid()).map(|last| now.min(*last));
            let is_due = last.is_none_or(|last| now.since(last) >= GROW_INTERVAL);
            let may_shrink = now.since(last.unwrap_or(since)) >= SHRINK_INTERVAL.min(self.settings.shrink_after);
            // A pod that is not due is planned too, so that its notices persist and are not recorded again.
            let resize = self.resize_pod(pod, may_shrink)?;
            if let Some(resize) = resize.filter(|_| is_due && resizes.len() < MAX_RESIZES_PER_PLAN) {
                resizes.push(resize);
                last = Some(now);
            }
            memory.resized.extend(last.map(|last| (pod.uid().to_owned(), last)));
        }
        Ok(resizes)
    }

    fn resize_pod(&mut self, pod: &Object, may_shrink: bool) -> Result<Option<(Command, String)>, DecodeError> {
        let before = pod.value()?;
        let has = |condition: &str| {
            let mut conditions = list(&before, "/status/conditions").iter();
            conditions.any(|one| text(one, "/type") == condition && text(one, "/status") == "True")
        };
        if text(&before, "/status/phase") != "Running" || has("PodResizeInProgress") {
            return Ok(None);
        }
        if at(&before, "/spec/resources").as_object().is_some_and(|resources| !resources.is_empty()) {
            self.skip("pods with pod-level resources are not resized".to_owned());
            return Ok(None);
        }
        let is_pending = has("PodResizePending");
        if is_pending {
            self.skip(format!("the last resize of pod {} does not fit on its node", pod.key.name));
        }
        let facts = PodFacts {
            node: text(&before, "/spec/nodeName"),
            is_guaranteed: text(&before, "/status/qosClass") == "Guaranteed",
            may_shrink: may_shrink && has("Ready"),
            statuses: list(&before, "/status/containerStatuses"),
        };
        let mut after = before.clone();
        let mut changes = Vec::new();
        for container in after.pointer_mut("/spec/containers").and_then(Value::as_array_mut).into_iter().flatten() {
            for resource in [Compute::Cpu, Compute::Memory] {
                let change = self.change(&facts, container, resource);
                let Some((from, to)) = change.filter(|(from, to)| !is_pending || to < from) else { continue };
                let (name, from, to) = (resource.name(), resource.format(from), resource.format(to));
                changes.push(format!("{} {name} from {from} to {to}", text(container, "/name")));
                if facts.is_guaranteed {
                    write::set_at(container, &["resources", "limits", name], to.clone());
                }
                write::set_at(container, &["resources", "requests", name], to);
            }
        }
        let description = format!("pod {}: {}", pod.key.name, changes.join(", "));
        Ok((!changes.is_empty()).then(|| (write::replace(pod, Some("resize"), after), description)))
    }

    /// The current and the new request, if it is to change.
    fn change(&mut self, pod: &PodFacts<'_>, container: &Value, resource: Compute) -> Option<(i64, i64)> {
        let name = text(container, "/name");
        let (request, min, max) = self.range(pod, container, resource)?;
        let demand = self.demand.containers.get(name).filter(|demand| demand.is_current_on(pod.node));
        let recommended = demand.map_or_default(ContainerDemand::recommend);
        let Some(target) = resource.recommended(&recommended) else {
            self.wait(format!("container {name} has too little recent history to be resized"));
            return None;
        };
        let target = target.clamp(min, max);
        let is_tolerated = TOLERATED_PERCENT.contains(&(target.saturating_mul(100) / request));
        if is_tolerated && (min..=max).contains(&request) {
            return None;
        }
        if target < request && !self.may_shrink(pod, name, resource, recommended.history) {
            return None;
        }
        Some((request, target))
    }

    /// The container's request, and the least and the most that it may be. `None` if it must not change.
    fn range(&mut self, pod: &PodFacts<'_>, container: &Value, resource: Compute) -> Option<(i64, i64, i64)> {
        let name = text(container, "/name");
        let (bounds, annotation) = match resource {
            Compute::Cpu => (self.settings.cpu, RESIZE_CPU),
            Compute::Memory => (self.settings.memory, RESIZE_MEMORY),
        };
        let restarts = list(container, "/resizePolicy").iter().any(|policy| {
            text(policy, "/resourceName") == resource.name() && text(policy, "/restartPolicy") == "RestartContainer"
        });
        let request = resource.amount(container, "requests");
        let template = list(self.template, "/containers").iter().find(|other| text(other, "/name") == name);
        let declared = template.and_then(|one| resource.amount(one, "requests").or(resource.amount(one, "limits")));
        let range = match (bounds, request) {
            (RequestBounds::Off, _) => return None,
            _ if self.horizontal.contains(resource.name()) => Err("a HorizontalPodAutoscaler scales on it".to_owned()),
            _ if restarts => Err("its resizePolicy would restart the container".to_owned()),
            (_, None) => Err("it has no request".to_owned()),
            (RequestBounds::Between(min, max), _) => Ok((min, max)),
            _ if pod.is_guaranteed => Err(format!("the limit of a Guaranteed pod is raised only within {annotation}")),
            _ => declared
                .map(|declared| ((declared / DEFAULT_FACTOR).max(1), declared.saturating_mul(DEFAULT_FACTOR)))
                .ok_or_else(|| format!("neither the template nor {annotation} bounds it")),
        };
        let skipped = |why: String| self.skip(format!("{} of container {name} is not resized: {why}", resource.name()));
        let (min, max) = range.map_err(skipped).ok()?;
        let request = request?;
        if pod.is_guaranteed {
            // The limit moves with the request, and a lower limit could throttle or kill the container.
            return Some((request, min.max(request), max.max(request)));
        }
        // A request that reached its limit could make the pod Guaranteed.
        let ceiling = resource.amount(container, "limits").map_or(max, |limit| (limit - resource.unit()).max(request));
        Some((request, min.min(ceiling), max.min(ceiling)))
    }

    fn may_shrink(&mut self, pod: &PodFacts<'_>, name: &str, resource: Compute, history: Duration) -> bool {
        if let Some(node) = self.demand.silent_nodes.first() {
            self.skip(format!("no request is lowered while the history of node {node} is unavailable"));
            return false;
        }
        if history < self.settings.shrink_after {
            let minutes = self.settings.shrink_after.as_secs() / 60;
            self.wait(format!("no request of container {name} is lowered before it has {minutes} minutes of history"));
            return false;
        }
        // The peak that caused the kill probably fell between two readings.
        let is_killed = |status: &Value| {
            text(status, "/name") == name && text(status, "/lastState/terminated/reason") == "OOMKilled"
        };
        pod.may_shrink && !(matches!(resource, Compute::Memory) && pod.statuses.iter().any(is_killed))
    }

    fn skip(&mut self, message: String) {
        self.notices.insert(("ResizeSkipped", message));
    }

    fn wait(&mut self, message: String) {
        self.notices.insert(("ResizeWaiting", message));
    }
}

impl Compute {
    fn name(self) -> &'static str {
        match self {
            Self::Cpu => "cpu",
            Self::Memory => "memory",
        }
    }

    /// A positive request or limit, in millicores or bytes.
    fn amount(self, container: &Value, section: &str) -> Option<i64> {
        let quantity = Quantity::parse(container.get("resources")?.get(section)?.get(self.name())?.as_str()?)?;
        let amount = match self {
            Self::Cpu => quantity.millis(),
            Self::Memory => quantity.units(),
        };
        (amount > 0).then_some(amount)
    }

    fn format(self, amount: i64) -> String {
        match self {
            Self::Cpu => Quantity::from_millis(amount).format(Family::Decimal),
            Self::Memory => Quantity::from_units(amount).format(Family::Binary),
        }
    }

    fn recommended(self, requests: &RecommendedRequests) -> Option<i64> {
        match self {
            Self::Cpu => requests.cpu_millis,
            Self::Memory => requests.memory_bytes,
        }
    }

    fn unit(self) -> i64 {
        match self {
            Self::Cpu => 1,
            Self::Memory => MEBIBYTE,
        }
    }
}

fn settings(workload: &Object) -> Result<Option<AutoResize>, String> {
    AutoResize::read(|key| select::annotation(workload, key))
}

fn pods_of<'a>(workload: &Object, snapshot: &'a Snapshot) -> Vec<&'a Arc<Object>> {
    let dependents = |owner: &Object| -> Vec<&'a Arc<Object>> {
        let owned = snapshot.owned_by(owner.uid());
        owned.filter(|one| one.key.namespace == owner.key.namespace && one.is_readable()).collect()
    };
    let mut owned = dependents(workload);
    if workload.key.is(id::DEPLOYMENTS) {
        owned = owned.into_iter().flat_map(|set| dependents(set)).collect();
    }
    owned.retain(|pod| pod.key.is(id::PODS) && !pod.is_terminating());
    owned
}

/// The resources on which autoscalers scale the workload. One without metrics uses CPU.
fn horizontal_resources(workload: &Object, kind: &str, snapshot: &Snapshot) -> Result<BTreeSet<String>, DecodeError> {
    let mut resources = BTreeSet::new();
    for autoscaler in snapshot.list(AUTOSCALERS, Some(&workload.key.namespace)) {
        let autoscaler = autoscaler.value()?;
        let target = at(&autoscaler, "/spec/scaleTargetRef");
        if text(target, "/kind") != kind || text(target, "/name") != &*workload.key.name {
            continue;
        }
        let metrics = list(&autoscaler, "/spec/metrics");
        resources.extend(metrics.is_empty().then(|| "cpu".to_owned()));
        for metric in metrics {
            resources.extend(["/resource/name", "/containerResource/name"].map(|name| text(metric, name).to_owned()));
        }
    }
    Ok(resources)
}

#[cfg(test)]
mod tests;
