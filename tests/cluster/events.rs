//! Events on a real node: they cost the log nothing, are there after a restart, and `shoal status` counts them.

use super::node::{Node, web};

/// The value of a gauge.
fn metric(node: &Node, name: &str) -> u64 {
    let all = node.kubectl(&["get", "--raw", "/metrics"]);
    all.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok()).expect(name)
}

#[test]
fn the_events_of_a_new_pod_are_not_in_the_log_and_outlive_the_process() {
    let mut node = Node::start("hollow");
    node.eventually(&["get", "--raw", "/metrics"], |all| all.contains("shoal_side_store_orderer{"));
    node.apply(&web("web", 1, "hello"));
    let reasons = ["get", "events", "-o", "jsonpath={.items[*].reason}"];
    let has_all = |all: &str| ["SuccessfulCreate", "Scheduled", "Started"].iter().all(|reason| all.contains(reason));
    node.eventually(&reasons, has_all);
    let versions = node.kubectl(&["get", "events", "-o", "jsonpath={.items[*].metadata.resourceVersion}"]);
    let logged = metric(&node, "shoal_store_revision");
    assert!(versions.split(' ').all(|at| at.parse::<u64>().is_ok_and(|at| at > logged)), "{versions} beside {logged}");
    let status = node.shoal(&["status"]);
    assert!(status.lines().any(|line| line.starts_with("Events") && line.contains(" KiB, ordered by ")), "{status}");
    node.terminate();
    node.launch();
    assert!(has_all(&node.eventually(&reasons, |_| true)));
}
