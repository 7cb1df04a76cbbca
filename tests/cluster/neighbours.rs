//! Nodes that share a machine: none uses or removes what another one has made, whoever named it.

use std::process::Command;

use super::node::{Node, run, text, web};

#[test]
fn the_end_of_one_node_leaves_the_others_of_the_machine_alone_and_nothing_of_its_own() {
    let bridge = format!("shn{}", std::process::id() % 100_000);
    let named = [("SHOAL_NETWORK_BRIDGE", bridge.as_str()), ("SHOAL_NETWORK_TABLE", bridge.as_str())];
    let (mut one, other) = (Node::start_beside_others(&[]), Node::start_beside_others(&named));
    for node in [&one, &other] {
        node.apply(&web("web", 1, "hello"));
        node.eventually(&["get", "deployment", "web", "-o=jsonpath={.status.readyReplicas}"], |ready| ready == "1");
    }
    let before = others_pod(&other);
    // Both clusters have the same address for DNS, and each must answer for its own names.
    for (node, name) in [(&one, "one"), (&other, "other")] {
        node.kubectl(&["expose", "deployment", "web", "--port=80", "--target-port=8080", "--name", name]);
        let url = format!("http://{name}/");
        node.eventually(&["exec", "deploy/web", "--", "http-get", "-T", "2", &url], |page| page.contains("hello"));
    }

    // Another node with a name or addresses that are taken is refused, and says what to change.
    for (settings, word) in [
        (format!("[network]\nbridge = \"{bridge}\"\npod_cidr = \"10.199.1.0/24\"\n"), "network.bridge"),
        (std::fs::read_to_string(other.config()).expect("the settings"), "network.pod_cidr"),
    ] {
        let third = Node::unconfigured("embedded");
        std::fs::write(third.config(), settings).expect("settings");
        let refused = third.refused("embedded");
        assert!(refused.contains(word), "{word}: {refused}");
    }

    one.terminate();
    one.down();
    assert_eq!(others_pod(&other), before, "the other's container runs on");
    other.eventually(&["exec", "deploy/web", "--", "cat", "/etc/hostname"], |name| name.starts_with("web-"));
    drop(one);
    let other_links = run(Command::new("ip").args(["-o", "link", "show", "type", "bridge"]));
    assert!(other_links.contains(&bridge), "{other_links}");
    // `down` is told nothing of the environment that the node was started with.
    drop(other);
    let left = run(Command::new("ip").args(["-o", "link", "show", "type", "bridge"]));
    let tables = run(Command::new("nft").args(["list", "tables"]));
    assert!(!left.contains(&bridge) && !tables.contains(&bridge), "{left}{tables}");
}

/// The pod's container, as the API names it, and how often it was started.
fn others_pod(node: &Node) -> String {
    let status = "-o=jsonpath={.items[0].status.containerStatuses[0]['containerID','restartCount']}";
    let told = node.kubectl(&["get", "pods", "-l", "app=web", status]);
    assert!(told.contains("embedded://"), "{told} in {}", text(node.data.path()));
    told
}
