//! The deepest input that each decoder accepts, and far deeper input, on the real threads of a node.

use std::process::Command;

use serde_json::{Value, json};

use super::node::{Node, run};

fn nested(open: &str, middle: &str, close: &str, levels: usize) -> String {
    [&open.repeat(levels), middle, &close.repeat(levels)].concat()
}

fn create(node: &Node, path: &str, body: &str) -> Result<String, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, body).unwrap();
    node.try_kubectl(&["create", "--raw", path, "-f", file.path().to_str().unwrap()])
}

fn definition(rule: &str, pattern: &str) -> Value {
    let leaf = json!({ "type": "string", "pattern": pattern });
    let tree = (0..40).fold(leaf, |inner, _| json!({ "type": "object", "properties": { "a": inner } }));
    let schema = json!({
        "type": "object", "properties": { "tree": tree },
        "x-kubernetes-preserve-unknown-fields": true, "x-kubernetes-validations": [{ "rule": rule }],
    });
    json!({ "metadata": { "name": "trees.example.com" }, "spec": {
        "group": "example.com", "scope": "Cluster", "names": { "plural": "trees", "kind": "Tree" },
        "versions": [{ "name": "v1", "served": true, "storage": true, "schema": { "openAPIV3Schema": schema } }],
    } })
}

#[test]
fn deep_input_is_served_or_refused_and_the_node_stays_up() {
    let node = Node::start("hollow");
    let define = |rule_levels, pattern_levels| {
        let body = definition(&nested("!(", "true", ")", rule_levels), &nested("(", "x", ")", pattern_levels));
        create(&node, "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &body.to_string())
    };
    assert!(define(20_000, 1).unwrap_err().contains("recursion"));
    assert!(define(2, 20_000).unwrap_err().contains("pattern"));
    define(120, 200).unwrap();
    node.eventually(&["get", "--raw", "/apis/example.com/v1/trees"], |_| true);

    let create_tree = |levels| {
        let head = r#""apiVersion":"example.com/v1","kind":"Tree","metadata":{"name":"t"}"#;
        let tree = nested(r#"{"a":"#, r#""x""#, "}", 40);
        let free = nested("[", "7", "]", levels);
        create(&node, "/apis/example.com/v1/trees", &format!(r#"{{{head},"tree":{tree},"free":{free}}}"#))
    };
    assert!(create_tree(100_000).unwrap_err().contains("depth"));
    assert!(create_tree(98).unwrap().contains(&nested("[", "7", "]", 98)));

    // kubectl would escape the selector, and so exceed the limit of the request head.
    let url = format!("https://127.0.0.1:{}/api/v1/pods?fieldSelector={}", node.port, "!".repeat(60_000));
    let flags = ["-sk", "--noproxy", "*", "--http1.1", "-m", "60", "-o", "/dev/null", "-w", "%{http_code}"];
    assert_eq!(run(Command::new("curl").args(flags).arg(url)), "401");
    assert_eq!(node.kubectl(&["get", "--raw", "/livez"]), "ok");
}
