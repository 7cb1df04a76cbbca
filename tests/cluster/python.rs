//! The official Python client does what kubectl does.

use std::path::Path;

use super::node::{Node, run, text};

#[test]
fn the_python_client_creates_watches_patches_and_deletes() {
    walk(&Node::start("hollow"), "python_client.py");
}

#[test]
fn the_python_client_forwards_ports_and_runs_commands() {
    let node = Node::start("embedded");
    node.apply(
        "apiVersion: v1\nkind: Pod\nmetadata: {name: server}\nspec:\n  terminationGracePeriodSeconds: 1\n  containers:\n  \
         - {name: web, image: \"shoal.local/toolbox:latest\", imagePullPolicy: IfNotPresent, args: [http-echo, --port, \
         \"8080\", --text, forwarded]}\n",
    );
    node.eventually(&["logs", "server"], |log| log.contains("listening"));
    walk(&node, "python_ports.py");
}

/// Runs a script of this directory to its end.
fn walk(node: &Node, script: &str) {
    // A test has no route to a package registry.
    let python = Path::new(env!("CARGO_TARGET_TMPDIR")).join("python/bin/python");
    assert!(python.exists(), "the Python client is not installed: run `scripts/tools tests`");
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cluster").join(script);
    let said = run(&mut node.command(text(&python), &[text(&script)]));
    assert!(said.ends_with("all steps done\n"), "{said}");
}
