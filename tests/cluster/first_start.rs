//! What somebody sees who starts a first node and looks around.

use super::node::Node;

#[test]
fn a_first_start_warns_of_nothing_and_server_and_node_name_one_version() {
    let node = Node::start("hollow");
    let lease = ["get", "lease", "-n=kube-node-lease", "node-a", "-o=jsonpath={.spec.holderIdentity}"];
    node.eventually(&lease, |holder| holder == "node-a");
    assert_eq!(node.kubectl(&lease), "node-a");
    let log = std::fs::read_to_string(node.data.path().join("shoal.log")).expect("the node's log");
    let warnings: Vec<&str> = log.lines().filter(|line| line.contains("WARN") || line.contains("ERROR")).collect();
    assert!(log.contains("INFO") && warnings.is_empty(), "{warnings:#?}");
    let server = node.kubectl(&["get", "--raw", "/version"]);
    let kubelet = node.kubectl(&["get", "node", "node-a", "-o=jsonpath={.status.nodeInfo.kubeletVersion}"]);
    assert!(server.contains(&format!("\"gitVersion\":\"{kubelet}\"")), "{server} and {kubelet}");
}
