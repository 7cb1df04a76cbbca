//! Sleep and wake with real packets.
#![cfg(test)]

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use super::harness::{Machine, PATIENCE, Segment, holds, same, wait_until};
use crate::cluster::node::web;

const POLICY: &str = "apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web}
spec:
  podSelector: {matchLabels: {app: web}}
  ingress: [{from: [{podSelector: {matchLabels: {app: friend}}}]}]
";
const DATABASE: &str = "apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db, annotations: {shoal.dev/sleep-after: 1s}}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: db, image: shoal.local/toolbox, imagePullPolicy: IfNotPresent, command: [tcp-echo]}]
";
/// A ClientHello for `db.test`, with the extensions `server_name` and `signature_algorithms`.
const HELLO: [&[u8]; 4] = [
    b"\x16\x03\x01\x00\x47\x01\x00\x00\x43\x03\x03",
    &[7; 32],
    b"\x00\x00\x02\xc0\x2b\x01\x00\x00\x18",
    b"\x00\x00\x00\x0c\x00\x0a\x00\x00\x07db.test\x00\x0d\x00\x04\x00\x02\x04\x03",
];
/// Several times the idle time of the workload.
const OBSERVE_FOR: Duration = Duration::from_secs(3);

#[test]
fn sleeping_workload_wakes_for_allowed_clients_and_stays_awake_while_in_use() {
    let segment = Segment::new();
    let voter = Machine::found(&segment, "a", "embedded");
    let mut worker = Machine::worker(&segment, "b", "embedded", &voter);
    worker.serve("friend");
    worker.serve("stranger");
    voter.kubectl(&["cordon", "b"]);
    voter.apply(&web("web", 1, "awake"));
    voter.kubectl(&["expose", "deployment", "web", "--port=80", "--target-port=8080"]);
    voter.kubectl(&["create", "ingress", "web", "--rule=shop.test/*=web:80"]);
    voter.apply(POLICY);
    voter.kubectl(&["annotate", "deployment", "web", "shoal.dev/sleep-after=1s"]);
    let address = voter.field("service/web", ".spec.clusterIP");
    let has_replicas = |replicas: &str| same(voter.field("deployment/web", ".spec.replicas").as_str(), replicas);
    let wait_asleep = || wait_until("the workload sleeps", PATIENCE, || has_replicas("0"));

    wait_asleep();
    assert!(voter.fetch("stranger", &address).unwrap_err().contains("timed out"));
    assert_eq!(has_replicas("0"), Ok(()), "a denied client has woken the workload");
    // No first request is retried.
    let page =
        voter.kubectl(&["exec", "friend", "--", "wget", "-q", "-T", "60", "-O", "-", &format!("http://{address}/")]);
    assert_eq!(page.trim(), "awake");
    voter.kubectl(&["delete", "networkpolicy", "web"]);

    wait_asleep();
    let page = voter.curl(&["--max-time", "60", "-H", "Host: shop.test", "http://127.0.0.1/"]);
    assert_eq!(page.as_deref(), Ok("awake"));

    wait_asleep();
    let connection = worker.inside(move || TcpStream::connect((address, 80))).unwrap();
    holds("an open connection keeps it awake", OBSERVE_FOR, || has_replicas("1"));
    worker.kill_node_process();
    drop(connection);
    wait_until("the event names the node", PATIENCE, || {
        same(voter.try_kubectl(&["get", "events"])?.contains("node b does not report its traffic"), true)
    });
    assert_eq!(has_replicas("1"), Ok(()));
}

/// Commits what the leader writes to put a workload to sleep, long after the deadline. No pod may stop.
fn assert_late_sleep_is_undone(node: &Machine, workload: &str) {
    let path = "jsonpath={.items[*].metadata.uid} {.items[*].metadata.deletionTimestamp}";
    let pods = || node.kubectl(&["get", "pods", "-o", path]);
    let before = pods();
    let annotations = r#"{"shoal.dev/asleep": "1", "shoal.dev/sleep-deadline": "2020-01-01T00:00:00Z"}"#;
    let patch = format!(r#"{{"metadata": {{"annotations": {annotations}}}, "spec": {{"replicas": 0}}}}"#);
    node.kubectl(&["patch", workload, "--type=merge", "-p", &patch]);
    wait_until("the deadline is removed", PATIENCE, || {
        same(node.field(workload, ".metadata.annotations").contains("sleep-deadline"), false)
    });
    assert_eq!(node.field(workload, ".spec.replicas"), "1");
    assert_eq!(pods(), before);
}

#[test]
fn sleep_counts_passthrough_connections_and_needs_a_schedulable_node() {
    let segment = Segment::new();
    let node = Machine::found(&segment, "a", "embedded");
    let passthrough = "--annotation=nginx.ingress.kubernetes.io/ssl-passthrough=true";
    node.kubectl(&["create", "ingress", "db", "--rule=db.test/*=db:443", passthrough]);
    node.kubectl(&["create", "service", "clusterip", "db", "--tcp=443:8080"]);
    node.apply(DATABASE);
    let has_replicas = |replicas: &str| same(node.field("statefulset/db", ".spec.replicas").as_str(), replicas);
    wait_until("the workload sleeps", PATIENCE, || has_replicas("0"));

    let mut connection = node.inside(|| TcpStream::connect("127.0.0.1:443")).unwrap();
    connection.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut echo = |sent: &[u8]| {
        let mut received = vec![0; sent.len()];
        connection.write_all(sent).unwrap();
        connection.read_exact(&mut received).unwrap();
        assert_eq!(received, sent);
    };
    echo(&HELLO.concat());
    holds("a relayed connection keeps it awake", 2 * OBSERVE_FOR, || has_replicas("1"));
    assert_late_sleep_is_undone(&node, "statefulset/db");
    echo(b"still here");

    node.kubectl(&["cordon", "a"]);
    drop(connection);
    wait_until("the event names the pod", PATIENCE, || {
        same(node.try_kubectl(&["get", "events"])?.contains("pod db-0 could not start again"), true)
    });
    assert_eq!(has_replicas("1"), Ok(()));
    node.kubectl(&["uncordon", "a"]);
    wait_until("the workload sleeps again", PATIENCE, || has_replicas("0"));
}

#[test]
fn sleep_closure_expires_without_a_write_or_a_node_process() {
    let segment = Segment::new();
    let mut node = Machine::found(&segment, "a", "embedded");
    node.apply(&web("web", 1, "awake"));
    node.kubectl(&["create", "service", "nodeport", "web", "--tcp=80:8080", "--node-port=30080"]);
    node.kubectl(&["create", "ingress", "web", "--rule=/*=web:80"]);
    node.kubectl(&["annotate", "deployment", "web", "shoal.dev/sleep-after=1h"]);
    node.rolled_out("web");
    assert_late_sleep_is_undone(&node, "deployment/web");
    let node_port = format!("{}:30080", node.field("node/a", ".status.addresses[0].address"));
    let hosts = [node.field("service/web", ".spec.clusterIP"), node_port, "127.0.0.1".to_owned()];
    let get = |node: &Machine, host: &str| node.curl(&["--max-time", "1", &format!("http://{host}/")]);
    let wait_open = |node: &Machine| {
        for host in &hosts {
            assert_eq!(wait_until(host, PATIENCE, || get(node, host)), "awake");
        }
    };
    wait_open(&node);

    // Without controllers, as without a quorum, no write reopens the Service.
    node.kill_node_process();
    node.up(&["--no-controllers"]);
    let mut closure = 0;
    for host in &hosts {
        wait_until("the Service is closed", PATIENCE, || {
            closure += 1;
            let hold = format!(r#"shoal.dev/hold={{"closed": true, "closedAt": {closure}}}"#);
            node.try_kubectl(&["annotate", "--overwrite", "service", "web", &hold])?;
            same(get(&node, host).is_err_and(|error| error.contains("(28)")), true)
        });
    }
    node.kill_node_process();
    wait_open(&node);
}
