//! `shoal drain` and `kubectl drain` replace a Deployment's only pod first, while clients use its Service.
#![cfg(test)]

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::harness::process::bounded;
use super::harness::{Machine, PATIENCE, Segment, same, wait_until};
use super::quorum::{available, deployment};
use crate::cluster::node::web;

const BUDGET: &str = "apiVersion: policy/v1\nkind: PodDisruptionBudget\nmetadata: { name: web }\n\
                      spec: { maxUnavailable: 0, selector: { matchLabels: { app: web } } }\n";
const BARE_POD: &str = "apiVersion: v1\nkind: Pod\nmetadata: { name: bare }\nspec: { nodeName: a, \
                        volumes: [{ name: v, emptyDir: {} }], containers: [{ name: main, image: shoal.local/toolbox:v1 }] }\n";
/// Its pods also unpack the image on both nodes before the first drain.
const DAEMON_SET: &str = "apiVersion: apps/v1\nkind: DaemonSet\nmetadata: { name: agent }\nspec:\n  \
                          selector: { matchLabels: { app: agent } }\n  template:\n    \
                          metadata: { labels: { app: agent } }\n    spec:\n      containers: [{ name: main, \
                          image: shoal.local/toolbox:latest, imagePullPolicy: IfNotPresent, args: [http-echo] }]\n";
const ANNOTATION: &str = "shoal.dev/replace-before-eviction";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_INTERVAL: Duration = Duration::from_millis(10);

#[test]
fn drain_of_a_single_replica_fails_no_request() {
    let segment = Segment::new();
    let a = Machine::found(&segment, "a", "embedded");
    let b = Machine::joined(&segment, "b", "embedded", &a, &a.token(&[]));
    a.kubectl(&["cordon", "b"]);
    a.apply(&[&web("web", 1, "served"), BUDGET, DAEMON_SET].join("---\n"));
    a.kubectl(&["expose", "deployment", "web", "--port=80", "--target-port=8080"]);
    a.rolled_out("web");
    wait_until("both daemons run", 2 * PATIENCE, || {
        same(a.field("daemonset/agent", ".status.numberReady").as_str(), "2")
    });
    a.kubectl(&["uncordon", "b"]);
    let daemons = || a.kubectl(&["get", "pods", "-l", "app=agent", "-o=name"]);
    let daemons_before = daemons();
    let service: SocketAddr = format!("{}:80", a.field("service/web", ".spec.clusterIP")).parse().expect("an address");
    for machine in [&a, &b] {
        wait_until("the Service responds", PATIENCE, || get(machine, service));
    }
    let is_done = AtomicBool::new(false);
    let send_requests = |from: &Machine| {
        #[allow(clippy::disallowed_methods, reason = "it only bounds the loop")]
        let (began, mut results) = (Instant::now(), Vec::new());
        while !is_done.load(Ordering::Relaxed) && began.elapsed() < 3 * PATIENCE {
            results.push(get(from, service));
            std::thread::sleep(REQUEST_INTERVAL);
        }
        results
    };
    let results = std::thread::scope(|scope| {
        let clients = [&a, &b].map(|from| scope.spawn(|| send_requests(from)));
        let drained = scope.spawn(|| drain_both_nodes(&a)).join();
        is_done.store(true, Ordering::Relaxed);
        drained.expect("both drains succeed");
        clients.map(|client| client.join().expect("a client")).concat()
    });
    let failures: Vec<_> = results.iter().filter(|result| result.is_err()).collect();
    println!("{} requests over two drains, {} failed", results.len(), failures.len());
    assert!(results.len() > 20 && failures.is_empty(), "of {} requests: {failures:?}", results.len());
    assert_eq!(a.field("deployment/web", ".spec.replicas"), "1");
    assert_eq!(daemons(), daemons_before);
}

fn drain_both_nodes(a: &Machine) {
    a.shoal(&["drain", "a"]);
    assert_eq!(pod_nodes(a), "b");
    a.kubectl(&["uncordon", "a"]);
    a.kubectl(&["annotate", "deployment", "web", &format!("{ANNOTATION}=true")]);
    a.kubectl(&["drain", "b", "--ignore-daemonsets"]);
    assert_eq!(pod_nodes(a), "a");
}

#[test]
fn drain_that_cannot_replace_a_pod_explains_why_and_keeps_it() {
    let segment = Segment::new();
    let a = Machine::found(&segment, "a", "hollow");
    a.apply(&[&deployment("web", 1), BARE_POD].join("---\n"));
    wait_until("the pod runs", PATIENCE, || available(&a, "web", 1));
    let refusal = a.try_shoal(&["drain", "a"]).expect_err("a bare pod with an emptyDir needs two flags");
    assert!(refusal.contains("--force): default/bare") && refusal.contains("--delete-emptydir-data"), "{refusal}");
    a.kubectl(&["delete", "pod", "bare", "--force"]);
    let pod = pod_names(&a);
    let preview = a.shoal(&["drain", "a", "--dry-run"]);
    assert_eq!(preview.trim(), format!("pod default/{pod} would be replaced and then evicted"));

    let check_failure = |cause: &str| {
        wait_until(cause, PATIENCE, || {
            let failure = a.try_shoal(&["drain", "a", "--timeout", "1s"]).expect_err("there is no replacement");
            if failure.contains(cause) { Ok(()) } else { Err(failure) }
        });
        assert_eq!(a.kubectl(&["get", "node", "a", "-o=jsonpath={.spec.unschedulable}"]), "");
        wait_until("only the old pod is left", PATIENCE, || same(pod_names(&a), pod.clone()));
    };
    check_failure("cannot be scheduled: 0/1 nodes are available");
    a.kubectl(&["create", "quota", "pods", "--hard=pods=1"]);
    check_failure("exceeded quota");
    a.kubectl(&["delete", "quota", "pods"]);

    a.kubectl(&["cordon", "a"]);
    a.shoal(&["config", "set", "control.replace_before_eviction", "true"]);
    a.apply(BUDGET);
    wait_until("the budget allows for the replacement", PATIENCE, || evict(&segment, &a, &pod, "?dryRun=All"));
    let conditions = a.field(&format!("pod/{pod}"), ".status.conditions[*].type");
    assert!(!conditions.contains("Replacement"), "a dry run requests nothing: {conditions}");
    let refusal = evict(&segment, &a, &pod, "").expect_err("there is no replacement");
    assert!(refusal.contains("TooManyRequests") && refusal.contains("its replacement"), "{refusal}");
    a.kubectl(&["delete", "pdb", "web"]);
    a.shoal(&["drain", "a", "--no-replace"]);
    assert_eq!(pod_nodes(&a), "");
}

#[test]
fn leave_evicts_a_pod_whose_replacement_cannot_be_scheduled() {
    let segment = Segment::new();
    let a = Machine::found(&segment, "a", "hollow");
    let w = Machine::worker(&segment, "w", "hollow", &a);
    a.kubectl(&["cordon", "a"]);
    a.apply(&deployment("web", 1));
    wait_until("the pod runs on w", PATIENCE, || available(&a, "web", 1));
    let mut leave = w.command("sh");
    leave.args(["-c", r#"exec "$0" leave --data "$1" 2>&1"#, env!("CARGO_BIN_EXE_shoal")]).arg(&w.data);
    let printed = bounded(&mut leave, PATIENCE).expect("the node leaves, as in 0.1.0");
    assert!(
        printed.contains("warning: evicting pod default/web-") && printed.contains("cannot be scheduled"),
        "{printed}"
    );
    assert_eq!(pod_nodes(&a), "");
}

fn evict(segment: &Segment, api: &Machine, pod: &str, query: &str) -> Result<String, String> {
    let file = segment.dir().join("eviction.json");
    let body = format!(r#"{{"apiVersion":"policy/v1","kind":"Eviction","metadata":{{"name":"{pod}"}}}}"#);
    std::fs::write(&file, body).expect("a file");
    let path = format!("/api/v1/namespaces/default/pods/{pod}/eviction{query}");
    api.try_kubectl(&["create", "--raw", &path, "-f", file.to_str().expect("a plain path")])
}

fn pod_names(api: &Machine) -> String {
    api.kubectl(&["get", "pods", "-o=jsonpath={.items[*].metadata.name}"]).trim().to_owned()
}

fn pod_nodes(api: &Machine) -> String {
    api.kubectl(&["get", "pods", "-l", "app=web", "-o=jsonpath={.items[*].spec.nodeName}"]).trim().to_owned()
}

/// Sends one request over a new connection.
fn get(from: &Machine, service: SocketAddr) -> Result<(), String> {
    let response = from.inside(move || -> std::io::Result<String> {
        let mut stream = TcpStream::connect_timeout(&service, REQUEST_TIMEOUT)?;
        stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
        let mut text = String::new();
        stream.read_to_string(&mut text).map(|_| text)
    });
    let response = response.map_err(|error| format!("from {}: {error}", from.name))?;
    if response.trim_end().ends_with("served") { Ok(()) } else { Err(response) }
}
