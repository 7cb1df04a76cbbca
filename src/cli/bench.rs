//! `shoal bench scale`: what a cluster of hollow workers costs, a figure a line.
//!
//! The workers share one process, with the two runtimes of a node process. The measuring client has a thread of its own.
//!
//! Rooms: `cluster` its nodes, `usage` what the kernel has counted of them, `figures` what is printed and recorded.

mod cluster;
mod cpus;
mod figures;
mod usage;

use std::cell::Cell;
use std::process::ExitCode;
use std::time::Duration;

use futures::future::{ready, try_join_all};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use http::Method;
use serde_json::{Value, json};
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::cluster::{REPLICAS, ScaleCluster};
use self::cpus::reserve_cpus;
pub use self::figures::report;
use self::figures::{Figure, Figures};
use self::usage::KernelCounts;
use super::arguments::bench::ScaleFlags;
use super::client::{JSON, Session};
use super::failure::Failure;
use shoal_actors::node::Node;
use shoal_kube::resource::id;
use shoal_model::Scope;
use shoal_world::threads::NodeRuntime;

/// Bound on a whole run.
const RUN_WITHIN: Duration = Duration::from_mins(30);
/// For how long rest is measured.
const REST: Duration = Duration::from_secs(10);
/// Time between two reads while pods start.
const READ_EVERY: Duration = Duration::from_millis(20);
/// The most reads in flight.
const MAX_READS: usize = 500;
/// Time between two checks whether a ReplicaSet is ready.
const POLL_EVERY: Duration = Duration::from_millis(100);
const SETS_PATH: &str = "/apis/apps/v1/namespaces/default/replicasets";
/// Pods of a ReplicaSet; so many sets are not ready at a time, and so many make a line of progress.
const PODS_A_SET: u32 = 250;
const SETS_AT_ONCE: usize = 4;
const SETS_A_LINE: usize = 10;
/// Services that are made, one after the other, and those of them whose way to the workers is timed.
const SERVICES: usize = 100;
const TIMED_SERVICES: usize = 10;
/// Time between two of these, for the workers to make their rules.
const SERVICE_PAUSE: Duration = Duration::from_millis(300);
const SERVICES_PATH: &str = "/api/v1/namespaces/default/services";
/// Pods become endpoints, and peers of a policy, where workers times pods are at most so many: each worker gets a copy of each.
const MAX_COPIES: u32 = 500_000;
/// The default of `agent.max_pods`.
const MAX_PODS: u32 = 250;

/// Measures one size.
pub fn scale(flags: &ScaleFlags) -> Result<ExitCode, Failure> {
    if flags.pods > MAX_PODS * u32::from(flags.nodes) {
        return Err(Failure::usage(format!("a worker runs at most {MAX_PODS} pods")));
    }
    let replica_cpus = reserve_cpus(flags.replica_cpus)?;
    let record = flags.record.as_deref().map(figures::open_record).transpose()?;
    let mut cluster = ScaleCluster::new(flags.node_prefix, flags.patience, replica_cpus)?;
    let mut figures = Figures::new(flags.nodes, flags.pods, flags.replica_cpus);
    let nodes = NodeRuntime::new()?;
    let general = nodes.block_on(async { Handle::current() });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let outcome = runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate())?;
        tokio::select! {
            measured = timeout(RUN_WITHIN, measure(&mut cluster, &general, flags, &mut figures)) => measured?,
            _ = tokio::signal::ctrl_c() => Err(Failure::new("interrupted")),
            _ = terminate.recv() => Err(Failure::new("interrupted")),
        }
    });
    if figures.has(Figure::WorkersReady) && !figures.has(Figure::Declared) {
        // The run has failed, and its error is the one to report.
        let _ = note_verdicts(&cluster, &mut figures);
    }
    figures.failed = outcome.is_err();
    let recorded = record.as_ref().map_or(Ok(()), |file| figures.append_to(file));
    runtime.shutdown_timeout(Duration::from_secs(1));
    nodes.shutdown_timeout(Duration::from_secs(1));
    outcome.and(recorded).map(|()| ExitCode::SUCCESS)
}

async fn measure(
    cluster: &mut ScaleCluster,
    runtime: &Handle,
    flags: &ScaleFlags,
    figures: &mut Figures,
) -> Result<(), Failure> {
    let build = match (shoal_model::version::is_quick_build(), cfg!(debug_assertions)) {
        (true, _) => "a quick build",
        (false, true) => "a debug build",
        (false, false) => "a release build",
    };
    let load = std::fs::read_to_string("/proc/loadavg")?;
    let load = load.split(' ').next().unwrap_or_default();
    println!("{} workers, {} pods, mesh.patience {}; {build}, load {load}", flags.nodes, flags.pods, flags.patience);
    let api = cluster.start_replicas().await?;
    if let Err(error) = cluster::prioritize_heartbeats() {
        eprintln!("  failed to raise the priority of the workers' heartbeats: {error}");
    }
    let counts = || KernelCounts::of(&cluster.processes());
    let before = counts()?;
    let workers = cluster.start_workers(runtime, flags.nodes, flags.at_once).await?;
    let joined = counts()?;
    figures.note(Figure::WorkersReady, &[joined.seconds_since(&before)]);
    figures.note(Figure::JoinCost, &joined.processor_seconds_since(&before));
    let (reads, delays) = cluster::prioritize_client(Box::pin(deploy(&api, flags.pods))).await?;
    let deployed = counts()?;
    let (seconds, busy) = (deployed.seconds_since(&joined), deployed.processor_seconds_since(&joined));
    figures.note(Figure::PodsReady, &[seconds]);
    figures.note(Figure::PodsCost, &busy);
    figures.note(Figure::Reads, &quantiles(reads));
    figures.note(Figure::ClientDelay, &quantiles(delays));
    let settle = flags.settle;
    sleep(settle.saturating_sub(joined.at.elapsed()).max(settle.min(REST))).await;
    let before = counts()?;
    sleep(REST).await;
    let rested = counts()?;
    if flags.pods > 0 {
        let idle = rested.load_since(&before);
        let net = [busy[0] - idle[0] * seconds, busy[1] - idle[1] * seconds];
        figures.note(Figure::PodCost, &per_pod(busy, flags.pods));
        figures.note(Figure::NetPodCost, &per_pod(net, flags.pods));
    }
    rested.note_rest(&before, flags.nodes, REPLICAS, figures);
    figures.note(Figure::Service, &quantiles(spread(&api, &workers).await?));
    for nth in TIMED_SERVICES..SERVICES {
        make_service(&api, nth).await?;
    }
    sleep(settle.min(REST)).await;
    let (process, took) = cluster.start_process(flags.nodes).await?;
    figures.note(Figure::OneMore, &[took.as_secs_f64()]);
    sleep(settle).await;
    figures.note(Figure::OwnProcess, &usage::of_process(process, REST).await?);
    if (1..=MAX_COPIES / u32::from(flags.nodes.max(1))).contains(&flags.pods) {
        figures.note(Figure::Growth, &growth(&api, process, flags.pods, settle.min(REST)).await?);
    }
    note_verdicts(cluster, figures)?;
    figures.note(Figure::Detection, &[cluster.kill_process(&api, flags.nodes).await?.as_secs_f64()]);
    Ok(())
}

/// Bytes that the worker `process` takes for each of the pods: as an endpoint, and then as a peer of a network policy.
async fn growth(api: &Session, process: u32, pods: u32, settle: Duration) -> Result<[f64; 2], Failure> {
    let without = usage::anonymous_kb(process)?;
    for nth in 0..pods.div_ceil(PODS_A_SET) {
        let spec = json!({ "selector": { "app": format!("s{nth}") }, "ports": [{ "port": 80 }] });
        let service = json!({ "metadata": { "name": format!("pods{nth}") }, "spec": spec });
        api.write(Method::POST, SERVICES_PATH, JSON, &service).await?;
        sleep(SERVICE_PAUSE).await;
    }
    sleep(settle).await;
    let with_endpoints = usage::anonymous_kb(process)?;
    let spec = json!({ "podSelector": {}, "ingress": [{ "from": [{ "podSelector": {} }] }] });
    let policy = json!({ "metadata": { "name": "all" }, "spec": spec });
    api.write(Method::POST, "/apis/networking.k8s.io/v1/namespaces/default/networkpolicies", JSON, &policy).await?;
    sleep(settle * 2).await;
    let grown = [with_endpoints - without, usage::anonymous_kb(process)? - with_endpoints];
    Ok(grown.map(|kb| kb * 1024.0 / f64::from(pods)))
}

/// Starts the pods, and returns the latencies of the concurrent reads, and how late the client started each.
///
/// Reads start on a fixed schedule and are timed from it. Waiting for each response would hide a stall, because it would
/// delay all the reads that should have met it.
async fn deploy(api: &Session, pods: u32) -> Result<(Vec<Duration>, Vec<Duration>), Failure> {
    let (is_done, path) = (Cell::new(false), format!("{SETS_PATH}/s0"));
    let schedule = std::iter::successors(Some(Instant::now()), |due| Some(*due + READ_EVERY));
    let schedule = stream::iter(schedule).then(async |due| {
        sleep_until(due).await;
        due
    });
    let read = async |due: Instant| {
        let delay = due.elapsed();
        api.find(&path).await.map(|_| (due.elapsed(), delay))
    };
    let reads = schedule.take_while(|_| ready(!is_done.get())).map(read).buffer_unordered(MAX_READS);
    let started = start_pods(api, pods).inspect(|_| is_done.set(true));
    Ok(futures::try_join!(reads.try_collect::<Vec<_>>(), started)?.0.into_iter().unzip())
}

/// Creates ReplicaSets, and waits until all their pods are ready.
async fn start_pods(api: &Session, pods: u32) -> Result<(), Failure> {
    let sets: Vec<(String, u32)> = (0..pods.div_ceil(PODS_A_SET))
        .map(|nth| (format!("s{nth}"), (pods - nth * PODS_A_SET).min(PODS_A_SET)))
        .collect();
    let mut made = 0;
    for (nth, (name, size)) in sets.iter().enumerate() {
        for (name, size) in sets.iter().take(nth + SETS_AT_ONCE).skip(made) {
            api.write(Method::POST, SETS_PATH, JSON, &replica_set(name, *size)).await?;
            made += 1;
        }
        loop {
            let set = api.get(&format!("{SETS_PATH}/{name}"), JSON).await?;
            if set.pointer("/status/readyReplicas").and_then(Value::as_u64).unwrap_or(0) >= u64::from(*size) {
                break;
            }
            sleep(POLL_EVERY).await;
        }
        if (nth + 1) % SETS_A_LINE == 0 {
            eprintln!("  {} of {} workloads are ready", nth + 1, sets.len());
        }
    }
    Ok(())
}

/// The CPU time of the workers and of the replicas as milliseconds per pod, with their sum first.
fn per_pod([workers, replicas]: [f64; 2], pods: u32) -> [f64; 3] {
    [workers + replicas, workers, replicas].map(|seconds| seconds * 1000.0 / f64::from(pods))
}

fn note_verdicts(cluster: &ScaleCluster, figures: &mut Figures) -> Result<(), Failure> {
    let [declared, suspected] = cluster.verdicts()?;
    figures.note(Figure::Declared, &[declared]);
    figures.note(Figure::Suspected, &[suspected]);
    Ok(())
}

fn replica_set(name: &str, replicas: u32) -> Value {
    let labels = json!({ "app": name });
    let pod = json!({
        "nodeSelector": { "shoal.dev/control": "false" },
        "containers": [{ "name": "main", "image": "shoal.local/toolbox:v1" }],
    });
    let spec = json!({
        "replicas": replicas, "selector": { "matchLabels": labels }, "template": { "metadata": { "labels": labels }, "spec": pod },
    });
    json!({ "metadata": { "name": name }, "spec": spec })
}

/// How long it takes from the request for a Service to its place in each worker's copy.
async fn spread(api: &Session, workers: &[Node]) -> Result<Vec<Duration>, Failure> {
    let mut times = Vec::new();
    for nth in 0..TIMED_SERVICES {
        let asked = Instant::now();
        let arrivals = try_join_all(workers.iter().map(|worker| {
            let watch = worker.store.watch(Scope::resource(id::SERVICES, None), worker.store.revision());
            async move {
                let mut watch = watch?;
                while watch.next().await?.changes.is_empty() {}
                Ok(asked.elapsed())
            }
        }));
        times.extend(futures::try_join!(arrivals, make_service(api, nth))?.0);
        sleep(SERVICE_PAUSE).await;
    }
    Ok(times)
}

async fn make_service(api: &Session, nth: usize) -> Result<Value, Failure> {
    let service = json!({ "metadata": { "name": format!("s{nth}") }, "spec": { "ports": [{ "port": 80 }] } });
    api.write(Method::POST, SERVICES_PATH, JSON, &service).await
}

/// The median and the 99th percentile, in milliseconds.
fn quantiles(mut times: Vec<Duration>) -> [f64; 2] {
    times.sort();
    [0.5, 0.99].map(|part| shoal_sim::gossip::measure::quantile(&times, part).as_secs_f64() * 1000.0)
}
