//! The service network where others are in its way: flushed rules, taken ports, a stopped node.

use std::net::TcpListener;

use super::harness::{Machine, PATIENCE, Segment, same, wait_until};

#[test]
fn flushed_rules_return_faults_are_events_and_a_stopped_node_holds_up_no_pod() {
    let segment = Segment::new();
    let nodes = Machine::cluster(&segment, 2, |machine| machine.set("SHOAL_NETWORK_DRAIN_WAIT", "1m"));
    let (node, stopped) = (&nodes[0], &nodes[1]);
    let _taken = node.inside(|| [80, 30099].map(|port| TcpListener::bind(("0.0.0.0", port)).expect("a port")));
    node.serve("web");
    node.kubectl(&["expose", "pod", "web", "--name=front", "--port=8080"]);
    node.kubectl(&["create", "service", "nodeport", "clash", "--tcp=80", "--node-port=30099"]);
    node.kubectl(&["create", "service", "externalname", "round", "--external-name=round.default.svc.cluster.local"]);
    node.kubectl(&["create", "ingress", "web", "--default-backend=front:8080"]);
    for reason in ["HostPortInUse", "IngressPortInUse", "ExternalNameLoop"] {
        wait_until(reason, PATIENCE, || same(node.field("events", ".items[*].reason").contains(reason), true));
    }
    // A pod that is led to itself needs the pod network's table as well as the services'.
    node.run("nft", &["flush", "ruleset"]).expect("nft runs");
    wait_until("the rules are back", PATIENCE, || node.fetch("web", "front:8080"));
    // Still taken for alive when the pod ends; kubectl's bound is a third of the longest wait.
    stopped.stop();
    node.kubectl(&["delete", "pod", "web", "--grace-period=120"]);
}
