//! A StorageVersionMigration on a real node.

use serde_json::json;

use super::node::Node;

fn define(node: &Node, storage: &str) {
    let version = |name: &str| {
        let schema = json!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true });
        json!({ "name": name, "served": true, "storage": name == storage, "schema": { "openAPIV3Schema": schema } })
    };
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": { "name": "widgets.example.com" },
        "spec": {
            "group": "example.com", "scope": "Namespaced", "names": { "plural": "widgets", "kind": "Widget" },
            "versions": [version("v1"), version("v2")],
        },
    });
    node.apply(&definition.to_string());
    node.kubectl(&["wait", "--for=condition=Established", "crd/widgets.example.com", "--timeout=90s"]);
}

/// Runs a migration, and returns the `resourceVersion` and the content of the widget.
fn migrate(node: &Node, name: &str) -> String {
    node.apply(&format!(
        "apiVersion: storagemigration.k8s.io/v1\nkind: StorageVersionMigration\nmetadata: {{name: {name}}}\n\
         spec: {{resource: {{group: example.com, resource: widgets}}}}\n"
    ));
    node.kubectl(&["wait", "--for=condition=Succeeded", "storageversionmigration", name, "--timeout=90s"]);
    node.kubectl(&["get", "widget", "a", "-o=jsonpath={.metadata.resourceVersion} {.metadata.generation} {.spec.size}"])
}

#[test]
fn storage_migration_rewrites_only_objects_in_an_old_version() {
    let node = Node::start("hollow");
    define(&node, "v1");
    node.apply("apiVersion: example.com/v1\nkind: Widget\nmetadata: {name: a}\nspec: {size: 7}\n");
    let unchanged = migrate(&node, "needless");
    let stored_versions = ["get", "crd", "widgets.example.com", "-o=jsonpath={.status.storedVersions[*]}"];
    define(&node, "v2");
    assert_eq!(node.kubectl(&stored_versions), "v1 v2");

    let rewritten = migrate(&node, "first");
    assert!(rewritten != unchanged && rewritten.ends_with(" 1 7"), "{unchanged} became {rewritten}");
    assert_eq!(node.kubectl(&stored_versions), "v2");
    assert_eq!(migrate(&node, "second"), rewritten);
}
