//! `shoal apply` beside other writers of the same object.

use super::node::{Node, SHOAL, outcome, text};

#[test]
fn shoal_apply_manages_its_own_fields_and_asks_before_it_takes_those_of_others() {
    let node = Node::start("hollow");
    let file = node.data.path().join("map.yaml");
    let manifest = |data: &str| format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: m}}\ndata: {{{data}}}\n");
    let check = |data: &str, flags: &[&str], expected: &str| {
        std::fs::write(&file, manifest(data)).expect("a file");
        let ran = node.command(SHOAL, &[&["apply", "-f", text(&file)], flags].concat()).output();
        let said = outcome(&ran.expect("shoal runs")).unwrap_or_else(|refusal| refusal);
        assert!(said.contains(expected), "{data}: {said}");
    };
    check("a: one, b: one", &[], "created");
    check("a: one, b: one", &[], "unchanged");
    node.kubectl(&["patch", "configmap", "m", "-p", r#"{"data":{"a":"other","c":"other"}}"#]);
    check("a: one", &[], r#"conflict with "kubectl-patch""#);
    check("a: one", &["--force-conflicts"], "configured");
    assert_eq!(node.kubectl(&["get", "configmap", "m", "-o=jsonpath={.data}"]), r#"{"a":"one","c":"other"}"#);

    // Earlier releases applied on the client's side, as kubectl does.
    node.kubectl(&["delete", "configmap", "m"]);
    node.apply(&manifest("a: one"));
    check("a: two", &[], "configured");
}
