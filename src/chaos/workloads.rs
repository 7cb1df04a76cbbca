//! Applications that must survive a scenario's faults: deployed before the load, used during it and inspected after it.
//!
//! `manifests` defines them, `clients` and `postgres` use them, `observe` reads their state from the API.

pub mod clients;
pub mod manifests;
pub mod observe;
mod postgres;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use http::Method;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::history::workloads::{DatabaseRecord, PodRecord, ProbeRecord, WorkloadHistory};
use super::load::LoadContext;
use super::node_api::{ApiOutcome, NodeApi};
use super::scenario::Workloads;
use super::test_bed::Plot;
use clients::WorkloadClient;
use manifests::{DATABASE, DNS_CLIENT, WorkloadObject};
use shoal_cli::client::JSON;
use shoal_cli::failure::Failure;
use shoal_model::time::Timestamp;
use shoal_world::clock::{Clock, SystemClock};

/// How long each step of the deployment may take.
const STARTUP_TIMEOUT: Duration = Duration::from_mins(3);
/// How long a request to the Ingress may take during the deployment.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause before a condition is checked again.
const POLL: Duration = Duration::from_millis(500);
/// In a cluster of this size every node is a voter, and therefore serves Ingresses without a label.
const ALL_VOTERS: usize = 3;

/// Workloads that run and serve at every node.
pub struct DeployedWorkloads {
    wanted: Workloads,
    nodes: Vec<Plot>,
    pods: Vec<PodRecord>,
    stop: CancellationToken,
}

impl DeployedWorkloads {
    /// Creates the workloads and waits until they serve at every node.
    ///
    /// # Errors
    /// If an object is rejected or a workload does not serve in time.
    pub async fn deploy(wanted: &Workloads, apis: &[NodeApi], nodes: &[Plot]) -> Result<Self, Failure> {
        eprintln!("deploying the workloads");
        let api = apis.first().ok_or_else(|| Failure::new("the cluster has no node"))?;
        for node in nodes.iter().filter(|_| nodes.len() != ALL_VOTERS) {
            startup_step("label a node", async || label_for_ingress(api, &node.name).await).await?;
        }
        for manifest in manifests::all(nodes.len(), wanted.database_image.as_deref()) {
            startup_step("create a workload", async || create(api, &manifest).await).await?;
        }
        let count = manifests::pod_count(nodes.len(), wanted.database_image.is_some());
        let pods = startup_step("start the workloads", async || ready_pods(api, count).await).await?;
        for node in nodes {
            startup_step("reach the Ingress", async || clients::get_page(node.ip, REQUEST_TIMEOUT).await).await?;
            if wanted.database_image.is_some() {
                let statement = "create table if not exists kept (id bigint primary key)";
                startup_step("reach the database", async || clients::execute(node.ip, statement).await).await?;
            }
        }
        let origin = SystemClock.now();
        for pod in pods.iter().filter(|pod| pod.app == DNS_CLIENT) {
            startup_step("resolve a name", async || observe::lookups(api, pod, origin).await).await?;
        }
        Ok(Self { wanted: wanted.clone(), nodes: nodes.to_vec(), pods, stop: CancellationToken::new() })
    }

    /// Starts the history of the workloads and their clients. Dropping the set aborts the clients.
    pub fn start_clients(&self, shared: &Arc<LoadContext>) -> JoinSet<()> {
        let database = self.pods.iter().find(|pod| pod.app == DATABASE).map(|pod| DatabaseRecord {
            node: pod.node.clone(),
            acknowledged: BTreeSet::new(),
            stored: Err("the run did not finish".into()),
        });
        let history = WorkloadHistory {
            withdrawal_limit: observe::micros(self.wanted.withdrawal_within),
            failover_limit: observe::micros(self.wanted.failover_within),
            pods_before: self.pods.clone(),
            database,
            ..WorkloadHistory::default()
        };
        shared.recorder.note(|all| all.workloads = Some(history));
        let mut tasks = JoinSet::new();
        for (index, node) in self.nodes.iter().cloned().enumerate() {
            let (shared, every, stop) = (shared.clone(), self.wanted.every, self.stop.clone());
            let client = WorkloadClient { shared, node, index, every, stop };
            if self.wanted.database_image.is_some() {
                tasks.spawn(client.clone().insert_rows());
            }
            tasks.spawn(client.clone().observe_placement());
            tasks.spawn(client.request_pages());
        }
        tasks
    }

    /// Stops the clients, lets the Job complete and records the final state. `origin` is the start of the load, and `settle`
    /// limits each wait.
    pub async fn finish(self, shared: &LoadContext, mut tasks: JoinSet<()>, origin: Timestamp, settle: Duration) {
        self.stop.cancel();
        while tasks.join_next().await.is_some() {}
        let Some(api) = shared.doors.first() else { return };
        // A pod that was harmed may never be ready again; the checks report that.
        let _ = retry(settle, async || ready_pods(api, 0).await).await;
        let pods = retry(settle, async || observe::pods(api, None).await).await.unwrap_or_default();
        let mut lookups = Vec::new();
        for pod in self.pods.iter().filter(|pod| pod.app == DNS_CLIENT) {
            let logged = retry(settle, async || observe::lookups(api, pod, origin).await).await;
            lookups.extend(logged.unwrap_or_else(|error| {
                let (now, failure) = (shared.recorder.now(), Some(format!("cannot read the log: {error}")));
                vec![ProbeRecord { node: pod.node.clone(), began: now, ended: now, failure }]
            }));
        }
        let complete = async || {
            create(api, &manifests::finish_signal()).await?;
            if observe::job(api).await?.complete { Ok(()) } else { Err("the Job is not complete".to_owned()) }
        };
        let _ = retry(settle, complete).await;
        let job = retry(settle, async || observe::job(api).await).await.ok();
        let stored = self.stored_rows(settle).await;
        shared.recorder.workloads(|history| {
            history.pods_after = pods;
            history.lookups = lookups;
            history.job = job;
            if let Some(database) = &mut history.database {
                database.stored = stored;
            }
        });
    }

    async fn stored_rows(&self, settle: Duration) -> Result<BTreeSet<u64>, String> {
        let node = self.nodes.first().filter(|_| self.wanted.database_image.is_some()).ok_or("there is no database")?;
        let rows = retry(settle, async || clients::execute(node.ip, "select id from kept").await).await?;
        rows.iter().map(|row| row.parse().map_err(|_| format!("invalid row {row:?}"))).collect()
    }
}

/// The pods, if there are at least `count` and every running one is ready. Before the load, all must run.
async fn ready_pods(api: &NodeApi, count: usize) -> Result<Vec<PodRecord>, String> {
    let pods = observe::pods(api, None).await?;
    let ready = pods.iter().filter(|pod| pod.running && pod.ready).count();
    if ready >= count && pods.iter().all(|pod| pod.ready || !pod.running) {
        return Ok(pods);
    }
    let waiting: Vec<&str> = pods.iter().filter(|pod| !pod.ready).map(|pod| pod.name.as_str()).collect();
    Err(format!("{ready} of {count} pods are ready; not ready: {}", waiting.join(", ")))
}

/// Creates an object unless it exists.
pub async fn create(api: &NodeApi, (path, object): &WorkloadObject) -> Result<(), String> {
    match api.ask(Method::POST, path, Some((JSON, object))).await {
        ApiOutcome::Done { .. } | ApiOutcome::Refused(409, _) => Ok(()),
        other => Err(format!("POST {path}: {other:?}")),
    }
}

async fn label_for_ingress(api: &NodeApi, node: &str) -> Result<(), String> {
    let patch = json!({ "metadata": { "labels": { "shoal.dev/ingress": "true" } } });
    match api.ask(Method::PATCH, &format!("/api/v1/nodes/{node}"), Some(("application/merge-patch+json", &patch))).await
    {
        ApiOutcome::Done { .. } => Ok(()),
        other => Err(format!("{node}: {other:?}")),
    }
}

async fn startup_step<T>(goal: &str, attempt: impl AsyncFn() -> Result<T, String>) -> Result<T, Failure> {
    let result = retry(STARTUP_TIMEOUT, attempt).await;
    result.map_err(|error| Failure::new(format!("failed to {goal} within {STARTUP_TIMEOUT:?}: {error}")))
}

async fn retry<T>(limit: Duration, attempt: impl AsyncFn() -> Result<T, String>) -> Result<T, String> {
    let deadline = Instant::now() + limit;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => sleep(POLL).await,
            result => return result,
        }
    }
}
