//! Sleep and wake with real packets, between a voter and a worker.
#![cfg(test)]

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
