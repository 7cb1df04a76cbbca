//! `shoal.dev/resize: auto` on a history in which three hours pass each second, with noise, spikes and steps.
//!
//! The simulated node runs each workload's pod. Most of the demand is recorded by a second node, which falls silent at
//! times. `sized` follows that demand. A HorizontalPodAutoscaler uses the CPU of `shared`, so only its memory may change.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, LocalBoxFuture};
use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::subject::{AutoscalerSubject, Stage};
use shoal_actors::autoscaling::host::HostTerm;
use shoal_actors::node::Core;
use shoal_actors::resizer::{self, DemandSource, NamespaceDemand};
use shoal_actors::supervisor::Child;
use shoal_kube::json::{at, list, text};
use shoal_kube::status::Status;
use shoal_model::Quantity;
use shoal_plan::history::query::HourlyDemand;
use shoal_plan::history::recommend::ContainerDemand;
use shoal_plan::history::{KEPT_HOURS, SLOTS_PER_HOUR, start_of};
use shoal_world::entropy::Rng;

const PODS: &str = "/api/v1/namespaces/default/pods?labelSelector=resized";
const WORKLOADS: [&str; 2] = ["shared", "sized"];
/// Amounts are in millicores and, alike, in MiB.
const DECLARED: i64 = 100;
const MIN: i64 = 50;
const MAX: i64 = 400;
/// Below the minimum, within the bounds, and above the maximum.
const LEVELS: [u64; 3] = [20, 200, 600];
/// The level of the last life. Its target is 15 % higher.
const CALM_LEVEL: u64 = 200;
const HOURS_PER_STEP: u32 = 3;
/// After this long, no hour of an earlier level is left.
const STEADY_STEPS: u32 = KEPT_HOURS / HOURS_PER_STEP + 2;
const SILENT_STEPS: u32 = 15;
const ROUND_INTERVAL: Duration = Duration::from_secs(5);
/// The time in which a plan is carried out. It is shorter than a round.
const IN_FLIGHT_STEPS: u32 = 4;

pub fn subject(seed: u64) -> Box<dyn AutoscalerSubject> {
    Box::new(Vertical {
        rng: Rng::seed_from_u64(seed ^ 0x76_70_61),
        history: Arc::default(),
        level: CALM_LEVEL,
        steady_for: 0,
        pods: BTreeMap::new(),
        resizes: 0,
    })
}

struct Vertical {
    rng: Rng,
    history: Arc<SimulatedHistory>,
    level: u64,
    steady_for: u32,
    /// By pod uid.
    pods: BTreeMap<String, SeenPod>,
    resizes: u64,
}

struct SeenPod {
    /// The CPU and the memory request.
    requests: [i64; 2],
    /// Whether each has changed since the demand became steady.
    has_settled: [bool; 2],
    /// Whether the container runs with these requests.
    is_applied: bool,
    /// The container's ID when the last life had calmed down.
    instance: Option<String>,
}

#[derive(Default)]
struct SimulatedHistory(Mutex<HistoryState>);

#[derive(Default)]
struct HistoryState {
    /// The last slot of the newest hour.
    now: u32,
    /// The last slot, the millicores and the MiB of each hour on the second node. The first has a tenth.
    hours: VecDeque<(u32, u64, u64)>,
    /// The steps since the second node fell silent.
    silent_for: Option<u32>,
    /// The steps since both nodes answered a query.
    incomplete_for: u32,
}

impl DemandSource for SimulatedHistory {
    fn round_interval(&self) -> Duration {
        ROUND_INTERVAL
    }

    fn read<'a>(
        &'a self,
        _term: &'a HostTerm,
        namespace: &'a str,
        _name: &'a str,
    ) -> BoxFuture<'a, Result<NamespaceDemand, Status>> {
        let mut state = self.0.lock();
        if state.silent_for.is_none() {
            state.incomplete_for = 0;
        }
        let answer = |share: u64| -> Vec<HourlyDemand> {
            let hour = |&(last, millicores, mebibytes): &(u32, u64, u64)| {
                HourlyDemand(last, SLOTS_PER_HOUR, Some(millicores * 1000 / share), Some((mebibytes << 20) / share))
            };
            state.hours.iter().map(hour).collect()
        };
        let mut demand = ContainerDemand::default();
        demand.add("sim", &answer(10), state.now);
        let mut silent_nodes = Vec::new();
        match state.silent_for {
            Some(_) => silent_nodes.push("second".to_owned()),
            None => demand.add("second", &answer(1), state.now),
        }
        let containers = BTreeMap::from([("app".to_owned(), demand)]);
        let workloads =
            WORKLOADS.map(|name| ((namespace.to_owned(), format!("deployment.{name}")), containers.clone()));
        let demand = NamespaceDemand { at: start_of(state.now), workloads: workloads.into(), silent_nodes };
        Box::pin(std::future::ready(Ok(demand)))
    }
}

impl AutoscalerSubject for Vertical {
    fn children(&self, core: &Core) -> Vec<Child> {
        resizer::child(&core.autoscalers, self.history.clone()).into_iter().collect()
    }

    fn manifests(&self) -> Vec<(String, Value)> {
        let target = json!({ "apiVersion": "apps/v1", "kind": "Deployment", "name": "shared" });
        let spec = json!({ "scaleTargetRef": target, "minReplicas": 1, "maxReplicas": 1 });
        let autoscaler = json!({ "metadata": { "name": "shared" }, "spec": spec });
        let path = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers".to_owned();
        std::iter::once((path, autoscaler)).chain(WORKLOADS.map(deployment)).collect()
    }

    fn step<'a>(&'a mut self, stage: &'a Stage<'a>) -> LocalBoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let answer = stage.client.get(PODS).await;
            if answer.done() {
                let pods = list(&answer.body, "/items");
                self.pods.retain(|uid, _| pods.iter().any(|pod| text(pod, "/metadata/uid") == uid));
                pods.iter().try_for_each(|pod| self.check(stage, pod))?;
                self.advance(stage);
            }
            Ok(())
        })
    }

    fn finish(&self) -> Result<String, String> {
        let needed = CALM_LEVEL as i64;
        let fits = |request: i64| (needed..=needed * 3 / 2).contains(&request);
        let has_converged = |pod: &SeenPod| {
            let [cpu, memory] = pod.requests;
            pod.is_applied && fits(memory) && (fits(cpu) || cpu == DECLARED)
        };
        let with_cpu = self.pods.values().filter(|pod| pod.requests.into_iter().all(fits));
        if !self.pods.values().all(has_converged) || with_cpu.count() != 1 {
            let pods: Vec<_> = self.pods.values().map(|pod| (pod.requests, pod.is_applied)).collect();
            return Err(format!("INV-A11: at a demand of {needed}, the requests end as {pods:?}"));
        }
        Ok(format!("{} resizes", self.resizes))
    }
}

impl Vertical {
    fn check(&mut self, stage: &Stage<'_>, pod: &Value) -> Result<(), String> {
        let name = text(pod, "/metadata/name");
        let requests = requests_of(at(pod, "/spec/containers/0"));
        let status = at(pod, "/status/containerStatuses/0");
        let [cpu, _] = requests;
        if !requests.iter().all(|request| (MIN..=MAX).contains(request))
            || (name.starts_with("shared") && cpu != DECLARED)
        {
            return Err(format!("INV-A9: {name} requests {requests:?}"));
        }
        let new = SeenPod { requests: [DECLARED; 2], has_settled: [false; 2], is_applied: false, instance: None };
        let seen = self.pods.entry(text(pod, "/metadata/uid").to_owned()).or_insert(new);
        seen.is_applied = requests_of(status) == requests;
        let instance = text(status, "/containerID");
        if stage.is_calm
            && stage.uptime.as_secs() >= 20
            && seen.instance.get_or_insert_with(|| instance.into()) != instance
        {
            return Err(format!("INV-A9: the container of {name} was restarted"));
        }
        let is_silent = self.history.0.lock().incomplete_for >= IN_FLIGHT_STEPS;
        let is_steady = self.steady_for >= STEADY_STEPS;
        let before = std::mem::replace(&mut seen.requests, requests);
        for ((old, new), has_settled) in before.into_iter().zip(requests).zip(&mut seen.has_settled) {
            *has_settled &= is_steady;
            if old == new {
                continue;
            }
            let change = format!("{name} is resized from {old} to {new} at a demand of {}", self.level);
            stage.trace.note(&change);
            self.resizes += 1;
            if new < old && is_silent {
                return Err(format!("INV-A10: {change}, while a node's history is missing"));
            }
            if std::mem::replace(has_settled, is_steady) {
                return Err(format!("INV-A11: {change}, for the second time under steady demand"));
            }
        }
        Ok(())
    }

    /// Lets the hours of one step pass.
    fn advance(&mut self, stage: &Stage<'_>) {
        let mut level = if stage.is_calm { CALM_LEVEL } else { self.level };
        if !stage.is_calm && self.rng.random_bool(0.015) {
            level = LEVELS.get(self.rng.random_range(0..LEVELS.len())).copied().unwrap_or(level);
        }
        self.steady_for = if std::mem::replace(&mut self.level, level) == level { self.steady_for + 1 } else { 0 };
        let mut state = self.history.0.lock();
        state.incomplete_for += 1;
        state.silent_for = match state.silent_for {
            Some(steps) => Some(steps + 1).filter(|steps| *steps < SILENT_STEPS),
            None => (!stage.is_calm && self.rng.random_bool(0.02)).then_some(0),
        };
        for _ in 0..HOURS_PER_STEP {
            let hour = state.now / SLOTS_PER_HOUR + 1;
            let last = (hour + 1) * SLOTS_PER_HOUR - 1;
            let amount = level * self.rng.random_range(97..=103) / 100;
            let spike = if hour.is_multiple_of(40) { 5 } else { 1 };
            state.now = last;
            state.hours.push_back((last, amount * spike, amount));
            if state.hours.len() > KEPT_HOURS as usize {
                state.hours.pop_front();
            }
        }
    }
}

/// The millicores and the MiB that a container or its status requests.
fn requests_of(container: &Value) -> [i64; 2] {
    let request = |name: &str| Quantity::parse(text(container, &format!("/resources/requests/{name}")));
    [request("cpu").map_or(0, Quantity::millis), request("memory").map_or(0, |bytes| bytes.units() >> 20)]
}

fn deployment(name: &str) -> (String, Value) {
    let labels = json!({ "resized": name });
    let requests = json!({ "cpu": format!("{DECLARED}m"), "memory": format!("{DECLARED}Mi") });
    let container = json!({ "name": "app", "image": "sim.local/app:1", "resources": { "requests": requests } });
    let template = json!({ "metadata": { "labels": labels }, "spec": { "containers": [container] } });
    let annotations = json!({
        "shoal.dev/resize": "auto",
        "shoal.dev/resize-cpu": format!("{MIN}m..{MAX}m"),
        "shoal.dev/resize-memory": format!("{MIN}Mi..{MAX}Mi"),
    });
    let spec = json!({ "selector": { "matchLabels": labels }, "template": template });
    let object = json!({ "metadata": { "name": name, "annotations": annotations }, "spec": spec });
    ("/apis/apps/v1/namespaces/default/deployments".to_owned(), object)
}
