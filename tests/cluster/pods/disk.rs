//! What containers may keep on the node's disk.

use std::process::Command;

use super::super::node::{Node, run};
use super::{becomes, container, field, inside, pod, ready, until};
use crate::runtime_contract::daemon::Containerd;

/// Writes 4 MiB into `directory`, and stays.
fn fills(directory: &str) -> String {
    let (line, double) = ("x".repeat(1023), "cat f f > g; cat g g > f; ".repeat(6));
    format!("command: [sh, -c, \"cd {directory}; echo {line} > f; {double} rm g; sleep forever\"]")
}

/// Pods over a limit are evicted and their files removed; one that is below its limit runs on.
fn limits_hold(node: &Node) {
    let limits = |most: &str| format!("resources: {{limits: {{ephemeral-storage: {most}}}}}");
    let (root, volume) = (fills("/"), fills("/scratch"));
    let scratch = |most: &str| format!("  volumes: [{{name: scratch, emptyDir: {{sizeLimit: {most}}}}}]\n");
    let mounts = format!("{volume}, volumeMounts: [{{name: scratch, mountPath: /scratch}}]");
    node.apply(&pod("root", "", &[container("main", &format!("{root}, {}", limits("2Mi")))]));
    node.apply(&pod("volume", &scratch("2Mi"), &[container("main", &mounts)]));
    node.apply(&pod("modest", &scratch("8Mi"), &[container("main", &format!("{mounts}, {}", limits("8Mi")))]));
    let reasons =
        [("root", "Pod ephemeral local storage usage exceeds"), ("volume", "Usage of EmptyDir volume \"scratch\"")];
    for (name, why) in reasons {
        becomes(node, name, ".status.reason", "Evicted");
        becomes(node, name, ".status.phase", "Failed");
        let message = field(node, name, ".status.message");
        assert!(message.starts_with(why), "{message}");
        let uid = field(node, name, ".metadata.uid");
        until("the pod's directories", &Vec::<String>::new(), || left(node, &uid));
    }
    ready(node, "modest");
    assert_eq!(inside(node, "modest", "main", "wc -c /scratch/f"), "4194304 /scratch/f");
}

/// Files of 4 MiB that the node still has below a directory of the pod.
fn left(node: &Node, uid: &str) -> Vec<String> {
    let mut find = Command::new("find");
    find.arg(node.data.path()).args(["-path", &format!("*{uid}*"), "-size", "4M"]);
    run(&mut find).lines().map(str::to_owned).collect()
}

#[test]
fn the_node_evicts_who_keeps_more_than_its_limit() {
    limits_hold(&Node::start("embedded"));
}

#[test]
fn the_node_evicts_who_keeps_more_than_its_limit_with_containerd() {
    let daemon = Containerd::start();
    limits_hold(&Node::start_with("containerd", &format!("containerd_socket = {:?}\n", daemon.socket())));
}

#[test]
fn a_node_without_memory_ends_who_uses_most_beyond_its_request() {
    let mut node = Node::start_with("embedded", "[agent]\nleast_free_memory = \"1Mi\"");
    let asks = |memory: &str| format!("args: [sleep, forever], resources: {{requests: {{memory: {memory}}}}}");
    let here = "  nodeName: node-a\n";
    node.apply(&pod("greedy", here, &[container("main", &asks("\"1\""))]));
    node.apply(&pod("modest", here, &[container("main", &asks("64Mi"))]));
    ["greedy", "modest"].iter().for_each(|name| super::ready(&node, name));
    // More than any machine has: there is always too little, and no new pod would be admitted.
    node.kill_9();
    let settings = std::fs::read_to_string(node.config()).expect("the settings");
    std::fs::write(node.config(), settings.replace("\"1Mi\"", "\"100000Gi\"")).expect("the settings");
    node.launch();
    becomes(&node, "greedy", ".status.reason", "Evicted");
    let message = field(&node, "greedy", ".status.message");
    assert!(message.starts_with("The node was low on resource: memory. The pod was using "), "{message}");
    assert_eq!(field(&node, "modest", ".status.phase"), "Running");
    let pressure = "-o=jsonpath={.status.conditions[?(@.type=='MemoryPressure')].status}";
    assert_eq!(node.kubectl(&["get", "node", "node-a", pressure]), "True");
}
