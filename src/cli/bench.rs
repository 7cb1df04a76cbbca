//! `shoal bench scale`: what a cluster of hollow workers costs, a figure a line.
//!
//! Rooms: `cluster` its nodes, `usage` what the kernel has counted of them.

mod cluster;
mod usage;

use std::process::ExitCode;
use std::time::Duration;

use futures::future::try_join_all;
use http::Method;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use self::cluster::{REPLICAS, ScaleCluster};
use self::usage::KernelCounts;
use super::arguments::bench::ScaleFlags;
use super::client::{JSON, Session};
use super::failure::Failure;
use shoal_actors::node::Node;
use shoal_kube::resource::id;
use shoal_model::Scope;

/// Bound on a whole run.
const RUN_WITHIN: Duration = Duration::from_mins(15);
/// How long the cluster is left alone before its rest is measured, and for how long it is measured.
const REST: Duration = Duration::from_secs(10);
/// Time between two reads while pods start.
const READ_EVERY: Duration = Duration::from_millis(20);
/// Services that are made, one after the other.
const SERVICES: usize = 10;
/// The default of `agent.max_pods`.
const MAX_PODS: u32 = 250;

/// Measures one size.
pub fn scale(flags: &ScaleFlags) -> Result<ExitCode, Failure> {
    if flags.pods > MAX_PODS * u32::from(flags.nodes) {
        return Err(Failure::usage(format!("a worker runs at most {MAX_PODS} pods")));
    }
    let mut cluster = ScaleCluster::new()?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let outcome = runtime.block_on(async {
        tokio::select! {
            measured = timeout(RUN_WITHIN, measure(&mut cluster, flags)) => measured?,
            _ = tokio::signal::ctrl_c() => Err(Failure::new("interrupted")),
        }
    });
    runtime.shutdown_timeout(Duration::from_secs(1));
    outcome.map(|()| ExitCode::SUCCESS)
}

async fn measure(cluster: &mut ScaleCluster, flags: &ScaleFlags) -> Result<(), Failure> {
    let build = if cfg!(debug_assertions) { "a build for tests" } else { "a release build" };
    let load = std::fs::read_to_string("/proc/loadavg")?;
    println!(
        "{} workers, {} pods; {build}, load {}",
        flags.nodes,
        flags.pods,
        load.split(' ').next().unwrap_or_default()
    );
    let api = cluster.start_replicas().await?;
    let began = Instant::now();
    let workers = cluster.start_workers(flags.nodes).await?;
    println!("all workers Ready             {:.1?}", began.elapsed());
    let began = Instant::now();
    let reads = deploy(&api, flags.pods).await?;
    println!("all pods ready                {:.1?}", began.elapsed());
    println!("reads meanwhile               {}", quantiles(reads));
    sleep(REST).await;
    let before = KernelCounts::of(&cluster.processes())?;
    sleep(REST).await;
    KernelCounts::of(&cluster.processes())?.print(&before, flags.nodes, REPLICAS);
    println!("a new Service at a worker     {}", quantiles(spread(&api, &workers).await?));
    Ok(())
}

/// Waits until a new set of pods is ready; gives how long reads took meanwhile.
async fn deploy(api: &Session, pods: u32) -> Result<Vec<Duration>, Failure> {
    const SETS: &str = "/apis/apps/v1/namespaces/default/replicasets";
    let labels = json!({ "app": "scale" });
    let pod = json!({
        "nodeSelector": { "shoal.dev/control": "false" },
        "containers": [{ "name": "main", "image": "shoal.local/toolbox:v1" }],
    });
    let spec = json!({
        "replicas": pods, "selector": { "matchLabels": labels }, "template": { "metadata": { "labels": labels }, "spec": pod },
    });
    api.write(Method::POST, SETS, JSON, &json!({ "metadata": { "name": "scale" }, "spec": spec })).await?;
    let mut reads = Vec::new();
    loop {
        let asked = Instant::now();
        let set = api.get(&format!("{SETS}/scale"), JSON).await?;
        reads.push(asked.elapsed());
        if set.pointer("/status/readyReplicas").and_then(Value::as_u64).unwrap_or(0) >= u64::from(pods) {
            return Ok(reads);
        }
        sleep(READ_EVERY).await;
    }
}

/// How long it takes from the request for a Service to its place in each worker's copy.
async fn spread(api: &Session, workers: &[Node]) -> Result<Vec<Duration>, Failure> {
    let mut times = Vec::new();
    for nth in 0..SERVICES {
        let service = json!({ "metadata": { "name": format!("s{nth}") }, "spec": { "ports": [{ "port": 80 }] } });
        let asked = Instant::now();
        let arrivals = try_join_all(workers.iter().map(|worker| {
            let watch = worker.store.watch(Scope::resource(id::SERVICES, None), worker.store.revision());
            async move {
                let mut watch = watch?;
                while watch.next().await?.changes.is_empty() {}
                Ok(asked.elapsed())
            }
        }));
        let made = api.write(Method::POST, "/api/v1/namespaces/default/services", JSON, &service);
        times.extend(futures::try_join!(arrivals, made)?.0);
    }
    Ok(times)
}

fn quantiles(mut times: Vec<Duration>) -> String {
    times.sort();
    let [median, tail] = [0.5, 0.99].map(|part| shoal_sim::gossip::measure::quantile(&times, part));
    format!("p50 {median:.1?}, p99 {tail:.1?}")
}
