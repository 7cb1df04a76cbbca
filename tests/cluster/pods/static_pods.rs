//! A static pod with a real container, from its file to its mirror pod and across a restart of the node.

use std::fs;

use super::super::node::Node;
use super::{container, field, inside, pod, processes, ready, until};

const MIRROR: &str = "agent-node-a";

fn manifest(text: &str) -> String {
    let hook = "lifecycle: {postStart: {exec: {command: [sh, -c, 'echo ran >> /dev/shm/hooks']}}}";
    pod("agent", "", &[container("main", &format!("command: [sh, -c, 'echo {text}; sleep 1000'], {hook}"))])
}

#[test]
fn static_pod_survives_an_invalid_file_a_deleted_mirror_and_a_node_restart() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("agent.yaml");
    fs::write(&file, manifest("first")).unwrap();
    let mut node = Node::start_with("embedded", &format!("agent.static_pods = {:?}\n", directory.path()));
    ready(&node, MIRROR);
    assert_eq!(node.kubectl(&["logs", MIRROR]), "first\n");
    assert_eq!(field(&node, MIRROR, ".metadata.ownerReferences[0]['kind','name']"), "Node node-a");
    let hash = field(&node, MIRROR, r".metadata.annotations.kubernetes\.io/config\.mirror");
    let before = processes(&node, &hash);
    assert!(!before.is_empty());

    fs::write(&file, "apiVersion: v1\nkind: Pod\nmetadata: {name: ag").unwrap();
    let checkpoint = node.data.path().join("node/static-pods.json");
    until("the checkpoint", &true, || {
        fs::read_to_string(&checkpoint).is_ok_and(|text| text.contains("\"ready\":true"))
    });
    node.kill_node_process();
    node.launch();
    node.eventually(&["get", "events", "--field-selector=reason=InvalidStaticPod"], |all| all.contains("agent.yaml"));
    node.kubectl(&["delete", "pod", MIRROR]);
    ready(&node, MIRROR);
    assert!(processes(&node, &hash).contains(&before[0]));
    assert_eq!(inside(&node, MIRROR, "main", "cat /dev/shm/hooks"), "ran");

    fs::write(&file, manifest("second")).unwrap();
    node.eventually(&["logs", MIRROR], |log| log == "second\n");
    assert!(processes(&node, &hash).is_empty());
}
