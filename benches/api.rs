//! The request path without sockets: creates, lists and watches through `Service::call`, each beside a peer in the same
//! run, and what each step of a create costs.
//!
//! `cargo bench --bench api`. The store is below `target/bench`, so that its disk is the build's.

#[path = "api/nowhere.rs"]
mod nowhere;
#[path = "api/reading.rs"]
mod reading;
#[path = "api/rights.rs"]
mod rights;

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::BodyExt;
use nix::time::{ClockId, clock_gettime};
use nowhere::Nowhere;
use reading::resident;
use serde_json::Value;
use shoal::api::credentials::authn::Peer;
use shoal::api::request::body::{self, Body};
use shoal::api::server::service::{RequestLimits, Service};
use shoal::kube::decode::{Format, Limits as BodyLimits, decode};
use shoal::kube::resource::{Resource, TABLE};
use shoal::kube::{default, object, schema, validate};
use shoal::registry::admission::{DefaultToleration, ServiceAddresses, standard};
use shoal::registry::authz::BuiltIn;
use shoal::registry::identity::Identity;
use shoal::registry::{Registry, encode};
use shoal::store::{Store, StoreOptions};
use shoal::world::World;
use shoal::world::clock::SystemClock;
use shoal::world::disk::Disk;
use shoal::world::disk::real::RealDisk;
use shoal::world::entropy::SystemEntropy;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const PODS: usize = 9_200;
const WRITERS: usize = 32;
const WATCHERS: usize = 100;
const EVENTS: usize = 500;
/// Nodes that each watch their own pods.
const NODES: usize = 5_000;
/// Pods that change while they do.
const CHANGES: usize = 500;

type Failure = Box<dyn std::error::Error>;

fn main() -> Result<(), Failure> {
    steps()?;
    let dir = Path::new("target/bench/api");
    let _ = std::fs::remove_dir_all(dir);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(whole(dir))?;
    drop(runtime);
    let _ = std::fs::remove_dir_all(dir);
    bare(dir)?;
    rights::decisions()
}

/// Each step of a create, for one pod of 5.6 KB.
fn steps() -> Result<(), Failure> {
    let row = TABLE.iter().find(|row| row.kind == "Pod").ok_or("no row of pods")?;
    let body = pod(0);
    let object: Value = serde_json::from_slice(&body)?;
    let mut full = object.clone();
    default::apply(row, &mut full);
    println!("{:<40} {:>9}", format!("step of a create, {} bytes", body.len()), "us");
    time("peer: serde_json from_slice", || serde_json::from_slice::<Value>(&body).is_ok());
    time("peer: serde_json to_vec", || serde_json::to_vec(&full).is_ok());
    time("decode (reach 20)", || decode(&body, Format::Json, BodyLimits::REQUEST).is_ok());
    time("check (reach 10)", || schema::check(row.type_name, &object).is_empty());
    time("clone", || object.clone().is_object());
    time("clone and defaults (reach 15)", || defaulted(row, &object).is_object());
    time("validate (reach 20)", || validate::create(row, &full).is_empty());
    time("read back (reach 10)", || object::check("pods", &full).is_ok());
    time("encode, read back (reach 25)", || encode::encode("pods", &full).is_ok());
    Ok(())
}

fn defaulted(row: &Resource, object: &Value) -> Value {
    let mut object = object.clone();
    default::apply(row, &mut object);
    object
}

fn time(what: &str, mut step: impl FnMut() -> bool) {
    const ROUNDS: u32 = 2_000;
    let mut best = Duration::MAX;
    for _ in 0..5 {
        let started = Instant::now();
        for _ in 0..ROUNDS {
            std::hint::black_box(step());
        }
        best = best.min(started.elapsed() / ROUNDS);
    }
    println!("  {what:<38} {:>9.1}", best.as_secs_f64() * 1e6);
}

async fn whole(dir: &Path) -> Result<(), Failure> {
    let service = service(dir).await?;
    idle_watches(&service).await?;
    let started = Instant::now();
    let tasks: Vec<_> = (0..WRITERS).map(|nth| tokio::spawn(creates(service.clone(), nth))).collect();
    for task in tasks {
        task.await??;
    }
    let rate = PODS as f64 / started.elapsed().as_secs_f64();
    println!("{:<40} {rate:>9.0}/s", format!("creates, {WRITERS} at once"));
    let mut bytes = 0;
    for (form, accept) in [("JSON", "application/json"), ("protobuf", "application/vnd.kubernetes.protobuf")] {
        let mut took = Vec::new();
        for _ in 0..6 {
            let started = Instant::now();
            let listed = drain(accepting(&service, "/api/v1/pods", accept).await).await?;
            took.push(started.elapsed().as_secs_f64() * 1e3);
            bytes = bytes.max(listed);
        }
        let best = took.iter().copied().fold(f64::MAX, f64::min);
        let first = took.first().copied().unwrap_or_default();
        println!("{:<40} {best:>9.1} ms (the first {first:.0} ms)", format!("list in {form}"));
    }
    let source = vec![1u8; bytes];
    let started = Instant::now();
    std::hint::black_box(source.clone());
    println!("{:<40} {:>9.1} ms", "peer: a copy of as many bytes", started.elapsed().as_secs_f64() * 1e3);
    reading::list_memory(&service).await?;
    gets(&service).await?;
    applies(&service).await?;
    fan_out(&service).await?;
    reading::delivery(&service).await?;
    own_pods(&service).await?;
    reading::selective_lists(&service).await
}

async fn gets(service: &Arc<Service>) -> Result<(), Failure> {
    let started = Instant::now();
    let get = async |service: Arc<Service>, nth: usize| {
        for at in (nth..GETS).step_by(WRITERS) {
            expect(call(&service, "GET", &format!("{PATH}/pod-{:05}", at % PODS), Bytes::new()).await, 200).await?;
        }
        Ok::<_, std::io::Error>(())
    };
    futures::future::try_join_all((0..WRITERS).map(|nth| get(service.clone(), nth))).await?;
    println!("{:<40} {:>9.0}/s", "gets", GETS as f64 / started.elapsed().as_secs_f64());
    Ok(())
}

/// The same change of a whole pod, as an update and as an apply.
async fn applies(service: &Arc<Service>) -> Result<(), Failure> {
    let (whole, apply) = (format!("{PATH}/own"), "application/apply-patch+yaml");
    let own = |change: usize| {
        let own = format!(r#""name":"own","annotations":{{"change":"{change}"}}"#);
        Bytes::from(String::from_utf8_lossy(&pod(0)).replace(r#""name":"pod-00000""#, &own))
    };
    let (path, forced) = (format!("{whole}?fieldManager=bench"), format!("{whole}?fieldManager=bench&force=true"));
    expect(send(service, "PATCH", &forced, apply, own(0)).await, 201).await?;
    let stored = call(service, "GET", &whole, Bytes::new()).await.into_body().collect().await?.to_bytes();
    let mut stored: Value = serde_json::from_slice(&stored)?;
    if let Some(metadata) = stored.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("resourceVersion");
    }
    let spent = || clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID).map(Duration::from);
    let mut marks = vec![spent()?];
    for change in 0..CHANGES {
        if let Some(annotation) = stored.pointer_mut("/metadata/annotations/change") {
            *annotation = format!("u{change}").into();
        }
        expect(call(service, "PUT", &path, serde_json::to_vec(&stored)?.into()).await, 200).await?;
    }
    marks.push(spent()?);
    for change in 1..=CHANGES {
        expect(send(service, "PATCH", &forced, apply, own(change)).await, 200).await?;
    }
    marks.push(spent()?);
    for (what, pair) in ["peer: an update", "the same as an apply"].iter().zip(marks.windows(2)) {
        let [from, to] = pair else { continue };
        println!("{what:<40} {:>9.2} ms of CPU", to.saturating_sub(*from).as_secs_f64() * 1e3 / CHANGES as f64);
    }
    Ok(())
}

async fn idle_watches(service: &Arc<Service>) -> Result<(), Failure> {
    let (before, revision) = (resident()?, service.registry.store().revision());
    let mut watches = Vec::new();
    for _ in 0..IDLE {
        let path = format!("/api/v1/pods?watch=true&resourceVersion={revision}");
        let watch = call(service, "GET", &path, Bytes::new()).await;
        if !watch.status().is_success() {
            return Err(format!("a watch was answered with {}", watch.status()).into());
        }
        watches.push(tokio::spawn(drain(watch)));
    }
    tokio::time::sleep(Duration::from_millis(200)).await;
    let grown = resident()?.saturating_sub(before) as f64 / 1e6;
    watches.iter().for_each(tokio::task::JoinHandle::abort);
    println!("{:<40} {grown:>9.1} MB", format!("{IDLE} idle watches, without sockets"));
    Ok(())
}

/// What the change of a pod costs while thousands of nodes wait, each for its own pods.
async fn own_pods(service: &Arc<Service>) -> Result<(), Failure> {
    let alone = changes(service).await?;
    let revision = service.registry.store().revision();
    let mut watches = Vec::new();
    for node in 0..NODES {
        let path =
            format!("/api/v1/pods?watch=true&resourceVersion={revision}&fieldSelector=spec.nodeName%3Dnode-{node}");
        watches.push(tokio::spawn(drain(call(service, "GET", &path, Bytes::new()).await)));
    }
    changes(service).await?;
    let watched = changes(service).await?;
    watches.iter().for_each(tokio::task::JoinHandle::abort);
    let ms = |spent: Duration| spent.as_secs_f64() * 1e3 / CHANGES as f64;
    println!("{:<40} {:>9.2} ms of CPU", "peer: change of a pod, nobody watches", ms(alone));
    println!("{:<40} {:>9.2} ms of CPU", format!("the same, {NODES} nodes watch their own"), ms(watched));
    Ok(())
}

/// Changes pods, one after the other; the processor time that it took.
async fn changes(service: &Arc<Service>) -> Result<Duration, Failure> {
    let spent = || clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID).map(Duration::from);
    let before = spent()?;
    for at in 0..CHANGES {
        let path = format!("{PATH}/pod-{at:05}");
        let patch = format!(r#"{{"metadata":{{"annotations":{{"changed":"{}"}}}}}}"#, before.as_nanos());
        expect(send(service, "PATCH", &path, "application/merge-patch+json", patch.into()).await, 200).await?;
    }
    Ok(spent()?.saturating_sub(before))
}

/// Every watcher hears of every change.
async fn fan_out(service: &Arc<Service>) -> Result<(), Failure> {
    let revision = service.registry.store().revision();
    let path = format!("/api/v1/namespaces/default/pods?watch=true&resourceVersion={revision}");
    let mut watchers = Vec::new();
    for _ in 0..WATCHERS {
        let response = call(service, "GET", &path, Bytes::new()).await;
        watchers.push(tokio::spawn(hear(response)));
    }
    let started = Instant::now();
    for at in 0..EVENTS {
        let answer = call(service, "POST", PATH, pod(PODS + at)).await;
        expect(answer, 201).await?;
    }
    for watcher in watchers {
        watcher.await??;
    }
    let rate = (WATCHERS * EVENTS) as f64 / started.elapsed().as_secs_f64();
    println!("{:<40} {rate:>9.0}/s", format!("watch events, {WATCHERS} watchers"));
    Ok(())
}

async fn hear(response: Response<Body>) -> Result<(), std::io::Error> {
    let mut body = response.into_body();
    let mut lines = 0;
    while lines < EVENTS {
        let Some(frame) = body.frame().await.transpose()? else { break };
        lines += frame.data_ref().map_or(0, |data| data.iter().filter(|byte| **byte == b'\n').count());
    }
    Ok(())
}

/// The least that a durable create of JSON can cost: parse it, print it, and sync it with those that wait beside it.
fn bare(dir: &Path) -> Result<(), Failure> {
    std::fs::create_dir_all(dir)?;
    let mut file = RealDisk.open(&dir.join("bare"), true)?;
    file.set_len(64 << 20)?;
    let (mut at, started) = (0, Instant::now());
    for batch in 0..PODS / WRITERS {
        let mut unit = Vec::new();
        for nth in 0..WRITERS {
            let value: Value = serde_json::from_slice(&pod(batch * WRITERS + nth))?;
            serde_json::to_writer(&mut unit, &value)?;
        }
        file.write_at(at, &unit)?;
        file.sync()?;
        at += unit.len() as u64;
    }
    let rate = PODS as f64 / started.elapsed().as_secs_f64();
    println!("{:<40} {rate:>9.0}/s", "peer: parse, print, sync, 32 at once");
    let _ = std::fs::remove_dir_all(dir);
    Ok(())
}

/// Pods that are read.
const GETS: usize = 100_000;
/// Watches to which nothing happens.
const IDLE: usize = 10_000;
const PATH: &str = "/api/v1/namespaces/default/pods";

async fn creates(service: Arc<Service>, nth: usize) -> Result<(), std::io::Error> {
    for at in (nth..PODS).step_by(WRITERS) {
        let answer = call(&service, "POST", PATH, pod(at)).await;
        expect(answer, 201).await?;
    }
    Ok(())
}

async fn expect(answer: Response<Body>, code: u16) -> Result<(), std::io::Error> {
    if answer.status() == code {
        return drain(answer).await.map(drop);
    }
    let text = answer.into_body().collect().await?.to_bytes();
    Err(std::io::Error::other(String::from_utf8_lossy(&text).into_owned()))
}

async fn drain(answer: Response<Body>) -> Result<usize, std::io::Error> {
    let mut body = answer.into_body();
    let mut bytes = 0;
    while let Some(frame) = body.frame().await.transpose()? {
        bytes += frame.data_ref().map_or(0, Bytes::len);
    }
    Ok(bytes)
}

async fn accepting(service: &Arc<Service>, path: &str, accept: &str) -> Response<Body> {
    let request = Request::builder().uri(path).header("accept", accept);
    match request.body(body::empty()) {
        Ok(request) => service.call(request, &Peer::local(Identity::admin())).await,
        Err(error) => unreachable!("the bench's own request: {error}"),
    }
}

async fn call(service: &Arc<Service>, method: &str, path: &str, bytes: Bytes) -> Response<Body> {
    send(service, method, path, "application/json", bytes).await
}

async fn send(service: &Arc<Service>, method: &str, path: &str, kind: &str, bytes: Bytes) -> Response<Body> {
    let request = Request::builder().method(method).uri(path).header("content-type", kind);
    match request.body(body::full(bytes)) {
        Ok(request) => service.call(request, &Peer::local(Identity::admin())).await,
        Err(error) => unreachable!("the bench's own request: {error}"),
    }
}

async fn service(dir: &Path) -> Result<Arc<Service>, Failure> {
    let world = World {
        clock: Arc::new(SystemClock),
        entropy: Arc::new(SystemEntropy::new()),
        disk: Arc::new(RealDisk),
        tasks: Default::default(),
    };
    let store = Store::open(StoreOptions::new(dir, "bench"), world.clone()).await?;
    let registry = Registry::new(
        store,
        world,
        standard(ServiceAddresses::default(), DefaultToleration { wait: Duration::from_secs(5) }, Arc::default()),
        Arc::default(),
    );
    // One user gets half of them, and all watches here are one user's.
    let limits = RequestLimits { streams: 4 * IDLE, ..RequestLimits::default() };
    let service = Service::new(registry, Arc::new(Nowhere), Arc::new(BuiltIn), Arc::default(), &limits);
    for (path, name) in [("/api/v1/namespaces", "default"), ("/api/v1/namespaces/default/serviceaccounts", "default")] {
        let body = format!(r#"{{"metadata":{{"name":"{name}"}}}}"#);
        expect(call(&service, "POST", path, body.into()).await, 201).await?;
    }
    Ok(service)
}

/// A pod of about 5.6 KB as stored.
fn pod(nth: usize) -> Bytes {
    let env: Vec<String> = (0..50)
        .map(|i| {
            format!(
                r#"{{"name":"SETTING_NUMBER_{i}","value":"a value of the usual length, number {i}, for the bench"}}"#
            )
        })
        .collect();
    let text = format!(
        r#"{{"apiVersion":"v1","kind":"Pod","metadata":{{"name":"pod-{nth:05}","labels":{{"app":"bench"}}}},"spec":{{"nodeSelector":{{"bench":"nowhere"}},"containers":[{{"name":"c","image":"shoal.local/toolbox:latest","args":["sleep","forever"],"resources":{{"requests":{{"cpu":"10m","memory":"16Mi"}}}},"env":[{}]}}]}}}}"#,
        env.join(",")
    );
    text.into()
}
