//! A store of a million objects that is written all the time: a list in pages and a backup, both read to their ends.
//!
//! `cargo bench --bench large`. The store is below `target/bench`; it takes some 2 GB there, and as much memory.

#[path = "api/nowhere.rs"]
mod nowhere;

use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use nowhere::Nowhere;
use serde_json::{Value, json};
use shoal::api::credentials::authn::Peer;
use shoal::api::handlers::backup;
use shoal::api::request::body::{self, Body};
use shoal::api::server::service::{RequestLimits, Service};
use shoal::kube::resource::id;
use shoal::model::ObjectKey;
use shoal::registry::admission::{DefaultToleration, ServiceAddresses, standard};
use shoal::registry::authz::BuiltIn;
use shoal::registry::identity::Identity;
use shoal::registry::{Registry, encode};
use shoal::store::{Expect, Op, Store, StoreOptions, Txn};
use shoal::world::World;
use shoal::world::clock::SystemClock;
use shoal::world::disk::real::RealDisk;
use shoal::world::entropy::SystemEntropy;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const OBJECTS: usize = 1_000_000;
const PAGE: usize = 500;
const WRITERS: usize = 8;

type Failure = Box<dyn std::error::Error + Send + Sync>;

fn main() -> Result<(), Failure> {
    println!("load {}", std::fs::read_to_string("/proc/loadavg")?.trim());
    let dir = Path::new("target/bench/large");
    let _ = std::fs::remove_dir_all(dir);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let outcome = runtime.block_on(run(dir));
    drop(runtime);
    let _ = std::fs::remove_dir_all(dir);
    outcome
}

async fn run(dir: &Path) -> Result<(), Failure> {
    let (store, service) = service(dir).await?;
    let begun = Instant::now();
    for first in (0..OBJECTS).step_by(Txn::MAX_OPS) {
        let ops = (first..OBJECTS.min(first + Txn::MAX_OPS)).map(put).collect::<Result<Vec<_>, _>>()?;
        store.commit(Txn { ops, fence: None, cause: 0 }).await?;
    }
    println!("{OBJECTS} objects in {:.1} s", begun.elapsed().as_secs_f64());
    let (stop, written) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let writers: Vec<_> =
        (0..WRITERS).map(|nth| tokio::spawn(write(store.clone(), nth, stop.clone(), written.clone()))).collect();
    let count = |what: &str, objects: usize, took: Duration, writes: u64| {
        let rate = writes as f64 / took.as_secs_f64();
        println!("{what}: {objects} objects in {:.1} s, beside {rate:.0} writes a second", took.as_secs_f64());
    };
    let (begun, before) = (Instant::now(), written.load(Ordering::Relaxed));
    let listed = pages(&service).await?;
    count("a list in pages of 500", listed, begun.elapsed(), written.load(Ordering::Relaxed) - before);
    let (begun, before) = (Instant::now(), written.load(Ordering::Relaxed));
    let saved = back_up(&service, dir).await?;
    count("a backup", saved, begun.elapsed(), written.load(Ordering::Relaxed) - before);
    stop.store(true, Ordering::Relaxed);
    for writer in writers {
        writer.await??;
    }
    store.close().await;
    Ok(())
}

/// Changes objects, one after the other.
async fn write(store: Store, nth: usize, stop: Arc<AtomicBool>, written: Arc<AtomicU64>) -> Result<(), Failure> {
    for at in (nth..OBJECTS).step_by(WRITERS).cycle() {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        store.commit(Txn::one(put(at)?, 0)).await?;
        written.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}

fn put(nth: usize) -> Result<Op, encode::Error> {
    let name = format!("map-{nth:07}");
    let body = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "data": { "key": "a value of some length, as they have" },
        "metadata": { "name": name, "namespace": "default", "uid": name },
    });
    let action = encode::encode("configmaps", &body)?.into_action();
    Ok(Op { key: ObjectKey::new(id::CONFIG_MAPS, "default", &name), expect: Expect::Any, action })
}

/// How many objects all pages have; an error where one is missing or comes twice.
async fn pages(service: &Arc<Service>) -> Result<usize, Failure> {
    let (mut found, mut last, mut go_on) = (0, String::new(), String::new());
    loop {
        let path = format!("/api/v1/namespaces/default/configmaps?limit={PAGE}&continue={go_on}");
        let page: Value = serde_json::from_slice(&call(service, "GET", &path, Bytes::new()).await?)?;
        for item in page.get("items").and_then(Value::as_array).into_iter().flatten() {
            let name = item.pointer("/metadata/name").and_then(Value::as_str).unwrap_or_default();
            if name <= last.as_str() {
                return Err(format!("{name} comes after {last}").into());
            }
            name.clone_into(&mut last);
            found += 1;
        }
        go_on = page.pointer("/metadata/continue").and_then(Value::as_str).unwrap_or_default().to_owned();
        if go_on.is_empty() {
            return if found == OBJECTS { Ok(found) } else { Err(format!("{found} objects in all pages").into()) };
        }
    }
}

/// Writes a backup into a file and verifies it; how many objects it has.
async fn back_up(service: &Arc<Service>, dir: &Path) -> Result<usize, Failure> {
    let answer = backup::backup(&service.registry, "bench".into()).await.map_err(|status| status.message)?;
    let (path, mut body) = (dir.join("backup"), answer.into_body());
    let mut file = std::fs::File::create(&path)?;
    while let Some(frame) = body.frame().await.transpose()? {
        file.write_all(frame.data_ref().map_or(&[], |data| data))?;
    }
    let (_, objects) = shoal::store::backup::verify(std::io::BufReader::new(std::fs::File::open(&path)?))?;
    Ok(usize::try_from(objects)?)
}

async fn call(service: &Arc<Service>, method: &str, path: &str, bytes: Bytes) -> Result<Bytes, Failure> {
    let request = Request::builder().method(method).uri(path).header("content-type", "application/json");
    let answer: Response<Body> = service.call(request.body(body::full(bytes))?, &Peer::local(Identity::admin())).await;
    let code = answer.status();
    let text = answer.into_body().collect().await?.to_bytes();
    if code.is_success() { Ok(text) } else { Err(format!("{code}: {}", String::from_utf8_lossy(&text)).into()) }
}

async fn service(dir: &Path) -> Result<(Store, Arc<Service>), Failure> {
    let world = World {
        clock: Arc::new(SystemClock),
        entropy: Arc::new(SystemEntropy::new()),
        disk: Arc::new(RealDisk),
        tasks: Default::default(),
    };
    let store = Store::open(StoreOptions::new(dir, "bench"), world.clone()).await?;
    let rules =
        standard(ServiceAddresses::default(), DefaultToleration { wait: Duration::from_secs(5) }, Arc::default());
    let registry = Registry::new(store.clone(), world, rules, Arc::default());
    let service =
        Service::new(registry, Arc::new(Nowhere), Arc::new(BuiltIn), Arc::default(), &RequestLimits::default());
    call(&service, "POST", "/api/v1/namespaces", r#"{"metadata":{"name":"default"}}"#.into()).await?;
    Ok((store, service))
}
