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

/// A policy that refuses the widget of [`WIDGETS`].
const SMALL_WIDGETS: &str = "\
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: small}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [a.example], apiVersions: [v1], operations: [CREATE], resources: [widgets]}]
  validations:
  - expression: object.spec.size < 2
    messageExpression: \"'size ' + string(object.spec.size) + ' is too large'\"
";

/// A custom resource in its older version, then its definition.
const WIDGETS: &str = "\
apiVersion: a.example/v1beta1
kind: Widget
metadata: {name: w}
spec: {size: 2.0}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.a.example, namespace: ignored}
spec:
  group: a.example
  scope: Namespaced
  names: {kind: Widget, plural: widgets}
  versions:
  - &v1
    name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema: {type: object, properties: {spec: {type: object, properties: {size: {type: integer}}}}}
  - {<<: *v1, name: v1beta1, storage: false, deprecated: true}
";

#[test]
fn plan_apply_and_delete_read_a_directory_tree_with_a_definition_and_its_objects() {
    let node = Node::start("hollow");
    let directory = tempfile::tempdir().expect("a directory");
    let root = directory.path();
    std::fs::create_dir(root.join("nested")).expect("a directory");
    let list =
        "\u{FEFF}apiVersion: v1\r\nkind: ConfigMapList\r\nitems:\r\n- metadata: {name: m, namespace: default}\r\n";
    let utf16: Vec<u8> = list.encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(root.join("nested/list.yaml"), utf16).expect("a file");
    let check = |arguments: &[&str], succeeds: bool, expected: &[&str]| {
        let output =
            node.command(SHOAL, &[arguments, &["-R", "-f", text(root)]].concat()).output().expect("shoal runs");
        let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert_eq!(output.status.success(), succeeds, "{arguments:?}: {printed}");
        assert!(expected.iter().all(|part| printed.contains(part)), "{arguments:?}: {printed}");
    };

    std::fs::write(root.join("a.yaml"), WIDGETS.replace("2.0", "large")).expect("a file");
    check(&["plan"], false, &["a.yaml:1: Widget is invalid: spec.size"]);
    std::fs::write(root.join("a.yaml"), WIDGETS).expect("a file");
    check(&["plan"], true, &["widget.a.example/w would be created", "configmap/m would be created"]);
    let deprecation = "warning: a.example/v1beta1 Widget is deprecated";
    check(&["apply"], true, &["widget.a.example/w created", "configmap/m created", deprecation]);
    assert_eq!(node.kubectl(&["get", "widget", "w", "-o=jsonpath={.spec.size}"]), "2");
    check(&["plan"], true, &["widget.a.example/w would be unchanged"]);
    std::fs::write(root.join("policy.yaml"), SMALL_WIDGETS).expect("a file");
    check(&["plan"], true, &["small, if it were bound in all namespaces: 1 of 1 existing", "size 2 is too large"]);
    std::fs::remove_file(root.join("policy.yaml")).expect("a file");
    check(&["delete"], true, &["widget.a.example/w deleted", "configmap/m deleted"]);

    // A rejected object does not block the next one, and the object's namespace takes precedence over the flag.
    std::fs::write(root.join("a.yaml"), "{apiVersion: v1, kind: Unknown, metadata: {name: a}}").expect("a file");
    let expected = ["a.yaml:1: the server has no Unknown", "configmap/m created", "does not match --namespace"];
    check(&["apply", "-n", "kube-system"], false, &expected);
    node.kubectl(&["get", "configmap", "m", "-n", "default"]);
}
