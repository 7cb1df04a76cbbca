//! Claims: the time to `Bound`, a StatefulSet with one for each pod, and writes to volumes beside the plain disk.
//!
//! `BENCH_CLAIMS` is the size of the set (100); `BENCH_NFS=server:/path` adds an export to the writes.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::process::{Node, poll};
use super::wire::Wire;
use crate::Failure;

const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
const PODS: &str = "/api/v1/namespaces/default/pods";
const SETS: &str = "/apis/apps/v1/namespaces/default/statefulsets";
const CLASSES: &str = "/apis/storage.k8s.io/v1/storageclasses";
const WRITTEN_MIB: u64 = 256;

pub async fn run() -> Result<(), Failure> {
    let node = Node::start("embedded").await?;
    let wire = &mut node.door.connect().await?;
    poll(wire, &format!("{CLASSES}/local"), |_| true).await?;
    poll(wire, "/api/v1/namespaces/default/serviceaccounts/default", |_| true).await?;
    binding(wire).await?;
    stateful_set(wire).await?;
    costs(&node)?;
    writes(&node).await
}

/// From the creation of the pod that the claim waits for.
async fn binding(wire: &mut Wire) -> Result<(), Failure> {
    let mut times = Vec::new();
    for nth in 0..11 {
        let name = format!("one-{nth}");
        create(wire, CLAIMS, claim(&name, "local")).await?;
        let began = Instant::now();
        create(wire, PODS, pod(&name, claimed(&name))).await?;
        poll(wire, &format!("{CLAIMS}/{name}"), |body| body.contains(r#""phase":"Bound""#)).await?;
        times.push(began.elapsed());
        running(wire, &name).await?;
    }
    show("claim to Bound, median (reach 50 ms)", median(times));
    Ok(())
}

async fn stateful_set(wire: &mut Wire) -> Result<(), Failure> {
    let replicas: u32 = std::env::var("BENCH_CLAIMS").map_or(Ok(100), |count| count.parse())?;
    let spec = json!({
        "replicas": replicas, "podManagementPolicy": "Parallel", "selector": { "matchLabels": { "app": "set" } },
        "template": pod("set", json!([])), "volumeClaimTemplates": [claim("data", "local")],
    });
    let began = Instant::now();
    create(wire, SETS, json!({ "metadata": { "name": "set" }, "spec": spec })).await?;
    poll(wire, &format!("{SETS}/set"), |body| body.contains(&format!(r#""readyReplicas":{replicas},"#))).await?;
    show(&format!("{replicas} with claims Ready (reach 10 s for 100)"), began.elapsed());
    wire.send(&format!("DELETE {SETS}/set HTTP/1.1\r\n"), b"", false).await?;
    poll(wire, &format!("{PODS}?labelSelector=app%3Dset&limit=1"), |body| body.contains(r#""items":[]"#)).await
}

/// What the node has counted for each operation: a line with the sum, then one with the count.
fn costs(node: &Node) -> Result<(), Failure> {
    let mut kubectl = std::process::Command::new("kubectl");
    kubectl.env("KUBECONFIG", node.directory().join("admin.kubeconfig"));
    let text = String::from_utf8(kubectl.args(["get", "--raw", "/api/v1/nodes/bench/proxy/metrics"]).output()?.stdout)?;
    let mut lines =
        text.lines().filter(|line| line.starts_with("storage_operation")).filter_map(|line| line.split_once(' '));
    while let (Some((labels, sum)), Some((_, count))) = (lines.next(), lines.next()) {
        let operation = labels.split('"').nth(1).unwrap_or_default();
        show(&format!("  {operation}, mean of {count}"), Duration::from_secs_f64(sum.parse()?) / count.parse::<u32>()?);
    }
    Ok(())
}

async fn writes(node: &Node) -> Result<(), Failure> {
    let wire = &mut node.door.connect().await?;
    let class = json!({
        "metadata": { "name": "loop" }, "provisioner": "local.shoal.dev", "parameters": { "enforce": "loop" },
        "volumeBindingMode": "WaitForFirstConsumer",
    });
    create(wire, CLASSES, class).await?;
    create(wire, CLAIMS, claim("loop", "loop")).await?;
    create(wire, PODS, pod("loop", claimed("loop"))).await?;
    running(wire, "loop").await?;
    let data = node.directory();
    let mut places = vec![
        ("peer: plain disk", data.clone()),
        ("local, directory", find(&data.join("volumes"), ".")?),
        ("local, loop", find(&data.join("plugins/staging"), "data")?),
    ];
    if let Some((server, path)) = std::env::var("BENCH_NFS").unwrap_or_default().rsplit_once(':') {
        create(wire, PODS, pod("nfs", json!([{ "name": "data", "nfs": { "server": server, "path": path } }]))).await?;
        running(wire, "nfs").await?;
        places.push(("nfs", find(&data.join("pods"), "mounts/data/mount")?));
    }
    places.iter().try_for_each(|(what, directory)| write(what, &tempfile::tempfile_in(directory)?))
}

/// A large file in one go, then appends of 4 KiB that are each made durable, as a database's log is.
fn write(what: &str, file: &File) -> Result<(), Failure> {
    let (block, began) = (vec![7; 1 << 20], Instant::now());
    (0..WRITTEN_MIB).try_for_each(|nth| file.write_all_at(&block, nth << 20))?;
    file.sync_all()?;
    println!("{:<44} {:>9.0} MiB/s", format!("{what}: write"), WRITTEN_MIB as f64 / began.elapsed().as_secs_f64());
    let append = |nth: u64| {
        let began = Instant::now();
        file.write_all_at(&[7; 4096], (WRITTEN_MIB << 20) + nth * 4096)?;
        file.sync_all().map(|()| began.elapsed())
    };
    show(&format!("{what}: fsync, median"), median((0..500).map(append).collect::<Result<_, _>>()?));
    Ok(())
}

/// The first directory `above/*/below`.
fn find(above: &Path, below: &str) -> Result<PathBuf, Failure> {
    Ok(fs::read_dir(above)?
        .flatten()
        .map(|entry| entry.path().join(below))
        .find(|path| path.is_dir())
        .ok_or("no such volume")?)
}

async fn create(wire: &mut Wire, path: &str, body: Value) -> Result<(), Failure> {
    let head = format!("POST {path} HTTP/1.1\r\ncontent-type: application/json\r\n");
    let answer = wire.send(&head, body.to_string().as_bytes(), true).await?;
    if answer.code == 201 { Ok(()) } else { Err(String::from_utf8(answer.body)?.into()) }
}

async fn running(wire: &mut Wire, pod: &str) -> Result<(), Failure> {
    poll(wire, &format!("{PODS}/{pod}"), |body| body.contains(r#""phase":"Running""#)).await
}

fn claim(name: &str, class: &str) -> Value {
    let spec = json!({ "storageClassName": class, "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Gi" } } });
    json!({ "metadata": { "name": name }, "spec": spec })
}

fn claimed(name: &str) -> Value {
    json!([{ "name": "data", "persistentVolumeClaim": { "claimName": name } }])
}

fn pod(name: &str, volumes: Value) -> Value {
    let container = json!({
        "name": "c", "image": "shoal.local/toolbox:latest", "imagePullPolicy": "IfNotPresent", "args": ["sleep", "forever"],
        "volumeMounts": [{ "name": "data", "mountPath": "/data" }],
    });
    let spec = json!({ "terminationGracePeriodSeconds": 1, "containers": [container], "volumes": volumes });
    json!({ "metadata": { "name": name, "labels": { "app": name } }, "spec": spec })
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort();
    times.get(times.len() / 2).copied().unwrap_or_default()
}

fn show(what: &str, took: Duration) {
    println!("{what:<44} {:>9.2} ms", took.as_secs_f64() * 1e3);
}
