//! Reads at scale: the memory of a list, the delay of a watch event, lists with selectors.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::BodyExt as _;
use serde_json::json;
use shoal::api::request::body::Body;
use shoal::api::server::service::Service;
use shoal::kube::resource::id;
use shoal::model::ObjectKey;
use shoal::registry::encode;
use shoal::store::{Expect, Op, Txn};

use super::{Failure, PATH, accepting, call, drain, expect, send};

const CHANGES: usize = 200;
const OBJECTS: usize = 300_000;

/// Resident memory of this process, in bytes.
pub fn resident() -> Result<usize, Failure> {
    let pages = std::fs::read_to_string("/proc/self/statm")?;
    Ok(pages.split(' ').nth(1).unwrap_or_default().parse::<usize>()? * 4096)
}

/// What a list holds while it is read. Many are open at once, so that memory which the allocator had in reserve hides little.
/// The protobuf cache is warm and not counted.
pub async fn list_memory(service: &Arc<Service>) -> Result<(), Failure> {
    const LISTS: usize = 100;
    let mut open = Vec::new();
    for (form, accept) in [("JSON", "application/json"), ("protobuf", "application/vnd.kubernetes.protobuf")] {
        let started = Instant::now();
        let bytes = drain(accepting(service, PATH, accept).await).await? as f64;
        let (rate, before) = (bytes / started.elapsed().as_secs_f64() / 1e9, resident()?);
        for _ in 0..LISTS {
            let mut body = accepting(service, PATH, accept).await.into_body();
            open.push((body.frame().await, body));
        }
        let each = resident()?.saturating_sub(before) as f64 / 1e6 / LISTS as f64;
        let what = format!("list of {:.0} MB in {form}", bytes / 1e6);
        println!("{what:<40} {rate:>9.1} GB/s (reach 1), holds {each:.1} MB (reach 8)");
    }
    Ok(())
}

/// From the start of a durable write until a watcher has it.
pub async fn delivery(service: &Arc<Service>) -> Result<(), Failure> {
    for (watchers, what) in [
        (1, "peer: write to 1 watcher, p99"),
        (1_000, "write to 1,000 watchers, p99 (reach 5)"),
        (10_000, "write to 10,000 watchers, p99 (reach 10)"),
    ] {
        let path = format!("{PATH}?watch=true&resourceVersion={}", service.registry.store().revision());
        let mut tasks = Vec::new();
        for _ in 0..watchers {
            tasks.push(tokio::spawn(arrivals(call(service, "GET", &path, Bytes::new()).await.into_body())));
        }
        let (mut sent, mut delays) = (Vec::new(), Vec::new());
        for change in 0..CHANGES {
            tokio::time::sleep(Duration::from_millis(20)).await;
            let patch = json!({ "metadata": { "labels": { "change": change.to_string() } } }).to_string();
            sent.push(Instant::now());
            let pod = format!("{PATH}/pod-00000");
            expect(send(service, "PATCH", &pod, "application/merge-patch+json", patch.into()).await, 200).await?;
        }
        for task in tasks {
            delays.extend(task.await??.iter().zip(&sent).map(|(arrived, sent)| arrived.duration_since(*sent)));
        }
        delays.sort_unstable();
        let p99 = delays.get(delays.len() * 99 / 100).ok_or("nothing arrived")?;
        println!("{what:<40} {:>9.1} ms", p99.as_secs_f64() * 1e3);
    }
    Ok(())
}

async fn arrivals(mut body: Body) -> std::io::Result<Vec<Instant>> {
    let mut times = Vec::with_capacity(CHANGES);
    while times.len() < CHANGES {
        let frame = body.frame().await.ok_or(std::io::ErrorKind::UnexpectedEof)??;
        let mut lines = frame.data_ref().map_or(&[][..], |data| data);
        while std::io::BufRead::skip_until(&mut lines, b'\n')? > 0 {
            times.push(Instant::now());
        }
    }
    Ok(times)
}

/// A few of 300,000 small pods, beside the scan that a list at an exact revision makes.
pub async fn selective_lists(service: &Arc<Service>) -> Result<(), Failure> {
    let store = service.registry.store();
    for first in (0..OBJECTS).step_by(Txn::MAX_OPS) {
        let ops = (first..OBJECTS.min(first + Txn::MAX_OPS)).map(put).collect::<Result<_, _>>()?;
        store.commit(Txn { ops, fence: None, cause: 0 }).await?;
    }
    for (what, query) in [
        ("by node (reach 10)", "fieldSelector=spec.nodeName%3Dn7"),
        ("by label (reach 10)", "labelSelector=app%3Da7"),
        ("by sets and fields (reach 60)", "labelSelector=app+notin+(a1),!old&fieldSelector=status.phase!%3DRunning"),
    ] {
        let time = async |more: &str| {
            let (path, started) = (format!("/api/v1/pods?{query}{more}"), Instant::now());
            expect(call(service, "GET", &path, Bytes::new()).await, 200).await?;
            Ok::<_, Failure>(started.elapsed().as_secs_f64() * 1e3)
        };
        let (first, best) = (time("").await?, time("").await?.min(time("").await?));
        let scan = time(&format!("&resourceVersionMatch=Exact&resourceVersion={}", store.revision())).await?;
        println!(
            "{:<40} {best:>9.1} ms (the first {first:.0} ms; peer, a scan: {scan:.0} ms)",
            format!("300,000 {what}")
        );
    }
    Ok(())
}

fn put(nth: usize) -> Result<Op, encode::Error> {
    let name = format!("small-{nth:06}");
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": { "name": name, "namespace": "many", "labels": { "app": format!("a{}", nth / 100), "tier": "web" } },
        "spec": { "nodeName": format!("n{}", nth % 5_000), "containers": [{ "name": "c", "image": "i" }] },
        "status": { "phase": if nth % 1_000 == 0 { "Failed" } else { "Running" } },
    });
    let action = encode::encode("pods", &pod)?.into_action();
    Ok(Op { key: ObjectKey::new(id::PODS, "many", &name), expect: Expect::Any, action })
}
