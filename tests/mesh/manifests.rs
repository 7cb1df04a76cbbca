//! The manifests directory, on a voter and on a standby.

use std::fs;

use serde_json::Value;

use super::harness::{Machine, PATIENCE, Segment, same, wait_until};

/// A custom resource, before its namespace and its definition in the order of the files.
const WIDGET: &str = "apiVersion: example.com/v1\nkind: Widget\nmetadata: {name: w, namespace: shop}\nsize: 3\n";
const DEFINITIONS: &str = "\
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: widgets, kind: Widget}
  versions:
  - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
---
apiVersion: v1
kind: Namespace
metadata: {name: shop}
";
const CHART: &str = "apiVersion: helm.cattle.io/v1\nkind: HelmChart\nmetadata: {name: c}\n";

fn config_map(value: &str) -> String {
    format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: greeting}}\ndata: {{k: {value}}}\n")
}

fn write(machine: &Machine, name: &str, content: &str) {
    let path = machine.data.join("manifests").join(name);
    fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
    fs::write(path, content).expect("a file");
}

fn status(machine: &Machine) -> Result<Value, String> {
    serde_json::from_str(&machine.try_shoal(&["status", "-o", "json"])?).map_err(|error| error.to_string())
}

#[test]
fn manifests_are_applied_at_start_and_on_change_and_failures_are_reported() {
    let segment = Segment::new();
    let mut voter = Machine::new(&segment, "a", "hollow");
    write(&voter, "a.yaml", WIDGET);
    write(&voter, "chart.yaml", CHART);
    write(&voter, "greeting.yaml", &format!("\u{FEFF}{}", config_map("one").replace('\n', "\r\n")));
    write(&voter, "sub/z.yml", DEFINITIONS);
    voter.up(&[]);
    voter.wait_usable();
    let standby = Machine::joined(&segment, "b", "hollow", &voter, &voter.token(&[]));
    let greeting = || voter.try_kubectl(&["get", "configmap", "greeting", "-o=jsonpath={.data.k}"]);
    wait_until("the chart is reported", PATIENCE, || {
        let events = voter.try_kubectl(&["get", "events", "--field-selector=reason=ApplyManifestFailed"])?;
        same(events.contains("no Helm controller"), true)?;
        let verdict = status(&voter)?.get("verdict").map_or_default(Value::to_string);
        same(verdict.contains("manifests that failed to apply: chart.yaml on a\""), true)
    });
    assert_eq!(voter.kubectl(&["get", "widget", "w", "-n=shop", "-o=jsonpath={.size}"]), "3");
    assert_eq!(greeting(), Ok("one".into()));

    write(&voter, "chart.yaml.skip", "");
    fs::remove_file(voter.data.join("manifests/a.yaml")).expect("removed");
    write(&voter, "greeting.yaml", &config_map("two"));
    write(&standby, "other.yaml", &config_map("three").replace("greeting", "other"));
    wait_until("the change is applied, and the standby's file is reported", PATIENCE, || {
        same(status(&voter)?.pointer("/manifests/nodes/a/failed"), Some(&0.into()))?;
        same(greeting()?.as_str(), "two")?;
        let events = voter.try_kubectl(&["get", "events", "--field-selector=reason=ManifestsNotApplied"])?;
        same(events.contains("node/b"), true)
    });
    assert!(voter.try_kubectl(&["get", "configmap", "other"]).is_err(), "a standby cannot write objects");
    assert_eq!(
        voter.kubectl(&["get", "widgets", "-A", "-o=name"]).lines().count(),
        1,
        "removing a file deletes nothing"
    );
}
