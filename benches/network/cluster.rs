//! Three real nodes: from a change of a pod's readiness to every node's table, and requests that are lost over rollouts.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, Patch, PatchParams};
use nix::sched::{CloneFlags, setns};
use serde_json::json;

use crate::mesh::harness::api::ApiAccess;
use crate::mesh::harness::process::pin;
use crate::mesh::harness::{Machine, PATIENCE, Segment, wait_until};

const CHANGES: usize = 200;
const ROLLOUTS: usize = 10;
const REQUESTS: usize = 10_000;
/// Between two requests of a client, and two probes of a table.
const PAUSE: Duration = Duration::from_millis(1);
const TIMEOUT: Duration = Duration::from_secs(5);
/// No node runs the pod `toggled`, so that the bench alone writes its status.
const OBJECTS: &str = "apiVersion: v1
kind: Pod
metadata: {name: toggled, labels: {app: toggled}}
spec: {schedulerName: nobody, containers: [{name: web, image: none}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 3
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - name: web
        image: shoal.local/toolbox:latest
        imagePullPolicy: IfNotPresent
        args: [http-echo]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}
";

pub fn run() {
    let segment = Segment::new();
    let nodes = Machine::cluster(&segment, 3, |_| ());
    nodes.iter().for_each(|node| node.serve(&node.name));
    nodes[0].apply(OBJECTS);
    nodes[0].rolled_out("web");
    std::thread::scope(|scope| {
        scope.spawn(|| readiness(&nodes));
    });
    drain(&nodes);
}

/// From the acknowledgement of the pod's status until connections from all nodes are taken, or refused.
fn readiness(nodes: &[Machine]) {
    let api = &nodes[0];
    let (service, ip) = (expose(api, "pod", "toggled"), api.field("pod/n0", ".status.podIP"));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    enter(api);
    let pods: Api<Pod> = Api::default_namespaced(runtime.block_on(ApiAccess::of(api).client()));
    let change = |nth: usize| {
        let is_ready = nth.is_multiple_of(2);
        let conditions = json!([{ "type": "Ready", "status": if is_ready { "True" } else { "False" } }]);
        let patch = Patch::Merge(json!({ "status": { "phase": "Running", "podIP": ip, "conditions": conditions } }));
        runtime.block_on(pods.patch_status("toggled", &PatchParams::default(), &patch)).expect("a new status");
        let committed = Instant::now();
        for node in nodes {
            enter(node);
            while TcpStream::connect_timeout(&service, TIMEOUT).is_ok() != is_ready {
                assert!(committed.elapsed() < PATIENCE, "the table of {} does not change", node.name);
                std::thread::sleep(PAUSE);
            }
        }
        committed.elapsed().as_secs_f64() * 1e3
    };
    let mut times: Vec<f64> = (0..CHANGES).map(change).collect();
    times.sort_by(f64::total_cmp);
    let line = "readiness of a pod in the tables of three nodes";
    println!("{line:<58} {:>9.1} ms, p99 {:.1} ms", times[CHANGES / 2], times[CHANGES * 99 / 100 - 1]);
}

/// One client a node, with a new connection for each request and no second try.
fn drain(nodes: &[Machine]) {
    let api = &nodes[0];
    let service = expose(api, "deployment", "web");
    let (done, asked, began) = (AtomicBool::new(false), AtomicUsize::new(0), Instant::now());
    let goes_on = || !done.load(Ordering::Relaxed) && began.elapsed() < 5 * PATIENCE;
    let client = &|node: &Machine| {
        enter(node);
        wait_until("the service answers", PATIENCE, || get(service).map_err(|error| error.to_string()));
        let mut failed = Vec::new();
        while goes_on() {
            failed.extend(get(service).err().map(|error| error.kind()));
            asked.fetch_add(1, Ordering::Relaxed);
            std::thread::sleep(PAUSE);
        }
        failed
    };
    let failed: Vec<_> = std::thread::scope(|scope| {
        let clients: Vec<_> = nodes.iter().map(|node| scope.spawn(move || client(node))).collect();
        for turn in 1..=ROLLOUTS {
            api.kubectl(&["set", "env", "deployment/web", &format!("TURN={turn}")]);
            api.rolled_out("web");
            while goes_on() && asked.load(Ordering::Relaxed) < turn * REQUESTS / ROLLOUTS {
                std::thread::sleep(10 * PAUSE);
            }
        }
        done.store(true, Ordering::Relaxed);
        clients.into_iter().flat_map(|client| client.join().expect("a client")).collect()
    });
    let line = format!("failed of {} requests over {ROLLOUTS} rollouts", asked.into_inner());
    println!("{line:<58} {:>9} {:?}", failed.len(), &failed[..failed.len().min(5)]);
}

fn expose(api: &Machine, kind: &str, name: &str) -> SocketAddr {
    api.kubectl(&["expose", kind, name, "--port=8080"]);
    SocketAddr::new(api.field(&format!("service/{name}"), ".spec.clusterIP").parse().expect("an address"), 8080)
}

/// Moves the calling thread into a machine's network.
fn enter(node: &Machine) {
    let namespace = std::fs::File::open(pin(&node.namespace())).expect("the namespace is there");
    setns(namespace, CloneFlags::CLONE_NEWNET).expect("it can be entered");
}

fn get(service: SocketAddr) -> io::Result<()> {
    let mut stream = TcpStream::connect_timeout(&service, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    if answer.starts_with("HTTP/1.1 200") { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}
