//! The HorizontalPodAutoscaler under a noisy CPU load with steps, spikes, rollouts and outages of the metrics.
//!
//! `web` shares the load among its Ready pods. `twin` has two autoscalers with disjoint bounds and must never change.

use std::time::Duration;

use futures::future::LocalBoxFuture;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::subject::{AutoscalerSubject, Stage};
use crate::judge::is_ready;
use shoal_kube::json::{list, number, text};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId};
use shoal_runtime::hollow::HollowLoad;
use shoal_view::Stored as _;
use shoal_world::entropy::Rng;

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const AUTOSCALERS: &str = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers";
const MIN_REPLICAS: i64 = 2;
const MAX_REPLICAS: i64 = 6;
/// Half of the request, which is the target.
const MILLICORES_PER_POD: u64 = 50;
/// Total loads in millicores: below the minimum, for four pods, and above the maximum.
const LEVELS: [u64; 3] = [40, 175, 600];
const WINDOW_SECONDS: u64 = 20;
/// After this long, no sample of an earlier level is left.
const STEADY_SECONDS: u64 = 20;
/// In the last life: when the load steps up, how soon a pod must be added, and from when the status must rest.
const STEP_AT_SECONDS: u64 = 70;
const REACTION_SECONDS: u64 = 5;
const REST_AT_SECONDS: u64 = 135;

pub fn subject(seed: u64) -> Box<dyn AutoscalerSubject> {
    Box::new(Horizontal { rng: Rng::seed_from_u64(seed ^ 0x68_70_61), state: LoadState::default() })
}

struct Horizontal {
    rng: Rng,
    state: LoadState,
}

#[derive(Default)]
struct LoadState {
    uptime: Duration,
    level: u64,
    /// Seconds since the level changed or the node started.
    steady_for: u64,
    /// Seconds since the metrics failed; `None` while they work.
    failing_for: Option<u64>,
    replicas: Option<i64>,
    /// The autoscaler's revision at [`REST_AT_SECONDS`].
    resting: Option<u64>,
    rescales: u64,
    outages: u64,
    rollouts: u64,
}

impl AutoscalerSubject for Horizontal {
    fn manifests(&self) -> Vec<(String, Value)> {
        vec![
            autoscaler("web", "web", MIN_REPLICAS, MAX_REPLICAS),
            autoscaler("twin-a", "twin", 1, 1),
            autoscaler("twin-b", "twin", 3, 4),
            deployment("web"),
            deployment("twin"),
        ]
    }

    fn step<'a>(&'a mut self, stage: &'a Stage<'a>) -> LocalBoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let is_new_process = stage.uptime < self.state.uptime + Duration::from_secs(1);
            self.state.uptime = stage.uptime;
            let pods = stage.client.get("/api/v1/namespaces/default/pods?labelSelector=app%3Dweb").await.body;
            let ready: Vec<_> = list(&pods, "/items").iter().filter(|pod| is_ready(pod)).collect();
            self.state.check_replicas(stage, is_new_process)?;
            if stage.is_calm {
                self.state.failing_for = None;
                self.state.set_level(stage, if stage.uptime.as_secs() < STEP_AT_SECONDS { 40 } else { 175 });
                self.state.check_calm(stage, ready.len())?;
            } else {
                self.disturb(stage, is_new_process).await;
            }
            self.state.steady_for = if is_new_process { 0 } else { self.state.steady_for + 1 };
            stage.home.machine.set_stats_failing(self.state.failing_for.is_some());
            let spike = if !stage.is_calm && self.state.steady_for % 30 == 25 { 5 } else { 1 };
            let total = self.state.level * spike * self.rng.random_range(95..=105) / 100;
            for pod in &ready {
                let load = HollowLoad { millicores: total / ready.len() as u64, memory_bytes: 1 << 20 };
                stage.home.machine.set_load(text(pod, "/metadata/uid"), load);
            }
            Ok(())
        })
    }

    fn finish(&self) -> Result<String, String> {
        let LoadState { rescales, outages, rollouts, replicas, .. } = &self.state;
        if *replicas != Some(self.state.needed()) {
            return Err(format!("INV-A5: web ends with {replicas:?} replicas instead of {}", self.state.needed()));
        }
        Ok(format!("{rescales} rescales, {outages} metric outages, {rollouts} rollouts"))
    }
}

impl Horizontal {
    async fn disturb(&mut self, stage: &Stage<'_>, is_new_process: bool) {
        let state = &mut self.state;
        if is_new_process || state.level == 0 || (state.steady_for > 40 && self.rng.random_bool(0.05)) {
            let level = LEVELS.get(self.rng.random_range(0..LEVELS.len())).copied().unwrap_or_default();
            state.set_level(stage, level);
        }
        state.failing_for = match state.failing_for {
            Some(seconds) => Some(seconds + 1).filter(|seconds| *seconds < 30),
            None => self.rng.random_bool(0.015).then(|| {
                stage.trace.note("the metrics fail");
                state.outages += 1;
                0
            }),
        };
        if self.rng.random_bool(0.015) {
            stage.trace.note("web is rolled out");
            state.rollouts += 1;
            let template = json!({ "metadata": { "annotations": { "rollout": state.rollouts.to_string() } } });
            stage.client.patch(&format!("{DEPLOYMENTS}/web"), json!({ "spec": { "template": template } })).await;
        }
    }
}

impl LoadState {
    fn set_level(&mut self, stage: &Stage<'_>, level: u64) {
        if std::mem::replace(&mut self.level, level) != level {
            stage.trace.note(format!("the load of web is {level}m"));
            self.steady_for = 0;
        }
    }

    fn needed(&self) -> i64 {
        (self.level.div_ceil(MILLICORES_PER_POD) as i64).clamp(MIN_REPLICAS, MAX_REPLICAS)
    }

    fn check_replicas(&mut self, stage: &Stage<'_>, is_new_process: bool) -> Result<(), String> {
        let replicas_of = |name| {
            let record = stage.store.get(&ObjectKey::new(id::DEPLOYMENTS, "default", name))?;
            Some(number(&record.object().value().ok()?, "/spec/replicas"))
        };
        let (Some(new), Some(twin)) = (replicas_of("web"), replicas_of("twin")) else { return Ok(()) };
        if !(MIN_REPLICAS..=MAX_REPLICAS).contains(&new) || twin != MIN_REPLICAS {
            return Err(format!("INV-A1: web has {new} replicas, and twin {twin}"));
        }
        let Some(old) = self.replicas.replace(new).filter(|old| *old != new) else { return Ok(()) };
        let change = format!("web is scaled from {old} to {new} at {}m", self.level);
        stage.trace.note(&change);
        self.rescales += 1;
        let uptime = stage.uptime.as_secs();
        // The first step of a process sees the last second of the one before.
        if is_new_process {
            Ok(())
        } else if new < old && self.failing_for.is_some_and(|seconds| seconds >= 2) {
            Err(format!("INV-A3: {change} without metrics"))
        } else if new < old && uptime < WINDOW_SECONDS {
            Err(format!("INV-A4: {change}, {uptime} s after the history was lost"))
        } else if self.steady_for >= STEADY_SECONDS && !(old.min(self.needed())..=old.max(self.needed())).contains(&new)
        {
            Err(format!("INV-A2: {change}, after {} s of steady load", self.steady_for))
        } else {
            Ok(())
        }
    }

    fn check_calm(&mut self, stage: &Stage<'_>, ready: usize) -> Result<(), String> {
        let uptime = stage.uptime.as_secs();
        if uptime >= STEP_AT_SECONDS && self.steady_for >= REACTION_SECONDS && ready as i64 <= MIN_REPLICAS {
            return Err(format!("INV-A5: no pod was added within {} s of a step in the load", self.steady_for));
        }
        let key = ObjectKey::new(ResourceId::new("autoscaling", "horizontalpodautoscalers"), "default", "web");
        let revision = stage.store.get(&key).map_or(0, |record| record.modified.0);
        if uptime >= REST_AT_SECONDS && *self.resting.get_or_insert(revision) != revision {
            return Err("INV-A5: the autoscaler's status is written under steady load".to_owned());
        }
        Ok(())
    }
}

fn autoscaler(name: &str, target: &str, min: i64, max: i64) -> (String, Value) {
    let cpu = json!({ "name": "cpu", "target": { "type": "Utilization", "averageUtilization": 50 } });
    let spec = json!({
        "scaleTargetRef": { "apiVersion": "apps/v1", "kind": "Deployment", "name": target },
        "minReplicas": min, "maxReplicas": max,
        "metrics": [{ "type": "Resource", "resource": cpu }],
        "behavior": { "scaleDown": { "stabilizationWindowSeconds": WINDOW_SECONDS } },
    });
    (AUTOSCALERS.to_owned(), json!({ "metadata": { "name": name }, "spec": spec }))
}

fn deployment(name: &str) -> (String, Value) {
    let container =
        json!({ "name": "app", "image": "sim.local/app:1", "resources": { "requests": { "cpu": "100m" } } });
    let template = json!({ "metadata": { "labels": { "app": name } }, "spec": { "containers": [container] } });
    let spec =
        json!({ "replicas": MIN_REPLICAS, "selector": { "matchLabels": { "app": name } }, "template": template });
    (DEPLOYMENTS.to_owned(), json!({ "metadata": { "name": name }, "spec": spec }))
}
