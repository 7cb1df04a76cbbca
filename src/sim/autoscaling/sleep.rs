//! Sleep and wake, with a simulated node that falls silent, and with clients that connect at the worst moment: right
//! after the node has reported the Service as idle, or when a closure expires while its confirmation is delayed.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::LocalBoxFuture;
use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::subject::{AutoscalerSubject, Stage};
use shoal_actors::node::Core;
use shoal_actors::sleep::{ActivitySource, WakeDemands, child};
use shoal_actors::supervisor::Child;
use shoal_kube::json::{at, list, number};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Revision};
use shoal_plan::net::hold::{CLOSED_FOR, IdleTracker, NodeActivity, TrafficObservation, service_hold};
use shoal_view::ObjectCache;
use shoal_world::entropy::Rng;

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const NAME: &str = "sleeper";
const SLEEP_AFTER: Duration = Duration::from_secs(8);
const CONNECTION_SECONDS: u64 = 12;
const SILENCE_SECONDS: u64 = 30;
/// In the last life: how long a client may be held, and when the clients stop.
const MAX_HELD_SECONDS: u64 = 60;
const QUIET_FROM: Duration = Duration::from_secs(100);

pub fn subject(seed: u64) -> Box<dyn AutoscalerSubject> {
    let traffic = Traffic { rng: Rng::seed_from_u64(seed ^ 0x73_6c_65), state: TrafficState::default() };
    Box::new(Sleep { traffic: Arc::new(Mutex::new(traffic)), demands: Mutex::default(), replicas: 1, sleeps: 0 })
}

struct Sleep {
    traffic: Arc<Mutex<Traffic>>,
    /// Those of the current node process.
    demands: Mutex<Arc<WakeDemands>>,
    replicas: i64,
    sleeps: u64,
}

struct Traffic {
    rng: Rng,
    state: TrafficState,
}

#[derive(Default)]
struct TrafficState {
    /// The remaining seconds of the open connection, and of the node's silence.
    open_for: u64,
    silent_for: u64,
    /// The seconds for which a client has been held.
    held_for: Option<u64>,
    is_quiet: bool,
}

/// The node's side of the polls, for one node process.
struct SimulatedNode {
    traffic: Arc<Mutex<Traffic>>,
    cache: Arc<ObjectCache>,
    idle: Mutex<IdleTracker>,
    started: Instant,
}

#[async_trait]
impl ActivitySource for SimulatedNode {
    async fn activity(&self, _node: &str, _revision: Revision) -> Result<NodeActivity, String> {
        let (activity, is_delayed) = self.observe()?;
        if is_delayed {
            tokio::time::sleep(CLOSED_FOR).await;
            let state = &mut self.traffic.lock().state;
            if self.has_replicas() {
                state.open_for = CONNECTION_SECONDS;
            }
        }
        Ok(activity)
    }
}

impl SimulatedNode {
    /// A poll that was started before the workload fell asleep can arrive after it.
    fn has_replicas(&self) -> bool {
        let snapshot = self.cache.snapshot();
        let deployment = snapshot.get(&ObjectKey::new(id::DEPLOYMENTS, "default", NAME));
        deployment.and_then(|one| one.value().ok()).is_some_and(|body| number(&body, "/spec/replicas") > 0)
    }

    /// Returns the report, and whether it arrives only after the closure has expired.
    fn observe(&self) -> Result<(NodeActivity, bool), String> {
        let Some(hold) = self.cache.snapshot().get(&service()).and_then(|service| service_hold(service)) else {
            return Ok((NodeActivity::default(), false));
        };
        let Traffic { rng, state } = &mut *self.traffic.lock();
        if state.silent_for > 0 {
            return Err("it does not answer".to_owned());
        }
        let seen = TrafficObservation { is_busy: state.open_for > 0 || state.held_for.is_some(), ..Default::default() };
        let activity = self.idle.lock().observe(self.started.elapsed(), [(service(), seen)].into());
        if activity.idle.iter().all(|(_, idle)| *idle >= SLEEP_AFTER) && !state.is_quiet && rng.random_bool(0.3) {
            if hold.closed {
                state.held_for = Some(0);
            } else if self.has_replicas() {
                state.open_for = CONNECTION_SECONDS;
            }
        }
        Ok((activity, hold.closed && !state.is_quiet && rng.random_bool(0.2)))
    }
}

impl AutoscalerSubject for Sleep {
    fn children(&self, core: &Core) -> Vec<Child> {
        let (traffic, cache) = (Arc::clone(&self.traffic), Arc::clone(&core.cache));
        let node = SimulatedNode { traffic, cache, idle: Mutex::default(), started: Instant::now() };
        let demands = Arc::<WakeDemands>::default();
        *self.demands.lock() = Arc::clone(&demands);
        child(&core.autoscalers, Arc::new(node), demands).into_iter().collect()
    }

    fn manifests(&self) -> Vec<(String, Value)> {
        let labels = json!({ "app": NAME });
        let pod = json!({ "containers": [{ "name": "main", "image": "sim.local/app:1" }] });
        let template = json!({ "metadata": { "labels": labels }, "spec": pod });
        let annotations = json!({ "shoal.dev/sleep-after": format!("{}s", SLEEP_AFTER.as_secs()) });
        let metadata = json!({ "name": NAME, "annotations": annotations });
        let spec = json!({ "selector": { "matchLabels": labels }, "template": template });
        let deployment = json!({ "apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": spec });
        let spec = json!({ "selector": labels, "ports": [{ "port": 80 }] });
        let service = json!({ "apiVersion": "v1", "kind": "Service", "metadata": { "name": NAME }, "spec": spec });
        vec![("/api/v1/namespaces/default/services".to_owned(), service), (DEPLOYMENTS.to_owned(), deployment)]
    }

    fn step<'a>(&'a mut self, stage: &'a Stage<'a>) -> LocalBoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let answer = stage.client.get(&format!("{DEPLOYMENTS}/{NAME}")).await;
            let pods = stage.client.get(&format!("/api/v1/namespaces/default/pods?labelSelector=app%3D{NAME}")).await;
            if answer.code != 200 || pods.code != 200 {
                return Ok(());
            }
            let has_pod = list(&pods.body, "/items").iter().any(|pod| at(pod, "/metadata/deletionTimestamp").is_null());
            self.advance(stage, &answer.body, has_pod)
        })
    }

    fn finish(&self) -> Result<String, String> {
        if self.replicas != 0 {
            return Err("INV-A8: the idle workload is still awake".to_owned());
        }
        Ok(format!("{} sleeps", self.sleeps))
    }
}

impl Sleep {
    fn advance(&mut self, stage: &Stage<'_>, deployment: &Value, has_pod: bool) -> Result<(), String> {
        let Traffic { rng, state } = &mut *self.traffic.lock();
        let replicas = number(deployment, "/spec/replicas");
        if std::mem::replace(&mut self.replicas, replicas) > replicas {
            stage.trace.note("sleeper sleeps");
            self.sleeps += 1;
            if (1..SILENCE_SECONDS - 5).contains(&state.silent_for) {
                return Err("INV-A7: the workload was scaled to zero while a node did not report".to_owned());
            }
        }
        // A late scale to zero is harmless as long as it stops no pod.
        if replicas == 0 && !has_pod && state.open_for > 0 {
            return Err("INV-A6: the workload's pod was stopped with an open connection".to_owned());
        }
        state.is_quiet = stage.is_calm && stage.uptime >= QUIET_FROM;
        state.open_for = state.open_for.saturating_sub(1);
        state.silent_for = state.silent_for.saturating_sub(1);
        if !stage.is_calm && state.silent_for == 0 && rng.random_bool(0.01) {
            state.silent_for = SILENCE_SECONDS;
        }
        let Some(held_for) = state.held_for else {
            state.held_for = (replicas == 0 && !state.is_quiet && rng.random_bool(0.2)).then_some(0);
            return Ok(());
        };
        // As on a real node, the leader learns of the client before it is released.
        self.demands.lock().add(vec![service()]);
        if held_for > 0 && replicas > 0 && number(deployment, "/status/readyReplicas") > 0 {
            (state.held_for, state.open_for) = (None, CONNECTION_SECONDS);
        } else if stage.is_calm && held_for.min(stage.uptime.as_secs()) > MAX_HELD_SECONDS {
            return Err(format!("INV-A8: a client has been held for {held_for} s"));
        } else {
            state.held_for = Some(held_for + 1);
        }
        Ok(())
    }
}

fn service() -> ObjectKey {
    ObjectKey::new(id::SERVICES, "default", NAME)
}
