//! The three autoscalers on the workload of `outages`.
//!
//! `web` has a HorizontalPodAutoscaler and automatic resizing. `db` may sleep, but has a client on one node. The load
//! is steady, so a pod that an autoscaler removes during an outage breaks INV-O1. [`exercise`] then shows that all three
//! still act.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::users::{NAMESPACE, UNFENCED_SET, WEB, WEB_REPLICAS, apps};
use crate::client::Client;
use shoal_actors::autoscaling::host::HostTerm;
use shoal_actors::network::hold::calls::{ActivityCalls, ActivityReport, WakeCalls};
use shoal_actors::node::Core;
use shoal_actors::resizer::{self, DemandSource, NamespaceDemand};
use shoal_actors::supervisor::Child;
use shoal_kube::json::{list, number, text};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_mesh::address::{Address, Rejection};
use shoal_mesh::handle::Mesh;
use shoal_mesh::router::{Handler, Protocol as _};
use shoal_model::{NodeId, ObjectKey, Revision};
use shoal_plan::history::query::HourlyDemand;
use shoal_plan::history::recommend::ContainerDemand;
use shoal_plan::history::{SLOTS_PER_HOUR, slot_of};
use shoal_plan::net::hold::{IdleTracker, TrafficObservation};
use shoal_plan::select;
use shoal_runtime::hollow::{HollowLoad, HollowMachine};
use shoal_store::Store;
use shoal_view::Stored as _;

const STILL_ACT: &str = "INV-O8 autoscalers-outlive-outages";
const ACTS_WITHIN: Duration = Duration::from_secs(30);
const STEP: Duration = Duration::from_millis(500);
/// Just below the target, so that counting a silent node's pod as idle would remove a replica.
const WEB_LOAD: HollowLoad = HollowLoad { millicores: 48, memory_bytes: 1 << 20 };
const TARGET: &str = "50m";
/// The upper bound of the memory request, which the demand exceeds.
const RESIZED: &str = "200Mi";
const CLIENT_NODE: &str = "n1";
/// On the Service of `db` while its client is disconnected.
const NO_CLIENT: &str = "sim.local/no-client";

/// The traffic of one node. It replaces the kernel and the edge process.
struct NodeTraffic {
    is_client_node: bool,
    store: Store,
    idle: Mutex<IdleTracker>,
    started: Instant,
}

/// A history in which every node has seen `web` use 1 GiB for two days.
struct SteadyDemand;

/// Starts the load on the node `name`, and returns the loops of sleep and resizing. Every node has the third loop.
pub fn start(core: &Core, name: &str, mesh: &Mesh, machine: Arc<HollowMachine>) -> Vec<Child> {
    let traffic = Arc::new(NodeTraffic {
        is_client_node: name == CLIENT_NODE,
        store: core.registry.store().clone(),
        idle: Mutex::default(),
        started: Instant::now(),
    });
    mesh.exports().serve::<ActivityCalls>(ActivityCalls::ACTOR, traffic.clone());
    tokio::spawn(traffic.generate_load(mesh.clone(), machine));
    let resizer = resizer::child(&core.autoscalers, Arc::new(SteadyDemand));
    shoal_actors::sleep::mesh_child(&core.autoscalers, mesh).into_iter().chain(resizer).collect()
}

/// Waits for the workload, and adds its Services and autoscalers.
pub async fn enable(client: Client) -> Result<(), String> {
    let resize = json!({ "shoal.dev/resize": "auto", "shoal.dev/resize-memory": format!("50Mi..{RESIZED}") });
    annotate(&client, &apps("deployments", WEB), resize).await;
    annotate(&client, &apps("statefulsets", UNFENCED_SET), json!({ "shoal.dev/sleep-after": "8s" })).await;
    let service = |name: &str| json!({ "selector": { "app": name }, "ports": [{ "port": 80 }] });
    for (path, name, spec) in [
        (services(), WEB, service(WEB)),
        (services(), UNFENCED_SET, service(UNFENCED_SET)),
        (autoscalers(), WEB, autoscaler(WEB_REPLICAS, TARGET)),
    ] {
        let answer = client.post(&path, json!({ "metadata": { "name": name }, "spec": spec })).await;
        if !answer.done() {
            return Err(format!("failed to create {path}/{name}: {answer:?}"));
        }
    }
    Ok(())
}

/// Expects a scale-up, a resize of every pod, and that `db` sleeps and wakes.
pub async fn exercise(client: Client) -> Result<(), String> {
    let service = format!("{}/{UNFENCED_SET}", services());
    let set = apps("statefulsets", UNFENCED_SET);
    let pods = format!("/api/v1/namespaces/{NAMESPACE}/pods?labelSelector=app={WEB}");
    annotate(&client, &service, json!({ NO_CLIENT: "true" })).await;
    patch(&client, &format!("{}/{WEB}", autoscalers()), json!({ "spec": autoscaler(WEB_REPLICAS + 1, "20m") })).await;
    expect(&client, &pods, "the Deployment is scaled up", |pods| list(pods, "/items").len() > WEB_REPLICAS).await?;
    expect(&client, &pods, "its pods are resized", |pods| {
        let request = "/status/containerStatuses/0/resources/requests/memory";
        list(pods, "/items").iter().all(|pod| text(pod, request) == RESIZED)
    })
    .await?;
    expect(&client, &set, "the idle StatefulSet sleeps", |set| number(set, "/status/replicas") == 0).await?;
    annotate(&client, &service, json!({ NO_CLIENT: null })).await;
    expect(&client, &set, "a client wakes it", |set| number(set, "/status/readyReplicas") > 0).await
}

impl NodeTraffic {
    fn has_client(&self) -> bool {
        let service = self.store.get(&sleeping_service()).filter(|_| self.is_client_node);
        service.is_some_and(|service| select::annotation(&service.object(), NO_CLIENT).is_none())
    }

    fn is_asleep(&self) -> bool {
        let set = self.store.get(&ObjectKey::new(id::STATEFUL_SETS, NAMESPACE, UNFENCED_SET));
        set.and_then(|set| set.object().value().ok()).is_some_and(|set| number(&set, "/spec/replicas") == 0)
    }

    async fn generate_load(self: Arc<Self>, mesh: Mesh, machine: Arc<HollowMachine>) {
        loop {
            for container in machine.containers() {
                if container.labels.get("io.kubernetes.pod.name").is_some_and(|pod| pod.starts_with(WEB)) {
                    machine.set_load(&container.id.pod_uid, WEB_LOAD);
                }
            }
            if let Some(leader) = self.store.leader().filter(|_| self.has_client() && self.is_asleep()) {
                let to = Address::new(&NodeId(leader.into()), WakeCalls::ACTOR);
                // The next step repeats a lost demand.
                let _ = mesh.call::<WakeCalls>(&to, vec![sleeping_service()], STEP).await;
            }
            sleep(STEP).await;
        }
    }
}

#[async_trait]
impl Handler<ActivityCalls> for NodeTraffic {
    async fn handle(&self, _from: &NodeId, _revision: Revision) -> Result<Result<ActivityReport, String>, Rejection> {
        let seen = TrafficObservation { is_busy: self.has_client(), ..Default::default() };
        let activity = self.idle.lock().observe(self.started.elapsed(), [(sleeping_service(), seen)].into());
        Ok(Ok(ActivityReport { idle: activity.idle, is_complete: true }))
    }
}

impl DemandSource for SteadyDemand {
    fn round_interval(&self) -> Duration {
        Duration::from_secs(5)
    }

    fn read<'a>(
        &'a self,
        term: &'a HostTerm,
        namespace: &'a str,
        _name: &'a str,
    ) -> BoxFuture<'a, Result<NamespaceDemand, Status>> {
        let at = term.now();
        let now = slot_of(at);
        let hour = |ago: u32| HourlyDemand(now - ago * SLOTS_PER_HOUR, SLOTS_PER_HOUR, Some(0), Some(1 << 30));
        let hours: Vec<_> = (0..48).rev().map(hour).collect();
        let mut demand = ContainerDemand::default();
        for node in term.snapshot().list(id::NODES, None) {
            demand.add(&node.key.name, &hours, now);
        }
        let containers = BTreeMap::from([("c".to_owned(), demand)]);
        let workloads = [((namespace.to_owned(), format!("deployment.{WEB}")), containers)].into();
        Box::pin(std::future::ready(Ok(NamespaceDemand { at, workloads, silent_nodes: Vec::new() })))
    }
}

async fn expect(client: &Client, path: &str, what: &str, holds: fn(&Value) -> bool) -> Result<(), String> {
    let deadline = Instant::now() + ACTS_WITHIN;
    loop {
        let answer = client.get(path).await;
        if answer.done() && holds(&answer.body) {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(format!("{STILL_ACT}: expected within {ACTS_WITHIN:?}: {what}"));
        }
        sleep(STEP).await;
    }
}

async fn annotate(client: &Client, path: &str, annotations: Value) {
    patch(client, path, json!({ "metadata": { "annotations": annotations } })).await;
}

/// Retries until the caller's deadline.
async fn patch(client: &Client, path: &str, body: Value) {
    while !client.patch(path, body.clone()).await.done() {
        sleep(STEP).await;
    }
}

fn autoscaler(max_replicas: usize, target: &str) -> Value {
    let cpu = json!({ "name": "cpu", "target": { "type": "AverageValue", "averageValue": target } });
    json!({
        "scaleTargetRef": { "apiVersion": "apps/v1", "kind": "Deployment", "name": WEB },
        "minReplicas": 1, "maxReplicas": max_replicas,
        "metrics": [{ "type": "Resource", "resource": cpu }],
        "behavior": { "scaleDown": { "stabilizationWindowSeconds": 20 } },
    })
}

fn autoscalers() -> String {
    format!("/apis/autoscaling/v2/namespaces/{NAMESPACE}/horizontalpodautoscalers")
}

fn services() -> String {
    format!("/api/v1/namespaces/{NAMESPACE}/services")
}

fn sleeping_service() -> ObjectKey {
    ObjectKey::new(id::SERVICES, NAMESPACE, UNFENCED_SET)
}
